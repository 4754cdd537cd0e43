//! Answers the requests for the master's page, and limits the time spent on rendering.

use crate::{leader::Leader, members::Member, service::verdict};
use dfs_console::{Location, asset, render, render_failure};
use dfs_host::{
    monitor::Reply,
    report::{Health, advice},
};
use parking_lot::Mutex;
use std::{sync::Arc, time::Duration};
use tokio::runtime::Handle;

/// A page is reused for this multiple of its rendering time, which grows with the cluster.
/// The viewers of one address then take about 5 % of one processor at most.
const REUSE_FACTOR: u32 = 20;
/// The longest reuse, in case the master stalled while rendering.
const REUSE_MAX: Duration = Duration::from_secs(10);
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
        leader: Option<Arc<Leader>>,
        target: &str,
    ) -> Option<Reply> {
        let Some(location) = Location::parse(target) else {
            return asset(target);
        };
        let fresh = || document(member, leader, &location);
        Some(Reply::html(self.cached(&location, || member.now(), fresh)))
    }

    fn cached(
        &self,
        location: &Location,
        now: impl Fn() -> Duration,
        render: impl FnOnce() -> String,
    ) -> String {
        let (mut cache, start) = (self.cache.lock(), now());
        cache.retain(|(.., expiry)| start < *expiry);
        if let Some((_, document, _)) = cache.iter().find(|(known, ..)| known == location) {
            return document.clone();
        }
        let (document, end) = (render(), now());
        let expiry = end + ((end - start) * REUSE_FACTOR).min(REUSE_MAX);
        cache.insert(0, (location.clone(), document.clone(), expiry));
        cache.truncate(CACHED_MAX);
        document
    }
}

fn document(member: &Member, leader: Option<Arc<Leader>>, location: &Location) -> String {
    let answer = Handle::current().block_on(verdict::facts(member, leader, location.wanted()));
    let (now, group) = (member.host.clock.wall(), member.status());
    let (health, sentence, next_step) = match (answer, group.leader()) {
        (Some(Ok(mut facts)), _) => {
            facts.conceal_names();
            facts.now.get_or_insert(now);
            return render(location, &facts, None);
        }
        (Some(Err(error)), _) => (
            Health::Failing,
            format!("failing: the master cannot read its state: {error}."),
            format!(
                "Check the master's disk, and see {}.",
                advice::log("master")
            ),
        ),
        (None, Some(leader)) => (
            Health::Weakened,
            format!(
                "This master follows {}, but gets no verdict from it.",
                group.name(leader)
            ),
            "The leader is busy. Run `dfs status`.".to_owned(),
        ),
        (None, None) => (
            Health::Failing,
            format!("failing: no master leads; {}.", group.margin()),
            member.findings().first().map_or(
                format!("Start the silent masters with {}.", advice::start("master")),
                |one| format!("{} {}", one.what, one.remedy),
            ),
        ),
    };
    render_failure(location, (Some(health), &sentence, &next_step), &group, now)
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
            let render = || clock.replace(at_ms + cost_ms).to_string();
            page.cached(
                &Location::default(),
                || Duration::from_millis(clock.get()),
                render,
            )
        };
        assert_eq!(ask(0, 100), "0");
        assert_eq!(ask(2000, 100), "0");
        assert_eq!(ask(3000, 60_000), "3000");
        assert_eq!(ask(73_000, 100), "73000");
    }
}
