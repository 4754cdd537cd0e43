//! The roles that may make each call (T2). A new call does not compile without an entry.

use dfs_proto::{
    error::BlockError,
    service::{DiskRefusal, MinionRequest as Call, MinionResponse as Reply},
};
use dfs_trust::Role::{self, Admin, Client, Master, Minion};

/// Returns the roles that may make a call. Most calls need a capability too.
pub(super) fn roles(call: &Call) -> &'static [Role] {
    match call {
        Call::Append { .. } | Call::Sync { .. } | Call::Read { .. } => &[Client, Minion],
        Call::GivenUp { .. } | Call::ReadInBackground { .. } => &[Minion],
        Call::Measure { .. } | Call::Look { .. } | Call::Held { .. } => &[Master, Admin],
        Call::Standby { .. } | Call::ReadStandby { .. } | Call::Lineage { .. } => &[Master],
        Call::Summon { .. } | Call::Gaps { .. } | Call::Fence { .. } => &[Master],
        Call::Master { .. } | Call::ReadRanges { .. } | Call::Cuts { .. } => &[Client],
        Call::Probe { .. } => &[Admin],
        Call::ChangeDisk { .. } => &[Minion, Admin],
        Call::Whoami { .. } => &[Client, Minion, Master, Admin],
    }
}

/// Returns the reply that rejects a call.
pub(super) fn rejection(call: &Call, error: BlockError) -> Reply {
    match call {
        Call::Append { .. } => Reply::Append(Err(error)),
        Call::Sync { .. } => Reply::Sync(Err(error)),
        Call::Read { .. } => Reply::Read(Err(error)),
        Call::ReadRanges { .. } => Reply::ReadRanges(Err(error)),
        Call::ReadInBackground { .. } => Reply::ReadInBackground(Err(error)),
        Call::GivenUp { .. } => Reply::GivenUp(Err(error)),
        Call::Gaps { .. } => Reply::Gaps(Err(error)),
        Call::Fence { .. } => Reply::Fence(Err(error)),
        Call::Cuts { .. } => Reply::Cuts(Err(error)),
        Call::Measure { .. } => Reply::Measure(Err(error)),
        Call::Look { .. } => Reply::Look(Err(error)),
        Call::Held { .. } => Reply::Held(Err(error)),
        Call::Standby { .. } => Reply::Standby(Err(error)),
        Call::ReadStandby { .. } => Reply::ReadStandby(Err(error)),
        Call::Lineage { .. } => Reply::Lineage(Err(error)),
        Call::Probe { .. } => Reply::Probe(Err(error.to_string())),
        Call::ChangeDisk { .. } => Reply::ChangeDisk(Err(DiskRefusal::Declined(error.to_string()))),
        Call::Summon { .. } => Reply::Summon(Err(error)),
        Call::Master { .. } => Reply::Master(Err(error)),
        Call::Whoami { .. } => Reply::Whoami(None),
    }
}
