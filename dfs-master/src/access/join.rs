//! Admits a machine that presents a token, also under a name that has joined before.
//!
//! One synced command records the machine's keys. The answer is derived from the recorded keys
//! alone, so a machine that missed it can ask any later leader again.

use super::revoke::{self, Terms};
use crate::{leader::Leader, machines, repair::retire, trust::Access};
use dfs_host::report::shell_word;
use dfs_meta::{
    identity::{Newcomer, TrustChange},
    tables::rows::IdentityRow,
};
use dfs_proto::{
    error::FsError,
    id::{DiskId, MinionId},
    service::{Admitted, Application, IdentityState, Invite, Presence, Rights},
};
use dfs_trust::{Authority, IdentityId, JoinSecret, Principal, PublicKey, Role};
use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
};

/// The maximum length of a machine's name, as of a DNS name.
const NAME_BYTES_MAX: usize = 253;

/// The keys that the applicant has proved to hold.
type Keys<'a> = BTreeMap<Role, &'a PublicKey>;

pub(super) async fn join(
    leader: &Leader,
    access: &Access,
    application: &Application,
) -> Result<Admitted, FsError> {
    let trust = &leader.trust;
    let keys = proven(application)?;
    let _changing = trust.changing.lock().await;
    let authority = trust.require_authority()?;
    let invite = trust.invite_of(&application.secret);
    let is_repeated = trust.stored_token(&application.secret).is_some()
        && !answer(leader, &authority, &keys).certificates.is_empty();
    if let Ok(invite) = &invite
        && !is_repeated
    {
        admit(leader, access, application, invite, keys.clone()).await?;
    }
    let admitted = answer(leader, &authority, &keys);
    match invite {
        Err(why) if admitted.certificates.is_empty() => {
            trust.refused(access.from(), &why.to_string(), leader.now());
            Err(FsError::Denied(why.to_string()))
        }
        _ => Ok(admitted),
    }
}

/// Trims and validates a machine's name, which appears in logs and on terminals.
pub(super) fn machine_name(text: &str) -> Result<&str, FsError> {
    let name = text.trim();
    if name.is_empty() || name.len() > NAME_BYTES_MAX || name.contains(char::is_control) {
        return Err(FsError::Invalid(format!(
            "a machine's name needs 1 to {NAME_BYTES_MAX} bytes without control characters"
        )));
    }
    Ok(name)
}

fn proven(application: &Application) -> Result<Keys<'_>, FsError> {
    let mut keys = Keys::new();
    for (role, request) in &application.keys {
        let unproven = || FsError::Denied(format!("the {role} key lacks a proof of possession"));
        let key = request.verify(&application.secret).ok_or_else(unproven)?;
        if keys.insert(*role, key).is_some() {
            return Err(FsError::Invalid(format!("there are two {role} keys")));
        }
    }
    Ok(keys)
}

/// The latest identity that was recorded for each of these keys in its role.
fn recorded(leader: &Leader, keys: &Keys<'_>) -> Vec<(IdentityId, IdentityRow)> {
    let all = leader.trust.identities();
    let latest = keys.iter().filter_map(|(role, key)| {
        let wanted = (*role, Some(key.hash()));
        all.iter().rfind(|(_, row)| (row.role, row.key) == wanted)
    });
    latest.cloned().collect()
}

async fn admit(
    leader: &Leader,
    access: &Access,
    application: &Application,
    invite: &Invite,
    mut keys: Keys<'_>,
) -> Result<(), FsError> {
    let machine = machine_name(&application.machine)?.to_owned();
    keys.retain(|role, _| invite.roles.contains(role));
    // The admin's role serves the master. Alone, it would let a forgotten sudo spend the token.
    if invite.roles.contains(&Role::Master) && !keys.contains_key(&Role::Master) {
        keys.remove(&Role::Admin);
    }
    if keys.is_empty() {
        let why = "the token admits none of the roles that this machine asks for";
        return Err(FsError::Invalid(why.to_owned()));
    }
    let mut replaced: Vec<_> = recorded(leader, &keys).iter().map(|(id, _)| *id).collect();
    if let Some(revoked) = replaced.iter().find(|id| !leader.trust.is_valid(**id)) {
        // A thief with the old key could otherwise ask for the new certificate.
        return Err(FsError::Denied(format!(
            "the key of revoked identity {revoked} cannot join again: use new keys"
        )));
    }
    let mut awaited_as = vec![machine.clone()];
    awaited_as.extend(invite.machine.clone());
    let mut inherited = None;
    if keys.contains_key(&Role::Minion)
        && let Some((minion, host)) = predecessor(leader, &application.disks)?
    {
        replaced.extend(leader.trust.owners.of_minion(minion));
        awaited_as.push(host);
        inherited = Some(minion);
    }
    if replaced.is_empty() && (keys.contains_key(&Role::Minion) || keys.contains_key(&Role::Master))
    {
        refuse_namesake(leader, access, &machine)?;
    }
    end_former(
        leader,
        access,
        &machine,
        |role| keys.contains_key(&role),
        inherited,
    )
    .await?;
    leader.trust.count_use(&application.secret).await?;
    let newcomer = |(&role, key): (&Role, &&PublicKey)| Newcomer {
        principal: Principal {
            id: leader.ids.identity(),
            role,
        },
        key: Some(key.hash()),
        rights: if role == Role::Client {
            invite.rights
        } else {
            Rights::default()
        },
    };
    let newcomers: Vec<_> = keys.iter().map(newcomer).collect();
    let principals: Vec<_> = newcomers.iter().map(|one| one.principal).collect();
    // The name is the applicant's claim; the address and the numbers are facts.
    let names: Vec<_> = principals.iter().map(ToString::to_string).collect();
    let user = format!("{machine} at {} ({})", access.from(), names.join(", "));
    let change = TrustChange::Admit {
        machine,
        newcomers,
        replaced,
        awaited_as,
    };
    leader.trust.change_trust(access.actor(), change).await?;
    leader.trust.tokens.lock().use_up(&application.secret, user);
    let heir = principals.iter().find(|one| one.role == Role::Minion);
    if let Some((minion, heir)) = inherited.zip(heir) {
        leader.minions.own_minion(minion, heir.id).await?;
    }
    Ok(())
}

/// The number and host of the minion with these disks. Fails if it runs under a valid identity.
fn predecessor(leader: &Leader, disks: &[DiskId]) -> Result<Option<(MinionId, String)>, FsError> {
    let found = leader
        .minions
        .roster
        .lock()
        .iter()
        .find_map(|(minion, member)| {
            let known = &member.registration;
            let shares = known.disks.iter().any(|one| disks.contains(&one.disk));
            shares.then(|| (minion, known.host.clone(), member.runs()))
        });
    let Some((minion, host, runs)) = found else {
        return Ok(None);
    };
    let owner = leader.trust.owners.of_minion(minion);
    if runs && owner.is_some_and(|owner| leader.trust.is_valid(owner)) {
        return Err(FsError::Invalid(format!(
            "these disks belong to minion {minion}, which still runs on {host:?}: stop it first, \
             or join with empty data directories"
        )));
    }
    Ok(Some((minion, host)))
}

/// Certifies those keys that belong to active identities admitted under this authority. Otherwise
/// a stolen key could return after a renewal.
fn answer(leader: &Leader, authority: &Authority, keys: &Keys<'_>) -> Admitted {
    let mut admitted = Admitted {
        filesystem: leader.host.filesystem,
        certificates: Vec::new(),
        rights: Rights::default(),
        minion: None,
    };
    let since = leader.trust.admitting_since(authority);
    let mut identities = recorded(leader, keys);
    identities.retain(|(id, _)| since.is_some_and(|since| since < *id));
    for (id, row) in identities {
        match (row.state, row.role) {
            (IdentityState::Active, Role::Client) => admitted.rights = row.rights,
            (IdentityState::Active, Role::Minion) => {
                admitted.minion = leader.trust.owners.minion_of(id)
            }
            (IdentityState::Active, Role::Admin | Role::Master) => {}
            _ => continue,
        }
        let principal = Principal { id, role: row.role };
        let certificates = authority.certify(principal, keys[&row.role]);
        admitted.certificates.push((principal, certificates));
    }
    admitted
}

/// The token's roles for which the machine holds no identity with the token's rights.
pub(super) fn missing_roles(
    leader: &Leader,
    secret: &JoinSecret,
    machine: &str,
    held: &[IdentityId],
) -> Result<Vec<Role>, FsError> {
    let invite = leader
        .trust
        .invite_of(secret)
        .map_err(|why| FsError::Denied(why.to_string()))?;
    let has = |role: Role| {
        held.iter()
            .flat_map(|id| leader.trust.identity(*id))
            .any(|row| {
                (row.role, row.state, &*row.machine) == (role, IdentityState::Active, machine)
                    && (role != Role::Client || row.rights == invite.rights)
            })
    };
    // Such a token grants the admin's role only with the master's.
    let is_withheld =
        |role| role == Role::Admin && invite.roles.contains(&Role::Master) && has(Role::Master);
    Ok(invite
        .roles
        .iter()
        .copied()
        .filter(|role| !has(*role) && !is_withheld(*role))
        .collect())
}

/// Refuses the name of a machine whose daemons run at another address. Commands name machines, and
/// would reach both.
fn refuse_namesake(leader: &Leader, access: &Access, name: &str) -> Result<(), FsError> {
    let ip_of = |at: &str| Some(at.parse::<SocketAddr>().ok()?.ip().to_canonical());
    let running = machines::find(leader, name)
        .ok()
        .filter(|known| known.presence != Presence::Down);
    let (Some(known), Some(from)) = (running, ip_of(access.from())) else {
        return Ok(());
    };
    let mut theirs: Vec<IpAddr> = known.addresses.iter().filter_map(|at| ip_of(at)).collect();
    let roster = leader.minions.roster.lock();
    let minions = known.minions.iter().flat_map(|minion| roster.get(*minion));
    theirs.extend(minions.filter_map(|member| member.origin.1));
    theirs.retain(|ip| !ip.is_loopback() && !ip.is_unspecified());
    let is_same = from.is_loopback()
        || theirs.contains(&from)
        || name == leader.host.name && *leader.own_ip.lock() == Some(from);
    match theirs.first().filter(|_| !is_same) {
        None => Ok(()),
        Some(other) => Err(FsError::Invalid(format!(
            "the machine at {other} already has the name {name:?}. Give this one another with \
             `sudo hostnamectl hostname NAME`, and repeat the command; the token is unused"
        ))),
    }
}

/// Retires the silent machine of this name, in the roles that its successor gets. A client's token
/// retires nothing, and no last copy of a block is given up.
async fn end_former(
    leader: &Leader,
    access: &Access,
    name: &str,
    gets: impl Fn(Role) -> bool,
    inherited: Option<MinionId>,
) -> Result<(), FsError> {
    let down = machines::find(leader, name)
        .ok()
        .filter(|former| former.presence == Presence::Down);
    let Some(down) = down.filter(|_| gets(Role::Minion) || gets(Role::Master)) else {
        return Ok(());
    };
    let stays = |role| {
        role == Role::Minion && inherited.is_some() || role == Role::Client && down.mounts > 0
    };
    let mut former = leader.trust.identities();
    former.retain(|(id, row)| down.identities.contains(id) && gets(row.role) && !stays(row.role));
    let former: Vec<_> = former.into_iter().map(|(id, _)| id).collect();
    if former.is_empty() {
        return Ok(());
    }
    let minions: Vec<_> = former
        .iter()
        .flat_map(|id| leader.trust.owners.minions_of(*id))
        .collect();
    let last = retire::last_copies(&leader.repair, &minions, true).await?;
    if last.blocks > 0 {
        // The applicant has only a token, so it learns no names.
        return Err(FsError::Invalid(format!(
            "the earlier {name} has the only copy of some blocks. Mount its disks and name them with \
             --data, or start the other machines. To see their files, and the way to give them up, run \
             on a master's machine: sudo dfs machine retire {}",
            shell_word(name)
        )));
    }
    revoke::cut_off(leader, &access.actor(), &former, Terms::default())
        .await
        .map(drop)
}
