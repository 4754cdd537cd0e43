//! The master's part in the console: its own read-only page, and the samples behind the charts.
//!
//! dfs-console has the views. The page has no login, so it gets no names of files or users.
//!
//! The leader records the samples, and each other master copies its frames. A failover therefore costs at
//! most the samples of one [`COPY_INTERVAL`].

use crate::{activity, charts::Charts, leader::Leader, members::Member, service::overview};
use dfs_console::{Location, asset, render, render_failure, render_leaderless};
use dfs_host::{
    monitor::Reply,
    report::{Health, advice},
    threads,
};
use dfs_proto::{
    activity::{ChartQuery, Point, Series, Work},
    error::FsError,
    minion::Liveness,
    service::{Fact, Wanted},
    wire::within,
};
use parking_lot::Mutex;
use std::{sync::Arc, time::Duration};
use tokio::{runtime::Handle, time::sleep};

/// A page is reused for this multiple of its rendering time, which grows with the cluster.
/// The viewers of one address then take about 5 % of one processor at most.
const REUSE_FACTOR: u32 = 20;
/// The longest reuse, in case the master stalled while rendering.
const REUSE_MAX: Duration = Duration::from_secs(10);
/// The wait for a leader while masters elect one, and the interval of its checks.
const ELECTION: Duration = Duration::from_secs(4);
const ELECTION_POLL: Duration = Duration::from_millis(100);
/// The most addresses whose documents are reused.
const CACHED_MAX: usize = 16;

/// The page of one master.
#[derive(Default)]
pub struct Page {
    /// The latest documents, each with its expiry.
    cache: Mutex<Vec<(Location, String, Duration)>>,
}

impl Page {
    /// Returns the resource at a path and query, if there is one. Blocks a thread of the runtime's pool.
    pub fn serve(
        &self,
        member: &Member,
        leader: impl Fn() -> Option<Arc<Leader>>,
        target: &str,
    ) -> Option<Reply> {
        let Some(location) = Location::parse(target) else {
            return asset(target);
        };
        let until = member.now() + ELECTION;
        loop {
            let fresh = || document(member, leader(), &location);
            if let Some(document) = self.cached(&location, || member.now(), fresh) {
                return Some(Reply::html(document));
            }
            // An open page keeps its figures while it waits for the next leader.
            if member.now() >= until.min(member.led_at() + ELECTION) {
                return Some(Reply::html(without_facts(member, &location)));
            }
            Handle::current().block_on(async { sleep(ELECTION_POLL).await });
        }
    }

    fn cached(
        &self,
        location: &Location,
        now: impl Fn() -> Duration,
        render: impl FnOnce() -> Option<String>,
    ) -> Option<String> {
        let (mut cache, start) = (self.cache.lock(), now());
        cache.retain(|(.., expiry)| start < *expiry);
        if let Some((_, document, _)) = cache.iter().find(|(known, ..)| known == location) {
            return Some(document.clone());
        }
        let (document, end) = (render()?, now());
        let expiry = end + ((end - start) * REUSE_FACTOR).min(REUSE_MAX);
        cache.insert(0, (location.clone(), document.clone(), expiry));
        cache.truncate(CACHED_MAX);
        Some(document)
    }
}

/// The view, unless no leader answers.
fn document(member: &Member, leader: Option<Arc<Leader>>, location: &Location) -> Option<String> {
    let answer = Handle::current().block_on(overview::facts(member, leader, location.wanted()))?;
    let now = member.host.clock.wall();
    Some(match answer {
        Ok(mut facts) => {
            facts.conceal_names();
            facts.now.get_or_insert(now);
            render(location, &facts, None)
        }
        Err(error) => {
            let sentence = format!("failing: the master cannot read its state: {error}.");
            let step = format!(
                "Check the master's disk, and see {}.",
                advice::log("master")
            );
            let verdict = (Some(Health::Failing), &*sentence, &*step);
            render_failure(location, verdict, &member.status(), now)
        }
    })
}

fn without_facts(member: &Member, location: &Location) -> String {
    let (now, group) = (member.host.clock.wall(), member.status());
    let Some(leader) = group.leader().map(|one| group.name(one)) else {
        return render_leaderless(location, (&group, &member.findings()), None, now);
    };
    let sentence = format!("This master follows {leader}, but gets no verdict from it.");
    let step = "The leader is busy. Run `dfs status`.";
    render_failure(
        location,
        (Some(Health::Weakened), &sentence, step),
        &group,
        now,
    )
}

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
    let link = overview::dial(member).await?;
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
    for mount in activity::mounts(&leader.activity, &leader.minions, leader.now())? {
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

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    #[test]
    fn a_costly_page_is_reused_for_a_limited_time() {
        let page = Page::default();
        let ask = |at_ms: u64, cost_ms: u64| {
            let clock = Cell::new(at_ms);
            let render = || Some(clock.replace(at_ms + cost_ms).to_string());
            page.cached(
                &Location::default(),
                || Duration::from_millis(clock.get()),
                render,
            )
            .unwrap()
        };
        assert_eq!(ask(0, 100), "0");
        assert_eq!(ask(2000, 100), "0");
        assert_eq!(ask(3000, 60_000), "3000");
        assert_eq!(ask(73_000, 100), "73000");
    }
}
