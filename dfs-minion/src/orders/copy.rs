//! Re-replication: copies a sealed block from other minions, or from another disk.
//!
//! Every piece is verified on arrival. If a source is damaged or times out, the next one is tried.
//! Several damaged replicas can thus yield an intact one, which may replace one of them.
//!
//! Punched ranges are written as zeros and then punched locally. The copy becomes visible only
//! after it has been read back from the disk.

use crate::{
    append::{Appender, expected},
    pace::fetch,
    store::{Block, Depth, Destination, Store, Work},
};
use bytes::{Bytes, BytesMut};
use dfs_proto::{
    block::{Capability, Piece, ReplicaState},
    checksum::Crc32c,
    error::BlockError,
    extent::{BLOCK_BYTES_MAX, PIECE_BYTES_MAX},
    id::{BlockId, InodeId, MinionId, SessionId},
    service::{BlockBytes, GivenUp, MinionClient},
    wire::{Address, ExpectedMinion, within},
};
use futures::future::OptionFuture;
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::time::Instant;

/// Payload bytes of one read and one append.
const BATCH_BYTES: u32 = 1 << 20;

/// Timeout of one request to a source.
const ANSWER_MAX: Duration = Duration::from_secs(10);

/// After a reply slower than this, the copy switches to another source.
const SLOW: Duration = Duration::from_millis(500);

/// The most payload bytes that a copy gathers for one synced write beside programs.
const STEP_BYTES_MAX: u32 = 8 << 20;

/// Timeout of one local step. A disk without progress is out of service by then.
pub(super) const DISK_SILENCE: Duration = Duration::from_secs(60);

/// Why a block was not copied.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CopyError {
    /// No source could supply the requested range.
    #[error("no source has the bytes at {at}: {errors}")]
    NoSource {
        /// Payload offset.
        at: u32,
        /// The error of each source.
        errors: String,
        /// Whether any source replied or broke the link before the timeout.
        responded: bool,
    },
    /// The local store failed.
    #[error("the copy cannot be stored: {0}")]
    Here(#[from] BlockError),
    /// Read-back verification failed.
    #[error("the copy failed read-back verification: the disk is unreliable")]
    NotReadBack,
}

/// The replica to create.
pub(crate) struct Target {
    pub(crate) block: BlockId,
    /// The session that wrote the block.
    pub(crate) session: SessionId,
    /// Payload bytes.
    pub(crate) length: u32,
    /// The authorization to read from the sources.
    pub(crate) capability: Capability,
    /// The copy's priority.
    pub(crate) work: Work,
    /// The disks that suit it.
    pub(crate) destination: Destination,
}

/// The origin of a copy's bytes.
pub(super) trait Source {
    fn is_remote(&self) -> bool {
        true
    }

    async fn given_up(&mut self) -> Result<GivenUp, CopyError>;

    /// Reads the whole pieces that cover `[at, end)`. Returns `None` if the source has punched them.
    async fn read(&mut self, at: u32, end: u32, length: u32) -> Result<Option<Pieces>, CopyError>;
}

pub(super) type Pieces = (Vec<Piece>, Bytes);

/// This minion's own replica.
struct Local<'a>(&'a Arc<Store>, BlockId);

impl Source for Local<'_> {
    fn is_remote(&self) -> bool {
        false
    }

    async fn given_up(&mut self) -> Result<GivenUp, CopyError> {
        Ok(self.0.given_up(self.1).await?)
    }

    async fn read(&mut self, at: u32, end: u32, length: u32) -> Result<Option<Pieces>, CopyError> {
        let read = match self
            .0
            .read_for(Some(Work::Move), self.1, (at, end), None)
            .await
        {
            Err(BlockError::Gone(_)) => return Ok(None),
            read => read.map_err(|error| error.to_string()),
        };
        let checked = read.and_then(|bytes| check(bytes, at, length));
        checked.map(Some).map_err(|errors| CopyError::NoSource {
            at,
            errors,
            responded: true,
        })
    }
}

/// Moves a sealed replica to another disk of this minion.
pub(crate) async fn relocate(
    store: &Arc<Store>,
    block: &Arc<Block>,
    length: u32,
    destination: Destination,
) -> Result<ReplicaState, CopyError> {
    let target = Target {
        block: block.id,
        session: block.session().await?,
        length,
        capability: Capability::default(),
        work: Work::Move,
        destination,
    };
    fill(store, &target, Local(store, block.id)).await
}

/// The minions to copy from, starting with the last one that succeeded.
pub(super) struct Sources<'a> {
    appender: &'a Appender,
    block: BlockId,
    capability: Capability,
    minions: Vec<(ExpectedMinion, Vec<Address>)>,
    /// The sources that have failed a request.
    failed: Vec<MinionId>,
}

/// Copies the target. On success the replica is sealed, synced and verified by read-back.
pub(crate) async fn copy(
    store: &Arc<Store>,
    appender: &Appender,
    target: &Target,
    sources: &[(MinionId, Vec<String>)],
) -> Result<ReplicaState, CopyError> {
    let sources = Sources::new(appender, target.block, target.capability.clone(), sources);
    if let Some(there) = intact_replica(store, target).await? {
        return Ok(there);
    }
    fill(store, target, sources).await
}

pub(super) async fn fill(
    store: &Arc<Store>,
    target: &Target,
    mut sources: impl Source,
) -> Result<ReplicaState, CopyError> {
    let (copy, counted) = store.begin_copy(
        (target.block, target.length),
        target.session,
        target.destination,
    )?;
    let mut given_up = sources.given_up().await?;
    let (mut at, mut batch, mut written, mut gathered) = (0, BATCH_BYTES, 0, Vec::new());
    while at < target.length {
        let step = match next(&given_up, at, target.length) {
            Next::GivenUp(end) => zeros(at, end),
            Next::There(end) => {
                let end = end.min(at + batch);
                store.pace.turn((end - at) as usize).await;
                let admitting = sources.is_remote().then(|| store.pace.admit(end - at));
                let _admitted = OptionFuture::from(admitting).await;
                match sources.read(at, end, target.length).await {
                    // Retry a smaller range: each source may lack a different part, or the pieces
                    // may not fit one reply.
                    Err(CopyError::NoSource {
                        responded: true, ..
                    }) if end - at > 1 => {
                        batch = (end - at) / 8 + 1;
                        continue;
                    }
                    Err(error) => return Err(error),
                    Ok(Some(bytes)) => {
                        batch = BATCH_BYTES.min(batch * 2);
                        bytes
                    }
                    // The source has punched more ranges meanwhile.
                    Ok(None) => {
                        given_up = sources.given_up().await?;
                        continue;
                    }
                }
            }
        };
        at = step.0.last().map_or(0, Piece::block_end);
        gathered.push(step);
        let is_shared = copy.drive.load.is_used_since(Instant::now());
        let is_enough = at - written >= copy.drive.burst_bytes().min(STEP_BYTES_MAX);
        if !is_shared || is_enough || at == target.length {
            let all = std::mem::take(&mut gathered);
            write(store, &copy, target, all, (written, at), is_shared).await?;
            written = at;
        }
    }
    drop(counted);
    match store
        .place_copy(&copy, target.length, given_up, target.work)
        .await
    {
        Err(BlockError::Damaged { .. }) => Err(CopyError::NotReadBack),
        placed => Ok(placed.and_then(|()| {
            let there = store.replica(target.block);
            there.ok_or(BlockError::NotHere(target.block))
        })?),
    }
}

/// Returns the local replica if it is complete and intact. The master may repeat an order until it
/// receives the result. Any other local replica stays until the copy replaces it.
async fn intact_replica(
    store: &Arc<Store>,
    target: &Target,
) -> Result<Option<ReplicaState>, BlockError> {
    let ends = |there: &ReplicaState| there.sealed && there.length == target.length;
    if !store
        .replica(target.block)
        .is_some_and(|there| ends(&there))
    {
        return Ok(None);
    }
    let verified = store
        .look(target.block, Depth::Paced(target.work))
        .await?
        .replica;
    Ok(Some(verified).filter(|there| !there.damaged))
}

/// Writes one step. Beside programs it is synced, so that its time is the disk's.
async fn write(
    store: &Arc<Store>,
    copy: &Arc<Block>,
    target: &Target,
    gathered: Vec<Pieces>,
    (start, end): (u32, u32),
    is_shared: bool,
) -> Result<(), BlockError> {
    let writing = async {
        for (pieces, bytes) in &gathered {
            store
                .append_to_copy(copy, target.session, pieces, bytes)
                .await?;
        }
        if is_shared {
            return copy.settled(copy.sync_to(end)?).await.map(drop);
        }
        copy.wait_for_disk(end).await;
        Ok(())
    };
    let step = (target.work, end - start);
    let written = copy.drive.load.write(step, async {
        tokio::time::timeout(DISK_SILENCE, writing).await
    });
    written
        .await
        .map_err(|_| BlockError::Unavailable("the disk does not answer".to_owned()))?
}

/// The kind of range at an offset, with its end.
enum Next {
    GivenUp(u32),
    There(u32),
}

/// Classifies the range that starts at `at` as punched or present.
fn next(given_up: &GivenUp, at: u32, length: u32) -> Next {
    let ranges = &given_up.ranges;
    match ranges.get(ranges.partition_point(|(_, end)| *end <= at)) {
        Some((start, end)) if *start <= at => Next::GivenUp(length.min(*end).min(at + BATCH_BYTES)),
        Some((start, _)) => Next::There(length.min(*start)),
        None => Next::There(length),
    }
}

/// Builds zero-filled pieces that belong to no inode.
fn zeros(start: u32, end: u32) -> (Vec<Piece>, Bytes) {
    let mut pieces = Vec::new();
    let mut at = start;
    let whole = vec![0; PIECE_BYTES_MAX as usize];
    while at < end {
        let len = (end - at).min(PIECE_BYTES_MAX);
        pieces.push(Piece {
            block_offset: at,
            len,
            crc: Crc32c::of(&whole[..len as usize]),
            inode: InodeId(0),
            file_offset: 0,
            sequence: 0,
        });
        at += len;
    }
    (pieces, BytesMut::zeroed((end - start) as usize).freeze())
}

/// Validates a reply: its pieces must be intact, contiguous from `at`, and end within `length`.
fn check(answer: BlockBytes, at: u32, length: u32) -> Result<(Vec<Piece>, Bytes), String> {
    let bytes = answer.bytes.joined();
    let (mut next, mut from) = (at, 0);
    for piece in &answer.pieces {
        let payload = bytes.get(from..from + piece.len as usize);
        let fits = piece.block_offset == next && (1..=PIECE_BYTES_MAX).contains(&piece.len);
        let Some(payload) = payload.filter(|_| fits) else {
            return Err(format!("the piece at {} is misplaced", piece.block_offset));
        };
        if Crc32c::of(payload) != piece.crc {
            return Err(format!("the piece at {next} does not match its checksum"));
        }
        (next, from) = (piece.block_end(), from + payload.len());
    }
    match next > at && next <= length && from == bytes.len() {
        true => Ok((answer.pieces, bytes)),
        false => Err(format!("pieces up to {next} of {length}")),
    }
}

impl Source for Sources<'_> {
    async fn given_up(&mut self) -> Result<GivenUp, CopyError> {
        let (block, capability) = (self.block, &self.capability.clone());
        let ask = |client: MinionClient| async move {
            let asked = client.given_up(within(ANSWER_MAX), capability.clone(), block);
            let answer = asked.await.map_err(|error| error.to_string())?;
            answer.map_err(|error| error.to_string())
        };
        self.first(0, ask).await
    }

    async fn read(&mut self, at: u32, end: u32, length: u32) -> Result<Option<Pieces>, CopyError> {
        let (block, capability) = (self.block, &self.capability.clone());
        let pace = &self.appender.store.pace;
        pace.share_link((end - at) as usize).await;
        let ask = |link: MinionClient| async move {
            let asked = fetch(pace, link, ANSWER_MAX, capability.clone(), block, (at, end));
            match asked.await.map_err(|error| error.to_string())? {
                Ok(answer) => check(answer, at, length).map(Some),
                Err(BlockError::Gone(_)) => Ok(None),
                Err(error) => Err(error.to_string()),
            }
        };
        self.first(at, ask).await
    }
}

impl<'a> Sources<'a> {
    pub(super) fn new(
        appender: &'a Appender,
        block: BlockId,
        capability: Capability,
        minions: &[(MinionId, Vec<String>)],
    ) -> Sources<'a> {
        let addresses = |of: &[String]| of.iter().filter_map(|text| text.parse().ok()).collect();
        let minions = expected(&capability, minions).map(|(minion, of)| (minion, addresses(of)));
        Sources {
            appender,
            block,
            minions: minions.collect(),
            capability,
            failed: Vec::new(),
        }
    }

    /// Reads verified pieces, the first of which has the byte at `start`. Fails with `Damaged` if a
    /// shorter read may succeed.
    pub(super) async fn read_around(&mut self, start: u32, end: u32) -> Result<Pieces, BlockError> {
        let (block, capability) = (self.block, &self.capability.clone());
        let (pace, is_damaged) = (&self.appender.store.pace, &AtomicBool::new(false));
        pace.share_link((end - start) as usize).await;
        let ask = |link: MinionClient| async move {
            let asked = fetch(
                pace,
                link,
                ANSWER_MAX,
                capability.clone(),
                block,
                (start, end),
            );
            let answer = asked.await.map_err(|error| error.to_string())?;
            let answer = answer.map_err(|error| {
                let is_whole = matches!(error, BlockError::NotHere(_) | BlockError::Gone(_));
                is_damaged.fetch_or(!is_whole, Ordering::Relaxed);
                error.to_string()
            })?;
            let has_start = |one: &&Piece| {
                (start.checked_sub(one.block_offset)).is_some_and(|within| within < one.len)
            };
            let first = answer.pieces.first().filter(has_start);
            let at = first.ok_or("the reply lacks the first byte")?.block_offset;
            check(answer, at, BLOCK_BYTES_MAX)
        };
        self.first(start, ask)
            .await
            .map_err(|error| match is_damaged.load(Ordering::Relaxed) {
                true => BlockError::Damaged {
                    block,
                    offset: start,
                },
                false => BlockError::Unavailable(error.to_string()),
            })
    }

    /// Returns the first successful reply. A source that fails moves to the end of the list.
    async fn first<T, Answer: Future<Output = Result<T, String>>>(
        &mut self,
        at: u32,
        ask: impl Fn(MinionClient) -> Answer,
    ) -> Result<T, CopyError> {
        let (mut errors, mut responded) = (Vec::new(), false);
        for _ in 0..self.minions.len() {
            let since = Instant::now();
            let (minion, addresses) = &self.minions[0];
            let dialed = self
                .appender
                .minions
                .bulk_of(*minion, addresses, self.block.0);
            let answer = match tokio::time::timeout(ANSWER_MAX, dialed).await {
                Ok(Ok(client)) => {
                    let answer = ask(client).await;
                    responded |= since.elapsed() < ANSWER_MAX;
                    answer
                }
                Ok(Err(error)) => Err(error.to_string()),
                Err(_) => Err("the connection timed out".to_owned()),
            };
            match answer {
                Ok(answer) => {
                    let next = self.minions.get(1);
                    if since.elapsed() > SLOW
                        && next.is_some_and(|(next, _)| !self.failed.contains(&next.minion))
                    {
                        self.minions.rotate_left(1);
                    }
                    return Ok(answer);
                }
                Err(why) => {
                    errors.push(format!("minion {}: {why}", minion.minion));
                    self.failed.push(minion.minion);
                }
            }
            self.minions.rotate_left(1);
        }
        let errors = match errors.is_empty() {
            true => "no sources given".to_owned(),
            false => errors.join("; "),
        };
        Err(CopyError::NoSource {
            at,
            errors,
            responded,
        })
    }
}
