//! Reads rows on several threads. The tables are a mapped file, so a thread has only one disk read in flight.

use crate::{reader::Reader, tables::txn::View};
use dfs_proto::error::FsError;
use std::{panic::resume_unwind, thread};

/// The most threads of one call.
const LANES: usize = 16;
/// The fewest items that justify a thread.
const ITEMS_MIN: usize = 8;

/// Gives each thread a view and a share of neighbouring items. Returns their results in order.
pub(super) fn read_shares<I: Sync, T: Send>(
    reader: &Reader,
    items: &[I],
    read: impl Fn(&View, &[I]) -> Result<Vec<T>, FsError> + Sync,
) -> Result<Vec<T>, FsError> {
    let lane = &|share: &[I]| read(&reader.view_tables(), share);
    let mut shares = items.chunks(items.len().div_ceil(LANES).max(ITEMS_MIN));
    let own = shares.next().unwrap_or_default();
    thread::scope(|scope| {
        let start = |share| thread::Builder::new().spawn_scoped(scope, move || lane(share));
        let started: Vec<_> = shares.map(|share| (share, start(share))).collect();
        let mut all = lane(own)?;
        for (share, thread) in started {
            all.extend(match thread {
                Ok(thread) => thread.join().unwrap_or_else(|panic| resume_unwind(panic))?,
                // The process has reached its limit of threads.
                Err(_) => lane(share)?,
            });
        }
        Ok(all)
    })
}
