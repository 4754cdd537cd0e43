//! Spreads blocking calls over threads.

use std::{
    iter,
    sync::{Mutex, PoisonError},
    thread,
};

/// Calls `work` for each item, on up to `threads` threads, of which the caller's is one. Items begin in their order.
///
/// The threads use `on_wake` as in [`Threads::start`](super::session::Threads::start).
pub fn for_each<T>(
    items: impl Iterator<Item = T> + Send,
    (threads, on_wake): (usize, fn(bool)),
    work: impl Fn(T) + Sync,
) {
    let others = threads
        .min(items.size_hint().1.unwrap_or(usize::MAX))
        .saturating_sub(1);
    let items = Mutex::new(items);
    let next = || items.lock().unwrap_or_else(PoisonError::into_inner).next();
    let serve = || {
        for item in iter::from_fn(next) {
            on_wake(true);
            work(item);
            on_wake(false);
        }
    };
    on_wake(false);
    thread::scope(|scope| {
        // Fewer threads do the same work.
        (0..others).for_each(|_| drop(thread::Builder::new().spawn_scoped(scope, serve)));
        serve();
    });
    on_wake(true);
}
