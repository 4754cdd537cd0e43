//! Describes the volumes, and finds those that are full or have lost instants.

use super::sessions_of;
use crate::{leader::Leader, leader_base::paths};
use bytes::Bytes;
use dfs_host::report::{Problem, printable};
use dfs_meta::{
    reader::Reader,
    tables::{
        rows::{DirentRow, Exclusion, InodeRow, QuotaRow, Snapshot, SnapshotsRow, VolumeRow},
        snapshot::SnapshotView,
        txn::Rows,
    },
    volumes::rows,
};
use dfs_proto::{
    error::FsError,
    id::InodeId,
    name::Name,
    service::{Alarm, Occupancy},
    time::Timestamp,
    volume::{LISTED_MAX, VolumeStatus},
};
use std::{ops::ControlFlow, time::Duration};

/// A volume counts as full for this long after its size has refused a write.
const FULL_FOR: Duration = Duration::from_secs(300);
/// The most volumes with an alarm or a note of one kind.
const FINDINGS_MAX: usize = 16;

/// A volume that has a name.
struct Present {
    directory: InodeId,
    row: VolumeRow,
    quota: QuotaRow,
}

fn present(reader: &Reader) -> Result<Vec<Present>, FsError> {
    let (view, mut all, mut present) = (reader.view_tables(), Vec::new(), Vec::new());
    rows::each(&view, InodeId(0), |directory, row| {
        all.push((directory, row));
        ControlFlow::Continue(())
    })?;
    for (directory, row) in all {
        let quota = view.row::<QuotaRow>(directory)?.filter(|own| !own.removed);
        present.extend(quota.map(|quota| Present {
            directory,
            row,
            quota,
        }));
    }
    Ok(present)
}

/// The listed snapshots, oldest first.
fn snapshots(read: &impl Rows) -> Result<Vec<Snapshot>, FsError> {
    let mut all = read.row::<SnapshotsRow>(())?.unwrap_or_default().snapshots;
    all.retain(|one| !one.is_base);
    Ok(all)
}

/// The oldest of the `snapshots` that has a whole volume under this path. A rollback gives it another directory.
fn oldest(
    read: &impl Rows,
    snapshots: &[Snapshot],
    (row, path): (&InodeRow, &[u8]),
) -> Result<Option<Timestamp>, FsError> {
    let name = path.rsplit(|byte| *byte == b'/').next().map(Name::new);
    let (Some(Ok(name)), Exclusion::None) = (name, row.exclusion) else {
        return Ok(None);
    };
    for one in snapshots {
        let snapshot = one.number;
        if let Some(entry) =
            (SnapshotView { read, snapshot }).row::<DirentRow>((row.parent, &name))?
            && let Some(then) = read.row::<VolumeRow>(entry.inode)?
            && then.since.max(then.dropped_before) <= snapshot
        {
            return Ok(Some(one.time));
        }
    }
    Ok(None)
}

/// The first [`LISTED_MAX`] volumes, ordered by path.
pub(crate) async fn describe(leader: &Leader) -> Result<Vec<VolumeStatus>, FsError> {
    let found = leader.scan(|reader| {
        let (mut all, mut found) = (present(reader)?, Vec::new());
        all.truncate(LISTED_MAX);
        let directories = all.iter().map(|one| one.directory).collect();
        let mut paths = paths::paths(reader, directories, || true)?;
        let snapshots = snapshots(&reader.view_tables())?;
        for one in all {
            let (view, path) = (
                reader.view_tables(),
                paths::shown(paths.remove(&one.directory)),
            );
            if let Some(row) = view.row::<InodeRow>(one.directory)? {
                let oldest = oldest(&view, &snapshots, (&row, &path))?;
                found.push((one, path, row.policy, oldest));
            }
        }
        Ok(found)
    });
    let (mut all, now) = (Vec::new(), leader.now());
    for (one, path, policy, oldest) in found.await? {
        let owner = one.row.owner();
        let sessions = owner.map_or(Ok(Vec::new()), |owner| sessions_of(leader, owner))?;
        let silences = sessions
            .iter()
            .flat_map(|one| leader.sessions.table.lock().silence(*one, now));
        let is_silent = silences
            .min()
            .is_none_or(|least| least >= leader.timing().takeover());
        let fenced = one.row.fenced.iter().filter(|former| former.binds_mount);
        all.push(VolumeStatus {
            directory: one.directory,
            path,
            is_shared: one.row.is_shared,
            owner: owner.map(|owner| owner.host.clone()),
            is_silent: owner.is_some() && is_silent,
            fenced: fenced.map(|former| former.holder.host.clone()).collect(),
            bytes: one.quota.counted.bytes,
            size: one.quota.limits.bytes,
            copies: leader.minions.copies(policy).wanted,
            oldest,
        });
    }
    all.sort_by(|one, other| one.path.cmp(&other.path));
    Ok(all)
}

/// The alarms and the notes about volumes.
pub(crate) fn findings(leader: &Leader) -> Result<(Vec<Alarm>, Vec<Alarm>), FsError> {
    let (all, now) = (present(&leader.reader)?, leader.now());
    let refusals = {
        let mut refusals = leader.space.refusals.lock();
        refusals.retain(|_, (at, _)| now < *at + FULL_FOR);
        refusals.clone()
    };
    let percent = |Present { quota, .. }: &Present| {
        (quota.limits).percent_used(quota.counted.bytes, quota.counted.inodes)
    };
    let is_full = |one: &Present| {
        let refused_at = refusals.get(&one.directory).map(|(_, limit)| *limit);
        percent(one) >= 100 || refused_at.is_some() && refused_at == one.quota.limits.bytes
    };
    let is_filling =
        |one: &Present| !is_full(one) && percent(one) >= Occupancy::NEARLY_FULL_PERCENT;
    let listed = snapshots(&leader.reader.view_tables())?;
    let is_cut = |Present { row, .. }: &Present| {
        (listed.iter()).any(|one| (row.since..row.dropped_before).contains(&one.number))
    };
    type Wording<'a> = &'a dyn Fn(&Present, String, String) -> Problem;
    let find = |is: &dyn Fn(&Present) -> bool, problem: Wording<'_>| {
        let found = Vec::from_iter(all.iter().filter(|one| is(one)).take(FINDINGS_MAX));
        let directories = found.iter().map(|one| one.directory).collect();
        let paths = paths::paths(&leader.reader, directories, || false)?;
        let alarm = |one: &&Present| {
            let path: &Bytes = paths.get(&one.directory)?;
            let name = printable(path.rsplit(|byte| *byte == b'/').next()?);
            Some(problem(one, name, printable(path)).alarm())
        };
        Ok::<_, FsError>(Vec::from_iter(found.iter().filter_map(alarm)))
    };
    let size = |one: &Present| {
        one.quota
            .limits
            .bytes
            .unwrap_or(0)
            .max(one.quota.counted.bytes)
    };
    let alarms = find(&is_full, &|one, name, path| Problem::VolumeFull {
        name,
        path,
        size: size(one),
    })?;
    let mut notes = find(&is_filling, &|one, name, path| Problem::VolumeFilling {
        name,
        path,
        size: size(one),
    })?;
    notes.extend(find(&is_cut, &|_, name, path| Problem::VolumePastCut {
        name,
        path,
    })?);
    Ok((alarms, notes))
}
