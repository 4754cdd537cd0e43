//! Resolves the `identity` setting, which all programs share, to a keyring.

use super::{paths, values::parse_path};
use dfs_proto::wire::Keyring;
use dfs_trust::Role;
use std::path::{Path, PathBuf};

/// The setting's value for no identity.
pub const NONE: &str = "none";

/// Whether the setting's text means no identity.
pub fn is_none(text: &str) -> bool {
    text.trim().eq_ignore_ascii_case(NONE)
}

/// The setting's value parser: a folder, or [`NONE`].
pub fn parse(text: &str) -> Result<PathBuf, String> {
    match is_none(text) {
        true => Ok(NONE.into()),
        false => parse_path(text),
    }
}

/// Returns the keyring of a program with this role. Its folder may still be missing or empty.
///
/// Unusable files are an error only in an `explicit` folder. A default folder may belong to another
/// user's cluster, so its problem is reported when a peer demands an identity.
pub fn keyring(explicit: Option<&Path>, role: Role) -> Result<Keyring, String> {
    match explicit {
        None => Ok(Keyring::watch(defaults(role))),
        Some(folder) if folder.as_os_str().eq_ignore_ascii_case(NONE) => Ok(Keyring::default()),
        Some(folder) => {
            let folder = std::path::absolute(folder).unwrap_or_else(|_| folder.to_owned());
            let keyring = Keyring::watch(vec![folder]);
            keyring.problem().map_or(Ok(keyring), Err)
        }
    }
}

/// The folders to search, in order.
fn defaults(role: Role) -> Vec<PathBuf> {
    let (machine, person) = (Some(paths::identity(role)), paths::personal_identity());
    let own = match role {
        Role::Master | Role::Minion => vec![machine],
        // The machine's comes first, because root's own identity may be an administrator's.
        Role::Client => vec![machine, person],
        Role::Admin => vec![person, machine, Some(paths::identity(Role::Client))],
    };
    let service = paths::from_variable("CREDENTIALS_DIRECTORY");
    service
        .into_iter()
        .chain(own.into_iter().flatten())
        .collect()
}
