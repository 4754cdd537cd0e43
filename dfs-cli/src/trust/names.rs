//! Resolves machine names and identity numbers from the command line.

use crate::obstacle::Obstacle;
use dfs_proto::service::{IdentityState, IdentityStatus};
use std::collections::BTreeSet;

/// The identities that the names select. `kind` describes `all` in an error. Revoked identities count
/// only if no other matches, so that an interrupted revocation can be repeated.
///
/// Machines choose their own names. A number therefore wins over a name, and a name is refused if
/// two identities of one role have it.
pub(super) fn select<'a>(
    all: &'a [IdentityStatus],
    kind: &'static str,
    names: &[String],
) -> Result<Vec<&'a IdentityStatus>, Obstacle> {
    let mut selected = Vec::new();
    for name in names {
        let name = name.trim().to_owned();
        let numbered = |one: &IdentityStatus| one.principal.id.to_string() == name;
        let is_number = all.iter().any(numbered);
        let matches = |one: &&IdentityStatus| match is_number {
            true => numbered(one),
            false => one.machine.eq_ignore_ascii_case(&name),
        };
        let is_revoked = |one: &&IdentityStatus| one.state == IdentityState::Revoked;
        let (revoked, found): (Vec<_>, Vec<_>) = all.iter().filter(matches).partition(is_revoked);
        let roles: BTreeSet<_> = found.iter().map(|one| one.principal.role).collect();
        if found.is_empty() && revoked.is_empty() {
            return Err(Obstacle::UnknownName { kind, name });
        }
        if roles.len() < found.len() {
            let candidates: Vec<_> = found.iter().map(|one| one.principal.to_string()).collect();
            let candidates = candidates.join(", ");
            return Err(Obstacle::AmbiguousName { name, candidates });
        }
        selected.extend(if found.is_empty() { revoked } else { found });
    }
    selected.sort_by_key(|one| one.principal.id);
    selected.dedup_by_key(|one| one.principal.id);
    Ok(selected)
}
