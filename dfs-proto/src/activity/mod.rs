//! The activity of mounts and minions: their reports to the master, and its overview for `dfs top`.
//!
//! The figures serve only for display. A sender may lie, so all arithmetic saturates.

mod chart;
mod overview;
mod report;
mod work;

pub use chart::{ChartQuery, Frame, Period, Point, Series, Step};
pub use overview::{DirectoryLoad, Load, MinionLoad, MountLoad, Overview, UserLoad};
pub use report::{
    ActivityReport, DIRECTORIES_MAX, Reporter, SPAN_MIN, USERS_MAX, UserWork, Users, Waiting,
};
pub use work::{Rates, Work};
