//! The invalidations of names that wait for a thread, and how long a recall waits for them.

use crate::invalidation::{call::Sender, queue::Queue};
use dfs_proto::{id::InodeId, name::Name};
use parking_lot::{Condvar, Mutex};
use std::{sync::Arc, time::Duration};
use tokio_util::sync::CancellationToken;

/// Maximum time that a lock of the kernel may block the invalidation of a few names, and of all names.
/// Its holder is then a lookup that waits for a failed machine, which must not delay a third one.
pub(super) const NAME_WAIT: Duration = Duration::from_secs(1);
pub(super) const NAMES_WAIT: Duration = Duration::from_secs(5);

/// The invalidation of names in one directory.
#[derive(Debug)]
pub(super) struct Job {
    pub(super) parent: InodeId,
    pub(super) names: Vec<Name>,
    pub(super) sender: Sender,
    pub(super) done: CancellationToken,
}

/// The jobs and their threads.
#[derive(Debug, Default)]
pub(super) struct Names {
    pub(super) queue: Mutex<Queue<Arc<Job>>>,
    pub(super) wake: Condvar,
}
