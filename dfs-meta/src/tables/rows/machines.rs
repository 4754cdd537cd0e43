//! The rows of routine administration: minions (`M minion`), maintenance times, stored tokens, schedules and
//! the event log.

use super::counter::counter;
use crate::tables::{
    key::{Counter, Key},
    row::{Row, row},
};
use dfs_proto::{
    id::{MinionId, SessionId},
    minion::Registration,
    mount::MountHealth,
    service::{Actor, Alarm, Invite},
    time::Timestamp,
};
use dfs_trust::{IdentityId, KeyHash};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// The announced absence of a machine.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Absence {
    /// The return of the machine counts only if its daemons have started after this time.
    pub since: Timestamp,
    /// Its latest end.
    pub until: Timestamp,
    /// The machine has stopped since, so its return ends the absence.
    pub has_left: bool,
}

/// A token that outlives its leader.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StoredToken {
    /// Its terms.
    pub invite: Invite,
    /// Its issuer.
    pub by: Actor,
    /// The authority under which it was issued.
    pub authority: KeyHash,
    /// Its end.
    pub until: Timestamp,
    /// The number of machines that it still admits.
    pub machines: u32,
}

/// The state of routine administration.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct MachinesRow {
    /// Each absence, by host name.
    pub away: BTreeMap<String, Absence>,
    /// For each moved minion, the address that it states and the one that works.
    pub moved: BTreeMap<MinionId, (String, String)>,
    /// The tokens, by the hash of their secret.
    pub tokens: BTreeMap<KeyHash, StoredToken>,
    /// The authority of the last export.
    pub exported: Option<KeyHash>,
    /// The last scheduled backup, and the interval.
    pub backup: Option<(Timestamp, Duration)>,
    /// The clients that may set quotas and policies strictly below their subtree, and take snapshots.
    pub managing: BTreeSet<IdentityId>,
}

counter!(MachinesRow, Machines, "machines");

/// The masters' knowledge of one mount point.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MountRecord {
    /// The session of the last report.
    pub session: SessionId,
    /// The last report.
    pub health: MountHealth,
    /// The crashes of all mounts on this point.
    pub crashes: u64,
    /// The time of the last one, until an administrator clears it.
    pub crashed: Option<Timestamp>,
    /// A crash has cut off the programs, and no administrator has cleared that.
    pub has_aborted: bool,
    /// An administrator has said that the mount may stay away.
    pub is_dismissed: bool,
}

/// The state of the alarms that outlives a leader.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct UpkeepRow {
    /// The mounts, by host name and mount point.
    pub mounts: BTreeMap<(String, String), MountRecord>,
    /// The alarms whose beginning was notified, by kind and subject.
    pub notified: BTreeMap<(String, String), Alarm>,
}

counter!(UpkeepRow, Upkeep, "upkeep");

/// A statement about the cluster. Its beginning, changes and end are events.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Fact {
    /// The event's text while the fact holds.
    pub text: String,
    /// The text at its end; empty for no event.
    pub end: String,
}

/// The state that the event log has reached.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct FactsRow {
    /// The facts by kind and subject, each with its beginning.
    pub facts: BTreeMap<(String, String), (Fact, Timestamp)>,
    /// The number of the last event.
    pub last: u64,
}

counter!(FactsRow, Facts, "facts");

/// An entry of the event log.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EventRow {
    /// The leader's time.
    pub at: Timestamp,
    /// The kind of its fact.
    pub kind: String,
    /// One sentence.
    pub text: String,
}

row!(EventRow, "event log", number: u64 => Key::Event(number));

/// A minion.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MinionRow {
    /// The latest registration.
    pub registration: Registration,
    /// Counts its registrations.
    pub incarnation: u64,
    /// Whether the minion is being drained.
    pub drains: bool,
    /// The identity that may use the number (T3).
    pub owner: Option<IdentityId>,
}

impl Row for MinionRow {
    type Id<'a> = MinionId;
    const VERSION: u8 = 3;
    const EARLIER: &'static [&'static [u8]] = crate::tables::earlier::MINION;
    const WHAT: &'static str = "minion";

    fn key<'a>(id: Self::Id<'a>) -> Key<'a> {
        Key::Minion(id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::{row, rows::golden};
    use dfs_proto::{
        id::{DiskId, FilesystemId},
        minion::DiskState,
    };

    #[test]
    fn golden_bytes() {
        let row = MinionRow {
            registration: Registration {
                filesystem: Some(FilesystemId(2)),
                minion: Some(MinionId(1)),
                addresses: vec!["a:1".to_owned()],
                host: "h".to_owned(),
                rack: String::new(),
                build: "0".to_owned(),
                disks: vec![DiskState {
                    disk: DiskId(2),
                    path: "p".to_owned(),
                    bytes_total: 3,
                    bytes_free: 2,
                    bytes_used: 1,
                    blocks: 4,
                    failed: None,
                }],
            },
            incarnation: 3,
            drains: true,
            owner: None,
        };
        golden::check(
            MinionId(1),
            &row,
            "4d00000001",
            "03010201010103613a310168000130010201700302010400030100",
        );
        // Each earlier version lacks one more field.
        let mut old = row::encode(&row, Vec::new());
        old.pop();
        old[0] = 2;
        assert_eq!(row::decode::<MinionRow>(b"M", &old).expect("is read"), row);
        old.pop();
        old[0] = 1;
        let upgraded: MinionRow = row::decode(b"M", &old).expect("is read");
        let row = MinionRow {
            drains: false,
            ..row
        };
        assert_eq!(upgraded, row);
    }
}
