//! Disaster recovery: rebuilds a master's data folder from a standby copy or a backup.
//!
//! An operator runs `dfs-master recover` or `dfs-master restore` after losing the master's host.
//! `fetch` downloads the copy. `build` creates the folder and verifies it like a normal start. The
//! marker is written last, so an interrupted recovery never passes as complete.

mod alone;
mod authority;
mod build;
mod fault;
mod fetch;
mod line;
mod newer;

pub use authority::{AuthorityOptions, Inheritance, Membership};
pub use build::{Made, Source, build};
pub use fault::RecoverError;
pub use fetch::Offer;
pub use line::{Line, is_subcommand, main, run};
pub use newer::Newer;

pub use alone::alone;
