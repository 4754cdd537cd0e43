//! Detects whether this process is *paging*: it has recently waited for the disk on an access to a mapped file.

use crate::threads;
use nix::sys::resource::{UsageWho, getrusage};
use std::{cell::Cell, time::Duration};
use tokio::time::Instant;

/// The interval between two questions to the kernel. Disk reads go unnoticed for this long.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(1);
/// Paging ends after this time without a disk read.
const CALM: Duration = Duration::from_secs(10);

#[derive(Clone, Copy)]
struct Sample {
    at: Instant,
    /// The major page faults of all threads.
    faults: libc::c_long,
    paging_until: Instant,
}

thread_local! {
    static LAST: Cell<Option<Sample>> = const { Cell::new(None) };
    static SIMULATED: Cell<fn() -> bool> = const { Cell::new(|| false) };
}

/// Supplies the answers of [`is_active`] to this thread's simulation. By default it never pages.
pub fn simulate(is_active: fn() -> bool) {
    SIMULATED.set(is_active);
}

/// Whether the process is paging. This is cheap enough to precede each read of a row.
pub fn is_active() -> bool {
    if threads::simulated().is_some() {
        return SIMULATED.get()();
    }
    let (now, last) = (Instant::now(), LAST.get());
    if let Some(last) = last.filter(|last| now < last.at + SAMPLE_INTERVAL) {
        return now < last.paging_until;
    }
    let faults = getrusage(UsageWho::RUSAGE_SELF).map_or(0, |usage| usage.major_page_faults());
    let paging_until = match last {
        Some(last) if last.faults != faults => now + CALM,
        Some(last) => last.paging_until,
        None => now,
    };
    LAST.set(Some(Sample {
        at: now,
        faults,
        paging_until,
    }));
    now < paging_until
}
