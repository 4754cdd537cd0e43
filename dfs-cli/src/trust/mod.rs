//! The commands that administer identities, one in each file, and their link to the master.

pub(crate) mod audit;
pub(crate) mod authority;
pub(crate) mod identity;
pub(crate) mod invite;
pub(crate) mod link;
mod names;
pub(crate) mod revoke;
