//! The views, one file each. Every view has one main heading.

mod activity;
mod events;
mod growth;
mod history;
mod machines;
mod overview;
pub(crate) mod space;
mod volumes;

pub(crate) use activity::activity;
pub(crate) use events::events;
pub(crate) use history::history;
pub(crate) use machines::{machines, masters};
pub(crate) use overview::overview;
pub(crate) use space::space;
pub(crate) use volumes::volumes;
