//! Answers the kernel's requests. `adapter` translates each into a call of dfs-client, and the other modules
//! serve it.

pub(crate) mod accesses;
pub(crate) mod adapter;
pub(crate) mod answer;
pub(crate) mod attr;
pub(crate) mod caller;
pub(crate) mod errno;
pub(crate) mod fair;
pub(crate) mod handles;
pub(crate) mod listing;
pub(crate) mod read_ahead;
pub(crate) mod removers;
pub(crate) mod replier;
pub(crate) mod retries;
pub(crate) mod root;
pub(crate) mod snapshots;
