//! Maps request paths to the page and its embedded assets, and limits the time spent on rendering.

use super::document::{document, unavailable, without_leader};
use crate::{leader::Leader, members::Member, service::verdict};
use dfs_host::monitor::Reply;
use parking_lot::Mutex;
use std::{sync::Arc, time::Duration};

/// A page is reused for this multiple of its rendering time, which grows with the open files.
/// All viewers together then take about 5 % of one processor at most.
const REUSE_FACTOR: u32 = 20;
/// The longest reuse, in case the master stalled while rendering.
const REUSE_MAX: Duration = Duration::from_secs(10);

/// The page of one master.
#[derive(Default)]
pub struct Page {
    /// The latest document, and its expiry.
    cache: Mutex<(String, Duration)>,
}

impl Page {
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
                self.cached(|| member.now(), || render(member, leader)),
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

fn render(member: &Member, leader: Option<&Arc<Leader>>) -> String {
    let page = match verdict::condition(member, leader, true) {
        Some(Ok(condition)) => document(&condition, member, leader.map(|leader| &**leader)),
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
