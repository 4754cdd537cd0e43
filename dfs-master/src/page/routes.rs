//! Maps request paths to the page and its embedded assets, limits the time spent on rendering, and
//! samples the used space.

use super::{
    document::{document, unavailable, without_leader},
    used_space::{STEP, Sample, UsedSpace},
};
use crate::{leader::Leader, members::Member, service::verdict};
use dfs_host::{monitor::Reply, threads};
use parking_lot::Mutex;
use std::{sync::Arc, time::Duration};
use tokio::time::sleep;

/// A page is reused for this multiple of its rendering time, which grows with the open files.
/// All viewers together then take about 5 % of one processor at most.
const REUSE_FACTOR: u32 = 20;
/// The longest reuse, in case the master stalled while rendering.
const REUSE_MAX: Duration = Duration::from_secs(10);
/// The wait for the first sample of the used space, and after a failed attempt.
const SAMPLE_RETRY: Duration = Duration::from_secs(5);

/// The page of one master.
#[derive(Default)]
pub struct Page {
    /// The latest document, and its expiry.
    cache: Mutex<(String, Duration)>,
    /// Lock order: after `cache`.
    used_space: Mutex<UsedSpace>,
}

impl Page {
    /// Samples the used space until the future is dropped. `leader` returns this master's leadership.
    pub async fn sample(&self, member: &Member, leader: impl Fn() -> Option<Arc<Leader>>) {
        let disk = Arc::clone(&member.host.disk);
        match threads::blocking(move || UsedSpace::load(&*disk))
            .await
            .flatten()
        {
            Ok(saved) => *self.used_space.lock() = saved,
            Err(error) => tracing::warn!(
                "the plot of the used space restarts, because its file is unreadable: {error}"
            ),
        }
        let mut pause = SAMPLE_RETRY;
        loop {
            sleep(pause).await;
            let status = verdict::status(member, leader()).await;
            let now = member.host.clock.wall();
            let Some(sample) = status.and_then(|status| Sample::of(&status, now)) else {
                pause = SAMPLE_RETRY;
                continue;
            };
            pause = STEP;
            self.used_space.lock().add(sample);
            let (all, disk) = (
                self.used_space.lock().clone(),
                Arc::clone(&member.host.disk),
            );
            // A full or broken disk has its own alarm, and the next save includes this sample.
            if let Err(error) = threads::blocking(move || all.save(&*disk)).await.flatten() {
                tracing::debug!("the samples of the used space are not saved: {error}");
            }
        }
    }

    /// Returns the resource at `path`, if there is one. Reads the tables, so it may block.
    pub fn serve(
        &self,
        member: &Member,
        leader: Option<&Arc<Leader>>,
        path: &str,
    ) -> Option<Reply> {
        let (content_type, body) = match path {
            "/" => (
                "text/html; charset=utf-8",
                self.cached(|| member.now(), || render(member, leader, &self.used_space)),
            ),
            "/page.css" => ("text/css", include_str!("assets/page.css").to_owned()),
            "/page.js" => ("text/javascript", include_str!("assets/page.js").to_owned()),
            "/icon.svg" => ("image/svg+xml", include_str!("assets/icon.svg").to_owned()),
            _ => return None,
        };
        Some(Reply { content_type, body })
    }

    fn cached(&self, now: impl Fn() -> Duration, render: impl FnOnce() -> String) -> String {
        let (document, expiry) = &mut *self.cache.lock();
        let start = now();
        if start >= *expiry {
            *document = render();
            let end = now();
            *expiry = end + ((end - start) * REUSE_FACTOR).min(REUSE_MAX);
        }
        document.clone()
    }
}

fn render(member: &Member, leader: Option<&Arc<Leader>>, used_space: &Mutex<UsedSpace>) -> String {
    let used_space = used_space.lock().clone();
    let page = match verdict::condition(member, leader, true) {
        Some(Ok(condition)) => document(
            &condition,
            member,
            leader.map(|leader| &**leader),
            &used_space,
        ),
        Some(Err(error)) => unavailable(&error, member.host.clock.wall()),
        None => without_leader(member),
    };
    page.into_string()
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
            page.cached(|| Duration::from_millis(clock.get()), render)
        };
        assert_eq!(ask(0, 100), "0");
        assert_eq!(ask(2000, 100), "0");
        assert_eq!(ask(3000, 60_000), "3000");
        assert_eq!(ask(73_000, 100), "73000");
    }
}
