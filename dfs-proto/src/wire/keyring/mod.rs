//! A process's identity and its policy for plain TCP, both of which change at run time.

mod folders;
mod handle;
mod state;

pub use handle::Keyring;
pub(crate) use state::{Keys, State};
