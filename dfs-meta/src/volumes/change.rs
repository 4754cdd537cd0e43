//! Applies the logged changes of a volume's ownership.

use super::{fence::standing, rows};
use crate::{
    machines,
    namespace::session,
    operate::lapse,
    tables::{
        rows::{Former, Holder, QuotaRow, VolumeRow},
        txn::{Rows, Txn},
    },
};
use dfs_proto::{
    error::FsError,
    id::{InodeId, SessionId},
    time::Timestamp,
    volume::Standing,
};
use serde::{Deserialize, Serialize};

/// The kind of a takeover in the event log.
pub const TAKEOVER: &str = "volume_taken";

/// A change of a [`VolumeRow`]. Add new variants at the end: the log stores the index.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum VolumeChange {
    /// Makes a directory with a quota a volume, and perhaps sets whether it is shared.
    Define(Option<bool>),
    /// Gives the volume to a session, unless it is shared or the session has lost it.
    Claim(Claim),
    /// Ends the ownership of a session.
    Release(SessionId),
    /// Ends the fence of a session's mount.
    Surrender(SessionId),
    /// Takes the volume out of all snapshots before this one.
    DropBefore(u32),
}

/// A claim, with the leader's decision about the present owner.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Claim {
    /// The new owner.
    pub session: SessionId,
    /// The directory's name.
    pub name: String,
    /// The recorded session of the owner that loses the volume. The claim has no effect on any other.
    pub from: Option<SessionId>,
    /// The open sessions of that owner. They lapse, so that their clients drop their caches.
    pub lapsing: Vec<SessionId>,
    /// Whether that owner is silent.
    pub is_silent: bool,
}

/// Applies a change.
pub fn apply(
    txn: &mut Txn<'_>,
    now: Timestamp,
    volume: InodeId,
    change: &VolumeChange,
) -> Result<(), FsError> {
    let is_marked = txn.row::<QuotaRow>(volume)?.is_some_and(|own| !own.removed);
    let mut row = match (txn.row::<VolumeRow>(volume)?, change) {
        (_, VolumeChange::Define(_) | VolumeChange::Claim(_)) if !is_marked => {
            return Err(FsError::Stale(volume));
        }
        (Some(row), _) => row,
        (None, VolumeChange::Define(_)) => rows::new(txn)?,
        (None, _) => return Ok(()),
    };
    match change {
        VolumeChange::Define(is_shared) => {
            row.is_shared = is_shared.unwrap_or(row.is_shared);
            row.last.take_if(|_| row.is_shared);
            row.is_held &= !row.is_shared;
        }
        VolumeChange::Claim(wish) => claim(txn, now, &mut row, wish)?,
        VolumeChange::Release(session) => {
            row.is_held &= standing(txn, &Holder::of(txn, *session)?, &row)? != Standing::Owned;
        }
        VolumeChange::Surrender(session) => {
            let caller = Holder::of(txn, *session)?;
            row.fenced.retain(|one| one.holder.session != *session);
            // An earlier session may belong to a clone of the machine, so it stays fenced until its end.
            for former in &mut row.fenced {
                former.binds_mount &= !former.binds(&caller);
            }
        }
        VolumeChange::DropBefore(until) => {
            return Ok(rows::drop_before(txn, Some(volume), *until)?);
        }
    }
    for former in std::mem::take(&mut row.fenced) {
        if former.binds_mount || former.holder.is_alive(txn)? {
            row.fenced.push(former);
        }
    }
    txn.put(volume, &row);
    Ok(())
}

fn claim(
    txn: &mut Txn<'_>,
    now: Timestamp,
    row: &mut VolumeRow,
    claim: &Claim,
) -> Result<(), FsError> {
    if !session::is_alive(txn, claim.session)? {
        return Err(FsError::SessionEnded(claim.session));
    }
    let caller = Holder::of(txn, claim.session)?;
    match (standing(txn, &caller, row)?, row.owner().cloned()) {
        (Standing::Free | Standing::Owned, _) => {}
        (Standing::Foreign, Some(holder)) if claim.from == Some(holder.session) => {
            for session in &claim.lapsing {
                lapse::begin(txn, now, *session)?;
            }
            // A machine that has rebooted takes the volume from its own earlier session.
            let binds_mount = !caller.is_mount_of(&holder);
            if binds_mount {
                let [to, from] = [&caller, &holder].map(|one| one.host.escape_debug());
                let why = match claim.is_silent {
                    true => "which was silent",
                    false => "on request",
                };
                let name = claim.name.escape_debug();
                let text = format!("Machine {to} has taken the volume {name} from {from}, {why}.");
                machines::log(txn, now, TAKEOVER.to_owned(), text)?;
            }
            row.fenced.push(Former {
                holder,
                name: row.name.clone(),
                binds_mount,
            });
        }
        _ => return Ok(()),
    }
    (row.last, row.is_held) = (Some(caller), true);
    row.name.clone_from(&claim.name);
    Ok(())
}
