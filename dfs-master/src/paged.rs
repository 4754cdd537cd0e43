//! Keeps disk reads of the tables off the runtime thread (M21).
//!
//! The tables are a mapped file, so any read may wait for the disk. Work begins on the runtime thread,
//! which is cheapest for cached rows. Once the process is paging, the work is interrupted and repeated
//! on another thread.
//!
//! A thousand uncached reads on the runtime thread would cause an election. It still waits for the read that reveals
//! the paging, and for single rows of sessions, quotas and settings. Every tick or request uses those, so they stay
//! cached.

use dfs_host::{paging, threads};
use dfs_meta::{
    command::{Act, Command},
    reader::Reader,
    tables::txn::interruptible,
};
use dfs_proto::{error::FsError, time::Timestamp};
use std::{cell::Cell, time::Duration};
use tokio::{sync::Semaphore, time::Instant};

/// The reads that may wait for the disk at once. The log needs the other half of the runtime's threads.
static READING: Semaphore = Semaphore::const_new(256);
/// A command with this many changes waits for a checkpoint that is overdue.
const BULK_ROWS_MIN: usize = 64;

/// After work on the tables has taken the first time, batches are rehearsed for the second. Both affect only speed.
const SLOW: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(10));

thread_local! {
    /// The end of the runtime thread's last slow wait for the tables.
    static LAST_SLOW: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Awaits work on the tables, and notes whether it was slow.
pub(crate) async fn timed<T>(work: impl Future<Output = T>) -> T {
    let (began, done) = (Instant::now(), work.await);
    if began.elapsed() >= SLOW.0 {
        LAST_SLOW.set(Some(Instant::now()));
    }
    done
}

/// Whether the rehearsal of a batch pays. It doubles the batch's processor time, and the acquisition
/// before it has loaded many of its rows.
pub(crate) fn rehearses_batches(reader: &Reader) -> bool {
    reader.is_large() || LAST_SLOW.get().is_some_and(|at| at.elapsed() < SLOW.1)
}

/// Runs repeatable `work` on this thread, unless it reads a stored row while the process is paging.
pub(crate) fn if_cached<T>(work: impl FnOnce() -> T) -> Option<T> {
    interruptible(paging::is_active, work)
}

/// Runs `work` on another thread.
pub(crate) async fn aside<T: Send + 'static>(
    reader: &Reader,
    work: impl FnOnce(&Reader) -> T + Send + 'static,
) -> Result<T, FsError> {
    let (permit, reader) = (READING.acquire().await, reader.clone());
    // The box saves compile time.
    let work: Box<dyn FnOnce() -> T + Send> = Box::new(move || {
        let _permit = permit;
        work(&reader)
    });
    let done = timed(threads::blocking(work)).await;
    done.map_err(|error| FsError::Unavailable(format!("reading the tables: {error}")))
}

/// Runs a repeatable query. Entries may be applied between its reads, and before it returns.
pub(crate) async fn query<T: Send + 'static>(
    reader: &Reader,
    read: impl Fn(&Reader) -> Result<T, FsError> + Send + 'static,
) -> Result<T, FsError> {
    match if_cached(|| read(reader)) {
        Some(result) => result,
        None => aside(reader, read).await?,
    }
}

/// Brings rows into memory, for a caller that must read them and act without an await in between.
/// The caller's own read reports any error.
pub(crate) async fn preload<T>(
    reader: &Reader,
    read: impl Fn(&Reader) -> Result<T, FsError> + Send + 'static,
) {
    let _ = query(reader, move |reader| read(reader).map(drop)).await;
}

/// Does a command's waiting before it is logged, because all later commands would wait with the
/// applier. Blocks.
pub(crate) fn rehearse(reader: &Reader, command: &Command) {
    let rows = reader.rehearse(std::slice::from_ref(command));
    if rows.is_ok_and(|rows| rows >= BULK_ROWS_MIN) && reader.is_large() {
        reader.await_checkpoint();
    }
}

/// Returns an act after another thread has [rehearsed](rehearse) it.
pub(crate) async fn rehearsed(reader: &Reader, now: Timestamp, act: Act) -> Result<Act, FsError> {
    let command = Command { now, act };
    let rehearsal = move |reader: &Reader| {
        rehearse(reader, &command);
        command.act
    };
    aside(reader, rehearsal).await
}
