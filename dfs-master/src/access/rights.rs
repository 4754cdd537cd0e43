//! Grants rights by invitation, changes them, and lists the identities.

use crate::{leader::Leader, leader_base::paths, trust::Access};
use dfs_meta::identity::TrustChange;
use dfs_meta::tables::rows::StoredToken;
use dfs_proto::{
    error::FsError,
    service::{Actor, IdentityStatus, Invite, Rights},
};
use dfs_trust::{IdentityId, Principal, Role, Secret, Token};
use std::time::Duration;

/// Issues a token and returns its text.
pub(super) async fn invite(
    leader: &Leader,
    access: &Access,
    mut invite: Invite,
    many: Option<(u32, Duration)>,
) -> Result<Secret<String>, FsError> {
    let trust = &leader.trust;
    let authority = trust.require_authority()?;
    if invite.addresses.is_empty() {
        invite.addresses = trust.secrets.ports.lock().clone();
    }
    let mut further = leader.member.further_addresses(leader.member.id());
    further.retain(|at| !invite.addresses.contains(at));
    invite.addresses.extend(further);
    check(&invite).map_err(|why| FsError::Invalid(why.to_owned()))?;
    if invite.roles.contains(&Role::Master) && !leader.host.group.has_several_voters() {
        check_growth(leader).map_err(FsError::Invalid)?;
    }
    invite.rights = prepare_rights(leader, invite.rights).await?;
    let roles: Vec<_> = invite.roles.iter().map(|role| role.as_str()).collect();
    let extent = many.map(|(machines, lifetime)| {
        format!("; machines: {machines}, within {} s", lifetime.as_secs())
    });
    let detail = format!(
        "{}: {}{}",
        roles.join(", "),
        invite.rights,
        extent.unwrap_or_default()
    );
    leader
        .trust
        .record(access.actor(), "invite", detail)
        .await?;
    let token = Token::new(invite.addresses.clone(), &authority);
    if let Some((machines, lifetime)) = many {
        let until = leader.host.clock.wall().after(lifetime);
        let stored = StoredToken {
            invite,
            by: access.actor(),
            authority: authority.key_hash(),
            until,
            machines,
        };
        trust.store_token(&token.secret, stored).await?;
        return Ok(Secret::new(token.reveal()));
    }
    let mut tokens = trust.tokens.lock();
    if access.closed().is_cancelled() {
        return Err(FsError::Denied("the caller is revoked".to_owned()));
    }
    tokens.issue(token.secret.clone(), invite, access.actor(), leader.now());
    Ok(Secret::new(token.reveal()))
}

fn check(invite: &Invite) -> Result<(), &'static str> {
    if invite.roles.is_empty() {
        Err("an invitation needs a role")
    } else if invite.rights != Rights::default() && !invite.roles.contains(&Role::Client) {
        Err("only clients have limits")
    } else if invite.addresses.is_empty() {
        Err("the master has no TCP port: run `sudo dfs init` on its machine")
    } else {
        Ok(())
    }
}

/// Refuses further masters in an open file system.
fn check_growth(leader: &Leader) -> Result<(), String> {
    let why = "further masters need a secured file system: finish `dfs init` first";
    leader
        .trust
        .is_closed()
        .then_some(())
        .ok_or_else(|| why.to_owned())
}

/// Makes rights enforceable, and returns the form to store.
pub(super) async fn prepare_rights(leader: &Leader, mut rights: Rights) -> Result<Rights, FsError> {
    if let Some(directory) = rights.below {
        rights.below = leader.space.mark_subtree(directory).await?;
    }
    Ok(rights)
}

/// Replaces a client's rights.
pub(super) async fn set(
    leader: &Leader,
    actor: Actor,
    identity: IdentityId,
    rights: Rights,
) -> Result<(), FsError> {
    let rights = prepare_rights(leader, rights).await?;
    // Mounts flush the writes that they accepted under the old rights.
    leader.space.recall_all_space().await;
    let _changing = leader.trust.changing.lock().await;
    leader
        .trust
        .change_trust(actor, TrustChange::Rights(identity, rights))
        .await?;
    // Leases, open files and capabilities were granted under the old rights. This also runs for
    // unchanged rights, so that a repeat completes an interrupted change.
    for session in leader.trust.owners.sessions_of(identity) {
        leader.sessions.end_session(session).await?;
    }
    leader.trust.rotate_block_keys(2).await
}

/// Describes all identities.
pub(super) async fn list(leader: &Leader) -> Result<Vec<IdentityStatus>, FsError> {
    let all = leader.trust.identities();
    let subtrees = all.iter().filter_map(|(_, row)| row.rights.below).collect();
    let paths = paths::of_directories(leader, subtrees).await?;
    let status = all.into_iter().map(|(id, row)| {
        let path = row.rights.below.and_then(|below| paths.get(&below));
        IdentityStatus {
            principal: Principal { id, role: row.role },
            machine: row.machine,
            rights: row.rights,
            path: path.cloned().unwrap_or_default(),
            minion: leader.trust.owners.minion_of(id),
            external: row.key.is_none(),
            state: row.state,
            joined: row.joined,
            links: u32::try_from(leader.trust.links(id)).unwrap_or(u32::MAX),
        }
    });
    Ok(status.collect())
}
