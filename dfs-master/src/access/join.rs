//! Admits a machine that presents a token.
//!
//! One synced command records the machine's keys. The answer is derived from the recorded keys
//! alone, so a machine that missed it can ask any later leader again.

use super::rejoin;
use crate::{leader::Leader, trust::Access};
use dfs_meta::{
    identity::{Newcomer, TrustChange},
    tables::rows::IdentityRow,
};
use dfs_proto::{
    error::FsError,
    id::{DiskId, MinionId},
    service::{Admitted, Application, IdentityState, Invite, Rights},
};
use dfs_trust::{Authority, IdentityId, Principal, PublicKey, Role};
use std::collections::BTreeMap;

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
        rejoin::refuse_namesake(leader, access, &machine)?;
    }
    rejoin::end_former(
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
