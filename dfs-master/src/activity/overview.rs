//! Answers `dfs top`: joins the latest reports with the names of sessions, minions and directories.

use super::{latest::SENDERS_MAX, record::Activity};
use crate::{leader_base::paths, minions::Minions};
use dfs_proto::{
    activity::{DirectoryLoad, Load, MinionLoad, MountLoad, Overview, Rates, UserLoad},
    error::FsError,
    id::{InodeId, SessionId},
};
use std::time::Duration;

/// Maximum mounts, and minions, in a reply. With the limits on texts, every reply fits in a frame.
const LISTED_MAX: usize = 1000;
const NAME_BYTES_MAX: usize = 256;

/// Maximum directories in a reply, and reported ids that are checked to find them.
const DIRECTORIES_MAX: usize = 20;
const CANDIDATES_MAX: usize = 256;

/// Returns the current activity.
pub(crate) async fn overview(activity: &Activity, minions: &Minions) -> Result<Overview, FsError> {
    let now = minions.now();
    let mounts = mounts(activity, minions, now)?;
    let sessions = mounts.iter().map(|mount| mount.session);
    let (total, reported) = activity.sum(sessions, now);
    Ok(Overview {
        now: minions.proposer.now(),
        total,
        mounts: busiest(mounts, |mount| mount.load),
        minions: busiest(minion_loads(activity, minions, now), |minion| minion.load),
        directories: directories(minions, reported).await?,
        users: Vec::new(),
    })
}

/// Returns the busiest users. The overview omits them, because the page has no login.
pub(crate) fn users(activity: &Activity, minions: &Minions) -> Result<Vec<UserLoad>, FsError> {
    let now = minions.now();
    Ok(activity.users(&mounts(activity, minions, now)?, now))
}

/// The open sessions.
pub(crate) fn mounts(
    activity: &Activity,
    minions: &Minions,
    now: Duration,
) -> Result<Vec<MountLoad>, FsError> {
    let rows = minions.reader.sessions(SessionId(0), SENDERS_MAX)?;
    let open = rows.into_iter().filter(|(_, row)| !row.ended);
    let mounts = open.map(|(session, row)| MountLoad {
        session,
        host: clipped(&row.host),
        purpose: clipped(&row.purpose),
        load: activity.mount(session, now),
    });
    Ok(mounts.collect())
}

/// Locks the record of activity under the roster.
fn minion_loads(activity: &Activity, minions: &Minions, now: Duration) -> Vec<MinionLoad> {
    let roster = minions.roster.lock();
    let minions = roster.iter().map(|(minion, member)| MinionLoad {
        minion,
        host: clipped(&member.registration.host),
        load: activity.minion(minion, now),
    });
    minions.collect()
}

async fn directories(
    minions: &Minions,
    mut reported: Vec<(InodeId, Rates)>,
) -> Result<Vec<DirectoryLoad>, FsError> {
    reported.truncate(CANDIDATES_MAX);
    // Only an existing directory has a parent.
    reported.retain(|(inode, _)| minions.reader.parent(*inode).is_ok());
    reported.truncate(DIRECTORIES_MAX);
    let inodes = reported.iter().map(|(inode, _)| *inode).collect();
    let mut paths = paths::of_directories_within(minions, inodes, paths::SEARCH_MAX).await?;
    paths.retain(|_, path| path.len() <= paths::PATH_BYTES_MAX);
    let named = |(directory, rates)| DirectoryLoad {
        directory,
        path: paths.remove(&directory),
        rates,
    };
    Ok(reported.into_iter().map(named).collect())
}

fn busiest<T>(mut all: Vec<T>, load: impl Fn(&T) -> Option<Load>) -> Vec<T> {
    // A stalled mount finishes nothing, but ranks above the idle ones.
    let weight = |one: &T| {
        let Load { rates, waiting } = load(one).unwrap_or_default();
        rates.weight() + waiting.operations as f64
    };
    all.sort_by(|a, b| weight(b).total_cmp(&weight(a)));
    all.truncate(LISTED_MAX);
    all
}

fn clipped(name: &str) -> String {
    name[..name.floor_char_boundary(NAME_BYTES_MAX)].to_owned()
}
