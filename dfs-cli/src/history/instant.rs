//! Reads the value of `--at`: a time, or the name of a snapshot.

use crate::{admin::Admin, failure::Failure};
use dfs_host::{
    clock::{Clock, SystemClock},
    times::parse_instant,
};
use dfs_proto::{service::NamedSnapshot, time::Timestamp};

/// An instant as the user has typed it.
pub(crate) enum Instant {
    /// The end of the second, minute or day that was named.
    Time(Timestamp),
    Name(String),
}

/// Explains a text that is neither a time nor a known name.
pub(crate) fn unknown(name: &str) -> Failure {
    Failure::NotAnInstant(name.to_owned())
}

impl Instant {
    pub(crate) fn parse(text: &str) -> Result<Instant, Failure> {
        let time = parse_instant(text, SystemClock.wall())?;
        Ok(time.map_or_else(|| Instant::Name(text.trim().to_owned()), Instant::Time))
    }

    /// The time that selects the snapshot.
    pub(crate) async fn time(&self, admin: &Admin) -> Result<Timestamp, Failure> {
        match self {
            Instant::Time(time) => Ok(*time),
            Instant::Name(name) => {
                let named = admin.condition(false).await?.named.all;
                let is_meant = |one: &&NamedSnapshot| one.name.as_bytes() == name.as_bytes();
                Ok(named
                    .iter()
                    .find(is_meant)
                    .ok_or_else(|| unknown(name))?
                    .time)
            }
        }
    }
}
