//! The settings and the status of cold data.

use crate::{cold::StripeShape, id::InodeId};
use serde::{Deserialize, Serialize};
use std::time::Duration;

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
