//! Exchanges a token for identities, and stores them.
//!
//! The keys are on disk before the token is spent. A repeated command therefore offers the same
//! keys, which the master answers again.

use super::disks::{self, Owner};
use crate::shared::{
    admin::leader,
    failure::Failure,
    trust::{DIAL_TIMEOUT, soon},
};
use dfs_proto::{
    error::FsError,
    id::{DiskId, FilesystemId},
    service::{Application, GroupStatus, JoinClient, Rights},
    wire::{Address, Client, DialError, Dialed, Greeting, Keyring, ServiceKind, dial_as},
};
use dfs_trust::{Credentials, PrivateKey, Role, Token};
use std::path::{Path, PathBuf};

/// The place for an identity that a token may grant.
pub(crate) struct Slot {
    pub(crate) role: Role,
    pub(crate) folder: PathBuf,
    pub(crate) owner: Option<Owner>,
}

impl Slot {
    /// A slot for the caller's own use.
    pub(crate) fn new(role: Role, folder: &Path) -> Slot {
        Slot {
            role,
            folder: folder.to_owned(),
            owner: None,
        }
    }

    /// The usable identity in the folder.
    pub(crate) fn load(&self) -> Option<Credentials> {
        Credentials::load(&self.folder).ok().flatten()
    }

    pub(crate) fn store(&self, credentials: &Credentials) -> Result<(), Failure> {
        credentials.save(&self.folder)?;
        disks::hand_over(&self.folder, self.owner)
    }

    fn pending_key(&self) -> PathBuf {
        self.folder.join(format!("joining-{}.key", self.role))
    }

    /// Whether a join with this slot is unfinished.
    pub(crate) fn is_pending(&self) -> bool {
        self.pending_key().exists()
    }

    /// Removes the offered key, so that the next join has a new one.
    pub(crate) fn finish(&self) -> Result<(), Failure> {
        disks::remove(&self.pending_key())?;
        // Only the folder of a role that was not granted is empty.
        let _ = std::fs::remove_dir(&self.folder);
        Ok(())
    }
}

/// The identities that a token has granted.
pub(crate) struct Granted {
    pub(crate) identities: Vec<Credentials>,
    pub(crate) rights: Rights,
}

impl Granted {
    pub(crate) fn of(&self, role: Role) -> Option<&Credentials> {
        self.identities
            .iter()
            .find(|one| one.principal().role == role)
    }
}

/// Spends the token on a link to the verified master (T8).
pub(crate) async fn redeem(
    master: Dialed,
    token: &Token,
    machine: &str,
    slots: &[Slot],
    disks: Vec<DiskId>,
) -> Result<Granted, Failure> {
    let mut keys = Vec::new();
    for slot in slots {
        disks::hand_over(&slot.folder, None)?;
        keys.push((
            slot.role,
            PrivateKey::load_or_generate(&slot.pending_key())?,
        ));
    }
    let application = Application {
        secret: token.secret.clone(),
        machine: machine.to_owned(),
        keys: keys
            .iter()
            .map(|(role, key)| (*role, key.request(&token.secret)))
            .collect(),
        disks,
    };
    let answer = JoinClient::over(master.link)
        .join(soon(), application)
        .await;
    let answer =
        answer.map_err(|error| Failure::NotJoined(format!("{error}; repeat the command")))?;
    if let Err(FsError::Denied(_) | FsError::Invalid(_)) = answer {
        slots.iter().try_for_each(Slot::finish)?;
    }
    let what = "cannot join".to_owned();
    let admitted = answer.map_err(|source| Failure::Refused { what, source })?;
    let mut identities = Vec::new();
    for (principal, certificates) in admitted.certificates {
        if let Some((_, key)) = keys.iter().find(|(role, _)| *role == principal.role) {
            let credentials = Credentials::new(key.clone(), certificates);
            identities.push(credentials.map_err(|error| Failure::NotJoined(error.to_string()))?);
        }
    }
    Ok(Granted {
        identities,
        rights: admitted.rights,
    })
}

/// Whether one of the comma-separated masters serves the identity's file system and accepts it.
pub(crate) async fn is_accepted(credentials: &Credentials, masters: &str) -> bool {
    let greeting = Greeting {
        service: match credentials.principal().role {
            Role::Minion => ServiceKind::Control,
            _ => ServiceKind::Admin,
        },
        filesystem: Some(FilesystemId(credentials.filesystem())),
    };
    let keyring = Keyring::of(credentials.clone());
    for address in dfs_proto::mount::with_ports(masters)
        .split(',')
        .flat_map(|text| text.trim().parse::<Address>())
    {
        let dial =
            async |address: &Address| dial_as(&keyring, address, &greeting, DIAL_TIMEOUT).await;
        match dial(&address).await {
            Ok(_) => return true,
            Err(DialError::NotLeader { masters, .. })
                if let Some(leader) = masters.first()
                    && dial(leader).await.is_ok() =>
            {
                return true;
            }
            Err(_) => {}
        }
    }
    false
}

/// The group of the first of these masters that answers.
pub(crate) async fn group_of(credentials: &Credentials, masters: &[String]) -> Option<GroupStatus> {
    let keyring = Keyring::of(credentials.clone());
    let addresses = Vec::from_iter(masters.iter().flat_map(|text| text.parse()));
    leader::describe_any(&keyring, &addresses).await
}
