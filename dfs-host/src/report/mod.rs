//! The wording that `dfs status` and the master's page share: the verdict, alarms, counts and times.

pub mod advice;
mod describe;
mod health;
mod problem;
mod reach;
mod text;

pub use describe::{
    cold_after, cold_line, cold_rule, disk_drain_note, evicted, last_copies_lines, machine_cells,
    minion_drain_note, mount_build, mount_builds,
};
pub use health::{Health, health, is_drained, is_full, minion_state};
pub use problem::{Problem, kind};
pub use reach::{probe_all, reach_alarm};
pub use text::{
    count, is_snapshot_time, moment, printable, shell_word, snapshot_time, span, thousands, titled,
};
