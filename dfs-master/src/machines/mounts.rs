//! Records the reports of mounts, and derives their states, alarms and notes.
//!
//! A mount is *missed* if its machine mounts it at each boot, runs, and does not serve it. A machine
//! without a daemon is known to run only after an unmount.

use super::{
    find,
    list::{SESSIONS_MAX, list},
};
use crate::{leader::Leader, minions::limits};
use dfs_host::report::Problem;
use dfs_meta::{command::MachinesChange, tables::rows::MountRecord};
use dfs_proto::{
    error::FsError,
    id::SessionId,
    mount::{Ending, MountHealth, PURPOSE},
    service::{Alarm, MachineStatus, MountState, MountStatus, Presence},
    time::Timestamp,
    timing::MOUNT_SILENCE,
};
use std::{collections::BTreeMap, time::Duration};

/// Maximum records, in all and of one host name. They share one row.
const RECORDS_MAX: (usize, usize) = (1000, 100);
/// A mount that does not serve for this time is reported. A restart of its unit takes less.
const MISSED_AFTER: Duration = Duration::from_secs(20);
/// A crash is a note for this long.
const CRASH_NOTED: Duration = Duration::from_secs(86_400);
/// A mount of this build reports within this time after the start of its session.
const REPORT_TIME: Duration = Duration::from_secs(15);

/// The record after a report. Pure.
fn updated(
    known: Option<&MountRecord>,
    (session, health): (SessionId, MountHealth),
    now: Timestamp,
) -> MountRecord {
    let last = known.map(|known| &known.health);
    let counted = last.filter(|last| last.run == health.run);
    // Only a mount with a starter reports its end.
    let was_killed = last.is_some_and(|last| {
        let is_same_boot = last.run.0 == health.run.0;
        counted.is_none() && is_same_boot && last.starter.is_some() && last.ending.is_none()
    });
    let (crashes, aborts) = counted.map_or((0, 0), |last| (last.crashes, last.aborts));
    let new = health.crashes.saturating_sub(crashes) + u64::from(was_killed);
    MountRecord {
        session,
        crashes: known.map_or(0, |known| known.crashes).saturating_add(new),
        crashed: (new > 0)
            .then_some(now)
            .or(known.and_then(|known| known.crashed)),
        has_aborted: health.aborts > aborts || known.is_some_and(|known| known.has_aborted),
        is_dismissed: false,
        health,
    }
}

/// Logs a report, unless it repeats the last one.
pub(crate) async fn record(
    leader: &Leader,
    session: SessionId,
    mut health: MountHealth,
) -> Result<(), FsError> {
    limits::mount(&mut health);
    let _changing = leader.describing.lock().await;
    let row = leader.reader.session(session)?.filter(|row| !row.ended);
    let host = row.ok_or(FsError::SessionEnded(session))?.host;
    let (all, key) = (leader.upkeep().mounts, (host, health.point.clone()));
    let known = all.get(&key);
    let is_crowded = all.keys().filter(|(host, _)| *host == key.0).count() >= RECORDS_MAX.1;
    if known.is_none() && (all.len() >= RECORDS_MAX.0 || is_crowded) {
        // The absent mount with the oldest session makes room; one that is missed goes last.
        let unserved = leader.unserved.lock().clone();
        let absent = all.iter().filter(|((host, _), record)| {
            (!is_crowded || *host == key.0) && state(leader, record.session) == MountState::Absent
        });
        let oldest =
            absent.min_by_key(|(key, record)| (unserved.contains_key(key), record.session));
        let Some((oldest, _)) = oldest else {
            return Ok(());
        };
        leader.stale_mounts.lock().remove(oldest);
        (leader.change_machines(MachinesChange::Mount(oldest.clone(), None))).await?;
    }
    match health.ending.take_if(|ending| *ending == Ending::Stale) {
        Some(_) => leader.stale_mounts.lock().insert(key.clone(), session),
        None => leader.stale_mounts.lock().remove(&key),
    };
    let record = updated(known, (session, health), leader.host.clock.wall());
    match known == Some(&record) {
        true => Ok(()),
        false => {
            let change = MachinesChange::Mount(key, Some(record));
            leader.change_machines(change).await
        }
    }
}

/// Ends the alarms and notes about a machine's mounts.
pub(crate) async fn clear(leader: &Leader, machine: &str) -> Result<(), FsError> {
    let _changing = leader.describing.lock().await;
    let mut all = leader.upkeep().mounts;
    all.retain(|(host, _), _| host == machine);
    if all.is_empty() {
        return find(leader, machine).map(drop);
    }
    for (key, record) in all {
        let cleared = MountRecord {
            crashed: None,
            has_aborted: false,
            is_dismissed: state(leader, record.session) != MountState::Serves,
            ..record
        };
        let change = MachinesChange::Mount(key, Some(cleared));
        leader.change_machines(change).await?;
    }
    Ok(())
}

fn state(leader: &Leader, session: SessionId) -> MountState {
    match leader.sessions.table.lock().silence(session, leader.now()) {
        None => MountState::Absent,
        Some(silence) if silence < MOUNT_SILENCE => MountState::Serves,
        Some(_) => MountState::Silent,
    }
}

/// Whether the machine is known to run, or `None` if it has no daemon.
fn runs(machine: Option<&MachineStatus>) -> Option<bool> {
    let machine = machine.filter(|one| one.masters.len() + one.minions.len() > 0)?;
    Some(machine.presence == Presence::Up && machine.away_ms.is_none())
}

/// Notes since when each mount has not served, and drops the records that nothing needs.
pub(crate) async fn review(leader: &Leader) -> Result<(), FsError> {
    let _changing = leader.describing.lock().await;
    let (machines, earlier) = (list(leader)?, leader.unserved.lock().clone());
    let (mut unserved, mut needless) = (BTreeMap::new(), Vec::new());
    for (key, record) in leader.upkeep().mounts {
        let machine = machines.iter().find(|one| one.name == key.0);
        let is_wanted = record.health.starter.is_some() && !record.is_dismissed;
        let is_retired = machine.is_none() && leader.trust.is_closed();
        match state(leader, record.session) {
            MountState::Serves => {}
            MountState::Absent if is_retired || !is_wanted && !record.has_aborted => {
                needless.push(key)
            }
            _ if record.is_dismissed || runs(machine) == Some(false) => {}
            _ => _ = unserved.insert(key.clone(), *earlier.get(&key).unwrap_or(&leader.now())),
        }
    }
    *leader.unserved.lock() = unserved;
    for key in needless {
        leader.stale_mounts.lock().remove(&key);
        let change = MachinesChange::Mount(key, None);
        leader.change_machines(change).await?;
    }
    Ok(())
}

/// The alarms and the notes.
pub(crate) fn findings(leader: &Leader, machines: &[MachineStatus]) -> (Vec<Alarm>, Vec<Alarm>) {
    let (mut alarms, mut notes) = (Vec::new(), Vec::new());
    let (unserved, now) = (leader.unserved.lock().clone(), leader.host.clock.wall());
    for (key, record) in leader.upkeep().mounts {
        let (state, health) = (state(leader, record.session), &record.health);
        let named = || key.clone();
        let is_unserved = unserved
            .get(&key)
            .is_some_and(|since| leader.now() >= *since + MISSED_AFTER);
        if is_unserved && state != MountState::Serves && !record.is_dismissed {
            let ((host, point), machine) = (named(), machines.iter().find(|one| one.name == key.0));
            let is_running = runs(machine).unwrap_or(health.ending == Some(Ending::Unmounted));
            let absent = health.starter.filter(|_| state == MountState::Absent);
            let missing = Problem::MountMissing {
                host,
                point,
                absent,
            };
            if is_running && health.starter.is_some() {
                alarms.push(missing);
            } else if state == MountState::Silent {
                notes.push(missing);
            }
        }
        if state == MountState::Serves
            && leader.stale_mounts.lock().get(&key) == Some(&record.session)
        {
            let (host, point) = named();
            alarms.push(Problem::MountStale { host, point });
        }
        if state == MountState::Serves && dfs_host::version::is_too_old(&health.build) {
            let (host, point) = named();
            alarms.push(Problem::MountTooOld { host, point });
        }
        if health.has_unsent && state != MountState::Absent && !record.is_dismissed {
            let (host, point) = named();
            alarms.push(Problem::MountUnsent { host, point });
        }
        let (host, point) = named();
        if record.has_aborted {
            alarms.push(Problem::MountAborted { host, point });
        } else if let Some(at) = record.crashed.filter(|at| now < at.after(CRASH_NOTED)) {
            let age_ms = now.millis_since(at);
            notes.push(Problem::MountCrashed {
                host,
                point,
                age_ms,
            });
        }
    }
    let worded = |all: Vec<Problem>| all.into_iter().map(Problem::alarm).collect();
    (worded(alarms), worded(notes))
}

/// The note about a mount with another build than the leader's.
pub(crate) fn outdated(mount: &MountStatus) -> Option<Alarm> {
    let build = dfs_host::report::mount_build(mount).to_owned();
    let is_other = mount.state == MountState::Serves
        && build != dfs_host::version::get()
        && !dfs_host::version::is_too_old(&build);
    let problem = Problem::MountOutdated {
        host: mount.machine.clone(),
        point: mount.health.point.clone(),
        build,
    };
    is_other.then(|| problem.alarm())
}

/// The recorded mounts, and the serving ones that have sent no report.
pub(crate) fn all(leader: &Leader) -> Result<Vec<MountStatus>, FsError> {
    let status = |machine, state, health| MountStatus {
        machine,
        state,
        health,
        crashes: 0,
        has_aborted: false,
    };
    let mut all = BTreeMap::new();
    for (key, record) in leader.upkeep().mounts {
        let plain = status(key.0.clone(), state(leader, record.session), record.health);
        let (crashes, has_aborted) = (record.crashes, record.has_aborted);
        all.insert(
            key,
            MountStatus {
                crashes,
                has_aborted,
                ..plain
            },
        );
    }
    let crowded = |host: &str| all.keys().filter(|(of, _)| of == host).count() >= RECORDS_MAX.1;
    let mut sessions = leader.reader.sessions(SessionId(0), SESSIONS_MAX)?;
    let now = leader.host.clock.wall();
    sessions.retain(|(session, row)| {
        row.opened.after(REPORT_TIME) < now
            && state(leader, *session) == MountState::Serves
            && !crowded(&row.host)
    });
    for (_, row) in sessions {
        if let Some(point) = row.purpose.strip_prefix(PURPOSE).map(str::to_owned) {
            let key = (row.host.clone(), point.clone());
            let health = MountHealth {
                point,
                ..MountHealth::default()
            };
            all.entry(key)
                .or_insert(status(row.host, MountState::Serves, health));
        }
    }
    Ok(all.into_values().collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_proto::mount::Starter;

    #[test]
    fn each_crash_counts_once_across_reports_restarts_and_boots() {
        let mut known = None;
        for (run, crashes, aborts, ending, expected) in [
            ((1, 10), 0, 0, None, (0, false)),
            ((1, 10), 2, 0, None, (2, false)),
            ((1, 10), 2, 0, Some(Ending::Unmounted), (2, false)),
            ((1, 11), 1, 0, None, (3, false)),
            // Both processes were killed, and later the machine lost its power.
            ((1, 12), 0, 0, None, (4, false)),
            ((2, 12), 0, 0, None, (4, false)),
            ((2, 12), 1, 1, None, (5, true)),
            ((3, 12), 0, 0, None, (5, true)),
        ] {
            let starter = Some(Starter::Unit);
            let health = MountHealth {
                run,
                crashes,
                aborts,
                ending,
                starter,
                ..Default::default()
            };
            let record = updated(known.as_ref(), (SessionId(1), health), Timestamp::default());
            assert_eq!((record.crashes, record.has_aborted), expected, "{run:?}");
            known = Some(record);
        }
    }
}
