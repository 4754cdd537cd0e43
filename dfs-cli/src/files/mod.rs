//! The commands about files and directories, one in each file.

pub(crate) mod attr;
pub(crate) mod cold;
pub(crate) mod du;
pub(crate) mod job;
pub(crate) mod locate;
pub(crate) mod ls;
pub(crate) mod policy;
pub(crate) mod quota;
pub(crate) mod stat;
pub(crate) mod tally;
