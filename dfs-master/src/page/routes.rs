//! Maps request paths to the page and its embedded assets.

use super::document::{document, unavailable};
use crate::{engine::leader::Leader, service::AdminService};
use dfs_host::monitor::Reply;
use maud::Markup;
use std::sync::Arc;

/// Returns the resource at `path`, if there is one. Reads the tables, so it may block.
pub fn serve(leader: &Arc<Leader>, path: &str) -> Option<Reply> {
    let (content_type, body) = match path {
        "/" => ("text/html; charset=utf-8", page(leader).into_string()),
        "/page.css" => ("text/css", include_str!("assets/page.css").to_owned()),
        "/page.js" => ("text/javascript", include_str!("assets/page.js").to_owned()),
        "/icon.svg" => ("image/svg+xml", include_str!("assets/icon.svg").to_owned()),
        _ => return None,
    };
    Some(Reply { content_type, body })
}

fn page(leader: &Arc<Leader>) -> Markup {
    let admin = AdminService {
        leader: leader.clone(),
    };
    let taken = leader.host.clock.wall();
    match admin.report() {
        Ok(status) => document(&status, &leader.activity, leader.now(), taken),
        Err(error) => unavailable(&error, taken),
    }
}
