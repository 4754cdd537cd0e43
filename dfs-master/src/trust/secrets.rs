//! The authority and the identity of a master's process, which outlive its leaderships.
//!
//! In a group, the tables name the authority (M13). A member uses another one only once they name
//! it, and takes it from the leader's offer or from another member.

use super::notices::Notices;
use crate::{config::Settings, leader_base::Host};
use dfs_host::paths;
use dfs_meta::tables::{
    rows::{RenewalRow, SecurityRow},
    txn::Rows,
};
use dfs_proto::{
    error::FsError,
    id::FilesystemId,
    wire::{Keyring, within},
};
use dfs_trust::{Authority, Credentials, FileError, Generation, Role};
use parking_lot::{Mutex, RwLock};
use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

/// The deadline for another master to send or store an authority.
pub(super) const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);

/// The settings that concern trust.
#[derive(Clone, Debug)]
pub struct TrustSettings {
    /// The locations of the secrets.
    pub folders: Folders,
    /// Whether the operator has chosen plain TCP.
    pub insecure: bool,
}

impl TrustSettings {
    /// Extracts them from a master's settings.
    pub fn of(settings: &Settings) -> TrustSettings {
        let default = Folders::of(&settings.data);
        let folders = Folders {
            authority: settings.authority.clone().unwrap_or(default.authority),
            identity: settings.identity.clone().unwrap_or(default.identity),
        };
        TrustSettings {
            folders,
            insecure: settings.insecure,
        }
    }
}

/// The secrets in use.
pub struct Secrets {
    /// The settings.
    pub settings: TrustSettings,
    /// The master's credentials, and its listeners' policy.
    pub keyring: Keyring,
    /// The bound TCP addresses.
    pub ports: Mutex<Vec<String>>,
    /// The marks for refused masters.
    pub notices: Notices,
    authority: RwLock<Option<Arc<Authority>>>,
    /// The number of the block keys, and since when this process has known it.
    key_number: Mutex<Option<(u64, Duration)>>,
    /// Held while the authority follows the tables.
    following: tokio::sync::Mutex<()>,
}

impl Secrets {
    /// Has no secret yet.
    pub fn new(settings: &Settings) -> Secrets {
        Secrets {
            settings: TrustSettings::of(settings),
            notices: Notices::load(&TrustSettings::of(settings).folders.authority),
            keyring: Keyring::default(),
            ports: Mutex::default(),
            authority: RwLock::default(),
            key_number: Mutex::default(),
            following: tokio::sync::Mutex::default(),
        }
    }

    /// Loads the secrets of a member, which needs them before any master leads.
    pub fn load(&self, ours: Option<FilesystemId>) -> Result<(), FsError> {
        let saved = Credentials::load(&self.settings.folders.identity).map_err(KeyError::from)?;
        let Some(saved) =
            saved.filter(|saved| ours.is_none_or(|ours| ours.0 == saved.filesystem()))
        else {
            return Ok(());
        };
        self.keyring.allow_plain(false);
        match self
            .settings
            .folders
            .load(FilesystemId(saved.filesystem()))?
        {
            Some(authority) => {
                let credentials = current(saved, &authority)?;
                self.install(authority, credentials)?;
            }
            None => self.keyring.install(saved),
        }
        Ok(())
    }

    /// The authority; `None` if the file system is not secured, or the authority is missing.
    pub fn authority(&self) -> Option<Arc<Authority>> {
        self.authority.read().clone()
    }

    /// Starts to use a saved authority, and saves the master's credentials if they are new.
    pub(super) fn install(
        &self,
        authority: Authority,
        credentials: Credentials,
    ) -> Result<(), KeyError> {
        let folder = &self.settings.folders.identity;
        if Credentials::load(folder).ok().flatten().as_ref() != Some(&credentials) {
            credentials.save(folder)?;
        }
        *self.authority.write() = Some(Arc::new(authority));
        self.keyring.install(credentials);
        Ok(())
    }

    /// Saves and uses an authority. It is durable before any machine can depend on it.
    pub(super) fn switch(
        &self,
        authority: Authority,
        credentials: Credentials,
    ) -> Result<(), KeyError> {
        if let Some(former) = self
            .authority()
            .filter(|one| one.generation() != authority.generation())
        {
            self.notices.retire(&former);
        }
        authority.save(&self.settings.folders.authority)?;
        self.install(authority, credentials)
    }

    /// Like [`Secrets::switch`], with a new certificate for this master's key.
    pub(super) fn switch_with_own_key(&self, authority: Authority) -> Result<(), FsError> {
        let why = "this master has no identity: run `dfs invite master` on another machine, and its line here";
        let own = self
            .keyring
            .credentials()
            .ok_or_else(|| FsError::Invalid(why.to_owned()))?;
        let credentials = current(Credentials::clone(&own), &authority)?;
        Ok(self.switch(authority, credentials)?)
    }

    fn offer_folder(&self) -> PathBuf {
        self.settings.folders.authority.join("offered")
    }

    /// Stores the leader's next authority durably.
    pub fn store_offer(&self, authority: &Authority) -> Result<(), FsError> {
        Ok(authority
            .save(&self.offer_folder())
            .map_err(KeyError::from)?)
    }

    /// The authority with this CA, if it is in use or was offered.
    pub fn find(&self, wanted: Generation) -> Option<Authority> {
        let is_wanted = |authority: &Authority| authority.generation() == wanted;
        let present = self.authority().map(|present| Authority::clone(&present));
        let offered = || {
            Authority::load(&self.offer_folder())
                .ok()?
                .filter(is_wanted)
        };
        present.filter(is_wanted).or_else(offered)
    }

    /// Switches to the authority with this CA, unless that is in use.
    pub async fn obtain(&self, host: &Host, wanted: Generation) -> Result<(), FsError> {
        if self
            .authority()
            .is_some_and(|present| present.generation() == wanted)
        {
            return Ok(());
        }
        let authority = match self.find(wanted) {
            Some(offered) => offered,
            None => fetch(host, wanted).await?,
        };
        self.switch_with_own_key(authority)?;
        tracing::info!("using authority {wanted}");
        // The offer would outlast the end of its CA.
        let _ = std::fs::remove_dir_all(self.offer_folder());
        Ok(())
    }

    /// Adopts the authority that the tables name. After a restart they may name only earlier ones.
    pub async fn follow(&self, host: &Host) -> Result<(), FsError> {
        let _following = self.following.lock().await;
        let (security, renewal) = {
            let reader = host.group.reader();
            let view = reader.view_tables();
            (view.row::<SecurityRow>(())?, view.row::<RenewalRow>(())?)
        };
        let named = security.map(|row| row.authorities).unwrap_or_default();
        let Some((latest, _)) = named.last() else {
            return Ok(());
        };
        self.keyring.allow_plain(false);
        let is_known =
            |present: Arc<Authority>| named.iter().any(|(key, _)| *key == present.key_hash());
        if self.authority().is_none_or(is_known) {
            self.obtain(host, (*latest).into()).await?;
        }
        let alone = renewal.and_then(|row| row.alone);
        match self.authority() {
            Some(present) if present.has_previous() && alone == Some(present.key_hash()) => {
                self.switch_with_own_key(present.without_previous())
            }
            _ => Ok(()),
        }
    }

    /// Returns the time at which this process first saw this number of the block keys.
    pub fn key_number_since(&self, number: u64, now: Duration) -> Duration {
        let mut known = self.key_number.lock();
        known.take_if(|(seen, _)| *seen != number);
        known.get_or_insert((number, now)).1
    }
}

/// Asks the masters that answer for an authority.
async fn fetch(host: &Host, wanted: Generation) -> Result<Authority, FsError> {
    let peers = &host.group.peers;
    for peer in peers.all().values() {
        if let Some(address) = peer.address(None, peers.now())
            && let Ok(link) = peers.link(address).await
            && let Ok(Ok(text)) = link.authority(within(TRANSFER_TIMEOUT), wanted).await
            && let Ok(authority) = Authority::parse(&text)
            && (authority.generation(), authority.filesystem()) == (wanted, host.filesystem.0)
        {
            return Ok(authority);
        }
    }
    Err(FsError::Unavailable(format!(
        "no other master has sent authority {wanted}"
    )))
}

/// Certifies the saved key again if the authority has changed since.
pub(super) fn current(saved: Credentials, authority: &Authority) -> Result<Credentials, FsError> {
    let certificates = authority.certify(saved.principal(), &saved.public_key());
    if certificates.authorities == saved.certificates().authorities {
        return Ok(saved);
    }
    let renewed = Credentials::new(saved.key().clone(), certificates);
    renewed.map_err(|error| FsError::Invalid(error.to_string()))
}

/// Why a master's secrets cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    /// A file cannot be read or written.
    #[error(transparent)]
    File(#[from] FileError),
    /// The authority belongs to another file system.
    #[error(
        "{} holds the authority of file system {theirs}, not of {ours}: move it away, or name \
         another with --authority",
        .path.display()
    )]
    Foreign {
        /// The authority's folder or file.
        path: PathBuf,
        /// The master's file system.
        ours: FilesystemId,
        /// The authority's file system.
        theirs: FilesystemId,
    },
}

impl From<KeyError> for FsError {
    fn from(error: KeyError) -> FsError {
        FsError::Invalid(error.to_string())
    }
}

/// The locations of a master's secrets.
#[derive(Clone, Debug)]
pub struct Folders {
    /// The authority's folder.
    pub authority: PathBuf,
    /// The folder of the master's identity.
    pub identity: PathBuf,
}

impl Folders {
    /// The defaults for a data folder. Only the machine's default master uses the machine's
    /// folders, so that several masters on one machine never share secrets.
    pub fn of(data: &Path) -> Folders {
        match std::path::absolute(data).is_ok_and(|data| data == paths::master_data()) {
            true => Folders {
                authority: paths::authority(),
                identity: paths::identity(Role::Master),
            },
            false => Folders {
                authority: data.join("authority"),
                identity: data.join("identity"),
            },
        }
    }

    /// Reads the authority of file system `ours`; `None` if the folder is absent or empty.
    pub fn load(&self, ours: FilesystemId) -> Result<Option<Authority>, KeyError> {
        match Authority::load(&self.authority)? {
            Some(other) if other.filesystem() != ours.0 => Err(KeyError::Foreign {
                path: self.authority.clone(),
                ours,
                theirs: FilesystemId(other.filesystem()),
            }),
            found => Ok(found),
        }
    }
}
