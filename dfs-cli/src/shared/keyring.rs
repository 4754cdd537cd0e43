//! The identity with which this run of `dfs` dials all daemons.

use super::{failure::Failure, mounts::clusters};
use dfs_host::{identity, paths};
use dfs_proto::wire::{Address, Keyring, PoolSettings, Renewer};
use dfs_trust::{Authority, Credentials, Role};
use std::{
    path::{Path, PathBuf},
    sync::OnceLock,
    time::Duration,
};

static KEYRING: OnceLock<Keyring> = OnceLock::new();

/// Applies `--identity`, before the first dial.
pub(crate) fn select(folder: &Path) -> Result<(), Failure> {
    let keyring = identity::keyring(Some(folder), Role::Admin).map_err(Failure::Untrusted)?;
    KEYRING.get_or_init(|| keyring);
    Ok(())
}

/// The folder that `--identity` names, if it holds an identity.
pub(crate) fn selected() -> Option<PathBuf> {
    KEYRING.get()?.folder()
}

/// Like [`keyring`], but a quickstart cluster has its own identities.
pub(crate) fn keyring_for(master: &Address) -> &'static Keyring {
    match clusters::quickstart_of(master) {
        Some(folder) => KEYRING.get_or_init(|| Keyring::watch(vec![folder.join("identity/admin")])),
        None => keyring(),
    }
}

/// Like [`keyring_for`], with the defaults of a mount, because only a client may open a session.
pub(crate) fn select_client(masters: &[Address]) -> &'static Keyring {
    KEYRING.get_or_init(|| clusters::client_keyring(masters.first()))
}

/// The selected identity, or else this user's or this machine's.
pub(crate) fn keyring() -> &'static Keyring {
    KEYRING.get_or_init(|| identity::keyring(None, Role::Admin).unwrap_or_default())
}

/// Certifies this machine's admin identity with the authority of this machine's master. No daemon
/// renews that identity, and the leader still decides whether it is valid.
pub(crate) fn recertified() -> Option<Credentials> {
    let is_machines = keyring().folder()? == paths::identity(Role::Admin);
    let held = keyring().credentials().filter(|_| is_machines)?;
    let authority = Authority::load(&paths::authority()).ok()??;
    let certificates = authority.certify(held.principal(), &held.public_key());
    let is_other = certificates.authorities != held.certificates().authorities;
    let is_due = is_other && authority.filesystem() == held.filesystem();
    Credentials::new(held.key().clone(), certificates)
        .ok()
        .filter(|_| is_due)
}

/// Renews this identity's certificates at `master`.
pub(crate) fn renewer(master: &Address) -> Renewer {
    let settings = PoolSettings {
        keyring: keyring().clone(),
        ..PoolSettings::default()
    };
    Renewer::new(settings, vec![master.clone()])
}

/// Follows a renewal of the authority, because no daemon does that for a person's identity.
pub(crate) async fn catch_up(renewer: &Renewer, limit: Duration) {
    if let Ok(Err(error)) = tokio::time::timeout(limit, renewer.catch_up()).await {
        eprintln!("dfs: cannot save the certificates of the renewed authority: {error}");
    }
}
