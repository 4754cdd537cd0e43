//! Tests dfs together with other projects' programs.
//!
//! These tests are ignored by default, because their tools are large. `scripts/test --integrations`
//! installs the tools and runs the tests. A missing tool is a failure.

pub(crate) mod browser;
mod cargo_install;
mod kubernetes;
mod machines;
mod package;
mod prometheus;
mod sharing;
mod shells;

use std::env;

/// Returns a `PATH` that includes the tools of scripts/integration-tools.
fn search_path() -> String {
    let home = env::var("HOME").expect("HOME is set");
    let path = env::var("PATH").expect("PATH is set");
    let tools = format!("{home}/.cache/dfs-tools/integrations");
    format!("{tools}/python/bin:{tools}/rclone/bin:{path}:/usr/sbin:/sbin")
}
