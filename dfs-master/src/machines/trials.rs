//! Makes the daemons try their disks, because an idle disk hangs unnoticed.
//!
//! A trial only starts a write. The age of that write decides, as for any other, so `dfs status`,
//! `can-stop`, the page and the metrics agree. No trial runs unless one of them asks.

use super::reach::keyring;
use crate::leader::Leader;
use dfs_host::{disk, report::Problem, threads};
use dfs_proto::{
    id::MinionId,
    service::Alarm,
    wire::{probe, within},
};
use futures::future::join_all;
use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::time::sleep;

/// A minion or lone master whose write has waited this long has a hanging disk.
pub(crate) const HANGS_AFTER: Duration = Duration::from_secs(10);

/// The interval at which a trial checks whether its daemon still counts.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Whether a minion serves, is in reach, and has no hanging disk.
fn is_usable(leader: &Leader, minion: MinionId) -> bool {
    let serves = leader
        .minions
        .roster
        .lock()
        .get(minion)
        .is_some_and(|one| one.serves());
    let load = leader.activity.minion(minion, leader.now());
    serves
        && load.is_none_or(|load| load.waiting.longest < HANGS_AFTER)
        && !leader.reach.lock().from_here.contains_key(&minion)
}

/// The usable minions with their addresses, except those of one machine.
pub(super) fn usable(leader: &Leader, except: Option<&str>) -> BTreeMap<MinionId, Vec<String>> {
    let mut all = BTreeMap::new();
    for (minion, member) in leader.minions.roster.lock().iter() {
        if Some(&*member.registration.host) != except {
            all.insert(minion, member.registration.addresses.clone());
        }
    }
    all.retain(|minion, _| is_usable(leader, *minion));
    all
}

/// Tries the disks that the group's own trial omits, at most once a second.
pub(crate) async fn for_status(leader: &Leader) {
    let mut tried = leader.tried.lock().await;
    if tried.is_none_or(|at| leader.now() >= at + Duration::from_secs(1)) {
        tokio::join!(try_minions(leader, None, true), try_lone_master(leader));
        *tried = Some(leader.now());
    }
}

/// Whether all minions are usable, and the disk of a lone master does not hang.
pub(crate) fn all_count(leader: &Leader) -> bool {
    let minions = leader.minions.roster.lock().iter().count();
    usable(leader, None).len() == minions && alarm(leader).is_none()
}

/// Tries all disks while the page or the metrics are read, which never wait for that. Never returns.
pub(crate) async fn for_viewers(leader: &Leader) {
    loop {
        sleep(HANGS_AFTER).await;
        if leader.is_viewed.swap(false, Ordering::Relaxed) {
            tokio::join!(
                leader.member.try_disks(HANGS_AFTER),
                try_minions(leader, None, false),
                try_lone_master(leader)
            );
        }
    }
}

/// Waits until each minion has tried its disks or no longer counts. Returns those that have not replied.
/// Unless the trial `wakes` them, slow disks may sleep for an hour.
pub(super) async fn try_minions(
    leader: &Leader,
    except: Option<&str>,
    wakes: bool,
) -> Vec<MinionId> {
    // While a cluster is being secured, no one keyring reaches all minions.
    if leader.trust.is_secured() && !leader.trust.is_closed() {
        return Vec::new();
    }
    let (keyring, all) = (&keyring(leader), usable(leader, except));
    let trials = Vec::from_iter(all.into_iter().map(|(minion, addresses)| async move {
        let written = async {
            let link = probe(keyring, Some(leader.host.filesystem), minion, &addresses).await;
            let named = if wakes { minion } else { MinionId(0) };
            // The prober judges failed dials.
            let Ok(link) = link else { return true };
            link.probe(within(2 * HANGS_AFTER), named, Vec::new())
                .await
                .is_ok()
        };
        let reply = as_long_as(|| is_usable(leader, minion), written).await;
        (reply != Some(true)).then_some(minion)
    }));
    join_all(trials).await.into_iter().flatten().collect()
}

/// Writes beside the log, because a lone master's runtime waits for the log's lock.
async fn try_lone_master(leader: &Leader) {
    if leader.host.group.has_several_voters() {
        return;
    }
    let (began, disk) = (Arc::clone(&leader.own_trial), Arc::clone(&leader.host.disk));
    let written = async {
        while began.lock().is_some() {
            sleep(POLL_INTERVAL).await;
        }
        *began.lock() = Some(leader.now());
        let write = move || {
            // A full or broken disk has its own alarm.
            let _ = disk::try_write(&*disk);
            *began.lock() = None;
        };
        if threads::blocking(write).await.is_err() {
            *leader.own_trial.lock() = None;
        }
    };
    as_long_as(|| alarm(leader).is_none(), written).await;
}

/// The alarm about a lone master whose trial hangs.
pub(crate) fn alarm(leader: &Leader) -> Option<Alarm> {
    let waited = leader.now().saturating_sub((*leader.own_trial.lock())?);
    let (name, sync_ms) = (leader.host.name.clone(), waited.as_secs() * 1000);
    (waited >= HANGS_AFTER).then(|| Problem::MasterDiskSlow { name, sync_ms }.alarm())
}

async fn as_long_as<T>(counts: impl Fn() -> bool, trial: impl Future<Output = T>) -> Option<T> {
    let discounted = async {
        while counts() {
            sleep(POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        biased;
        () = discounted => None,
        result = trial => Some(result),
    }
}
