//! Identities and the audit log in the tables: their changes, queries and invariants.
//!
//! Each change writes its audit entry in the same transaction. No change reopens plain TCP (T1) or
//! undoes a revocation (T6).

use crate::{
    machines::{self, MachinesChange},
    tables::{
        damage::Damage,
        key::{Key, KeyRange, all},
        level::{self, Level},
        rows::{AuditRow, IdentityRow, LenientRow, RenewalRow, SecurityRow},
        txn::{Direction, Rows, Txn},
    },
};
use dfs_proto::{
    error::FsError,
    service::{Actor, AuditEntry, IdentityState, Rights},
    time::Timestamp,
};
use dfs_trust::{IdentityId, KeyHash, Principal, Role};
use serde::{Deserialize, Serialize};
use std::ops::ControlFlow;

/// An identity to admit.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Newcomer {
    /// A fresh number, and the role.
    pub principal: Principal,
    /// The hash of the public key; `None` with an external issuer.
    pub key: Option<KeyHash>,
    /// The limits of a client.
    pub rights: Rights,
}

/// An audited change. Add variants only at the end: the log stores their index.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum TrustChange {
    /// Secures the file system, unless it is secured already.
    Secure {
        /// The machines for which plain TCP continues; with none it ends at once.
        awaited: Vec<String>,
        /// The addresses to bind if the settings name no TCP port.
        listen: Vec<String>,
    },
    /// Ends plain TCP, also in a recovered copy that predates `Secure`.
    Close,
    /// Admits the identities of one machine.
    Admit {
        /// The machine's name.
        machine: String,
        /// The new identities.
        newcomers: Vec<Newcomer>,
        /// Earlier identities of the machine, which are revoked.
        replaced: Vec<IdentityId>,
        /// The names under which the machine may be awaited.
        awaited_as: Vec<String>,
    },
    /// Replaces a client's rights.
    Rights(IdentityId, Rights),
    /// Revokes identities.
    Revoke(Vec<IdentityId>),
    /// Revokes all identities, because the authority that certified them is lost.
    RevokeAll,
    /// Marks all identities as unconfirmed, after a restore from a backup.
    Suspend,
    /// Accepts unconfirmed identities again.
    Confirm(Vec<IdentityId>),
    /// Only writes an audit entry.
    Record {
        /// The kind of action.
        action: String,
        /// The affected objects and their new values.
        detail: String,
    },
    /// Records the CA key in use, and a fresh identity number. Refuses a key that was superseded.
    Authority(KeyHash, IdentityId),
    /// Records that a CA must be replaced, because a master that holds it is being revoked.
    Distrust(KeyHash),
    /// Ends the predecessor of this CA. The text is for the audit log.
    EndPrevious(KeyHash, String),
}

/// Applies a change and returns its audit entry.
pub fn apply(
    txn: &mut Txn<'_>,
    now: Timestamp,
    actor: &Actor,
    change: &TrustChange,
) -> Result<AuditEntry, FsError> {
    let (action, detail) = match change {
        TrustChange::Secure { awaited, listen } => ("init", secure(txn, awaited, listen)?),
        TrustChange::Authority(key, since) => ("authority", set_authority(txn, *key, *since)?),
        TrustChange::Distrust(key) => {
            let (row, distrusted) = (txn.row::<RenewalRow>(())?.unwrap_or_default(), Some(*key));
            txn.put((), &RenewalRow { distrusted, ..row });
            ("renew", format!("a revoked master holds the CA key {key}"))
        }
        TrustChange::EndPrevious(key, detail) => {
            let (distrusted, alone) = (None, Some(*key));
            txn.put((), &RenewalRow { distrusted, alone });
            ("renew", detail.clone())
        }
        TrustChange::Close => ("close", close(txn)?),
        TrustChange::Admit {
            machine,
            newcomers,
            replaced,
            awaited_as,
        } => {
            let mut security = security(txn)?;
            security.awaited.retain(|name| !awaited_as.contains(name));
            txn.put((), &security);
            let mut detail = admit(txn, now, machine, newcomers)?;
            if !replaced.is_empty() {
                detail += "; revoked ";
                detail += &set_state(txn, replaced, IdentityState::Revoked)?;
            }
            ("join", detail)
        }
        TrustChange::Rights(identity, rights) => ("rights", set_rights(txn, *identity, *rights)?),
        TrustChange::Revoke(these) => ("revoke", set_state(txn, these, IdentityState::Revoked)?),
        TrustChange::Confirm(these) => ("confirm", set_state(txn, these, IdentityState::Active)?),
        TrustChange::RevokeAll => {
            set_all(txn, IdentityState::Revoked)?;
            ("revoke", "all identities of the lost authority".to_owned())
        }
        TrustChange::Suspend => {
            machines::apply(txn, now, &MachinesChange::VoidTokens)?;
            set_all(txn, IdentityState::Unconfirmed)?;
            ("restore", "all identities await confirmation".to_owned())
        }
        TrustChange::Record { action, detail } => (action.as_str(), detail.clone()),
    };
    let row = AuditRow {
        at: now,
        actor: actor.clone(),
        action: action.to_owned(),
        detail,
    };
    Ok(append_audit(txn, row)?)
}

fn security(txn: &Txn<'_>) -> Result<SecurityRow, FsError> {
    let why = "the file system is not secured: run `sudo dfs init` first";
    txn.row(())?.ok_or_else(|| FsError::Invalid(why.to_owned()))
}

fn identity(txn: &Txn<'_>, identity: IdentityId) -> Result<IdentityRow, FsError> {
    let why = || format!("identity {identity} does not exist: see `dfs identity list`");
    txn.row(identity)?.ok_or_else(|| FsError::Invalid(why()))
}

fn name(identity: IdentityId, row: &IdentityRow) -> String {
    format!("{} {identity} on {}", row.role, row.machine)
}

fn secure(txn: &mut Txn<'_>, awaited: &[String], listen: &[String]) -> Result<String, FsError> {
    let mut row = txn.row(())?.unwrap_or_else(|| SecurityRow {
        closed: awaited.is_empty(),
        awaited: awaited.to_vec(),
        ..SecurityRow::default()
    });
    row.listen = listen.to_vec();
    txn.put((), &row);
    Ok(match row.closed {
        true => "TLS only".to_owned(),
        false => format!("plain TCP continues for {}", row.awaited.join(", ")),
    })
}

fn set_authority(txn: &mut Txn<'_>, key: KeyHash, since: IdentityId) -> Result<String, FsError> {
    let mut row = security(txn)?;
    match row
        .authorities
        .iter()
        .rev()
        .position(|(known, _)| *known == key)
    {
        None => row.authorities.push((key, since)),
        Some(0) => {}
        Some(_) => {
            let why = "this authority has been replaced since: use a later export, or continue \
                       without one and join each machine again";
            return Err(FsError::Invalid(why.to_owned()));
        }
    }
    txn.put((), &row);
    Ok(format!("CA key with SHA-256 {key}"))
}

fn close(txn: &mut Txn<'_>) -> Result<String, FsError> {
    let mut row = txn.row::<SecurityRow>(())?.unwrap_or_default();
    let absent = std::mem::take(&mut row.awaited);
    row.closed = true;
    txn.put((), &row);
    Ok(match absent.is_empty() {
        true => "TLS only".to_owned(),
        false => format!("TLS only; not joined: {}", absent.join(", ")),
    })
}

fn admit(
    txn: &mut Txn<'_>,
    now: Timestamp,
    machine: &str,
    newcomers: &[Newcomer],
) -> Result<String, FsError> {
    let mut names = Vec::new();
    for &Newcomer {
        principal,
        key,
        rights,
    } in newcomers
    {
        if txn.has::<IdentityRow>(principal.id)? {
            return Err(FsError::Exists);
        }
        let row = IdentityRow {
            role: principal.role,
            machine: machine.to_owned(),
            key,
            rights,
            state: IdentityState::Active,
            joined: now,
        };
        txn.insert(principal.id, &row);
        names.push(match principal.role {
            Role::Client => format!("{principal} ({rights})"),
            _ => principal.to_string(),
        });
    }
    Ok(format!("{machine}: {}", names.join(", ")))
}

fn set_rights(txn: &mut Txn<'_>, id: IdentityId, rights: Rights) -> Result<String, FsError> {
    let row = identity(txn, id)?;
    let name = name(id, &row);
    if row.role != Role::Client {
        return Err(FsError::Invalid(format!(
            "{name} is not a client: only clients have limits"
        )));
    }
    txn.put(id, &IdentityRow { rights, ..row });
    if let Some(mut lenient) = txn.row::<LenientRow>(())? {
        lenient.0.retain(|one| *one != id);
        txn.put((), &lenient);
    }
    Ok(format!("{name}: {rights}"))
}

/// Exempts the present clients from the full root squash, so that an upgrade breaks no job of root.
pub fn retain_rights(txn: &mut Txn<'_>) -> Result<(), FsError> {
    let mut all = identities(txn)?;
    all.retain(|(_, row)| row.rights.squash && row.state != IdentityState::Revoked);
    if !all.is_empty() {
        txn.put((), &LenientRow(all.iter().map(|(id, _)| *id).collect()));
    }
    Ok(())
}

fn set_state(
    txn: &mut Txn<'_>,
    identities: &[IdentityId],
    state: IdentityState,
) -> Result<String, FsError> {
    let mut names = Vec::new();
    for &id in identities {
        let row = identity(txn, id)?;
        let name = name(id, &row);
        if row.state == IdentityState::Revoked && state != IdentityState::Revoked {
            return Err(FsError::Invalid(format!(
                "{name} is revoked: the machine must join again"
            )));
        }
        txn.put(id, &IdentityRow { state, ..row });
        names.push(name);
    }
    Ok(names.join(", "))
}

fn set_all(txn: &mut Txn<'_>, state: IdentityState) -> Result<(), FsError> {
    for (id, row) in identities(txn)? {
        if row.state != IdentityState::Revoked {
            txn.put(id, &IdentityRow { state, ..row });
        }
    }
    Ok(())
}

/// The number of entries retained.
pub const ENTRIES_MAX: u64 = 10_000;

/// Appends an entry, and evicts the oldest one beyond the limit.
fn append_audit(txn: &mut Txn<'_>, row: AuditRow) -> Result<AuditEntry, Damage> {
    let mut last = 0;
    txn.each(
        all::audit_log().prefix(),
        Direction::Down,
        |key, _: AuditRow| {
            last = number(key);
            ControlFlow::Break(())
        },
    )?;
    let next = last.saturating_add(1);
    txn.put(next, &row);
    if next > ENTRIES_MAX {
        txn.delete::<AuditRow>(next - ENTRIES_MAX);
    }
    Ok(entry(next, row))
}

/// At most `limit` entries after number `after`.
pub fn audit_page(read: &impl Rows, after: u64, limit: usize) -> Result<Vec<AuditEntry>, Damage> {
    let range = KeyRange::after(all::audit_log(), Key::Audit(after));
    read.page(range, limit, |key, row| entry(number(key), row))
}

fn number(key: Key<'_>) -> u64 {
    match key {
        Key::Audit(number) => number,
        _ => unreachable!("the range is of the audit log"),
    }
}

fn entry(number: u64, row: AuditRow) -> AuditEntry {
    AuditEntry {
        number,
        at: row.at,
        actor: row.actor,
        action: row.action,
        detail: row.detail,
    }
}

/// All identities, ordered by number.
pub fn identities(read: &impl Rows) -> Result<Vec<(IdentityId, IdentityRow)>, Damage> {
    read.page(
        all::identities().prefix(),
        usize::MAX,
        |key, row| match key {
            Key::Identity(identity) => (identity, row),
            _ => unreachable!("the range is of identities"),
        },
    )
}

/// Whether a squashed client's root retains its access to the files of other users.
pub fn is_lenient(read: &impl Rows, identity: IdentityId) -> Result<bool, Damage> {
    let listed = read.row::<LenientRow>(())?;
    Ok(!level::has(read, Level::FULL_SQUASH)?
        || listed.is_some_and(|row| row.0.contains(&identity)))
}

/// Describes each violated invariant.
pub fn violations(read: &impl Rows) -> Result<Vec<String>, Damage> {
    let mut found = Vec::new();
    let identities = identities(read)?;
    if read.row::<SecurityRow>(())?.is_none() && !identities.is_empty() {
        found.push("the file system has identities but is not marked as secured".to_owned());
    }
    for (identity, row) in identities
        .iter()
        .filter(|(_, row)| row.role != Role::Client)
    {
        if row.key.is_none() {
            found.push(format!("{} {identity} has no key", row.role));
        }
        if row.rights != Rights::default() {
            found.push(format!("{} {identity} has a client's limits", row.role));
        }
    }
    for pair in audit_page(read, 0, usize::MAX)?.windows(2) {
        let next = pair[0].number + 1;
        if pair[1].number != next {
            found.push(format!("the audit log lacks entry {next}"));
        }
    }
    Ok(found)
}
