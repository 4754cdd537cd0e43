//! Writes the event log: describes the cluster as facts, and logs each difference from the stored ones.
//!
//! A new leader therefore continues the log, and repeats nothing.

use super::{duties, mounts};
use crate::{leader::Leader, repair::cold};
use dfs_host::report::{count, kind, moment, span, titled};
use dfs_meta::{
    command::MachinesChange,
    machines::News,
    tables::{
        level::{self, Level},
        rows::{Fact, FactsRow},
        txn::Rows,
    },
};
use dfs_proto::{
    error::FsError,
    minion::Liveness,
    service::{IdentityState, MasterRole, MasterStatus, MountState, MountStatus, Status},
    timing::OUTAGE_AFTER,
    wire::within,
};
use std::{collections::BTreeMap, time::Duration};

/// A master that is behind for longer after its start is worth an event.
const CATCH_UP_MS: u64 = 5000;
/// The timeout of a question to another master.
const ASK_TIMEOUT: Duration = Duration::from_secs(1);

/// The facts by kind and subject.
#[derive(Default)]
struct Facts(BTreeMap<(String, String), Fact>);

impl Facts {
    fn add(&mut self, kind: &str, subject: impl ToString, text: String, end: String) {
        self.0
            .insert((kind.to_owned(), subject.to_string()), Fact { text, end });
    }

    fn of_machines(&mut self, leader: &Leader) {
        for (_, row) in leader
            .trust
            .identities()
            .into_iter()
            .filter(|(_, row)| row.state != IdentityState::Revoked)
        {
            let name = row.machine;
            self.add(
                "machine",
                &name,
                format!("{name} is a member"),
                format!("{name} is no longer a member"),
            );
        }
        for (name, absence) in leader.machines().away {
            let text = format!("{name} is away until {} UTC at most", moment(absence.until));
            self.add(
                "machine",
                format!("{name}\taway"),
                text,
                format!("the absence of {name} has ended"),
            );
        }
        let group = leader.member.status();
        for one in &group.masters {
            let name = titled("master", &group.name(one));
            let place = format!("at {}, build {}", one.address, one.build);
            let state = match (one.silent_ms, one.role) {
                (Some(_), _) => "is silent".to_owned(),
                (None, MasterRole::Leader) => {
                    format!("leads in epoch {} {place}", leader.ids.epoch())
                }
                (None, role) => format!("is a {} {place}", role.word()),
            };
            self.add(
                "master",
                one.member,
                format!("{name} {state}"),
                format!("{name} is removed"),
            );
        }
    }

    fn of_minions(&mut self, status: &Status) {
        for one in &status.minions {
            let name = format!("minion {} on {}", one.minion, one.host);
            let state = match (one.liveness, one.drains) {
                (Liveness::Alive, false) => format!(
                    "is alive at {}, build {}",
                    one.addresses.first().map_or("", |at| at),
                    one.build
                ),
                (Liveness::Alive, true) => "drains".to_owned(),
                _ => "is silent".to_owned(),
            };
            self.add(
                "minion",
                one.minion,
                format!("{name} {state}"),
                format!("{name} is removed"),
            );
            for disk in &one.disks {
                let name = format!("disk {} of {name}", disk.path);
                let state = disk.failed.as_ref().map_or("in", |_| "out of");
                self.add(
                    "disk",
                    &name,
                    format!("{name} is {state} service"),
                    format!("{name} is removed"),
                );
            }
        }
        if status.repairs.wanting > 0 {
            self.add(
                "repair",
                "",
                "missing copies are being made".to_owned(),
                "the repair has ended".to_owned(),
            );
        }
    }

    fn of_mount(&mut self, mount: &MountStatus) {
        let health = &mount.health;
        let name = format!("the mount {} on {}", health.point, mount.machine);
        let state = match (mount.state, health.reloads) {
            _ if health.build.is_empty() => return,
            (MountState::Serves, 0) => format!("serves, build {}", health.build),
            (MountState::Serves, reloads) => {
                format!(
                    "serves after {}, build {}",
                    count(reloads, "reload"),
                    health.build
                )
            }
            (other, _) => format!("is {}", other.word()),
        };
        let end = format!("{name} is no longer expected");
        let end = health.starter.map_or(format!("{name} has ended"), |_| end);
        self.add("mount", &name, format!("{name} {state}"), end);
        if mount.crashes > 0 {
            let text = format!(
                "{name} has crashed, {} in all",
                count(mount.crashes, "time")
            );
            self.add("mount", format!("{name}\tcrashes"), text, String::new());
        }
    }
}

fn alarm_key(kind: &str, subject: &str) -> (String, String) {
    ("alarm".to_owned(), format!("{kind}\t{subject}"))
}

/// The names of the masters that have just started, and so still fetch the changes of their absence.
fn starting_masters(leader: &Leader) -> Vec<String> {
    let (group, peers) = (leader.member.status(), leader.host.group.peers.all());
    let has_just_started = |one: &&MasterStatus| {
        (peers.get(&one.member)).is_some_and(|peer| peer.state.up_ms < CATCH_UP_MS)
    };
    let starting = group.masters.iter().filter(has_just_started);
    starting.map(|one| group.name(one)).collect()
}

/// Logs the outage before this leadership, if there was one. Call this once.
///
/// A master that has just started cannot know it, and one that was cut off overstates it. So the shortest
/// time counts that any master has been without a leader.
pub(crate) async fn record_outage(leader: &Leader) -> Result<(), FsError> {
    let mut shortest = leader.member.leaderless.lock().take();
    // A master that is_previous would close its link.
    if level::has(&leader.reader.view_tables(), Level::LATEST)? {
        for member in leader.host.group.peers.all().into_keys() {
            if let Some(link) = leader.member.link_to(member).await
                && let Ok(Ok(theirs)) = link.leaderless(within(ASK_TIMEOUT)).await
            {
                shortest = shortest.into_iter().chain(theirs).min();
            }
        }
    }
    let Some(length) = shortest.filter(|length| *length >= OUTAGE_AFTER) else {
        return Ok(());
    };
    let length = match length.as_secs() {
        seconds @ 60..3600 => format!("{} min {} s", seconds / 60, seconds % 60),
        seconds => span(seconds * 1000),
    };
    let text = format!("no master led for {length}, so programs waited");
    let (key, end) = (("outage".to_owned(), String::new()), String::new());
    let news = vec![(key.clone(), Some(Fact { text, end })), (key, None)];
    leader.change_machines(MachinesChange::Facts(news)).await
}

/// Logs the changes since the last call of any leader.
pub(crate) async fn record(leader: &Leader, status: &Status) -> Result<(), FsError> {
    let mut now = Facts::default();
    now.of_machines(leader);
    now.of_minions(status);
    mounts::all(leader)?
        .iter()
        .for_each(|one| now.of_mount(one));
    let stored = leader.reader.view_tables().row::<FactsRow>(())?;
    let mut stored = stored.unwrap_or_default().facts;
    let starting = starting_masters(leader);
    for alarm in &status.alarms {
        if alarm.label.kind == kind::MASTER_BEHIND && starting.contains(&alarm.label.subject) {
            continue;
        }
        let (subject, dead) = (&alarm.label.subject, kind::MINION_DEAD);
        // To a new leader, a dead minion is at first only silent.
        let is_dead = alarm.label.kind == kind::MINION_SILENT
            && stored.contains_key(&alarm_key(dead, subject));
        let key = alarm_key(if is_dead { dead } else { &alarm.label.kind }, subject);
        let (text, end) = (alarm.what.clone(), format!("ended: {}", alarm.what));
        now.0.insert(key, Fact { text, end });
    }
    if let Some(note) = duties::unexported(leader) {
        now.add(
            duties::UNEXPORTED.0,
            duties::UNEXPORTED.1,
            note.what,
            String::new(),
        );
    }
    if cold::PlacementInputs::of(&leader.repair)?.gives_notice() {
        let text = "The disks are half full, so cold data will be coded; see `dfs cold show`.";
        now.add(
            cold::NOTICE.0,
            cold::NOTICE.1,
            text.to_owned(),
            String::new(),
        );
    }
    let mut news = News::new();
    for (key, fact) in now.0 {
        if stored
            .remove(&key)
            .is_none_or(|(known, _)| known != fact && key.0 != "alarm")
        {
            news.push((key, Some(fact)));
        }
    }
    news.splice(..0, stored.into_keys().map(|key| (key, None)));
    // Causes come before their effects.
    news.sort_by_key(|((kind, _), _)| (kind == "alarm", kind == "disk"));
    match news.is_empty() {
        true => Ok(()),
        false => leader.change_machines(MachinesChange::Facts(news)).await,
    }
}
