//! Checks a registration against the roster, to detect cloned minions and unmounted disks.
//!
//! A clone and a restarted minion send the same registration. They differ only in whether the earlier
//! process still sends heartbeats, so the newcomer retries until the master knows that.

use super::roster::{Member, Roster};
use dfs_proto::{id::MinionId, minion::Registration};
use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

/// Heartbeats that prove a process to be running. A dead process can have one in flight.
const PROOF_HEARTBEATS: u64 = 2;

/// The reason for rejecting a registration, with the number and host of the conflicting minion.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    /// The newcomer must retry.
    #[error("checking whether minion {0} still runs on {1}")]
    Undecided(MinionId, String),
    /// Another process runs with the same markers.
    #[error(
        "minion {0} already runs on {1}: the data directories of one are a copy of the other's. \
         Keep the original running, and start the clone with empty data directories"
    )]
    Cloned(MinionId, String),
    /// A data directory of a known minion is empty.
    #[error(
        "{2} is empty, but was a disk of minion {0} on {1}. If the disk is not mounted, mount it; \
         if it was replaced, run `sudo dfs disk add {2}`, or start once with --accept-new-disks"
    )]
    Unmounted(MinionId, String, String),
}

/// The admission state of one control link. It is dropped when the link closes.
#[derive(Debug, Default)]
pub struct Admission {
    link: Arc<()>,
    /// Incarnation and heartbeat count of each conflicting minion at the first attempt.
    watched: BTreeMap<MinionId, (u64, u64)>,
}

impl Admission {
    /// The value of [`Member::link`] for a minion that registers on this link.
    pub fn link(&self) -> Weak<()> {
        Arc::downgrade(&self.link)
    }

    /// Decides whether a registration on this link may proceed.
    pub fn check(
        &mut self,
        roster: &Roster,
        new: &Registration,
        accept_new_disks: bool,
    ) -> Result<(), Rejection> {
        match new.minion {
            Some(minion) => self.check_marked(roster, minion, new)?,
            None if accept_new_disks => {}
            None => self.check_empty(roster, new)?,
        }
        self.watched.clear();
        Ok(())
    }

    fn check_marked(
        &mut self,
        roster: &Roster,
        minion: MinionId,
        new: &Registration,
    ) -> Result<(), Rejection> {
        let Some(member) = roster.get(minion) else {
            return Ok(());
        };
        let host = &member.registration.host;
        let is_owner = match &member.link {
            Some(link) => link.ptr_eq(&self.link()),
            // After a restart of the master, the recorded host has priority.
            None => *host == new.host,
        };
        if !is_owner && self.runs(minion, member)? {
            return Err(Rejection::Cloned(minion, host.clone()));
        }
        Ok(())
    }

    fn check_empty(&mut self, roster: &Roster, new: &Registration) -> Result<(), Rejection> {
        for (minion, member) in roster.iter() {
            let old = &member.registration;
            // Equal disk ids mean a retry after a lost reply.
            let replaced = new.disks.iter().find(|disk| {
                old.disks
                    .iter()
                    .any(|was| was.path == disk.path && was.disk != disk.disk)
            });
            // A minion that still runs is on another machine with the same name.
            if let Some(disk) = replaced
                && old.host == new.host
                && !self.runs(minion, member)?
            {
                return Err(Rejection::Unmounted(
                    minion,
                    old.host.clone(),
                    disk.path.clone(),
                ));
            }
        }
        Ok(())
    }

    /// Whether the member's process still runs, or `Undecided`.
    fn runs(&mut self, minion: MinionId, member: &Member) -> Result<bool, Rejection> {
        if !member.runs() {
            return Ok(false);
        }
        let now = (member.incarnation, member.heartbeats);
        let first = self.watched.entry(minion).or_insert(now);
        if first.0 != member.incarnation {
            *first = now;
        }
        match member.heartbeats >= first.1 + PROOF_HEARTBEATS {
            true => Ok(true),
            false => Err(Rejection::Undecided(
                minion,
                member.registration.host.clone(),
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::minions::roster::LivenessTimeouts;
    use dfs_proto::{id::DiskId, minion::DiskState};
    use std::time::Duration;

    const ONE: MinionId = MinionId(1);

    fn registration(minion: Option<MinionId>, host: &str, disk: u64) -> Registration {
        Registration {
            filesystem: None,
            minion,
            addresses: Vec::new(),
            host: host.into(),
            rack: String::new(),
            build: String::new(),
            disks: vec![DiskState {
                disk: DiskId(disk),
                path: "/data".into(),
                bytes_total: 0,
                bytes_free: 0,
                bytes_used: 0,
                blocks: 0,
                failed: None,
            }],
        }
    }

    fn roster(link: Option<&Admission>) -> Roster {
        let mut roster = Roster::default();
        roster.register(ONE, registration(None, "a", 1), 1, Duration::ZERO);
        roster.current(ONE, 1).unwrap().link = link.map(Admission::link);
        roster
    }

    #[test]
    fn heartbeats_distinguish_a_clone_from_a_restart() {
        let (mut first, mut second) = (Admission::default(), Admission::default());
        let (mut roster, same) = (roster(Some(&first)), registration(Some(ONE), "a", 1));
        for _ in 0..PROOF_HEARTBEATS {
            assert_eq!(
                second.check(&roster, &same, false),
                Err(Rejection::Undecided(ONE, "a".into()))
            );
            roster.current(ONE, 1).unwrap().heartbeats += 1;
        }
        assert_eq!(
            second.check(&roster, &same, false),
            Err(Rejection::Cloned(ONE, "a".into()))
        );
        assert_eq!(first.check(&roster, &same, false), Ok(()));
        drop(first);
        assert_eq!(second.check(&roster, &same, false), Ok(()));
    }

    #[test]
    fn a_restarted_master_waits_for_the_recorded_host() {
        let mut roster = roster(None);
        let check = |roster: &Roster, host| {
            Admission::default().check(roster, &registration(Some(ONE), host, 1), false)
        };
        assert_eq!(check(&roster, "a"), Ok(()));
        assert!(matches!(check(&roster, "b"), Err(Rejection::Undecided(..))));
        roster.judge(
            &LivenessTimeouts::default(),
            LivenessTimeouts::default().suspect,
        );
        assert_eq!(check(&roster, "b"), Ok(()));
    }

    #[test]
    fn an_empty_directory_conflicts_only_with_a_stopped_minion_of_its_host() {
        let (first, mut second) = (Admission::default(), Admission::default());
        let mut roster = roster(Some(&first));
        let mut check = |roster: &Roster, host, disk| {
            second.check(roster, &registration(None, host, disk), false)
        };
        assert!(matches!(
            check(&roster, "a", 2),
            Err(Rejection::Undecided(..))
        ));
        roster.current(ONE, 1).unwrap().heartbeats += PROOF_HEARTBEATS;
        assert_eq!(check(&roster, "a", 2), Ok(()));
        drop(first);
        assert!(matches!(
            check(&roster, "a", 2),
            Err(Rejection::Unmounted(..))
        ));
        assert_eq!(check(&roster, "a", 1), Ok(()), "a retry");
        assert_eq!(check(&roster, "b", 2), Ok(()));
    }
}
