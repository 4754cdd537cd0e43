//! The wording that `dfs status` and the master's page share: the verdict, counts and times.

mod eviction;
mod health;
mod machine;
mod reach;
mod text;

pub use eviction::evicted;
pub use health::{Health, health, is_drained, is_full, minion_state};
pub use machine::machine_cells;
pub use reach::{probe_all, reach_alarm};
pub use text::{count, moment, span, thousands};
