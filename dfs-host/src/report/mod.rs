//! The wording that `dfs status` and the master's page share: the verdict, alarms, counts and times.

pub mod advice;
mod cold;
mod drain;
mod eviction;
mod health;
mod last_copies;
mod machine;
mod problem;
mod reach;
mod text;

pub use cold::{cold_after, cold_line, cold_rule};
pub use drain::{disk_drain_note, minion_drain_note};
pub use eviction::evicted;
pub use health::{Health, health, is_drained, is_full, minion_state};
pub use last_copies::last_copies_lines;
pub use machine::{machine_cells, mount_build, mount_builds};
pub use problem::{Problem, kind};
pub use reach::{probe_all, reach_alarm};
pub use text::{
    count, is_snapshot_time, moment, printable, shell_word, snapshot_time, span, thousands,
};
