//! Describes the disks and their blocks for the master. Heartbeats continue while it compares the block
//! report.

use super::{Chosen, Ended, HeartbeatLoop, TIMEOUT};
use crate::store::{Drive, Store};
use dfs_proto::{
    id::{BlockId, DiskId},
    minion::{Description, DiskNote, DiskState, Observation, REPORT_PAGE_MAX, Registered, Report},
    service::ControlClient,
    time::Timestamp,
    wire::within,
};
use std::{
    convert::Infallible,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::time::{Instant, sleep};

/// The deadline of a page, for which the master may scan all blocks. The heartbeats notice a silent master.
const PAGE_DEADLINE: Duration = Duration::from_secs(600);

impl HeartbeatLoop {
    pub(super) async fn report(
        &self,
        master: &Chosen,
        client: &ControlClient,
        registered: &Registered,
    ) -> Result<(), Ended> {
        let replicas = self.store.replicas();
        let mut pages: Vec<_> = replicas.chunks(REPORT_PAGE_MAX).collect();
        if pages.is_empty() {
            pages.push(&[]);
        }
        let last = pages.len() - 1;
        let sending = async {
            for (page, replicas) in pages.into_iter().enumerate() {
                let report = Report {
                    minion: registered.minion,
                    incarnation: registered.incarnation,
                    page: u32::try_from(page).unwrap_or(u32::MAX),
                    last: page == last,
                    replicas: replicas.to_vec(),
                };
                let answer = client.report(within(PAGE_DEADLINE), report);
                self.answered(master, master.target.call(answer).await)?;
            }
            Ok(())
        };
        tokio::select! {
            biased;
            sent = sending => sent,
            Err(ended) = self.stay_alive(master, client, registered) => Err(ended),
        }
    }

    /// Revocations must arrive during a long report (T6). Results and orders wait, because the remaining
    /// pages predate them.
    async fn stay_alive(
        &self,
        master: &Chosen,
        client: &ControlClient,
        registered: &Registered,
    ) -> Result<Infallible, Ended> {
        loop {
            sleep(Duration::from_millis(
                registered.heartbeat_interval_ms.max(10).into(),
            ))
            .await;
            let sent = self.gate.now();
            let answer = client.heartbeat(within(TIMEOUT), self.bare_heartbeat(registered));
            let answer = self.answered(master, master.target.call(answer).await)?;
            if let Some(access) = answer.access {
                self.gate.update(registered.filesystem, access, sent);
            }
        }
    }
}

/// A write of this duration names its disk, well before the master raises an alarm.
const HANG_MIN: Duration = Duration::from_secs(5);
/// The least interval between two messages about reads.
const READS_INTERVAL: Duration = Duration::from_secs(1);

/// The knowledge of the present registration's master.
#[derive(Default)]
pub(super) struct Observer {
    notes: Vec<(DiskId, DiskNote)>,
    reads_sent: Option<Instant>,
    scrubs: Vec<(DiskId, Timestamp)>,
}

impl Observer {
    /// The times of the last scrubs, if they have changed.
    pub(super) fn scrubs(&mut self, store: &Store) -> Option<Vec<(DiskId, Timestamp)>> {
        let scrubs = Vec::from_iter(store.drives().iter().filter_map(|drive| {
            let seconds = i64::try_from(drive.scrubbed_unix_s.load(Ordering::Relaxed)).ok()?;
            (seconds > 0).then_some((drive.id, Timestamp { seconds, nanos: 0 }))
        }));
        (std::mem::replace(&mut self.scrubs, scrubs.clone()) != scrubs).then_some(scrubs)
    }

    /// The news for the master, if there are any.
    pub(super) fn due(&mut self, store: &Store, registered: &Registered) -> Option<Observation> {
        let mut drives = store.drives();
        let disks = Vec::from_iter(drives.iter().map(|drive| (drive.id, note(drive))));
        let has_changed = std::mem::replace(&mut self.notes, disks.clone()) != disks;
        let mut read = Vec::new();
        if self
            .reads_sent
            .is_none_or(|at| at.elapsed() >= READS_INTERVAL)
        {
            (read, self.reads_sent) = (store.take_read(), Some(Instant::now()));
        }
        drives.retain(|drive| has_changed && drive.health.crawls());
        (has_changed || !read.is_empty()).then(|| Observation {
            minion: registered.minion,
            incarnation: registered.incarnation,
            disks,
            open: open_on(store, &drives),
            read,
        })
    }
}

fn note(drive: &Drive) -> DiskNote {
    DiskNote {
        is_fast: drive.is_fast(),
        is_starting: drive.health.is_starting(),
        // A drain is the remedy.
        crawls: drive.health.crawls() && !drive.drains(),
        hangs: drive.health.longest_write() >= Some(HANG_MIN),
    }
}

fn open_on(store: &Store, drives: &[Arc<Drive>]) -> Vec<BlockId> {
    let blocks = drives.iter().flat_map(|drive| store.blocks_on(drive));
    let open = blocks.filter(|block| store.replica(*block).is_some_and(|one| !one.sealed));
    open.take(REPORT_PAGE_MAX).collect()
}

/// The lag of the disk whose scrub is furthest behind.
pub(super) fn scrub_late_ms(store: &Store) -> u64 {
    let working = store
        .drives()
        .into_iter()
        .filter(|drive| drive.failed().is_none());
    let lags = working.map(|drive| drive.scrub_late_ms.load(Ordering::Relaxed));
    lags.max().unwrap_or(0)
}

pub(super) fn volumes(store: &Store) -> Vec<(DiskId, u64)> {
    let drives = store.drives().into_iter();
    drives
        .filter_map(|drive| Some((drive.id, drive.disk.volume()?)))
        .collect()
}

pub(super) fn disks(store: &Store) -> Vec<DiskState> {
    let state = |drive: &Arc<Drive>| {
        let (bytes_total, bytes_free) = drive.space.room();
        let (bytes_used, blocks) = drive.space.held();
        DiskState {
            disk: drive.id,
            path: drive.path.clone(),
            bytes_total,
            bytes_free,
            bytes_used,
            // A disk that is still starting must not pass for empty.
            blocks: blocks.max(drive.health.is_starting().into()),
            failed: drive.failed().map(str::to_owned),
        }
    };
    store.drives().iter().map(state).collect()
}

/// Checks each drive for a hang or a crawl, and refreshes its free space for the next heartbeat.
pub(super) fn measure(store: &Store) {
    store.judge_speeds();
    for drive in store.drives() {
        drive.watch();
        let measured = Arc::clone(&drive);
        // If the disk queue is full, the previous figures suffice.
        let _ = drive.threads.submit(move || {
            measured.measure();
            measured.probe();
        });
    }
}

pub(super) fn description(store: &Store, registered: &Registered, up: Duration) -> Description {
    let mut draining = store.drives();
    draining.retain(|drive| drive.drains());
    let drains = draining
        .iter()
        .map(|drive| (drive.id, *drive.obstacle.lock()));
    Description {
        minion: registered.minion,
        incarnation: registered.incarnation,
        up_ms: u64::try_from(up.as_millis()).unwrap_or(u64::MAX),
        drains: drains.collect(),
        open: open_on(store, &draining),
    }
}
