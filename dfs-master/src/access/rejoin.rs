//! Handles a machine that joins under a known name: for a second time, or after a reinstallation.

use super::revoke::{self, Terms};
use crate::{leader::Leader, machines, repair::last_copies, trust::Access};
use dfs_host::report::shell_word;
use dfs_proto::{
    error::FsError,
    id::MinionId,
    service::{IdentityState, Presence},
};
use dfs_trust::{IdentityId, JoinSecret, Role};
use std::net::{IpAddr, SocketAddr};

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
pub(super) fn refuse_namesake(leader: &Leader, access: &Access, name: &str) -> Result<(), FsError> {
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
pub(super) async fn end_former(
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
    let last = last_copies::find(&leader.repair, &minions, true).await?;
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
