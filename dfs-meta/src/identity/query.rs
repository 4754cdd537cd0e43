//! Reads all identities, and verifies the invariants of the rows of a secured file system.

use super::audit_log;
use crate::tables::{
    damage::Damage,
    key::{self, Key},
    level::{self, Level},
    rows::{IdentityRow, LenientRow, SecurityRow},
    txn::Rows,
};
use dfs_proto::service::Rights;
use dfs_trust::{IdentityId, Role};

/// All identities, ordered by number.
pub fn all(read: &impl Rows) -> Result<Vec<(IdentityId, IdentityRow)>, Damage> {
    read.page(
        key::all::identities().prefix(),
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
    let identities = all(read)?;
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
    for pair in audit_log::page(read, 0, usize::MAX)?.windows(2) {
        let next = pair[0].number + 1;
        if pair[1].number != next {
            found.push(format!("the audit log lacks entry {next}"));
        }
    }
    Ok(found)
}
