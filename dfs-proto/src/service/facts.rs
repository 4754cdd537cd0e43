//! [`Facts`]: the one model behind `dfs status`, its JSON, the console and the masters' page.
//!
//! The wire encodes fields by position, so a released reply can never gain one. The two messages here
//! travel as lists of named values instead. A reader skips the names that it does not know, and finds
//! `None` for those that the writer did not know. A released fact therefore keeps its name and type.
//! A known name with an undecodable value fails the message, because `None` would hide that fact.

use super::{
    BackupSpace, ClusterEvent, Condition, Eviction, GroupStatus, Occupancy, OffsiteProgress,
    QuotaStatus, SessionStatus, SnapshotSpace, Snapshots,
};
use crate::{
    activity::{ChartQuery, Frame, Overview, UserLoad},
    bounded,
    id::MinionId,
    minion::DiskNote,
    time::Timestamp,
    volume::VolumeStatus,
};
use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser::Error};
use std::cell::Cell;

/// Defines a struct of optional fields that are encoded by name.
macro_rules! named {
    ($(#[$doc:meta])* $name:ident { $($(#[$field_doc:meta])* $field:ident: $type:ty,)+ }) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Debug, Default)]
        pub struct $name {
            $($(#[$field_doc])* pub $field: Option<$type>,)+
        }

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                let mut fields: Vec<(&str, Bytes)> = Vec::new();
                $(if let Some(value) = &self.$field {
                    let bytes = postcard::to_stdvec(value).map_err(S::Error::custom)?;
                    fields.push((stringify!($field), bytes.into()));
                })+
                fields.serialize(serializer)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<$name, D::Error> {
                let mut all = $name::default();
                let fields = Vec::<(String, Bytes)>::deserialize(deserializer)?;
                // The wire's decoder sees the values as plain bytes, so their lists are charged here.
                let left = Cell::new(bounded::LISTS_BYTES_MAX.saturating_sub(size_of_val(&*fields)));
                for (name, bytes) in fields {
                    let fail = |why| de::Error::custom(format!("cannot decode {name}: {why}"));
                    match &*name {
                        $(stringify!($field) => {
                            all.$field = Some(bounded::take_within(&bytes, &left).map_err(fail)?.0);
                        })+
                        _ => {}
                    }
                }
                Ok(all)
            }
        }
    };
}

/// Defines [`Facts`] and [`Fact`] from one table. A `Detail` is sent only on request.
macro_rules! facts {
    ($($(#[$doc:meta])* $clearance:ident $kind:ident $variant:ident => $field:ident: $type:ty;)+) => {
        named! {
            /// The leader's knowledge of the cluster. A field is `None` if the caller has not asked for
            /// it, may not see it, or has met an earlier build.
            Facts { $($(#[$doc])* $field: $type,)+ }
        }

        /// Names a field of [`Facts`].
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum Fact {
            $($(#[$doc])* $variant,)+
        }

        const TABLE: &[(Fact, &str, Clearance, Kind)] =
            &[$((Fact::$variant, stringify!($field), Clearance::$clearance, Kind::$kind),)+];
    };
}

facts! {
    /// The leader's wall clock.
    Anyone Summary Now => now: Timestamp;
    /// The health, the machines and the alarms, without the sessions.
    Anyone Summary Condition => condition: Condition;
    /// The masters. [`Facts::group`] completes them.
    Anyone Summary Masters => masters: GroupStatus;
    /// The members that do not keep up, each with its progress or error.
    Anyone Summary MastersBehind => masters_behind: Vec<(u32, String)>;
    /// The class and speed of each disk, with its minion and path.
    Anyone Summary DiskNotes => disk_notes: Vec<(MinionId, String, DiskNote)>;
    /// The start of each disk's last complete scrub, with its minion and path.
    Anyone Summary Scrubs => scrubs: Vec<(MinionId, String, Timestamp)>;
    /// The progress of the running off-site backup.
    Anyone Summary OffsiteProgress => offsite_progress: OffsiteProgress;
    /// The size of the files, and the number of full quotas.
    Client Summary Occupancy => occupancy: Occupancy;
    /// The space that only snapshots hold.
    Client Summary SnapshotSpace => snapshot_space: SnapshotSpace;
    /// The newest recent backup of the masters.
    Client Summary Backup => backup: BackupSpace;
    /// The latest evictions from the snapshots, oldest first.
    Administrator Summary Evictions => evictions: Vec<Eviction>;
    /// The retained snapshots.
    Anyone Detail Snapshots => snapshots: Snapshots;
    /// The sessions, which are costly to list.
    Administrator Detail Sessions => sessions: Vec<SessionStatus>;
    /// The fullest quotas, fullest first.
    Administrator Detail Quotas => quotas: Vec<QuotaStatus>;
    /// The present work by mount, minion and directory.
    Administrator Detail Activity => activity: Overview;
    /// The busiest users.
    Administrator Detail Users => users: Vec<UserLoad>;
    /// The files with the oldest waiting requests for locks.
    Administrator Detail LockWaits => lock_waits: Vec<LockWait>;
    /// The events that precede [`Wanted::events_before`], newest first.
    Administrator Detail Events => events: Vec<ClusterEvent>;
    /// The frames that [`Wanted::charts`] selects, in the order of their steps.
    Administrator Detail Charts => charts: Vec<Frame>;
    /// The volumes of containers, ordered by path.
    Client Detail Volumes => volumes: Vec<VolumeStatus>;
    /// Absent if the leader or a relaying mount is_previous, and would close the link on a newer call.
    Anyone Detail IsCurrent => is_current: ();
}

named! {
    /// A request for [`Facts`].
    Wanted {
        /// The names of the fields.
        names: Vec<String>,
        /// Makes all daemons try their disks first, which can take 25 s.
        tries_disks: (),
        /// Says that a command asks, and not a viewer that polls. The leader then wakes no disk of a minion.
        is_command: (),
        /// Selects the charts.
        charts: ChartQuery,
        /// The number of the first event to omit.
        events_before: u64,
    }
}

/// The least rights that a fact needs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Clearance {
    /// Also a minion, and a client with limited rights.
    Anyone,
    /// A client of the whole file system.
    Client,
    /// An administrator or a master.
    Administrator,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Summary,
    Detail,
}

/// The requests that wait for the locks of one file.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct LockWait {
    /// The file's path; empty if a short search found none.
    pub path: Bytes,
    /// The number of waiting requests.
    pub count: u64,
    /// The hosts and processes of the first ones. An unknown process is 0.
    pub waiters: Vec<(String, u32)>,
    /// The hosts and processes that hold locks.
    pub holders: Vec<(String, u32)>,
}

impl Wanted {
    fn matching(is_wanted: impl Fn(Fact, Kind) -> bool) -> Wanted {
        let rows = TABLE.iter().filter(|row| is_wanted(row.0, row.3));
        let names = Some(rows.map(|row| row.1.to_owned()).collect());
        Wanted {
            names,
            ..Wanted::default()
        }
    }

    /// Asks for these facts alone.
    pub fn only(facts: &[Fact]) -> Wanted {
        Wanted::matching(|fact, _| facts.contains(&fact))
    }

    /// Asks for the whole summary, and for these details.
    pub fn summary_and(details: &[Fact]) -> Wanted {
        Wanted::matching(|fact, kind| kind == Kind::Summary || details.contains(&fact))
    }

    /// The wanted facts that this build knows.
    pub fn facts(&self) -> impl Iterator<Item = Fact> {
        let is_named = |name: &str| self.names.iter().flatten().any(|one| one == name);
        TABLE
            .iter()
            .filter(move |row| is_named(row.1))
            .map(|row| row.0)
    }

    /// Withdraws the facts that a caller may not see, and those whose clearance this build does not know.
    pub fn limit(&mut self, caller: Clearance) {
        let may_see = |name: &String| TABLE.iter().any(|row| row.1 == name && row.2 <= caller);
        self.names.get_or_insert_default().retain(may_see);
    }
}

impl Facts {
    /// The masters, each with the reason why it is behind.
    pub fn group(&self) -> GroupStatus {
        let mut group = self.masters.clone().unwrap_or_default();
        for one in &mut group.masters {
            let mut behind = self.masters_behind.iter().flatten();
            one.behind = behind
                .find(|(member, _)| *member == one.member)
                .map(|(_, why)| why.clone());
        }
        group
    }

    /// Prepares the reply for a caller that is no administrator, after [`Wanted::limit`].
    pub fn reduce_to_health(&mut self) {
        self.condition
            .iter_mut()
            .for_each(Condition::reduce_to_health);
    }

    /// Removes the names of files and users, for a page without a login.
    pub fn conceal_names(&mut self) {
        (self.evictions, self.users) = (None, None);
        self.volumes
            .iter_mut()
            .flatten()
            .for_each(|one| one.path.clear());
        self.quotas
            .iter_mut()
            .flatten()
            .for_each(|one| one.path.clear());
        self.lock_waits
            .iter_mut()
            .flatten()
            .for_each(|one| one.path.clear());
        self.activity
            .iter_mut()
            .for_each(|all| all.directories.clear());
        if let Some(Condition { status, fleet, .. }) = &mut self.condition {
            for alarm in status.alarms.iter_mut().chain(&mut fleet.notes) {
                alarm.remedy = alarm.public_remedy().to_owned();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    named! { #[expect(unreachable_pub, reason = "the macro serves public types")] Later { colour: String, now: Timestamp, } }

    #[test]
    fn earlier_and_later_builds_skip_each_others_fields() {
        let now = Some(Timestamp {
            seconds: 7,
            nanos: 8,
        });
        let later = Later {
            colour: Some("red".to_owned()),
            now,
        };
        let read: Facts = postcard::from_bytes(&postcard::to_stdvec(&later).unwrap()).unwrap();
        assert_eq!(
            read,
            Facts {
                now,
                ..Facts::default()
            }
        );
        let own = Facts {
            now,
            users: Some(Vec::new()),
            ..Facts::default()
        };
        let read: Later = postcard::from_bytes(&postcard::to_stdvec(&own).unwrap()).unwrap();
        assert_eq!(
            read,
            Later {
                now,
                ..Later::default()
            }
        );
    }

    fn encoded(fields: &[(&str, &[u8])]) -> Vec<u8> {
        postcard::to_stdvec(fields).unwrap()
    }

    #[test]
    fn an_undecodable_fact_fails_its_message() {
        assert!(bounded::take::<Facts>(&encoded(&[("unknown", &[1])])).is_ok());
        assert!(bounded::take::<Facts>(&encoded(&[("backup", &[1])])).is_err());
    }

    #[test]
    fn the_lists_of_all_fields_share_the_bound_of_a_message() {
        let over_half = bounded::LISTS_BYTES_MAX / size_of::<String>() * 2 / 3;
        let names = postcard::to_stdvec(&vec![""; over_half]).unwrap();
        for (times, is_taken) in [(1, true), (2, false)] {
            let request = encoded(&vec![("names", &*names); times]);
            assert_eq!(bounded::take::<Wanted>(&request).is_ok(), is_taken);
        }
    }

    #[test]
    fn a_limit_withdraws_private_and_unknown_names() {
        let mut wanted = Wanted::only(&[Fact::Now, Fact::Occupancy, Fact::Users]);
        wanted.names.as_mut().unwrap().push("colour".to_owned());
        wanted.limit(Clearance::Client);
        assert_eq!(wanted, Wanted::only(&[Fact::Now, Fact::Occupancy]));
        wanted.limit(Clearance::Anyone);
        assert_eq!(Vec::from_iter(wanted.facts()), [Fact::Now]);
    }
}
