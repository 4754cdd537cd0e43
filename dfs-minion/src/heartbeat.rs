//! The heartbeat loop: registers with the master, reports replicas and receives orders.
//!
//! One task retries indefinitely. If a heartbeat gets no reply, the next one repeats its updates.
//! The minion serves without a master, but accepts capabilities only for a limited time (T6).

mod report;

use crate::{
    append::Fenced,
    guard::{Gate, gate},
    marker::Marker,
    masters::Whereabouts,
    orders::Orders,
    service::SharedIdentity,
    standby::Master,
    store::{Drive, Store},
};
use dfs_host::threads;
use dfs_proto::{
    activity::{ActivityReport, Reporter},
    error::FsError,
    id::{BlockId, DiskId},
    minion::{Heartbeat, HeartbeatAnswer, REPORT_PAGE_MAX, Registered, Registration},
    service::ControlClient,
    wire::{Address, DialError, Masters, Pool, Target, trim_buffers, within},
};
use std::{collections::BTreeSet, io, sync::Arc, time::Duration};
use tarpc::client::RpcError;
use tokio::{
    sync::watch,
    time::{MissedTickBehavior, sleep},
};

/// Timeout of a call to the master.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Bounds of the backoff between attempts to reach a master.
const RETRY_MIN: Duration = Duration::from_millis(100);
const RETRY_MAX: Duration = Duration::from_secs(2);

/// A permanent failure of the heartbeat loop.
#[derive(Debug, thiserror::Error)]
pub enum HeartbeatError {
    /// The master rejects this minion permanently.
    #[error(
        "the master at {master} refuses this minion: {why}. If the minion is to join that file \
         system, start it with empty data directories"
    )]
    Refused {
        /// The master's address.
        master: Address,
        /// The reason.
        why: String,
    },
    /// Another process runs as this minion. The text is the master's.
    #[error("{0}")]
    Cloned(String),
    /// An empty data directory was a disk of a known minion. The text is the master's.
    #[error("{0}")]
    Unmounted(String),
    /// The markers cannot be written.
    #[error("the marker of {path} cannot be written: {why}")]
    Marker {
        /// The data directory.
        path: String,
        /// The cause.
        #[source]
        why: io::Error,
    },
}

/// The constant fields of this minion's registration.
pub(crate) struct Introduction {
    pub(crate) addresses: Vec<String>,
    pub(crate) host: String,
    pub(crate) rack: String,
    pub(crate) build: String,
    pub(crate) accept_new_disks: bool,
}

/// The state of the heartbeat loop.
pub(crate) struct HeartbeatLoop {
    pub(crate) masters: Masters,
    pub(crate) whereabouts: Arc<Whereabouts>,
    pub(crate) control: Pool<ControlClient>,
    pub(crate) store: Arc<Store>,
    pub(crate) orders: Arc<Orders>,
    pub(crate) fenced: Arc<Fenced>,
    pub(crate) gate: Arc<Gate>,
    pub(crate) own_identity: SharedIdentity,
    pub(crate) introduction: Introduction,
    pub(crate) reporter: Reporter,
    /// Publishes the master that registered this minion.
    pub(crate) registered: watch::Sender<Option<Master>>,
    /// Blocks on failed drives that are not yet reported to the master.
    pub(crate) lost: Vec<BlockId>,
    /// The drives whose failure is recorded.
    pub(crate) failed: BTreeSet<DiskId>,
    /// The start of this process, on the gate's clock.
    pub(crate) started: Duration,
}

/// One address of the leader.
struct Chosen {
    address: Address,
    target: Target,
}

/// Why the exchange with one master ended.
enum Ended {
    /// The master is unreachable, timed out or is not the leader. Retry with the next address.
    Lost(String),
    /// Another master leads.
    Superseded,
    /// The registration is not the current one.
    Unregistered,
    /// The minion has a new identity, which the link does not carry.
    Joined,
    /// The disks differ from those of the registration.
    Rearranged,
    /// The error is permanent.
    Fatal(HeartbeatError),
}

/// Distinct failures that one outage logs at most.
const LOGGED_MAX: usize = 64;

/// The retry state since the last registration.
struct Outage {
    wait: Duration,
    logged: BTreeSet<(Address, String)>,
}

impl Outage {
    fn new() -> Outage {
        Outage {
            wait: RETRY_MIN,
            logged: BTreeSet::new(),
        }
    }

    /// Whether a failure is new in this outage. Digits are ignored, because timeouts vary.
    fn is_new(&mut self, master: &Address, why: &str) -> bool {
        let kind = why.replace(|letter: char| letter.is_ascii_digit(), "");
        self.logged.len() < LOGGED_MAX && self.logged.insert((master.clone(), kind))
    }
}

impl HeartbeatLoop {
    /// Registers and sends heartbeats until a permanent error occurs.
    pub(crate) async fn run(mut self) -> HeartbeatError {
        let mut outage = Outage::new();
        for turn in 0.. {
            if let Some(master) = self
                .whereabouts
                .summoned
                .lock()
                .take()
                .filter(|_| !self.masters.are_several())
            {
                self.masters.hint(&master);
            }
            let Ok(target) = self.masters.target().await else {
                if outage.is_new(&Address::Memory(String::new()), "") {
                    tracing::warn!("none of the masters leads; waiting");
                }
                continue;
            };
            let master = target.addresses[turn % target.addresses.len()].clone();
            let chosen = Chosen {
                address: master.clone(),
                target,
            };
            match self.converse(&chosen, &mut outage).await {
                Ended::Fatal(error) => return error,
                Ended::Superseded | Ended::Rearranged => continue,
                Ended::Unregistered => {
                    tracing::info!(%master, "the master no longer knows this minion; registering again");
                }
                Ended::Joined => tracing::info!(%master, "registering with the new identity"),
                Ended::Lost(why) => {
                    if outage.is_new(&master, &why) {
                        tracing::warn!(%master, "no master: {why}; retrying");
                    }
                }
            }
            let longest = if self.masters.are_several() {
                RETRY_MIN
            } else {
                RETRY_MAX
            };
            chosen.target.until_superseded(sleep(outage.wait)).await;
            outage.wait = (outage.wait * 2).min(longest);
        }
        unreachable!("the loop is infinite")
    }

    async fn converse(&mut self, master: &Chosen, outage: &mut Outage) -> Ended {
        match self.try_converse(master, outage).await {
            Ok(never) => match never {},
            Err(ended) => ended,
        }
    }

    async fn try_converse(
        &mut self,
        master: &Chosen,
        outage: &mut Outage,
    ) -> Result<std::convert::Infallible, Ended> {
        let principal = self.control.keyring().principal();
        let mut credentials = self.control.keyring().credentials();
        let peer = [master.address.clone()];
        let client = master
            .target
            .until_superseded(self.control.control(&peer))
            .await;
        let mut client = client
            .ok_or(Ended::Superseded)?
            .map_err(|error| match error {
                DialError::WrongFilesystem { .. } => refused(master, &error),
                DialError::BackingOff { last, .. } => Ended::Lost(last.to_string()),
                error => Ended::Lost(error.to_string()),
            })?;
        // The link ends with its leadership, so no order on it comes from a master of the past.
        if !self
            .masters
            .is_present(self.control.settings(), &master.address)
            .await
        {
            return Err(Ended::Lost("it has not confirmed that it leads".to_owned()));
        }
        let (sent, mut rearranged) = (self.gate.now(), self.store.rearranged.subscribe());
        let mut registered = self.register(master, &client).await?;
        self.adopt(&mut registered, sent).await?;
        *outage = Outage::new();
        self.announce(master, &registered);
        let interval = Duration::from_millis(u64::from(registered.heartbeat_interval_ms.max(10)));
        let (mut ticks, mut is_described) = (tokio::time::interval(interval), false);
        let mut observer = report::Observer::default();
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = ticks.tick() => {}
                () = self.orders.ended.notified() => {}
                _ = rearranged.changed() => return Err(Ended::Rearranged),
                () = master.target.superseded() => return Err(Ended::Superseded),
            }
            if self.control.keyring().principal() != principal {
                return Err(Ended::Joined);
            }
            if self.control.keyring().credentials() != credentials {
                // The master closes the links of an ended CA. The registration stays valid.
                credentials = self.control.keyring().credentials();
                client = self.control.control(&peer).await.unwrap_or(client);
            }
            if !is_described {
                is_described = self.describe(master, &client, &registered).await?;
            }
            self.observe(master, &client, &registered, &mut observer)
                .await?;
            if self.exchange(master, &client, &registered).await? {
                // `dfs revoke` waits for the confirmation.
                ticks.reset_immediately();
            }
        }
    }

    /// Follows the reply to a registration that was `sent` then.
    async fn adopt(&mut self, registered: &mut Registered, sent: Duration) -> Result<(), Ended> {
        if let Some(access) = registered.access.take() {
            self.gate.update(registered.filesystem, access, sent);
        }
        // Report lost blocks again: after a new registration the master may not know them.
        self.failed.clear();
        self.lost.clear();
        self.join(registered).await?;
        if self.control.keyring().principal().is_some() {
            gate::record_secured(&self.store);
        }
        Ok(())
    }

    /// Sends the news about the disks.
    async fn observe(
        &self,
        master: &Chosen,
        client: &ControlClient,
        registered: &Registered,
        observer: &mut report::Observer,
    ) -> Result<(), Ended> {
        if let Some(news) = observer.due(&self.store, registered) {
            let answer = client.observe(within(TIMEOUT), news);
            self.answered(master, master.target.call(answer).await)?;
        }
        if let Some(scrubs) = observer.scrubs(&self.store) {
            let answer = client.scrubbed(within(TIMEOUT), registered.minion, scrubs);
            self.answered(master, master.target.call(answer).await)?;
        }
        Ok(())
    }

    /// Sends a heartbeat, and follows its answer. Returns whether that had new revocations.
    async fn exchange(
        &mut self,
        master: &Chosen,
        client: &ControlClient,
        registered: &Registered,
    ) -> Result<bool, Ended> {
        let (sent, enforced) = (self.gate.now(), self.gate.revocations());
        let answer = self.heartbeat(master, client, registered).await?;
        if let Some(access) = answer.access {
            self.gate.update(registered.filesystem, access, sent);
        }
        self.whereabouts.summoned.lock().take();
        trim_buffers();
        self.fenced.set(&answer.fenced);
        self.orders.carry_out(answer.orders);
        if answer.report && !self.store.is_starting() {
            self.report(master, client, registered).await?;
        }
        Ok(self.gate.revocations() != enforced)
    }

    /// Returns whether the description stays valid for this registration: no disk drains.
    async fn describe(
        &self,
        master: &Chosen,
        client: &ControlClient,
        registered: &Registered,
    ) -> Result<bool, Ended> {
        let up = self.gate.now().saturating_sub(self.started);
        let description = report::description(&self.store, registered, up);
        let is_final = description.drains.is_empty();
        let answer = client.describe(within(TIMEOUT), description);
        self.answered(master, master.target.call(answer).await)?;
        Ok(is_final)
    }

    /// Logs and publishes a registration.
    fn announce(&self, master: &Chosen, registered: &Registered) {
        let minion = registered.minion;
        tracing::info!(master = %master.address, %minion, filesystem = %registered.filesystem, "registered");
        *self.whereabouts.registered.lock() = self
            .masters
            .remembered()
            .map(|_| master.address.to_string());
        self.registered.send_replace(Some(Master {
            address: master.address.clone(),
            filesystem: registered.filesystem,
            minion,
            incarnation: registered.incarnation,
        }));
    }

    async fn register(&self, master: &Chosen, client: &ControlClient) -> Result<Registered, Ended> {
        let registration = self.registration();
        let is_new = registration.minion.is_none();
        let accept = self.introduction.accept_new_disks;
        match master
            .target
            .call(client.register(within(TIMEOUT), registration, accept))
            .await
        {
            Ok(Err(FsError::Invalid(why))) if is_new => {
                Err(Ended::Fatal(HeartbeatError::Unmounted(why)))
            }
            Ok(Err(FsError::Invalid(why))) => Err(Ended::Fatal(HeartbeatError::Cloned(why))),
            answer => self.answered(master, answer),
        }
    }

    fn registration(&self) -> Registration {
        let own_identity = self.own_identity.read();
        Registration {
            filesystem: own_identity.filesystem,
            minion: own_identity.minion,
            addresses: self.introduction.addresses.clone(),
            host: self.introduction.host.clone(),
            rack: self.introduction.rack.clone(),
            build: self.introduction.build.clone(),
            disks: report::disks(&self.store),
        }
    }

    /// Adopts the identity that the master assigned: first in the disk markers, then in handshakes.
    async fn join(&self, registered: &Registered) -> Result<(), Ended> {
        let (filesystem, minion) = (registered.filesystem, registered.minion);
        let known = {
            let own_identity = self.own_identity.read();
            (own_identity.filesystem, own_identity.minion)
        };
        if known == (Some(filesystem), Some(minion)) && !self.unmarked() {
            return Ok(());
        }
        let store = Arc::clone(&self.store);
        let marking = threads::blocking(move || {
            let mark = |drive: &Arc<Drive>, disks: BTreeSet<DiskId>| {
                let marker = Marker {
                    filesystem,
                    minion,
                    disk: drive.id,
                    disks,
                };
                marker
                    .write(&*drive.disk)
                    .map_err(|why| HeartbeatError::Marker {
                        path: drive.path.clone(),
                        why,
                    })
            };
            // New markers first name only their own disk. After a crash, no marker then names an
            // unmarked disk.
            for drive in store
                .drives()
                .iter()
                .filter(|drive| !drive.health.is_marked())
            {
                mark(drive, BTreeSet::from([drive.id]))?;
            }
            let disks: BTreeSet<DiskId> = store.drives().iter().map(|drive| drive.id).collect();
            let is_lost = |drive: &Drive| drive.health.is_marked() && drive.failed().is_some();
            for drive in store.drives().iter().filter(|drive| !is_lost(drive)) {
                mark(drive, disks.clone())?;
                drive.health.set_marked();
            }
            Ok(())
        });
        match marking.await {
            Ok(marked) => marked.map_err(Ended::Fatal)?,
            Err(panicked) => return Err(Ended::Lost(panicked.to_string())),
        }
        self.store.join(filesystem);
        let mut own_identity = self.own_identity.write();
        own_identity.filesystem = Some(filesystem);
        own_identity.minion = Some(minion);
        Ok(())
    }

    fn unmarked(&self) -> bool {
        self.store
            .drives()
            .iter()
            .any(|drive| !drive.health.is_marked())
    }

    async fn heartbeat(
        &mut self,
        master: &Chosen,
        client: &ControlClient,
        registered: &Registered,
    ) -> Result<HeartbeatAnswer, Ended> {
        self.note_failures();
        report::measure(&self.store);
        let finished = self.orders.finished();
        let acknowledged = finished.len();
        let changed = self.store.take_changed(REPORT_PAGE_MAX);
        let lost = self.lost.len().min(REPORT_PAGE_MAX);
        let heartbeat = Heartbeat {
            finished,
            changed: changed
                .iter()
                .filter_map(|block| self.store.replica(*block))
                .collect(),
            lost: self.lost[..lost].to_vec(),
            activity: self.activity(),
            ..self.bare_heartbeat(registered)
        };
        let answer = master
            .target
            .call(client.heartbeat(within(TIMEOUT), heartbeat))
            .await;
        match self.answered(master, answer) {
            Ok(answer) => {
                self.orders.acknowledged(acknowledged);
                self.lost.drain(..lost);
                Ok(answer)
            }
            Err(ended) => {
                self.store.requeue_changed(changed);
                Err(ended)
            }
        }
    }

    fn activity(&mut self) -> Option<ActivityReport> {
        let metrics = &self.store.metrics;
        let mut report = self.reporter.due(self.gate.now(), || metrics.work())?;
        report.waiting.operations = metrics.in_flight();
        let writes = self
            .store
            .drives()
            .into_iter()
            .filter_map(|drive| drive.health.longest_write());
        report.waiting.longest = writes.max().unwrap_or_default();
        Some(report)
    }

    /// A heartbeat without news of replicas.
    fn bare_heartbeat(&self, registered: &Registered) -> Heartbeat {
        Heartbeat {
            minion: registered.minion,
            incarnation: registered.incarnation,
            disks: report::disks(&self.store),
            scrub_late_ms: report::scrub_late_ms(&self.store),
            volumes: report::volumes(&self.store),
            finished: Vec::new(),
            changed: Vec::new(),
            lost: Vec::new(),
            revocations: self.gate.revocations(),
            activity: None,
        }
    }

    fn note_failures(&mut self) {
        for drive in self.store.drives() {
            if drive.failed().is_some() && self.failed.insert(drive.id) {
                self.lost.extend(self.store.blocks_on(&drive));
            }
        }
        self.lost.extend(self.store.take_abandoned());
    }

    fn answered<T>(
        &self,
        master: &Chosen,
        answer: Result<Result<T, FsError>, RpcError>,
    ) -> Result<T, Ended> {
        match answer {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(FsError::UnknownMinion(_))) => Err(Ended::Unregistered),
            Ok(Err(error @ FsError::WrongFilesystem { .. })) => Err(refused(master, &error)),
            Ok(Err(error)) => Err(Ended::Lost(error.to_string())),
            Err(error) => {
                self.control
                    .drop_link(std::slice::from_ref(&master.address));
                Err(Ended::Lost(error.to_string()))
            }
        }
    }
}

fn refused(master: &Chosen, why: &dyn std::error::Error) -> Ended {
    Ended::Fatal(HeartbeatError::Refused {
        master: master.address.clone(),
        why: why.to_string(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_logs_each_failure_once_per_master() {
        let masters = ["a", "b"].map(|name| Address::Memory(name.into()));
        let mut outage = Outage::new();
        let logged = (0..100)
            .filter(|turn| outage.is_new(&masters[turn % 2], &format!("no answer in {turn} ms")));
        assert_eq!(logged.count(), 2);
        assert!(outage.is_new(&masters[0], "connection refused"));
    }
}
