//! The views of the console: pure functions from the leader's facts to HTML.
//!
//! Two programs serve them. `dfs console` adds the [`Private`] parts, which name files and users. A master
//! serves them without a login, and therefore without those parts.
//!
//! Each view is a whole document, and the script only fetches it again. maud escapes all text. Only
//! `plot` bypasses it, for drawings that contain nothing but numbers.

mod document;
mod location;
mod parts;
mod plot;
mod scene;
mod verdict;
mod views;

pub use document::{asset, render, render_failure, render_leaderless};
pub use location::{Location, View};
pub use scene::{Private, Removed, Tree};
