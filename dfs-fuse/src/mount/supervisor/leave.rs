//! Keeps the descriptor store current, and leaves the mount to it after a stop signal.

use super::{
    child::first_readable,
    state::{Phase, Supervisor},
    store::connect,
};
use dfs_host::{
    clock::{Clock, SystemClock},
    fdstore,
};
use std::{os::fd::AsFd, time::Duration};

/// How long a stopped supervisor waits for its store and its child before it unmounts.
const LEAVE_WAIT: Duration = Duration::from_secs(20);

/// How long it repeats a refused handover. Programs have had errors long before.
const HANDOVER_WAIT: Duration = Duration::from_secs(170);

impl Supervisor {
    /// Gives the store the present files.
    pub(super) fn put(&mut self) {
        self.store
            .take_if(|link| fdstore::send(link, &self.files).is_err());
    }

    /// Links to a restarted store. After a stop signal, returns whether the store now has the mount.
    pub(super) fn tend_store(&mut self) -> bool {
        self.store
            .take_if(|link| first_readable(&[link.as_fd()], Duration::ZERO).is_some());
        if let (None, Some(socket)) = (&self.store, &self.settings.fd_store) {
            self.store = connect(socket).ok().map(|(link, _)| link);
            self.put();
        }
        let Some(since) = self.leaving.filter(|_| !self.is_stopped) else {
            return false;
        };
        let is_late = SystemClock.monotonic() > since + LEAVE_WAIT;
        let why = match (self.phase, &self.store) {
            (Phase::Serving, Some(_)) => match self.hand_over() {
                Ok(_) => return true,
                Err(_) if SystemClock.monotonic() < since + HANDOVER_WAIT => return false,
                Err(why) => why,
            },
            // The journal is still the predecessor's.
            (Phase::Resuming, Some(_)) if is_late && self.child.end() => return true,
            (Phase::Serving | Phase::Resuming, _) if !is_late => return false,
            _ => "the mount or its descriptor store does not run".to_owned(),
        };
        tracing::warn!("unmounting without a handover: {why}");
        self.stop();
        false
    }
}
