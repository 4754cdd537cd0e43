//! Gives a rebuilt master its authority: the exported one, one that survived, or a new one (T10).

use super::fault::RecoverError;
use crate::{
    standby::keyring_of,
    trust::{Folders, KeyError},
};
use dfs_host::settings::parse_path;
use dfs_meta::command::{Act, TrustChange};
use dfs_proto::{id::FilesystemId, service::Actor, wire::Keyring};
use dfs_trust::{Authority, IdentityId};
use std::path::{Path, PathBuf};

/// Block keys to skip, so that no capability of the lost master becomes valid again: a century's.
pub(super) const KEYS_SKIPPED: u64 = 1 << 20;

/// The options for a secured file system.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct AuthorityOptions {
    /// File written by `dfs authority export`; without an authority, all machines must join again
    #[arg(long, value_name = "FILE", value_parser = parse_path)]
    pub authority: Option<PathBuf>,

    /// Folder in which the master will expect its authority, if its settings name one
    #[arg(long, value_name = "DIR", value_parser = parse_path)]
    pub authority_folder: Option<PathBuf>,
}

/// The effect of a recovery on the machines of the file system.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Membership {
    /// The file system is not secured.
    Unsecured,
    /// All identities remain valid.
    Unchanged,
    /// The identities come from a backup, and need confirmation (T6).
    Unconfirmed,
    /// The authority is new, or the copy predates all identities.
    Void,
}

impl Membership {
    /// The commands that establish this state.
    pub(super) fn acts(self) -> Vec<Act> {
        let trust = |change| Act::Trust(Actor::Master, change);
        let change = match self {
            Membership::Unsecured => return Vec::new(),
            Membership::Unchanged => TrustChange::Record {
                action: "recover".to_owned(),
                detail: "from a standby copy".to_owned(),
            },
            Membership::Unconfirmed => TrustChange::Suspend,
            Membership::Void => TrustChange::RevokeAll,
        };
        // The copy may predate `dfs init` or the end of plain TCP (T1).
        vec![
            trust(TrustChange::Close),
            trust(change),
            Act::RotateKeys {
                steps: KEYS_SKIPPED,
            },
        ]
    }

    /// The operator's next step, as a line to append to the summary.
    pub(super) fn advice(self) -> &'static str {
        match self {
            Membership::Unsecured => "",
            Membership::Unchanged => {
                "\nThe authority is in place: all machines accept this master."
            }
            Membership::Unconfirmed => {
                "\nThe backup may predate a revocation, so all machines wait. Review `dfs identity \
                 list`, revoke as needed, then run `dfs identity confirm --all`."
            }
            Membership::Void => {
                "\nNo earlier identity is valid: each machine must join again (`dfs invite`), and \
                 keeps its data. A file from `dfs authority export` avoids that with --authority, \
                 unless the copy predates `dfs init`."
            }
        }
    }
}

/// The authority at hand, and the folder where the new master expects it.
#[derive(Debug)]
pub struct Inheritance {
    /// The authority, with the file or folder that it came from.
    found: Option<(Authority, PathBuf)>,
    folder: PathBuf,
}

impl Inheritance {
    /// Reads the exported authority, or the one that is already in the folder.
    pub fn find(options: &AuthorityOptions, data: &Path) -> Result<Inheritance, RecoverError> {
        let folder = options
            .authority_folder
            .clone()
            .unwrap_or_else(|| Folders::of(data).authority);
        let present = Authority::load(&folder).map_err(KeyError::from)?;
        let found = match &options.authority {
            None => present.map(|present| (present, folder.clone())),
            Some(file) => {
                let exported = Authority::import(file).map_err(KeyError::from)?;
                if present.is_some_and(|present| present.key_hash() != exported.key_hash()) {
                    return Err(RecoverError::OtherAuthority(folder));
                }
                Some((exported, file.clone()))
            }
        };
        Ok(Inheritance { found, folder })
    }

    /// Credentials with which minions hand out their standby copies; they are never saved.
    pub(super) fn keyring(&self) -> Keyring {
        keyring_of(self.found.as_ref().map(|(authority, _)| authority))
    }

    /// Rejects the authority of another file system.
    pub(super) fn check(&self, ours: FilesystemId) -> Result<(), KeyError> {
        match &self.found {
            Some((other, path)) if other.filesystem() != ours.0 => Err(KeyError::Foreign {
                path: path.clone(),
                ours,
                theirs: FilesystemId(other.filesystem()),
            }),
            _ => Ok(()),
        }
    }

    /// Decides the fate of the identities in a copy.
    pub(super) fn membership(&self, is_secured: bool, is_backup: bool) -> Membership {
        match (is_secured, self.found.is_some()) {
            (false, false) => Membership::Unsecured,
            (true, true) if is_backup => Membership::Unconfirmed,
            (true, true) => Membership::Unchanged,
            (true, false) | (false, true) => Membership::Void,
        }
    }

    /// The command that rejects an authority older than the copy.
    pub(super) fn claim(&self, epoch: u64) -> Option<Act> {
        let (authority, _) = self.found.as_ref()?;
        let change = TrustChange::Authority(authority.key_hash(), IdentityId::of(epoch, 0));
        Some(Act::Trust(Actor::Master, change))
    }

    /// Saves the authority at hand, or a new one.
    pub(super) fn save(&self, filesystem: FilesystemId) -> Result<(), KeyError> {
        match &self.found {
            Some((authority, _)) => Ok(authority.save(&self.folder)?),
            None => Ok(Authority::generate(filesystem.0).save(&self.folder)?),
        }
    }
}
