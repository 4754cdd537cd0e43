//! Fills the charts. The leader records its own samples, and each other master copies the leader's frames.
//!
//! A failover therefore costs at most the samples of one [`COPY_INTERVAL`].

use crate::{
    activity::overview, charts::Charts, leader::Leader, members::Member, service::verdict,
};
use dfs_host::threads;
use dfs_proto::{
    activity::{ChartQuery, Point, Series, Work},
    error::FsError,
    minion::Liveness,
    service::{Fact, Wanted},
    wire::within,
};
use std::{sync::Arc, time::Duration};
use tokio::time::sleep;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
const COPY_INTERVAL: Duration = Duration::from_secs(30);
/// A restart of all masters at once loses the samples of this time.
const SAVE_INTERVAL: Duration = Duration::from_mins(5);

/// Runs until the future is dropped. `leader` returns this master's leadership.
pub(crate) async fn sample(member: &Member, leader: impl Fn() -> Option<Arc<Leader>>) {
    let (host, disk) = (&member.host, Arc::clone(&member.host.disk));
    let saved = threads::blocking(move || Charts::load(&*disk)).await;
    host.metrics
        .charts
        .lock()
        .adopt(saved.unwrap_or_default(), host.clock.wall().seconds);
    let (mut sampled, mut copy_due, mut since_unix_s) = (member.now(), Duration::ZERO, 0);
    let mut save_due = member.now() + COPY_INTERVAL;
    loop {
        sleep(SAMPLE_INTERVAL).await;
        let now = member.now();
        if let Some(leader) = leader() {
            // A failed read of the tables has its own alarm.
            if let Ok(sample) = measure(&leader, now.saturating_sub(sampled.max(leader.since))) {
                host.metrics
                    .charts
                    .lock()
                    .record(&sample, host.clock.wall().seconds);
            }
        } else if now >= copy_due
            && let Some(upto) = copy(member, since_unix_s).await
        {
            (since_unix_s, copy_due) = (upto, now + COPY_INTERVAL);
        }
        sampled = now;
        if now >= save_due && !host.metrics.charts.lock().is_empty() {
            save_due = now + SAVE_INTERVAL;
            let (bytes, disk) = (host.metrics.charts.lock().encoded(), Arc::clone(&host.disk));
            // A full or broken disk has its own alarm.
            if let Err(error) = threads::blocking(move || Charts::save(&*disk, &bytes))
                .await
                .flatten()
            {
                tracing::debug!("the charts are not saved: {error}");
            }
        }
    }
}

/// Copies the frames that have changed since a time of the leader, and returns its present time.
async fn copy(member: &Member, since_unix_s: i64) -> Option<i64> {
    let link = verdict::dial(member).await?;
    let (mut query, mut began) = (
        ChartQuery {
            since_unix_s,
            ..ChartQuery::default()
        },
        None,
    );
    loop {
        let wanted = Wanted {
            charts: Some(query),
            ..Wanted::only(&[Fact::Now, Fact::Charts])
        };
        let facts = link
            .facts(within(SAMPLE_INTERVAL), wanted)
            .await
            .ok()?
            .ok()?;
        let (now, frames) = (*began.get_or_insert(facts.now?.seconds), facts.charts?);
        let Some((last, _)) = frames.last() else {
            return began;
        };
        query.after = Some(*last);
        member.host.metrics.charts.lock().adopt(frames, now);
    }
}

/// The points for the `span` since the previous sample. A silent minion and a failed disk leave gaps.
fn measure(leader: &Leader, span: Duration) -> Result<Vec<(Series, Point)>, FsError> {
    let (by_mount, by_minion) = leader.activity.take_work();
    let seen_ms = u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
    let (mut sample, mut disks) = (Vec::<(Series, Point)>::new(), Vec::new());
    let mut add = |series, work: Work| match sample.iter_mut().find(|(known, _)| *known == series) {
        Some((_, point)) => point.work += work,
        None => sample.push((
            series,
            Point {
                work,
                seen_ms,
                space: None,
            },
        )),
    };
    add(Series::CLUSTER, Work::default());
    by_mount
        .values()
        .for_each(|work| add(Series::CLUSTER, *work));
    let mut has_all_disks = true;
    for (minion, one) in leader.minions.roster.lock().iter() {
        has_all_disks &= one.heartbeats > 0 || one.liveness == Liveness::Dead;
        if one.heartbeats > 0 && one.liveness == Liveness::Alive {
            let host = &one.registration.host;
            add(
                Series::minions(host),
                by_minion.get(&minion).copied().unwrap_or_default(),
            );
            for disk in one.disks.iter().filter(|disk| disk.failed.is_none()) {
                let space = Some((
                    disk.bytes_total.saturating_sub(disk.bytes_free),
                    disk.bytes_total,
                ));
                disks.push((
                    Series::disk(host, &disk.path),
                    Point {
                        space,
                        ..Point::default()
                    },
                ));
            }
        }
    }
    for mount in overview::mounts(&leader.activity, &leader.minions, leader.now())? {
        if let Some(work) = by_mount.get(&mount.session) {
            add(Series::mounts(&mount.host), *work);
        }
    }
    // While the leader awaits the disks of a minion, the space would seem to drop.
    let space = leader.statfs(None)?;
    sample[0].1.space = (has_all_disks && space.bytes_total > 0).then(|| {
        (
            space.bytes_total.saturating_sub(space.bytes_free),
            space.bytes_total,
        )
    });
    sample.append(&mut disks);
    Ok(sample)
}
