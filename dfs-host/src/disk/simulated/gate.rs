//! Blocks the syncs of a simulated disk for as long as a test needs, to model a slow disk.

use parking_lot::{Condvar, Mutex};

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
