//! Disaster recovery: rebuilds a master's data folder from a standby copy or a backup.
//!
//! An operator runs `dfs-master recover` or `dfs-master restore` after losing the master's host.
//! `fetch` downloads the copy. `build` creates the folder and verifies it like a normal start. The
//! marker is written last, so an interrupted recovery never passes as complete.

mod alone;
mod build;
mod fault;
mod fetch;
mod line;

pub use alone::alone;
pub use build::{AuthorityOptions, Inheritance, Made, Membership, Source, build};
pub use fault::RecoverError;
pub use fetch::{Newer, Offer};
pub use line::{Line, is_subcommand, main, run};
