//! Handles a machine that joins under a known name: for a second time, or after a reinstallation.

use super::revoke::{self, Terms};
use crate::{leader::Leader, machines, trust::Access};
use dfs_proto::{
    error::FsError,
    id::MinionId,
    service::{IdentityState, Presence},
};
use dfs_trust::{IdentityId, JoinSecret, Role};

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
    revoke::require_other_copies(leader, &minions).await.map_err(|error| match error {
        FsError::Invalid(_) => FsError::Invalid(format!(
            "the earlier {name} has the only copy of some blocks. Mount its disks and name them with \
             --data, or start the other machines. To give those blocks up, run on a master's machine: \
             sudo dfs machine retire {name} --lose-blocks"
        )),
        other => other,
    })?;
    revoke::cut_off(leader, &access.actor(), &former, Terms::default())
        .await
        .map(drop)
}
