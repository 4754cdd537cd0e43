//! Client of the master's admin service: connects with a deadline, sends requests, resolves paths.

pub(crate) mod leader;
mod paths;
pub(crate) mod retry;

pub(crate) use dfs_client::tree::this_user;
pub(crate) use retry::ask_patiently;

use super::{
    failure::{Cause, Failure, NO_REPLY, Outage},
    keyring::{catch_up, keyring, keyring_for, recertified, renewer},
    mounts::relay::{self, Root, relay},
    place::{self, Masters, Place},
    text::printable,
};
use crate::args;
use dfs_proto::{
    attr::{Attr, FileKind},
    error::FsError,
    id::{InodeId, MinionId},
    service::{
        AdminClient, Hindrances, LastCopies, MachineStatus, POLICIES_PER_ANSWER_MAX, PolicyStatus,
        QUOTAS_PER_ANSWER_MAX, QuotaStatus,
    },
    wire::{Address, Client, Keyring},
};
use nix::{
    errno::Errno,
    unistd::{AccessFlags, access, geteuid},
};
use std::{path::Path, time::Duration};
use tarpc::client::RpcError;
use tokio::time::{Instant, timeout_at};

/// Timeout for one page of a listing, once the master has responded.
pub(crate) const PAGE_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for a scan of all blocks.
pub(crate) const SCAN_TIMEOUT: Duration = Duration::from_secs(600);

/// Maximum number of symbolic links followed in one path.
const LINKS_MAX: u32 = 40;

/// `ask!(admin, "quotas", quotas_of(inode))` sends one request through [`Admin::call`]. A last
/// argument replaces [`PAGE_TIMEOUT`].
macro_rules! ask {
    ($admin:expr, $what:expr, $call:ident($($argument:expr),*)) => {
        ask!($admin, $what, $call($($argument),*), $crate::shared::admin::PAGE_TIMEOUT)
    };
    ($admin:expr, $what:expr, $call:ident($($argument:expr),*), $timeout:expr) => {
        $admin.call($what, $admin.client.$call(dfs_proto::wire::within($timeout), $($argument),*))
    };
}
pub(crate) use ask;

/// Returns `None` for a call that this identity may not make.
pub(crate) fn if_offered<T>(answer: Result<T, Failure>) -> Result<Option<T>, Failure> {
    match answer {
        Err(
            Failure::Untrusted(_)
            | Failure::Refused {
                source: FsError::Denied(_),
                ..
            },
        ) => Ok(None),
        answer => answer.map(Some),
    }
}

fn silent(point: &Path) -> Failure {
    let point = crate::shared::text::shell_word(point);
    Failure::SilentMount(format!(
        "the mount at {point} did not answer in time; see `dfs mounts`"
    ))
}

/// A connection to a master.
pub(crate) struct Admin {
    pub(crate) client: AdminClient,
    pub(crate) masters: Masters,
    /// Address of the connected master.
    pub(crate) address: Address,
    /// Deadline for the first reply.
    first: Instant,
    /// Set if a mount relays the requests: the explanation for those that it rejects.
    pub(crate) relayed: Option<String>,
}

impl Admin {
    /// Connects to a master selected by the arguments or their defaults.
    pub(crate) async fn of(named: &args::Master) -> Result<Admin, Failure> {
        Admin::reach(place::masters(named)?, named.timeout).await
    }

    /// Connects, and asks questions that change nothing. They are repeated on a new link if the
    /// first one closes early, as it does at an election.
    pub(crate) async fn inquire<T>(
        named: &args::Master,
        questions: impl AsyncFn(&Admin) -> Result<T, Failure>,
    ) -> Result<(Admin, T), Failure> {
        let mut asked = None;
        let attempt = async |_| {
            asked = None;
            questions(asked.insert(Admin::of(named).await?)).await
        };
        let mut answers = retry::Retry::FAILOVERS
            .within(named.timeout)
            .run(attempt)
            .await;
        let Some(admin) = asked else {
            return Err(answers.err().expect("only a failed dial leaves no link"));
        };
        // A link that drops large packets opens, but carries no answer. A nearer master may know that.
        if let (Err(Failure::Unreachable { why, outage, .. }), [nearest, ..], None) =
            (&mut answers, &admin.masters.addresses[..], &admin.relayed)
            && *nearest != admin.address
        {
            let alarms = leader::alarms(keyring(), nearest).await;
            if !alarms.is_empty() {
                *why += &alarms;
                *outage = Outage::Explained;
            }
        }
        Ok((admin, answers?))
    }

    /// Connects to the master that serves `path`, and locates the path in its file system.
    pub(crate) async fn of_path(
        named: &args::Master,
        path: &Path,
    ) -> Result<(Admin, Place), Failure> {
        let place = place::place(named, path)?;
        let admin = Admin::of_place(&place, named.timeout).await?;
        Ok((admin, place))
    }

    /// Like [`Admin::of_path`], and resolves the path through all symbolic links.
    pub(crate) async fn of_file(
        master: &args::Master,
        path: &Path,
    ) -> Result<(Admin, Place, Attr), Failure> {
        let (admin, place) = Admin::of_path(master, path).await?;
        let attr = admin.find_present(&place, true).await?;
        Ok((admin, place, attr))
    }

    /// Like [`Admin::find`] for a typed path, whose error says so if it leads into a snapshot.
    pub(crate) async fn find_present(&self, place: &Place, follow: bool) -> Result<Attr, Failure> {
        let found = self.find(place, follow).await;
        found.map_err(|failure| paths::explain_past(place, failure))
    }

    /// Connects so that `place` has the meaning that it has on its mount. A mount of another
    /// identity may have another root; it then resolves the path itself.
    pub(crate) async fn of_place(place: &Place, timeout: Duration) -> Result<Admin, Failure> {
        let mut admin = Admin::reach(place.masters.clone(), timeout).await?;
        let (Some(point), None) = (&place.mounted, &admin.relayed) else {
            return admin.check_top(place, timeout).await.map(|()| admin);
        };
        let remedy = |why| format!("{} {why}: use --master and the whole path", point.display());
        match relay::root(point, timeout).await {
            Root::Found(mount, root, _) if root.btime != admin.find_exact(b"/").await?.btime => {
                admin.client = mount;
                admin.relayed = Some(remedy("has the root of another identity"));
            }
            Root::Found(mount, _, true) if !is_administrator() => {
                admin.client = mount;
                admin.relayed = Some(remedy("maps ids or squashes root"));
            }
            // The path could name another file below this identity's root.
            Root::Unanswered => {
                let why = remedy("does not answer (see `dfs mounts`), so its root is unknown");
                return Err(Failure::SilentMount(why));
            }
            _ => {}
        }
        admin.check_top(place, timeout).await.map(|()| admin)
    }

    /// Refuses a place in a mounted subdirectory that has moved, because its path names other files.
    pub(crate) async fn check_top(&self, place: &Place, timeout: Duration) -> Result<(), Failure> {
        let Some(mount) = place.mount().filter(|mount| mount.subdir().is_some()) else {
            return Ok(());
        };
        let top = mount.top().into_os_string().into_encoded_bytes();
        paths::compare_top(&mount, self.find_exact(&top).await, timeout).await
    }

    /// Connects to the first master that responds within `timeout`.
    pub(crate) async fn reach(masters: Masters, timeout: Duration) -> Result<Admin, Failure> {
        let first = Instant::now() + timeout;
        // A dial without a key would be logged as refused at the master.
        if let (Some(point), [address, ..]) = (&masters.mount, &masters.addresses[..])
            && lacks_key(address)
            && let Some(client) =
                (timeout_at(first, relay(point)).await).map_err(|_| silent(point))?
        {
            let why = "this request needs an identity: run it with sudo on a master's machine, or name one with --identity. `df .` shows your quota without one";
            let (address, relayed) = (address.clone(), Some(why.to_owned()));
            return Ok(Admin {
                client,
                masters,
                address,
                first,
                relayed,
            });
        }
        let keyring = masters.addresses.first().map_or_else(keyring, keyring_for);
        let (address, link, delay) = 'dialed: {
            // A dial with outdated certificates would be logged as refused.
            if let Some(renewed) = recertified() {
                match leader::dial(&masters, &Keyring::of(renewed.clone()), timeout).await {
                    Ok(dialed) => break 'dialed keyring.replace(renewed).map(|()| dialed)?,
                    Err(Failure::Untrusted(_)) => {}
                    Err(failure) => return Err(failure),
                }
            }
            leader::dial(&masters, keyring, timeout).await?
        };
        let first = first + delay;
        catch_up(&renewer(&address), first.duration_since(Instant::now()) / 2).await;
        let client = AdminClient::over(link);
        Ok(Admin {
            client,
            address,
            masters,
            first,
            relayed: None,
        })
    }

    /// The data that only these minions have, if there is any.
    pub(crate) async fn last_copies(
        &self,
        minions: &[MinionId],
        leave: bool,
    ) -> Result<Option<LastCopies>, Failure> {
        if minions.is_empty() {
            return Ok(None);
        }
        let last = ask!(
            self,
            "the last copies",
            last_copies(minions.to_vec(), leave),
            SCAN_TIMEOUT
        );
        Ok(Some(last.await?).filter(|last| last.blocks > 0))
    }

    /// Names the files that --lose-blocks is about to give up.
    pub(crate) async fn announce_loss(
        &self,
        minions: &[MinionId],
        leave: bool,
    ) -> Result<(), Failure> {
        if let Some(last) = self.last_copies(minions, leave).await? {
            eprintln!(
                "dfs: giving up {}",
                dfs_host::report::last_copies_lines(&last)
            );
        }
        Ok(())
    }

    /// The reasons against stopping a machine now.
    pub(crate) async fn hindrances(&self, name: &str) -> Result<Hindrances, Failure> {
        ask!(
            self,
            "the machine",
            hindrances(name.to_owned()),
            SCAN_TIMEOUT
        )
        .await
    }

    /// The machine with this name. Case and a domain matter only where they distinguish two.
    pub(crate) async fn machine(&self, name: &str) -> Result<MachineStatus, Failure> {
        let mut all = self.fleet().await?.machines;
        let names: Vec<_> = all.iter().map(|one| one.name.as_str()).collect();
        match crate::shared::network::named(&names, name)[..] {
            [at] => Ok(all.swap_remove(at)),
            _ => Err(Failure::Declined(format!(
                "no one machine is named {name:?}; there are: {}",
                printable(names.join(", ").as_bytes())
            ))),
        }
    }

    /// Returns all quotas, sorted by path.
    pub(crate) async fn quotas(&self) -> Result<Vec<QuotaStatus>, Failure> {
        let mut quotas = Vec::new();
        let mut after = InodeId(0);
        loop {
            let page = ask_patiently!(self, "quotas", quotas(after, QUOTAS_PER_ANSWER_MAX)).await?;
            let Some(last) = page.last() else { break };
            after = last.directory;
            quotas.extend(page);
        }
        quotas.sort_by(|a, b| a.path.cmp(&b.path));
        Ok(quotas)
    }

    /// Returns all policies, sorted by path.
    pub(crate) async fn policies(&self) -> Result<Vec<PolicyStatus>, Failure> {
        let mut policies: Vec<PolicyStatus> = Vec::new();
        loop {
            let after = policies.last().map_or(InodeId(0), |last| last.directory);
            let page =
                ask_patiently!(self, "policies", policies(after, POLICIES_PER_ANSWER_MAX)).await?;
            if page.is_empty() {
                policies.sort_by(|a, b| a.path.cmp(&b.path));
                return Ok(policies);
            }
            policies.extend(page);
        }
    }

    /// Resolves a path through symbolic links. A final link is followed only if `follow` is set.
    pub(crate) async fn find(&self, place: &Place, follow: bool) -> Result<Attr, Failure> {
        self.resolve(&mut place.clone(), follow).await
    }

    /// Like [`Admin::find`], and replaces the links in the path, also if its end is missing.
    pub(crate) async fn resolve(&self, place: &mut Place, follow: bool) -> Result<Attr, Failure> {
        let shown = printable(&place.path);
        for _ in 0..=LINKS_MAX {
            let (path, end) = (&place.path, place.path.len());
            Box::pin(self.check_searchable(path)).await?;
            let (at, found) = match self.find_exact(path).await {
                Ok(attr) if attr.kind == FileKind::Symlink && follow => (end, attr),
                Ok(attr) => return Ok(attr),
                // An intermediate component may be a symbolic link.
                Err(refused) => match self.first_link(path).await? {
                    Some(link) => link,
                    None => return Err(refused),
                },
            };
            let target = ask!(self, "the link", target(found.inode)).await?;
            place.path = paths::joined(place, at, &target)?;
        }
        Err(Failure::Loop(shown))
    }

    async fn find_exact(&self, path: &[u8]) -> Result<Attr, Failure> {
        let left = self.first.duration_since(Instant::now());
        let (what, left) = (printable(path), left.max(PAGE_TIMEOUT));
        ask!(self, &what, find(path.to_vec().into()), left).await
    }

    /// Returns the first symbolic link in a path, with the length of the prefix that names it.
    async fn first_link(&self, path: &[u8]) -> Result<Option<(usize, Attr)>, Failure> {
        let slashes = path.iter().enumerate().filter(|(_, b)| **b == b'/');
        for (end, _) in slashes.skip(1) {
            match self.find_exact(&path[..end]).await {
                Ok(attr) if attr.kind == FileKind::Symlink => return Ok(Some((end, attr))),
                Ok(_) => {}
                Err(Failure::Refused { .. }) => return Ok(None),
                Err(other) => return Err(other),
            }
        }
        Ok(None)
    }

    /// Awaits a call; `what` names it in an error.
    pub(crate) async fn call<T>(
        &self,
        what: &str,
        call: impl Future<Output = Result<Result<T, FsError>, RpcError>>,
    ) -> Result<T, Failure> {
        self.answer(what, call.await)
    }

    /// Maps a reply to its value or a failure; `what` names the request.
    pub(crate) fn answer<T>(
        &self,
        what: &str,
        answer: Result<Result<T, FsError>, RpcError>,
    ) -> Result<T, Failure> {
        match (&self.relayed, &answer) {
            (None, _) | (_, Err(RpcError::DeadlineExceeded)) => {}
            (Some(_), Ok(Err(FsError::Unavailable(why)))) => {
                return Err(Failure::Unreachable {
                    why: format!("{why}{NO_REPLY}"),
                    outage: Outage::Silent(self.masters.because.clone()),
                    cause: Cause::Failover,
                });
            }
            // The relay has rejected the request or the user.
            (Some(why), Err(_)) => return Err(Failure::Untrusted(why.clone())),
            (Some(_), Ok(_)) => {}
        }
        match answer {
            Ok(Ok(value)) => Ok(value),
            Ok(Err(source)) => Err(Failure::Refused {
                what: what.to_owned(),
                source,
            }),
            Err(error) => Err(Failure::Unreachable {
                cause: match error {
                    RpcError::DeadlineExceeded => Cause::Silence,
                    _ => Cause::Failover,
                },
                why: match error {
                    RpcError::DeadlineExceeded => {
                        format!("{} did not answer in time", self.address)
                    }
                    other => format!("{}: {other}{NO_REPLY}", self.address),
                },
                outage: Outage::Silent(self.masters.because.clone()),
            }),
        }
    }
}

/// Whether this is root with more than a client's key.
pub(crate) fn is_administrator() -> bool {
    let role = keyring().principal().map(|one| one.role);
    geteuid().is_root() && role != Some(dfs_trust::Role::Client)
}

/// Whether this user has no key for a master's port, or no permission for its socket.
fn lacks_key(address: &Address) -> bool {
    match address {
        Address::Unix(socket) => access(socket, AccessFlags::W_OK) == Err(Errno::EACCES),
        _ => keyring().principal().is_none(),
    }
}
