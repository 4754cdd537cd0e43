//! A mock master and functions that write blocks, for minion tests.

use bytes::Bytes;
use dfs_proto::{
    block::{Capability, Piece, ReplicaState},
    checksum::Crc32c,
    cold::{StripeNews, StripePlan},
    error::{BlockError, FsError},
    id::{BlockId, FilesystemId, InodeId, MinionId, SessionId},
    log::{StandbyReply, StandbyRequest},
    minion::{
        Description, Finished, Heartbeat, HeartbeatAnswer, Order, Registered, Registration, Report,
        Task,
    },
    payload::Payload,
    service::{Append, Appended, Control, MinionClient},
    wire::{
        Accepted, Address, Client, Greeting, Listener, ServiceKind, Welcome, answer, channel, dial,
        serve, within,
    },
};
use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tarpc::{context::Context, server::Channel};
use tokio_util::sync::CancellationToken;

pub(crate) const FILESYSTEM: FilesystemId = FilesystemId(0xf00d);
pub(crate) const SESSION: SessionId = SessionId(1 << 40 | 3);
pub(crate) const TIMEOUT: Duration = Duration::from_secs(3);

/// The mock master's state.
#[derive(Default)]
pub(crate) struct Known {
    pub(crate) registered: BTreeMap<MinionId, Registration>,
    pub(crate) heartbeats: BTreeMap<MinionId, Heartbeat>,
    pub(crate) lost: Vec<BlockId>,
    pub(crate) changed: Vec<ReplicaState>,
    pub(crate) finished: Vec<Finished>,
    pub(crate) reported: BTreeMap<MinionId, Vec<ReplicaState>>,
    pub(crate) orders: Vec<(MinionId, Order)>,
    pub(crate) fenced: Vec<SessionId>,
    pub(crate) want_report: bool,
    pub(crate) forget: bool,
}

#[derive(Clone, Default)]
pub(crate) struct Master {
    pub(crate) known: Arc<Mutex<Known>>,
}

impl Control for Master {
    async fn register(
        self,
        _: Context,
        hello: Registration,
        _: bool,
    ) -> Result<Registered, FsError> {
        if let Some(theirs) = hello.filesystem.filter(|fs| *fs != FILESYSTEM) {
            let ours = FILESYSTEM;
            return Err(FsError::WrongFilesystem { ours, theirs });
        }
        let mut known = self.known.lock();
        let next = MinionId(u32::try_from(known.registered.len()).expect("few") + 1);
        let minion = hello.minion.unwrap_or(next);
        known.registered.insert(minion, hello);
        Ok(Registered {
            filesystem: FILESYSTEM,
            minion,
            heartbeat_interval_ms: 20,
            incarnation: 1,
            access: None,
        })
    }

    async fn stripe(
        self,
        _: Context,
        _: MinionId,
        _: BlockId,
    ) -> Result<Option<StripePlan>, FsError> {
        Ok(None)
    }

    async fn stripe_news(self, _: Context, minion: MinionId, _: StripeNews) -> Result<(), FsError> {
        Err(FsError::UnknownMinion(minion))
    }

    async fn block_sources(
        self,
        _: Context,
        _: MinionId,
        _: BlockId,
    ) -> Result<Option<dfs_proto::minion::BlockSources>, FsError> {
        Ok(None)
    }

    async fn scrubbed(
        self,
        _: Context,
        _: MinionId,
        _: Vec<(dfs_proto::id::DiskId, dfs_proto::time::Timestamp)>,
    ) -> Result<(), FsError> {
        Ok(())
    }

    async fn observe(self, _: Context, _: dfs_proto::minion::Observation) -> Result<(), FsError> {
        Ok(())
    }

    async fn describe(self, _: Context, _: Description) -> Result<(), FsError> {
        Ok(())
    }

    async fn heartbeat(self, _: Context, heartbeat: Heartbeat) -> Result<HeartbeatAnswer, FsError> {
        let mut known = self.known.lock();
        if std::mem::take(&mut known.forget) {
            return Err(FsError::UnknownMinion(heartbeat.minion));
        }
        known.lost.extend(&heartbeat.lost);
        known.changed.extend(&heartbeat.changed);
        for finished in &heartbeat.finished {
            known
                .orders
                .retain(|(_, order)| order.number != finished.number);
            known.finished.push(finished.clone());
        }
        let minion = heartbeat.minion;
        known.heartbeats.insert(minion, heartbeat);
        let orders = known.orders.iter().filter(|(target, _)| *target == minion);
        Ok(HeartbeatAnswer {
            orders: orders.map(|(_, order)| order.clone()).collect(),
            fenced: known.fenced.clone(),
            report: known.want_report,
            access: None,
        })
    }

    async fn report(self, _: Context, report: Report) -> Result<(), FsError> {
        let mut known = self.known.lock();
        known.want_report = false;
        known.reported.insert(report.minion, report.replicas);
        Ok(())
    }

    async fn keep(self, _: Context, _: StandbyRequest) -> Result<StandbyReply, FsError> {
        Ok(StandbyReply::Others)
    }
}

impl Master {
    /// Serves until `shutdown`. Returns the bound address.
    pub(crate) async fn start(&self, address: &str, shutdown: CancellationToken) -> String {
        let at: Address = address.parse().expect("an address");
        let listener = Listener::bind(&at).await.expect("free");
        let bound = listener.address().to_string();
        let identity = || Welcome {
            filesystem: Some(FILESYSTEM),
            minion: None,
            build: "test".to_owned(),
            socket: None,
        };
        let master = self.clone();
        let stop = shutdown.clone();
        let services = move |accepted: Accepted| {
            let requests = channel(accepted.link).execute(master.clone().serve());
            tokio::spawn(answer(requests, stop.clone()));
        };
        tokio::spawn(serve(
            listener,
            Arc::new(identity),
            Arc::new(services),
            shutdown,
        ));
        bound
    }

    /// Waits until `ready` holds for the master's state.
    pub(crate) async fn until(&self, what: &str, ready: impl Fn(&Known) -> bool) {
        let waiting = async {
            while !ready(&self.known.lock()) {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(10), waiting)
            .await
            .unwrap_or_else(|_| panic!("timed out waiting for: {what}"));
    }

    /// Issues an order and waits for its result.
    pub(crate) async fn order(
        &self,
        minion: MinionId,
        number: u64,
        block: BlockId,
        task: Task,
    ) -> Finished {
        let order = Order {
            term: 1,
            number,
            block,
            task,
            capability: Default::default(),
        };
        self.known.lock().orders.push((minion, order));
        let ended = |known: &Known| known.finished.iter().any(|f| f.number == number);
        self.until("an order is carried out", ended).await;
        let known = self.known.lock();
        let finished = known.finished.iter().find(|f| f.number == number);
        finished.expect("waited for").clone()
    }
}

/// A client of the minion at an address.
pub(crate) async fn connect(address: &str) -> MinionClient {
    let greeting = Greeting {
        service: ServiceKind::Minion,
        filesystem: Some(FILESYSTEM),
    };
    let address = address.parse().expect("an address");
    let dialed = dial(&address, &greeting, TIMEOUT).await.expect("listening");
    MinionClient::over(dialed.link)
}

/// The bytes of a block.
pub(crate) fn content(block: BlockId, start: u32, len: u32) -> Bytes {
    let byte = |at: u32| {
        let mixed = (block.0 << 32 | u64::from(at)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        mixed.to_be_bytes()[0]
    };
    (start..start + len).map(byte).collect()
}

/// An append of `bytes` in pieces of at most `piece` bytes.
pub(crate) fn append_of(
    block: BlockId,
    start: u32,
    bytes: Bytes,
    piece: u32,
    chain: &[(MinionId, Vec<String>)],
) -> Append {
    let mut pieces = Vec::new();
    let mut at = start;
    for part in bytes.chunks(piece as usize) {
        let len = u32::try_from(part.len()).expect("a piece");
        pieces.push(Piece {
            block_offset: at,
            len,
            crc: Crc32c::of(part),
            inode: InodeId(7),
            file_offset: u64::from(at),
            sequence: u64::from(at),
        });
        at += len;
    }
    Append {
        capability: Capability::default(),
        session: SESSION,
        block,
        pieces,
        bytes: Payload(bytes),
        chain: chain.to_vec(),
        sync: false,
        timeout_ms: 3000,
    }
}

/// Sends an append.
pub(crate) async fn send(client: &MinionClient, append: Append) -> Result<Appended, BlockError> {
    let answer = client.append(within(TIMEOUT), append).await;
    answer.expect("the link holds")
}
