//! Reads and prints local times.

use crate::failure::Failure;
use dfs_host::times::{self, TimeError};
use dfs_proto::time::Timestamp;
use std::ops::RangeInclusive;

pub(crate) use dfs_host::times::{local, local_exact};

impl From<TimeError> for Failure {
    fn from(error: TimeError) -> Failure {
        match error {
            TimeError::NotATime(_) | TimeError::TwoTimes(..) => Failure::Time(error),
            TimeError::Months(_) | TimeError::Future(_) => Failure::Declined(error.to_string()),
        }
    }
}

/// Reads a time as the second, minute or day that it names.
pub(crate) fn parse(text: &str, now: Timestamp) -> Result<RangeInclusive<Timestamp>, Failure> {
    Ok(times::parse(text, now)?)
}
