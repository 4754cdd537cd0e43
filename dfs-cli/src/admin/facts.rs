//! Asks the leader for [`Facts`].

use super::{Admin, PAGE_TIMEOUT, ask};
use crate::failure::Failure;
use dfs_proto::{
    error::FsError,
    service::{Condition, Fact, Facts, Fleet, GroupStatus, Status, Wanted},
};
use std::time::Duration;
use tokio::time::Instant;

/// The timeout of a call that makes the daemons try their disks.
const TRIAL_TIMEOUT: Duration = Duration::from_secs(30);

impl Admin {
    /// Those of the wanted facts that this identity may see.
    pub(crate) async fn facts(&self, wanted: Wanted, timeout: Duration) -> Result<Facts, Failure> {
        ask!(self, "status", facts(wanted), timeout).await
    }

    /// Extracts a value from some facts. It is absent only if this identity may not see it.
    pub(crate) async fn fact<T>(
        &self,
        facts: &[Fact],
        value: impl FnOnce(Facts) -> Option<T>,
    ) -> Result<T, Failure> {
        self.fact_within(facts, PAGE_TIMEOUT, value).await
    }

    async fn fact_within<T>(
        &self,
        facts: &[Fact],
        timeout: Duration,
        value: impl FnOnce(Facts) -> Option<T>,
    ) -> Result<T, Failure> {
        let wanted = Wanted {
            is_command: Some(()),
            ..Wanted::only(facts)
        };
        let why = "this identity may not do this; run `sudo dfs` on a master's machine, or join with a token of `dfs invite admin`";
        match (value(self.facts(wanted, timeout).await?), &self.relayed) {
            (Some(value), _) => Ok(value),
            (None, Some(why)) => Err(Failure::Untrusted(why.clone())),
            (None, None) => self.answer("status", Ok(Err(FsError::Denied(why.to_owned())))),
        }
    }

    /// The time that `--timeout` leaves for the first reply.
    fn left(&self) -> Duration {
        self.first.duration_since(Instant::now())
    }

    /// The facts of `dfs status`, after a trial of all disks.
    pub(crate) async fn summary(&self) -> Result<Facts, Failure> {
        // The trial may take longer than `--timeout`, so a cheap call first shows that the leader answers.
        self.facts(Wanted::default(), self.left()).await?;
        let wanted = Wanted {
            tries_disks: Some(()),
            ..Wanted::summary_and(&[Fact::Sessions])
        };
        self.facts(wanted, TRIAL_TIMEOUT).await
    }

    /// The cluster's health. The first request of a link must be answered within `--timeout`.
    pub(crate) async fn condition(&self, is_first: bool) -> Result<Condition, Failure> {
        let timeout = if is_first { self.left() } else { PAGE_TIMEOUT };
        (self.fact_within(&[Fact::Condition], timeout, |all| all.condition)).await
    }

    /// The state of the cluster, as the first request of a link.
    pub(crate) async fn status(&self) -> Result<Status, Failure> {
        Ok(self.condition(true).await?.status)
    }

    /// The state of the cluster with its sessions, at any time after the first request.
    pub(crate) async fn status_again(&self) -> Result<Status, Failure> {
        let status = |all: Facts| {
            let sessions = all.sessions.unwrap_or_default();
            Some(Status {
                sessions,
                ..all.condition?.status
            })
        };
        self.fact(&[Fact::Condition, Fact::Sessions], status).await
    }

    /// The machines.
    pub(crate) async fn fleet(&self) -> Result<Fleet, Failure> {
        Ok(self.condition(false).await?.fleet)
    }

    /// The masters. Those of a group try their disks first.
    pub(crate) async fn group(&self) -> Result<GroupStatus, Failure> {
        let group = self.fact(&[Fact::Masters], |all| all.masters).await?;
        if group.masters.len() <= 1 {
            return Ok(group);
        }
        (self.fact(&[Fact::Masters, Fact::MastersBehind], |all| {
            Some(all.group())
        }))
        .await
    }
}
