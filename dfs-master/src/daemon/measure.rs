//! Serves the master's metrics, from its first TCP port on. The cluster's figures have the same source as
//! `dfs status`.

use super::listen::Services;
use crate::{
    leader::Leader, leader_base::Host, members::Member, metrics::Metrics, page::Page,
    service::overview, space::quotas::fullest,
};
use dfs_host::{
    monitor::{Endpoint, EndpointError, Reply, Scrape, Site, note_url},
    report::{Health, health},
};
use dfs_meta::reader::QuotaRow;
use dfs_proto::{
    error::FsError,
    minion::Liveness,
    service::{Alarm, ColdStatus, Condition, MasterStatus, MinionStatus, ShapeStatus, Status},
    wire::{Address, Listener},
};
use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{Arc, atomic::Ordering},
};

/// Only this many quotas get series, the fullest first.
const QUOTAS_MAX: usize = 1000;

/// Adds the metrics that every master has.
fn of_member(member: &Member, scrape: &mut Scrape<'_>) {
    let (metrics, status) = (&member.host.metrics, member.status());
    let leads = u32::from(member.trust.borrow().is_some());
    scrape.gauge("dfs_master_leader", "1 if this master leads.", leads);
    let has_leader = u32::from(member.has_leader());
    scrape.gauge(
        "dfs_master_has_leader",
        "1 if this master leads or reaches the leader.",
        has_leader,
    );
    scrape.counter(
        "dfs_master_leaderships_total",
        "Times that this master has begun to lead.",
        metrics.leaderships.load(Ordering::Relaxed),
    );
    let (counting, (_, voters)) = (status.keeping_up(), status.voters());
    let spare = i64::try_from(counting).unwrap_or(0) - i64::try_from(voters / 2 + 1).unwrap_or(0);
    scrape.gauge(
        "dfs_master_tolerated_losses",
        "Voters that may still fail before changes stop.",
        spare,
    );
    let by_master = |value: fn(&MasterStatus) -> u64| {
        let labels = |one: &MasterStatus| {
            [
                ("master", status.name(one)),
                ("role", one.role.word().to_owned()),
            ]
        };
        Vec::from_iter(status.masters.iter().map(|one| (labels(one), value(one))))
    };
    let up = by_master(|one| one.silent_ms.is_none().into());
    scrape.gauges(
        "dfs_master_member_up",
        "1 if the master answers this one.",
        up,
    );
    let lags = by_master(|one| one.lag);
    scrape.gauges(
        "dfs_master_member_lag_entries",
        "Committed entries that the master's log lacks.",
        lags,
    );
    scrape.histogram(
        "dfs_master_log_sync_duration_seconds",
        "Latency of syncs of the log.",
        &metrics.log_syncs,
    );
}

/// Adds the leader's metrics. The cost grows with the minions and quotas, but not with files or sessions.
fn of_leader(leader: &Leader, condition: Option<Condition>, scrape: &mut Scrape<'_>) {
    requests(leader, scrape);
    sessions(leader, scrape);
    snapshots(leader, scrape);
    quotas(leader, scrape);
    let read_only = u32::from(leader.space.reserve.lock().read_only());
    scrape.gauge(
        "dfs_master_read_only",
        "1 if the master's disk is full.",
        read_only,
    );
    if let Some(Condition {
        status,
        fleet,
        offsite,
        cold,
        ..
    }) = condition
    {
        scrape.gauge(
            "dfs_master_offsite_timestamp_seconds",
            "The instant of the newest complete off-site backup, or 0.",
            offsite
                .and_then(|offsite| offsite.complete)
                .map_or(0, |backup| backup.at.seconds),
        );
        scrape.gauge(
            "dfs_master_backup_timestamp_seconds",
            "Time of the last scheduled backup, or 0.",
            fleet.backed_up.map_or(0, |at| at.seconds),
        );
        contents(&status, scrape);
        stripes(&cold.unwrap_or_default(), scrape);
        repair(&status, scrape);
        minions(&status, scrape);
    }
}

/// Adds the leader's verdict and alarms. A follower that cannot fetch them omits them.
pub(super) fn verdict(
    member: &Member,
    condition: Option<&Result<Condition, FsError>>,
    scrape: &mut Scrape<'_>,
) {
    let level = match condition {
        Some(Ok(all)) => health(&all.status, &all.fleet).0,
        None if member.has_leader() => return,
        _ => Health::Failing,
    };
    scrape.gauge(
        "dfs_master_health",
        "The verdict of `dfs status`: 0 healthy, 1 weakened, 2 failing.",
        level as u32,
    );
    let Some(condition) = condition else { return };
    // Unreadable tables count as one alarm, and `dfs status` shows the error.
    let number = condition.as_ref().map_or(1, |all| all.status.alarms.len());
    scrape.gauge("dfs_master_alarms", "Alarms in `dfs status`.", number);
    let Ok(Condition { status, fleet, .. }) = condition else {
        return;
    };
    let keys = BTreeMap::from_iter(
        status
            .alarms
            .iter()
            .map(Alarm::key)
            .zip(std::iter::repeat(1)),
    );
    scrape.gauges(
        "dfs_master_alarm",
        "1 for each alarm in `dfs status`.",
        keys.into_iter()
            .map(|((kind, subject), one): (_, u32)| ([("kind", kind), ("subject", subject)], one)),
    );
    let is_expected = number == 0 && fleet.machines.iter().any(|one| one.away_ms.is_some());
    scrape.gauge(
        "dfs_master_maintenance",
        "1 while a machine is away and there is no alarm.",
        u32::from(is_expected),
    );
}

fn requests(leader: &Leader, scrape: &mut Scrape<'_>) {
    let metrics = &leader.host.metrics;
    scrape.latencies(
        "dfs_master_operation_duration_seconds",
        "Latency of client calls, except long polls.",
        &metrics.latencies,
    );
    scrape.gauge(
        "dfs_master_operations_in_flight",
        "Unanswered client calls, except long polls.",
        metrics.latencies.in_flight(),
    );
    scrape.counter(
        "dfs_master_log_commands_total",
        "Commands submitted to the log.",
        metrics.commands.load(Ordering::Relaxed),
    );
    let (last, applied, synced) = leader.host.group.progress();
    let orders = leader.repair.jobs.lock().orders.len();
    let locks = leader.sessions.wait_queues.lock().len();
    let queues = [
        ("proposals", leader.proposer.queued() as u64),
        ("unapplied", last.saturating_sub(applied)),
        ("unsynced", last.saturating_sub(synced)),
        ("orders", orders as u64),
        ("locks", locks as u64),
    ];
    scrape.gauges(
        "dfs_master_queue_length",
        "Items that wait in a queue.",
        queues.map(|(queue, length)| ([("queue", queue)], length)),
    );
}

fn sessions(leader: &Leader, scrape: &mut Scrape<'_>) {
    let open = leader.sessions.table.lock().len();
    let recalls = leader.sessions.table.lock().recalls();
    let leased = leader.sessions.leases.lock().inodes();
    scrape.gauge("dfs_master_sessions", "Open sessions.", open);
    scrape.gauge("dfs_master_leased_inodes", "Inodes with leases.", leased);
    scrape.counter(
        "dfs_master_lease_recalls_total",
        "Leases recalled or downgraded.",
        recalls,
    );
}

fn snapshots(leader: &Leader, scrape: &mut Scrape<'_>) {
    let Ok(space) = leader.snapshots.snapshot_space() else {
        return;
    };
    scrape.gauge(
        "dfs_master_snapshot_bytes",
        "File bytes that only snapshots hold.",
        space.held.unwrap_or(0),
    );
    scrape.counter(
        "dfs_master_snapshot_evicted_bytes_total",
        "File bytes that were evicted from the snapshots.",
        space.evicted_bytes,
    );
}

fn quotas(leader: &Leader, scrape: &mut Scrape<'_>) {
    let all = fullest(|after, limit| leader.reader.quotas(after, limit)).unwrap_or_default();
    let mut by_quota = |name: &str, help: &str, value: fn(&QuotaRow) -> Option<u64>| {
        let shown = all.iter().take(QUOTAS_MAX);
        let series =
            shown.filter_map(|(inode, row)| Some(([("inode", inode.0)], value(row)? as f64)));
        scrape.gauges(name, help, series);
    };
    by_quota(
        "dfs_master_quota_used_bytes",
        "Bytes that count in the quota.",
        |row| Some(row.counted.bytes),
    );
    by_quota(
        "dfs_master_quota_limit_bytes",
        "The quota's limit on bytes.",
        |row| row.limits.bytes,
    );
    by_quota(
        "dfs_master_quota_used_inodes",
        "Inodes that count in the quota.",
        |row| Some(row.counted.inodes),
    );
    by_quota(
        "dfs_master_quota_limit_inodes",
        "The quota's limit on inodes.",
        |row| row.limits.inodes,
    );
}

fn contents(status: &Status, scrape: &mut Scrape<'_>) {
    let space = &status.space;
    scrape.gauge(
        "dfs_master_size_bytes",
        "Capacity for files, as in df.",
        space.bytes_total,
    );
    scrape.gauge(
        "dfs_master_free_bytes",
        "Space available for files, as in df.",
        space.bytes_free,
    );
    scrape.gauge("dfs_master_inodes", "Inodes in use.", space.inodes_used);
    scrape.gauge("dfs_master_blocks", "Blocks of file data.", status.blocks);
    let standbys = status.standby_copies.iter().filter(|copy| copy.whole);
    scrape.gauges(
        "dfs_master_standby_lag_seconds",
        "Age of the oldest log entry that a usable standby copy lacks.",
        standbys.map(|copy| ([("minion", copy.minion.0)], copy.behind_ms as f64 / 1e3)),
    );
}

fn stripes(cold: &ColdStatus, scrape: &mut Scrape<'_>) {
    let by_shape = |bytes: fn(&ShapeStatus) -> u64| {
        cold.shapes
            .iter()
            .map(move |one| ([("shape", one.shape.to_string())], bytes(one)))
    };
    scrape.gauges(
        "dfs_master_cold_file_bytes",
        "File bytes in stripes.",
        by_shape(|one| one.file_bytes),
    );
    scrape.gauges(
        "dfs_master_cold_stored_bytes",
        "Bytes that stripes take on all disks.",
        by_shape(|one| one.stored_bytes),
    );
    scrape.gauge(
        "dfs_master_cold_due_bytes",
        "File bytes that wait for a change of their form.",
        cold.due_bytes,
    );
    scrape.counter(
        "dfs_master_cold_failed_verifications_total",
        "Stripes that differed from their block.",
        cold.failed_verifications,
    );
}

fn repair(status: &Status, scrape: &mut Scrape<'_>) {
    // Zeros before the first survey would claim that all blocks are safe.
    if status.surveyed {
        let mut series = ["0", "1", "2+"].map(|left| ([("copies_left", left)], 0_u64));
        for (left, blocks) in status.under_replicated.iter().enumerate() {
            series[left.min(2)].1 += blocks;
        }
        scrape.gauges(
            "dfs_master_under_replicated_blocks",
            "Blocks with too few copies.",
            series,
        );
    }
    let repairs = &status.repairs;
    scrape.gauge(
        "dfs_master_damaged_replicas",
        "Replicas known to be damaged.",
        status.damaged_replicas,
    );
    scrape.gauges(
        "dfs_master_repair_backlog_blocks",
        "Blocks that are due to be copied.",
        [
            ([("reason", "under_replicated")], repairs.wanting),
            ([("reason", "placement")], repairs.moving),
        ],
    );
    scrape.gauge(
        "dfs_master_repairs_in_flight",
        "Copies in progress.",
        repairs.under_way,
    );
    scrape.counter(
        "dfs_master_repairs_total",
        "Completed copies.",
        repairs.copies,
    );
    scrape.counter(
        "dfs_master_repair_bytes_total",
        "Bytes of completed copies.",
        repairs.bytes,
    );
    scrape.counter(
        "dfs_master_repair_failures_total",
        "Failed attempts to copy a block.",
        repairs.failures,
    );
}

fn minions(status: &Status, scrape: &mut Scrape<'_>) {
    let mut by_minion = |name: &str, help: &str, value: fn(&MinionStatus) -> f64| {
        let series = status.minions.iter().map(|one| {
            let (minion, host) = (one.minion.0.to_string(), one.host.clone());
            ([("minion", minion), ("host", host)], value(one))
        });
        scrape.gauges(name, help, series);
    };
    by_minion(
        "dfs_master_minion_up",
        "1 if the minion sends heartbeats to this master.",
        |one| (one.confirmed && one.liveness == Liveness::Alive).into(),
    );
    by_minion(
        "dfs_master_minion_size_bytes",
        "Size of the minion's disks.",
        |one| one.disks.iter().map(|disk| disk.bytes_total as f64).sum(),
    );
    by_minion(
        "dfs_master_minion_free_bytes",
        "Space available for blocks on the minion.",
        |one| one.disks.iter().map(|disk| disk.bytes_free as f64).sum(),
    );
    by_minion(
        "dfs_master_minion_failed_disks",
        "Disks of the minion that are out of service.",
        |one| {
            one.disks
                .iter()
                .filter_map(|disk| disk.failed.as_ref())
                .count() as f64
        },
    );
}

/// The default port, for a master that listens on TCP.
const PORT: u16 = 7480;

struct Monitor {
    services: Arc<Services>,
    page: Page,
}

impl Site for Monitor {
    fn measure(&self, scrape: &mut Scrape<'_>) {
        let (member, leader) = (&self.services.member, self.services.leader());
        let condition = overview::condition(member, leader.as_ref());
        of_member(member, scrape);
        verdict(member, condition.as_ref(), scrape);
        if let Some(leader) = leader {
            of_leader(&leader, condition.and_then(Result::ok), scrape);
        }
    }

    fn page(&self, path: &str) -> Option<Reply> {
        self.page
            .serve(&self.services.member, || self.services.leader(), path)
    }
}

/// The HTTP side of a master that is about to serve.
pub(super) struct Http {
    metrics: Arc<Metrics>,
    endpoint: Option<Endpoint>,
    /// The data folder that records the URL; `None` on simulated stores.
    folder: Option<PathBuf>,
}

impl Http {
    /// Binds the address and publishes the URL. Returns `None` if the settings turn HTTP off.
    pub(super) async fn open(
        host: &Host,
        listeners: &[Listener],
        folder: Option<PathBuf>,
    ) -> Result<Option<Http>, EndpointError> {
        let is_tcp = |listener: &Listener| matches!(listener.address(), Address::Tcp(_));
        let default_port = listeners.iter().any(is_tcp).then_some(PORT);
        let http = Http {
            metrics: Arc::clone(&host.metrics),
            endpoint: Endpoint::open(host.settings.metrics.as_ref(), default_port).await?,
            folder,
        };
        http.publish();
        Ok((http.endpoint.is_some() || host.settings.metrics.is_none()).then_some(http))
    }

    /// Serves until the future is dropped. A master without an endpoint first awaits a TCP port.
    pub(super) async fn serve(mut self, services: Arc<Services>) {
        if self.endpoint.is_none() {
            services.port_opened.notified().await;
            self.endpoint = Endpoint::open(None, Some(PORT)).await.unwrap_or_default();
            self.publish();
        }
        if let Some(endpoint) = self.endpoint {
            let page = Page::default();
            endpoint.serve(Arc::new(Monitor { services, page })).await;
        }
    }

    fn publish(&self) {
        let url = self.endpoint.as_ref().map(Endpoint::url);
        if let Some(folder) = &self.folder {
            note_url(folder, url.as_deref());
        }
        if let Some(url) = url {
            self.metrics.page.get_or_init(|| url);
        }
    }
}

/// Fills the charts, which `dfs console` shows also without an endpoint.
pub(super) async fn sample(services: Arc<Services>) {
    crate::page::sample(&services.member, || services.leader()).await;
}
