//! The rules of directories, as the admin service reports them: quotas, replication policies and cold data.

use crate::{block::Copies, cold::StripeShape, id::InodeId, view::Limits};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::time::Duration;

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

/// When blocks without a directory's rule are coded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum ColdAfter {
    /// Sooner as the disks fill.
    #[default]
    Auto,
    /// Not at all. Stripes stay.
    Never,
    /// Once their files are unchanged for this long.
    Age(Duration),
}

/// The rule of a directory tree. In a shared block, the greatest applies.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum ColdRule {
    /// As everywhere in the cluster.
    Auto,
    /// Its blocks are coded at any age.
    Now,
    /// Its blocks stay copies, or become copies again.
    Never,
}

/// A change by the administrator.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ColdSetting {
    /// Sets the age.
    After(ColdAfter),
    /// Sets the number of racks whose loss a stripe survives; `None` follows the copies.
    RackLosses(Option<u32>),
    /// Sets or removes a directory's own rule.
    Rule(InodeId, Option<ColdRule>),
}

/// The blocks of one shape.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ShapeStatus {
    /// The shape.
    pub shape: StripeShape,
    /// The bytes of files.
    pub file_bytes: u64,
    /// The bytes on all disks.
    pub stored_bytes: u64,
    /// The bytes that copies would take.
    pub copied_bytes: u64,
}

/// The form of the data, and the progress of conversions.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ColdStatus {
    /// The age.
    pub after: ColdAfter,
    /// The administrator's number of rack losses.
    pub rack_losses: Option<u32>,
    /// The coded blocks, by shape.
    pub shapes: Vec<ShapeStatus>,
    /// File bytes that wait to be coded, coded again or copied back.
    pub due_bytes: u64,
    /// Conversions in progress, and those whose old form is not dropped yet.
    pub under_way: u64,
    /// Whether these figures cover all blocks under the present settings.
    pub is_counted: bool,
    /// The shape of a new stripe without a policy, if one is possible.
    pub shape: Option<StripeShape>,
    /// The reason why no block is coded now, as a clause.
    pub obstacle: Option<String>,
    /// Stripes that differed from their source, under this leader.
    pub failed_verifications: u64,
}
