//! Runs the program of `on-alarm` when an alarm begins or ends.
//!
//! The leader logs each notification after the program has succeeded, so a failover loses none. It
//! repeats one only if it falls between the two steps.

use crate::{folder::LEADERLESS, leader::Leader, members::Member};
use dfs_host::{
    report::{Problem, kind, printable},
    task,
};
use dfs_meta::command::MachinesChange;
use dfs_proto::{service::Alarm, timing::OUTAGE_AFTER};
use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Write},
    os::unix::process::CommandExt,
    path::Path,
    process::{Command, Stdio},
    time::Duration,
};
use tokio::time::{Instant, sleep};

/// A beginning or an end counts once it has lasted this long.
const LASTS: Duration = Duration::from_secs(5);
/// The time limit of the program, and the pause after a failure.
const RUN_MAX: Duration = Duration::from_secs(30);
/// A new leader needs `dead-after` and this time to find all alarms again.
const REDISCOVERY: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

type Key = (String, String);

/// Compares the present alarms with the notified ones. Pure.
#[derive(Default)]
struct Differences {
    notified: BTreeMap<Key, Alarm>,
    /// The time since which each difference has existed.
    since: BTreeMap<Key, Duration>,
}

impl Differences {
    /// The lasting beginnings (`true`) and ends.
    fn due(&mut self, present: &[Alarm], now: Duration, may_end: bool) -> Vec<(Key, Alarm, bool)> {
        let keys: BTreeSet<Key> = present.iter().map(Alarm::key).collect();
        let begun = present.iter().map(|one| (one.key(), one.clone(), true));
        let begun = begun.filter(|(key, ..)| !self.notified.contains_key(key));
        let ended = self.notified.iter().filter(|(key, _)| !keys.contains(key));
        let ended = ended.map(|(key, alarm)| (key.clone(), alarm.clone(), false));
        let mut all: Vec<_> = begun.chain(ended).collect();
        let since = |(key, ..): &(Key, _, _)| (key.clone(), *self.since.get(key).unwrap_or(&now));
        self.since = all.iter().map(since).collect();
        all.retain(|(key, _, begins)| now >= self.since[key] + LASTS && (*begins || may_end));
        all.dedup_by(|a, b| a.0 == b.0);
        all
    }

    fn note(&mut self, key: Key, begun: Option<Alarm>) {
        self.since.remove(&key);
        match begun {
            Some(alarm) => self.notified.insert(key, alarm),
            None => self.notified.remove(&key),
        };
    }
}

/// The notifications of one leadership.
pub(crate) struct Notifier {
    differences: Differences,
    stored: BTreeSet<Key>,
    paused_until: Duration,
}

impl Notifier {
    pub(crate) fn new(leader: &Leader) -> Notifier {
        let notified = leader.upkeep().notified;
        Notifier {
            stored: notified.keys().cloned().collect(),
            differences: Differences {
                notified,
                since: BTreeMap::new(),
            },
            paused_until: Duration::ZERO,
        }
    }

    /// Notifies the lasting differences. It works on a full disk too, where nothing can be logged.
    pub(crate) async fn step(&mut self, leader: &Leader, program: &Path, mut present: Vec<Alarm>) {
        // A silent minion returns or is dead soon.
        let skipped = [kind::MINION_SILENT, kind::NOTIFICATION_FAILED];
        present.retain(|one| !skipped.contains(&&*one.label.kind));
        let now = leader.now();
        let may_end = now >= leader.since + leader.host.settings.dead_after + REDISCOVERY;
        let due = self.differences.due(&present, now, may_end);
        if now < self.paused_until {
            return;
        }
        let mut fault = None;
        for (key, alarm, begins) in due {
            match run(&leader.member, program, &key, &alarm, begins).await {
                Ok(()) => self.differences.note(key, begins.then_some(alarm)),
                Err(error) => {
                    (fault, self.paused_until) = (Some(error.to_string()), leader.now() + RUN_MAX)
                }
            }
            self.store(leader).await;
        }
        *leader.notification_fault.lock() = fault;
        self.store(leader).await;
    }

    async fn store(&mut self, leader: &Leader) {
        let notified = &self.differences.notified;
        if notified.keys().eq(&self.stored) || leader.space.reserve.lock().read_only() {
            return;
        }
        let change = leader.change_machines(MachinesChange::Notified(notified.clone()));
        if let Ok(Ok(())) = tokio::time::timeout(LASTS, change).await {
            self.stored = notified.keys().cloned().collect();
        }
    }
}

/// Notifies the lack of a leader. Of the masters that reach each other, the lowest id does. Never returns.
pub(crate) async fn watch_for_leader(member: &Member, program: &Path) {
    let (mut led_at, mut differences) = (member.now(), Differences::default());
    if member.host.disk.open(LEADERLESS).is_ok() {
        let alarm = no_leader(member);
        differences.note(alarm.key(), Some(alarm));
    }
    loop {
        sleep(Duration::from_secs(1)).await;
        let (now, status) = (member.now(), member.status());
        let voters = status.masters.iter().filter(|one| one.role.votes());
        let answering = voters.filter(|one| one.silent_ms.is_none());
        let is_first = answering.map(|one| one.member).min() == Some(member.id());
        if member.has_leader() {
            led_at = now;
        }
        let is_due = is_first && now >= led_at + OUTAGE_AFTER - LASTS
            || !differences.notified.is_empty() && led_at != now;
        let present = Vec::from_iter(is_due.then(|| no_leader(member)));
        for (key, alarm, begins) in differences.due(&present, now, true) {
            match run(member, program, &key, &alarm, begins).await {
                Ok(()) => {
                    differences.note(key, begins.then_some(alarm));
                    mark_leaderless(member, begins);
                }
                Err(_) => sleep(RUN_MAX).await,
            }
        }
    }
}

fn no_leader(member: &Member) -> Alarm {
    let (host, margin) = (member.host.name.clone(), member.status().margin());
    Problem::NoLeader { host, margin }.alarm()
}

/// Lets a restarted master notify the end. It does not wait, because the disk may hang.
fn mark_leaderless(member: &Member, begins: bool) {
    let disk = member.host.disk.clone();
    tokio::task::spawn_blocking(move || match begins {
        true => disk.create(LEADERLESS).and_then(|_| disk.sync_folder("")),
        false => disk.remove(LEADERLESS),
    });
}

async fn run(
    member: &Member,
    program: &Path,
    (kind, subject): &Key,
    alarm: &Alarm,
    begins: bool,
) -> io::Result<()> {
    let (event, text) = match begins {
        true => ("begin", format!("{} {}", alarm.what, alarm.remedy)),
        false => ("end", format!("ended: {}", alarm.what)),
    };
    let text = printable(text.as_bytes());
    let input = serde_json::json!({
        "event": event,
        "kind": kind,
        "subject": subject,
        "what": alarm.what,
        "remedy": alarm.remedy,
        "text": text,
        "master": member.host.name,
        "filesystem": member.host.filesystem.to_string(),
        "at_unix_s": member.host.clock.wall().seconds,
    });
    let mut command = Command::new(program);
    command.env("DFS_ALARM", text).env_remove("NOTIFY_SOCKET");
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .process_group(0);
    // The task reaps the program even if the leadership ends.
    let ended = task::spawn(supervise(command, format!("{input}\n"))).await;
    let ended = ended.unwrap_or_else(|error| Err(io::Error::other(error)));
    ended.inspect_err(|error| tracing::warn!(kind, "{}: {error}", program.display()))
}

async fn supervise(mut command: Command, input: String) -> io::Result<()> {
    let (mut child, deadline) = (command.spawn()?, Instant::now() + RUN_MAX);
    if let Some(mut pipe) = child.stdin.take() {
        // A program need not read its input.
        tokio::task::spawn_blocking(move || pipe.write_all(input.as_bytes()));
    }
    loop {
        let is_late = Instant::now() >= deadline;
        match child.try_wait()? {
            Some(status) if status.success() => return Ok(()),
            Some(_) if is_late => return Err(io::Error::other("it did not end within 30 s")),
            Some(status) => return Err(io::Error::other(status.to_string())),
            None if is_late => dfs_host::signals::kill_group(child.id())?,
            None => {}
        }
        sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lasting_beginning_or_end_is_due_and_only_once() {
        let mut differences = Differences::default();
        let mut step = |second: u64, is_present: bool, may_end| {
            let alarm = Problem::BackupLate {
                age_ms: second * 1000,
            }
            .alarm();
            let present = Vec::from_iter(is_present.then_some(alarm));
            let due = differences.due(&present, Duration::from_secs(second), may_end);
            let (key, alarm, begins) = due.into_iter().next()?;
            differences.note(key, begins.then_some(alarm));
            Some(begins)
        };
        for (second, is_present, may_end, expected) in [
            (0, true, true, None),
            (4, false, true, None),
            (5, true, true, None),
            (10, true, false, Some(true)),
            (11, false, true, None),
            (12, true, true, None),
            (20, true, true, None),
            (21, false, false, None),
            (30, false, false, None),
            (31, false, true, Some(false)),
            (40, false, true, None),
        ] {
            assert_eq!(step(second, is_present, may_end), expected, "{second}");
        }
    }
}
