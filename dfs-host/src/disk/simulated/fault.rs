//! The faults that tests can inject into a simulated disk, and a gate that blocks its syncs.

use parking_lot::{Condvar, Mutex};
use std::io;

/// A fault to inject.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    /// EIO in any call that reaches the disk.
    Error,
    /// EIO in a read; only reads are counted.
    ReadError,
    /// EIO in a write, which may be partly done; only mutating calls are counted.
    WriteError,
    /// EIO in a file or folder sync; only syncs are counted. As on Linux, only part of the data
    /// reaches the disk. The rest never does, but stays readable until the crash.
    SyncError,
    /// ENOSPC in a call that allocates space, which may be partly done; only such calls are
    /// counted.
    Full,
    /// ENOMEM in any call that reaches the disk, as in a transient memory shortage.
    Scarce,
    /// Power loss before a mutating or sync call; only such calls are counted. This call and all
    /// later ones fail until [`super::SimulatedDisk::crash`].
    PowerCut,
}

/// The class of a disk call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Call {
    /// Reads or lists.
    Read,
    /// Mutates and allocates space.
    Take,
    /// Mutates without allocating space.
    Change,
    /// Syncs a file or folder.
    Sync,
}

impl Fault {
    fn counts(self, call: Call) -> bool {
        match self {
            Fault::Error | Fault::Scarce => true,
            Fault::ReadError => call == Call::Read,
            Fault::WriteError => matches!(call, Call::Take | Call::Change),
            Fault::SyncError => call == Call::Sync,
            Fault::Full => call == Call::Take,
            Fault::PowerCut => call != Call::Read,
        }
    }

    pub(super) fn error(self) -> io::Error {
        match self {
            Fault::Full => io::Error::from_raw_os_error(libc::ENOSPC),
            Fault::Scarce => io::Error::from_raw_os_error(libc::ENOMEM),
            _ => io::Error::from_raw_os_error(libc::EIO),
        }
    }
}

/// The pending faults.
#[derive(Clone, Default)]
pub(super) struct Faults {
    pending: Vec<(u64, Fault)>,
}

impl Faults {
    pub(super) fn add(&mut self, call: u64, fault: Fault) {
        self.pending.push((call.max(1), fault));
    }

    /// Counts a call and returns the fault that is due, if any.
    pub(super) fn strike(&mut self, call: Call) -> Option<Fault> {
        let mut struck = None;
        self.pending.retain_mut(|(left, fault)| {
            if fault.counts(call) {
                *left -= 1;
            }
            if *left == 0 {
                struck = struck.or(Some(*fault));
            }
            *left > 0
        });
        struck
    }

    pub(super) fn clear(&mut self) {
        self.pending.clear();
    }
}

/// Blocks all callers while closed.
#[derive(Default)]
pub(super) struct Gate {
    closed: Mutex<bool>,
    opened: Condvar,
}

impl Gate {
    /// Closes the gate, or opens it and wakes all waiters.
    pub(super) fn close(&self, closed: bool) {
        *self.closed.lock() = closed;
        self.opened.notify_all();
    }

    /// Waits until the gate is open.
    pub(super) fn pass(&self) {
        let mut closed = self.closed.lock();
        while *closed {
            self.opened.wait(&mut closed);
        }
    }
}
