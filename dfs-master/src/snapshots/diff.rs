//! The request of `dfs diff`: each call advances a comparison, and returns what it has found.

use super::{
    polled::REPLY_AFTER,
    state::{Paused, SnapshotState},
};
use dfs_host::report::snapshot_time;
use dfs_meta::{
    reader::Reader,
    snapshots::diff::{Comparison, PRESENT, Side},
};
use dfs_proto::{
    error::FsError,
    service::{Asker, DiffPage, DiffRequest, DiffSide, Difference},
};

/// The paths of one step. Each may cost a disk read before the index gets its first turn.
const STEP_PATHS: usize = 32;
/// A page ends after about this many bytes.
const PAGE_BYTES: usize = 64 << 10;
/// The memory that all comparisons share. A new one gets half of the rest, but at least the minimum.
const SHARED_BYTES: usize = 64 << 20;
const OWN_BYTES_MIN: usize = 128 << 10;

/// Finds a snapshot by its name in `.snapshot`.
fn side(snapshots: &SnapshotState, side: &DiffSide) -> Result<Side, FsError> {
    let mut snapshot = PRESENT;
    if let Some(name) = &side.snapshot {
        let named = snapshots
            .pins()?
            .named
            .into_iter()
            .find(|one| one.name == *name);
        let mut all = snapshots.history_rows()?.0.snapshots.into_iter();
        let timed =
            all.rfind(|one| !one.is_base && snapshot_time(one.time).as_bytes() == name.as_bytes());
        let found = named
            .map(|one| one.snapshot)
            .or(timed.map(|one| one.number));
        snapshot =
            found.ok_or_else(|| FsError::NotInSnapshot("the snapshot has expired".to_owned()))?;
    }
    let past_names = side.past_names as usize;
    Ok(Side {
        snapshot,
        past_names,
    })
}

/// Answers one call.
pub(crate) async fn page(
    snapshots: &SnapshotState,
    asker: Asker,
    request: DiffRequest,
) -> Result<DiffPage, FsError> {
    // The command asks in this way whether a relay and its master know the call.
    if request == DiffRequest::default() {
        return Ok(DiffPage::default());
    }
    let id = (&asker, request.token);
    let state = snapshots
        .comparisons
        .lock()
        .get(id, snapshots.now(), |others| {
            let left = SHARED_BYTES.saturating_sub(others.iter().map(|(bytes, _)| bytes).sum());
            (OWN_BYTES_MIN.max(left / 2), Paused::default())
        })?;
    let page = advance(snapshots, asker.clone(), request, state).await;
    if !page.as_ref().is_ok_and(|page| page.has_more) {
        snapshots.comparisons.lock().end(id);
    }
    page
}

async fn advance(
    snapshots: &SnapshotState,
    asker: Asker,
    mut request: DiffRequest,
    (bytes_max, paused): (usize, Paused),
) -> Result<DiffPage, FsError> {
    // After a lost reply, the request is not the expected one.
    let known = paused.lock().take().filter(|(next, _)| *next == request);
    let mut comparison = match known {
        Some((_, comparison)) => comparison,
        None => {
            // Deferred changes belong to the present, whose permissions also guard the past.
            let (root, path) = (asker.root, asker.path.clone());
            let top = move |reader: &Reader| {
                let found = path.iter().try_fold(root, |at, name| {
                    reader
                        .lookup(at, name)
                        .map(|found| found.answer.inode)
                        .or(Err(at))
                });
                found.unwrap_or_else(|nearest| nearest)
            };
            snapshots.sessions.drain_tree(top).await?;
            let ([from, to], after) = (&request.sides, request.after.clone());
            let sides = [side(snapshots, from)?, side(snapshots, to)?];
            let begun = snapshots.scan(move |reader| {
                Comparison::new(
                    &reader.view_tables(),
                    asker,
                    sides,
                    after.as_deref(),
                    bytes_max,
                )
            });
            begun.await?
        }
    };
    let clock = snapshots.host.clock.clone();
    let work = snapshots.scan(move |reader| {
        let (until, mut page, mut bytes) =
            (clock.monotonic() + REPLY_AFTER, DiffPage::default(), 0);
        loop {
            comparison.step(&reader.view_tables(), STEP_PATHS)?;
            bytes += comparison.found.iter().map(size).sum::<usize>();
            page.differences.append(&mut comparison.found);
            page.has_more = !comparison.is_done();
            if !page.has_more || bytes >= PAGE_BYTES || clock.monotonic() >= until {
                break;
            }
        }
        page.compared = std::mem::take(&mut comparison.compared);
        request.pass(&page);
        *paused.lock() = Some((request, comparison));
        Ok(page)
    });
    work.await
}

fn size(difference: &Difference) -> usize {
    let names = difference.path.iter();
    names.fold(3, |bytes, name| bytes + 2 + name.as_bytes().len())
}
