//! The leader's state about disk space: grants to sessions, and the reserve of the master's disk.

use super::host::Host;
use crate::{cluster::Grants, engine::space::Reserve};
use parking_lot::Mutex;
use std::io;

/// The space that is promised or held back.
pub struct SpaceState {
    /// Space granted to sessions. Locked before the tables, the roster and the reserve.
    pub grants: Mutex<Grants>,
    /// The reserve of the master's disk.
    pub reserve: Mutex<Reserve>,
}

impl SpaceState {
    /// Opens the reserve and tries to fill it. No space is granted yet.
    pub(super) fn open(host: &Host) -> io::Result<SpaceState> {
        let mut reserve = Reserve::open(&*host.disk, host.reserve_bytes)?;
        // Each tick retries this.
        if let Err(error) = reserve.watch(&*host.disk) {
            tracing::error!("cannot reserve space for deletes on a full disk: {error}");
        }
        Ok(SpaceState {
            grants: Mutex::default(),
            reserve: Mutex::new(reserve),
        })
    }
}
