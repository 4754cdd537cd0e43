//! Interrupts work on the tables, so that its caller can repeat it on a thread that may wait for the disk.

use crate::tables::damage::Damage;
use std::cell::Cell;

#[derive(Clone, Copy)]
enum State {
    Uninterruptible,
    Until(fn() -> bool),
    Interrupted,
}

thread_local! {
    static STATE: Cell<State> = const { Cell::new(State::Uninterruptible) };
}

/// Runs `work`, whose reads of stored rows fail once `must_stop` has returned `true`. The result is
/// then `None`, even if the work has ignored that error. The work must be repeatable.
pub fn interruptible<T>(must_stop: fn() -> bool, work: impl FnOnce() -> T) -> Option<T> {
    let outer = STATE.replace(State::Until(must_stop));
    let result = work();
    matches!(STATE.replace(outer), State::Until(_)).then_some(result)
}

/// Fails if this thread's work is interrupted. It precedes each read of a stored row.
pub(super) fn check() -> Result<(), Damage> {
    match STATE.get() {
        State::Uninterruptible => Ok(()),
        State::Until(must_stop) if !must_stop() => Ok(()),
        State::Until(_) | State::Interrupted => {
            STATE.set(State::Interrupted);
            Err(Damage::Disk("the read was interrupted".to_owned()))
        }
    }
}
