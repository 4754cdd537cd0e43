//! Fetches new certificates when the master renews its authority.
//!
//! A process reports only credentials that it has saved. The master ends the previous CA after all
//! identities have reported, so no restart finds outdated files.

use super::{masters::Masters, peer::PoolSettings, pool::Pool};
use crate::{
    error::FsError,
    service::{RENEWAL_POLL, TrustClient},
    wire::{deadline::within, dial_error::DialError, keyring::Keyring, transport::Address},
};
use dfs_trust::{Credentials, FileError, Invalid};
use std::time::Duration;
use tarpc::client::RpcError;
use tokio::task::{JoinError, spawn_blocking};

/// Time for the master's answer, beyond its wait.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay after a failed attempt.
const RETRY: Duration = Duration::from_secs(1);

/// Why credentials were not renewed.
#[derive(Debug, thiserror::Error)]
enum Failed {
    #[error(transparent)]
    Dial(#[from] DialError),
    #[error(transparent)]
    Call(#[from] RpcError),
    #[error(transparent)]
    Refused(#[from] FsError),
    #[error(transparent)]
    Invalid(#[from] Invalid),
    #[error(transparent)]
    Save(#[from] FileError),
    #[error(transparent)]
    Stopped(#[from] JoinError),
}

/// Renews the credentials of one keyring, over a link of its own.
pub struct Renewer {
    pool: Pool<TrustClient>,
    masters: Masters,
}

impl Renewer {
    /// Serves the keyring of `settings`. No link is opened while the keyring is empty.
    pub fn new(settings: PoolSettings, masters: Vec<Address>) -> Renewer {
        Renewer::following(settings, Masters::fixed(masters))
    }

    /// Like [`Renewer::new`], at the changing leader of these masters.
    pub fn following(settings: PoolSettings, masters: Masters) -> Renewer {
        Renewer {
            pool: Pool::new(settings),
            masters,
        }
    }

    /// Follows every renewal. Never returns.
    pub async fn run(&self) {
        let mut warned = false;
        loop {
            let changed = self.keyring().changed();
            let Some(held) = self.keyring().credentials() else {
                changed.await;
                continue;
            };
            let polled = tokio::select! {
                () = changed => Ok(true),
                polled = self.poll(&held, true) => polled,
            };
            match polled {
                Ok(_) => {
                    warned = false;
                    continue;
                }
                Err(Failed::Save(error)) if !warned => {
                    warned = true;
                    tracing::warn!(
                        "cannot save the certificates of the renewed authority: {error}"
                    );
                }
                Err(error) => tracing::debug!("cannot ask for renewed certificates: {error}"),
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Completes a due renewal, for a short-lived process. An absent master is no error.
    pub async fn catch_up(&self) -> Result<(), FileError> {
        // The second call reports the new certificate, and may end the previous CA.
        for _ in 0..2 {
            let Some(held) = self.keyring().credentials() else {
                break;
            };
            match self.poll(&held, false).await {
                Ok(true) => {}
                Err(Failed::Save(error)) => return Err(error),
                Ok(false) | Err(_) => break,
            }
        }
        Ok(())
    }

    /// Returns whether the master has sent new certificates.
    async fn poll(&self, held: &Credentials, wait: bool) -> Result<bool, Failed> {
        let target = self.masters.target().await?;
        let master = self.pool.control(&target.addresses).await?;
        let context = within(ANSWER_TIMEOUT + if wait { RENEWAL_POLL } else { Duration::ZERO });
        let renewing = master.renew(context, held.holding(), wait);
        let Some(certificates) = target.call(renewing).await?? else {
            return Ok(false);
        };
        let renewed = Credentials::new(held.key().clone(), certificates)?;
        let keyring = self.keyring().clone();
        spawn_blocking(move || keyring.replace(renewed)).await??;
        Ok(true)
    }

    fn keyring(&self) -> &Keyring {
        self.pool.keyring()
    }
}
