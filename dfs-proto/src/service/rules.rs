//! The quotas and replication policies of directories, as the admin service reports them.

use crate::{block::Copies, id::InodeId, view::Limits};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// A quota's status, for display.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct QuotaStatus {
    /// The directory with the quota.
    pub directory: InodeId,
    /// The directory's current path; empty if it was unlinked.
    pub path: Bytes,
    /// The limits.
    pub limits: Limits,
    /// Bytes charged to the quota.
    pub bytes: u64,
    /// Inodes charged to the quota.
    pub inodes: u64,
    /// Whether existing contents are still being counted, so that actual usage may be higher.
    pub counting: bool,
}

/// The origin of a directory's limits.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum QuotaOrigin {
    /// Any limits were set without a default. A default applies if there are none.
    #[default]
    Own,
    /// The limits follow the parent's default.
    Default,
    /// No default applies, even without limits.
    Exception,
}

/// A directory's part in default quotas.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct QuotaRule {
    /// The directory, which may be deleted.
    pub directory: InodeId,
    /// The default limits of each subdirectory.
    pub each: Option<Limits>,
    /// The origin of its own limits.
    pub origin: QuotaOrigin,
}

/// The size of all present files, and the state of the quotas.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Occupancy {
    /// The stored bytes of one copy, without holes. Lost copies and failed disks do not change them.
    pub file_bytes: u64,
    /// The quotas that have a limit.
    pub quotas: u64,
    /// Those that have reached a limit.
    pub full_quotas: u64,
    /// The others that have reached [`Occupancy::NEARLY_FULL_PERCENT`].
    pub nearly_full_quotas: u64,
    /// The time of these figures, by the leader's wall clock.
    pub at: crate::time::Timestamp,
    /// Whether all minions and a lone master count, after the trial of their disks.
    pub all_count: bool,
}

impl Occupancy {
    /// The use of a quota from which the status reports it.
    pub const NEARLY_FULL_PERCENT: u64 = 90;
}

/// The maximum number of quotas in one reply.
pub const QUOTAS_PER_ANSWER_MAX: u32 = 256;

/// A replication policy's status, for display.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PolicyStatus {
    /// The directory with the policy.
    pub directory: InodeId,
    /// The directory's current path; empty if it was unlinked.
    pub path: Bytes,
    /// The configured copy counts.
    pub copies: Copies,
    /// The copy counts achievable on the minions that remain in the cluster.
    pub now: Copies,
    /// Whether enough of those minions are alive for writes.
    pub writable: bool,
    /// Whether this or another policy is still propagating through its subtree.
    pub passing_on: bool,
}

/// The maximum number of policies in one reply.
pub const POLICIES_PER_ANSWER_MAX: u32 = 256;
