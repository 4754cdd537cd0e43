//! Client of the master's trust service, with the names of identities and the tokens on a command line.

use super::{
    admin::Admin,
    failure::{Failure, Obstacle},
    keyring::{catch_up, keyring, renewer},
    mounts,
    network::{self, is_loopback, is_wildcard, split},
    place::{Masters, Place},
    text::printable,
};
use crate::args::{self, Guest};
use dfs_proto::{
    error::FsError,
    id::InodeId,
    service::{IdentityState, IdentityStatus, Rights, Status, TrustClient},
    wire::{Address, Client, Greeting, ServiceKind, dial_as, within},
};
use dfs_trust::{Role, Secret};
use std::{collections::BTreeSet, os::unix::ffi::OsStringExt, path::Path, time::Duration};
use tarpc::{client::RpcError, context::Context};

pub(crate) use super::admin::leader::DIAL_TIMEOUT;

/// The deadline of a call. A revocation waits for the minions.
pub(crate) fn soon() -> Context {
    within(Duration::from_secs(60))
}

/// The deadline of a call that marks every inode of a subtree.
pub(crate) fn after_marking() -> Context {
    within(Duration::from_secs(3600))
}

/// Refuses a link that a mount relays.
fn direct(admin: Admin) -> Result<Admin, Failure> {
    match admin.relayed {
        Some(why) => Err(Failure::Untrusted(why)),
        None => Ok(admin),
    }
}

/// Refuses a frozen or dead mount, because its root may be any subtree.
async fn require_answer(point: &Path) -> Result<(), Failure> {
    if let Ok(Some(mount)) = tokio::time::timeout(DIAL_TIMEOUT, mounts::relay::relay(point)).await
        && let Ok(Ok(_)) = mount.find(within(DIAL_TIMEOUT), "/".into()).await
    {
        return Ok(());
    }
    Err(Failure::Untrusted(format!(
        "the mount at {} does not answer: give --below the path from the file system's root",
        point.display()
    )))
}

/// Connections to the admin and trust services of one master.
pub(crate) struct Trust {
    pub(crate) admin: Admin,
    pub(crate) client: TrustClient,
}

impl Trust {
    /// Connects to a master selected by the arguments or their defaults.
    pub(crate) async fn of(named: &args::Master) -> Result<Trust, Failure> {
        Trust::beside(Admin::of(named).await?).await
    }

    /// Connects to the socket of this machine's master.
    pub(crate) async fn at(socket: Address) -> Result<Trust, Failure> {
        let masters = Masters {
            addresses: vec![socket],
            because: "it is the socket of this machine's master".to_owned(),
            mount: None,
        };
        Trust::beside(Admin::reach(masters, DIAL_TIMEOUT).await?).await
    }

    /// Connects to the master of this link.
    pub(crate) async fn beside(admin: Admin) -> Result<Trust, Failure> {
        let admin = direct(admin)?;
        let greeting = Greeting {
            service: ServiceKind::Trust,
            filesystem: None,
        };
        let dialed = dial_as(keyring(), &admin.address, &greeting, DIAL_TIMEOUT).await;
        let dialed = dialed.map_err(|error| Failure::Untrusted(error.to_string()))?;
        let client = TrustClient::over(dialed.link);
        Ok(Trust { admin, client })
    }

    /// Names the leader's machine if a call needs its socket, and this link is another one.
    pub(crate) async fn require_socket(&self) -> Result<(), Failure> {
        if !matches!(self.admin.address, Address::Unix(_))
            && let group = self.admin.group().await?
            && let Some(leader) = group.leader().filter(|_| group.masters.len() > 1)
        {
            return Err(Obstacle::LeaderElsewhere(printable(leader.machine.as_bytes())).into());
        }
        Ok(())
    }

    /// Lets this command's own identity change over during a renewal that `call` may cause.
    pub(crate) async fn renewing<T>(&self, call: impl Future<Output = T>) -> T {
        let renewer = renewer(&self.admin.address);
        let answer = tokio::select! {
            answer = call => answer,
            () = renewer.run() => unreachable!("a renewer never returns"),
        };
        // An exit amid a handshake would be logged as a refused link.
        catch_up(&renewer, DIAL_TIMEOUT).await;
        answer
    }

    /// Awaits a call; `what` names it in an error.
    pub(crate) async fn call<T>(
        &self,
        what: &str,
        call: impl Future<Output = Result<Result<T, FsError>, RpcError>>,
    ) -> Result<T, Failure> {
        self.admin.answer(what, call.await)
    }

    pub(crate) async fn identities(&self) -> Result<Vec<IdentityStatus>, Failure> {
        self.call("identities", self.client.identities(soon()))
            .await
    }

    /// Applies the options of the command line to `rights`.
    pub(crate) async fn amend(&self, rights: Rights, by: &args::Rights) -> Result<Rights, Failure> {
        let below = match &by.below {
            Some(path) => {
                // The root of a limited mount must not be taken for the file system's root.
                let place = self.place(path)?;
                if let Some(point) = &place.mounted {
                    require_answer(point).await?;
                }
                let admin = direct(Admin::of_place(&place, DIAL_TIMEOUT).await?)?;
                Some(admin.find(&place, true).await?.inode)
            }
            None => rights.below,
        };
        Ok(Rights {
            below: below.filter(|below| *below != InodeId::ROOT),
            read_only: by.read_only.unwrap_or(rights.read_only),
            squash: by.squash_root.unwrap_or(rights.squash),
        })
    }

    /// Takes a path below a mount, or else from the file system's root.
    fn place(&self, path: &Path) -> Result<Place, Failure> {
        let mounts = mounts::all().unwrap_or_default();
        let absolute = std::path::absolute(path).unwrap_or_default();
        let entered = mounts::enter(&absolute, &mounts, |at| std::fs::read_link(at).ok());
        let (mounted, path) = match entered {
            Some((mount, inside)) => (Some(mount.point.clone()), inside),
            None if path.is_absolute() => (None, path.to_owned()),
            None => return Err(Failure::NotMounted(path.to_owned())),
        };
        Ok(Place {
            masters: self.admin.masters.clone(),
            path: path.into_os_string().into_vec(),
            mounted,
        })
    }
}

/// The identities that the names select. `kind` describes `all` in an error. Revoked identities count
/// only if no other matches, so that an interrupted revocation can be repeated.
///
/// Machines choose their own names. A number therefore wins over a name, and a name is refused if
/// two identities of one role have it.
pub(crate) fn select<'a>(
    all: &'a [IdentityStatus],
    kind: &'static str,
    names: &[String],
) -> Result<Vec<&'a IdentityStatus>, Obstacle> {
    let mut selected = Vec::new();
    for name in names {
        let name = name.trim().to_owned();
        let numbered = |one: &IdentityStatus| one.principal.id.to_string() == name;
        let is_number = all.iter().any(numbered);
        let matches = |one: &&IdentityStatus| match is_number {
            true => numbered(one),
            false => one.machine.eq_ignore_ascii_case(&name),
        };
        let is_revoked = |one: &&IdentityStatus| one.state == IdentityState::Revoked;
        let (revoked, found): (Vec<_>, Vec<_>) = all.iter().filter(matches).partition(is_revoked);
        let roles: BTreeSet<_> = found.iter().map(|one| one.principal.role).collect();
        if found.is_empty() && revoked.is_empty() {
            return Err(Obstacle::UnknownName { kind, name });
        }
        if roles.len() < found.len() {
            let candidates: Vec<_> = found.iter().map(|one| one.principal.to_string()).collect();
            let candidates = candidates.join(", ");
            return Err(Obstacle::AmbiguousName { name, candidates });
        }
        selected.extend(if found.is_empty() { revoked } else { found });
    }
    selected.sort_by_key(|one| one.principal.id);
    selected.dedup_by_key(|one| one.principal.id);
    Ok(selected)
}

pub(crate) fn roles(guest: Guest) -> Vec<Role> {
    match guest {
        Guest::Machine => vec![Role::Minion, Role::Client],
        Guest::Minion => vec![Role::Minion],
        Guest::Client => vec![Role::Client],
        Guest::Admin => vec![Role::Admin],
        Guest::Master => vec![Role::Master, Role::Admin],
        Guest::All => vec![Role::Minion, Role::Client, Role::Master, Role::Admin],
    }
}

/// The command to paste. Quotes protect the brackets of an IPv6 address from the shell.
pub(crate) fn join_line(token: &Secret<String>) -> String {
    let quote = if token.expose().contains('[') {
        "'"
    } else {
        ""
    };
    format!("sudo dfs join {quote}{}{quote}", token.expose())
}

/// The address under which other machines reach the master that this command has `dialed`.
///
/// Minions have no say in it: a malicious one could redirect the joining machines.
pub(crate) fn master_address(
    status: &Status,
    dialed: &str,
    advertise: Option<&str>,
) -> Result<String, Obstacle> {
    let bound = status.security.listen.iter().map(String::as_str);
    let known = [dialed].into_iter().chain(bound).filter_map(split);
    let best = known.min_by_key(|(host, _)| (is_loopback(host), is_wildcard(host)));
    let (host, port) = best.ok_or(Obstacle::NotSecured)?;
    let host = match advertise {
        Some(named) => named.to_owned(),
        None if is_wildcard(host) => network::current_host(status).ok_or(Obstacle::NoAddress)?,
        None => host.to_owned(),
    };
    Ok(format!("{host}:{port}"))
}
