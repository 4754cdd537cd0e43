//! A global allocator that measures each thread's peak heap usage. Allocators require `unsafe`.
//!
//! Counts are per thread, so concurrent tests do not interfere. Freeing another thread's memory
//! makes the freeing thread's count too low, never too high.
#![allow(unsafe_code, reason = "the trait of allocators is unsafe")]

use std::{
    alloc::{GlobalAlloc, Layout, System},
    cell::Cell,
};

/// Wraps the system allocator and tracks current and peak usage. A test installs it as its
/// `#[global_allocator]`.
pub struct Counting;

thread_local! {
    static NOW: Cell<isize> = const { Cell::new(0) };
    static PEAK: Cell<isize> = const { Cell::new(0) };
}

/// Runs `work`, and returns its result and this thread's peak additional allocation.
pub fn peak_of<R>(work: impl FnOnce() -> R) -> (R, usize) {
    let before = NOW.get();
    PEAK.set(before);
    let result = work();
    let peak = PEAK.get() - before;
    (result, usize::try_from(peak).unwrap_or(0))
}

fn add(bytes: usize) {
    // An exiting thread may have lost its counters, which are no longer needed.
    let _ = NOW.try_with(|now| {
        now.set(now.get().wrapping_add_unsigned(bytes));
        let _ = PEAK.try_with(|peak| peak.set(peak.get().max(now.get())));
    });
}

fn remove(bytes: usize) {
    let _ = NOW.try_with(|now| now.set(now.get().wrapping_sub_unsigned(bytes)));
}

// SAFETY: every call is forwarded unchanged to the system allocator. Counting accesses only two
// thread-local counters, which need no allocation and no destructor.
unsafe impl GlobalAlloc for Counting {
    // SAFETY: the caller upholds the contract of `GlobalAlloc`, which `System` shares.
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        add(layout.size());
        // SAFETY: as above.
        unsafe { System.alloc(layout) }
    }

    // SAFETY: as for `alloc`.
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        add(layout.size());
        // SAFETY: as above.
        unsafe { System.alloc_zeroed(layout) }
    }

    // SAFETY: as for `alloc`.
    unsafe fn dealloc(&self, memory: *mut u8, layout: Layout) {
        remove(layout.size());
        // SAFETY: as above.
        unsafe { System.dealloc(memory, layout) }
    }

    // SAFETY: as for `alloc`.
    unsafe fn realloc(&self, memory: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        // The old and the new allocation coexist during the move.
        add(bytes);
        remove(layout.size());
        // SAFETY: as above.
        unsafe { System.realloc(memory, layout, bytes) }
    }
}
