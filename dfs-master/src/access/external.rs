//! Serves uses of the authority outside dfs: its export, and external issuers with their clients.
//!
//! No key leaves the master before the audit log records it.

use super::{join::machine_name, rights::prepare_rights};
use crate::leader::Leader;
use dfs_meta::command::MachinesChange;
use dfs_meta::identity::{Newcomer, TrustChange};
use dfs_proto::{
    error::FsError,
    service::{Actor, IdentityState, Rights},
};
use dfs_trust::{Issuer, Principal, Role, Secret};

pub(super) async fn export(leader: &Leader, actor: Actor) -> Result<Secret<String>, FsError> {
    let authority = leader.trust.require_authority()?;
    let detail = format!("authority {}", authority.generation());
    leader.trust.record(actor, "export", detail).await?;
    // Only a lone master needs this record, and only a group can refuse it.
    let _ = leader
        .change_machines(MachinesChange::Exported(authority.key_hash()))
        .await;
    Ok(authority.export())
}

pub(super) async fn issuer(leader: &Leader, actor: Actor) -> Result<Issuer, FsError> {
    let authority = leader.trust.require_authority()?;
    let detail = format!("for clients, below authority {}", authority.generation());
    leader.trust.record(actor, "issuer", detail).await?;
    Ok(authority.issuer())
}

/// Admits a client without a recorded key. A repetition returns the same identity.
pub(super) async fn add(
    leader: &Leader,
    actor: Actor,
    name: &str,
    rights: Rights,
) -> Result<Principal, FsError> {
    let (trust, role) = (&leader.trust, Role::Client);
    let machine = machine_name(name)?.to_owned();
    trust.require_authority()?;
    let rights = prepare_rights(leader, rights).await?;
    let _changing = trust.changing.lock().await;
    let mut namesakes = trust.identities();
    namesakes.retain(|(_, row)| {
        row.state != IdentityState::Revoked && row.machine.eq_ignore_ascii_case(&machine)
    });
    match namesakes.first() {
        None => {}
        Some((id, row)) if row.key.is_none() && row.rights == rights => {
            return Ok(Principal { id: *id, role });
        }
        Some((id, _)) => {
            return Err(FsError::Invalid(format!(
                "identity {id} is already named {machine}: choose another name, or change its \
                 limits with `dfs identity set`"
            )));
        }
    }
    let principal = Principal {
        id: leader.ids.identity(),
        role,
    };
    let admit = TrustChange::Admit {
        machine,
        newcomers: vec![Newcomer {
            principal,
            key: None,
            rights,
        }],
        replaced: Vec::new(),
        awaited_as: Vec::new(),
    };
    leader.trust.change_trust(actor, admit).await?;
    Ok(principal)
}
