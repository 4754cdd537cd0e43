//! Streams images of the tables, in parts, to standby minions and backup clients.
//!
//! Each stream has a thread that reads a point-in-time view a few parts ahead. The recipient
//! requests the parts in order, and may repeat the last request after a lost reply. An idle stream
//! expires after a minute.

use crate::raft::ImageParts;
use dfs_meta::reader::Image;
use dfs_proto::{
    error::FsError,
    id::{COUNTER_BITS, MinionId},
    log::{SnapshotPart, StreamSpot},
    payload::Payload,
};
use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// A stream expires after this time without progress.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum concurrent backups.
const BACKUPS_MAX: usize = 2;

/// The recipient of a snapshot.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Recipient {
    /// A standby minion, which has at most one stream.
    StandbyMinion(MinionId),
    /// A backup, identified by its stream number.
    Backup(u64),
}

/// One snapshot.
struct Stream {
    number: u64,
    /// The snapshot's log index, and the segment that holds the next entry.
    of: (u64, u32),
    parts: ImageParts,
    /// The offset of the next part.
    offset: u64,
    /// The previous part, cached for a retry.
    before: Option<SnapshotPart>,
}

struct Entry {
    number: u64,
    used: Duration,
    /// The offset that was requested at `used`.
    offset: u64,
    /// Whether the last part was sent. The entry then stays only for a retry.
    is_done: bool,
    stream: Arc<tokio::sync::Mutex<Stream>>,
}

/// All outgoing snapshot streams.
pub struct Outgoing {
    next: Mutex<u64>,
    all: Mutex<BTreeMap<Recipient, Entry>>,
}

impl Outgoing {
    /// Creates an empty set whose stream numbers are unique to `epoch`.
    pub fn of(epoch: u64) -> Outgoing {
        Outgoing {
            next: Mutex::new(epoch << COUNTER_BITS),
            all: Mutex::default(),
        }
    }

    /// Issues the number of a stream. It exceeds all earlier ones, also those of earlier leaders.
    pub fn number(&self) -> u64 {
        let mut next = self.next.lock();
        *next += 1;
        *next
    }

    /// Starts a stream, and returns its recipient and start position.
    ///
    /// A stream to a standby minion replaces its previous one. A backup fails if too many are
    /// running. `oldest` is the segment that holds the first entry after the snapshot.
    pub fn begin(
        &self,
        number: u64,
        standby_minion: Option<MinionId>,
        rows: Image,
        oldest: u32,
        now: Duration,
    ) -> Result<(Recipient, StreamSpot), FsError> {
        let recipient = standby_minion.map_or(Recipient::Backup(number), Recipient::StandbyMinion);
        let mut all = self.all.lock();
        let backups = all
            .iter()
            .filter(|(to, entry)| matches!(to, Recipient::Backup(_)) && !entry.is_done);
        if standby_minion.is_none() && backups.count() >= BACKUPS_MAX {
            let why = "two backups are being written already; try again when one of them is done";
            return Err(FsError::Unavailable(why.to_owned()));
        }
        let of = (rows.position().index, oldest);
        let parts = ImageParts::of(rows)?;
        let stream = Stream {
            number,
            of,
            parts,
            offset: 0,
            before: None,
        };
        let entry = Entry {
            number,
            used: now,
            offset: 0,
            is_done: false,
            stream: Arc::new(tokio::sync::Mutex::new(stream)),
        };
        all.insert(recipient, entry);
        let begins = StreamSpot {
            stream: number,
            offset: 0,
        };
        Ok((recipient, begins))
    }

    /// Returns the part at `at`, which must be the next or the previous one. Returns `None` for any
    /// other offset, or if the stream no longer exists.
    pub async fn part(
        &self,
        recipient: Recipient,
        at: StreamSpot,
        now: Duration,
    ) -> Result<Option<SnapshotPart>, FsError> {
        let stream = {
            let mut all = self.all.lock();
            let entry = all.get_mut(&recipient);
            let Some(entry) = entry.filter(|entry| entry.number == at.stream) else {
                return Ok(None);
            };
            // Endless retries must not pin the view, because the tables grow while it exists.
            if at.offset > entry.offset {
                (entry.used, entry.offset) = (now, at.offset);
            }
            Arc::clone(&entry.stream)
        };
        let part = stream.lock().await.part(at.offset).await;
        let mut all = self.all.lock();
        match (&part, all.get_mut(&recipient)) {
            (Ok(Some(part)), Some(entry)) => entry.is_done |= part.last,
            _ => drop(all.remove(&recipient)),
        }
        part
    }

    /// Drops the streams that have been idle for a minute.
    pub fn sweep(&self, now: Duration) {
        let mut all = self.all.lock();
        all.retain(|_, entry| {
            // The wait for this master's own disk is no idle time.
            if entry.stream.try_lock().is_err() {
                entry.used = now;
            }
            now < entry.used + IDLE_TIMEOUT
        });
    }
}

impl Stream {
    async fn part(&mut self, offset: u64) -> Result<Option<SnapshotPart>, FsError> {
        if let Some(before) = self.before.as_ref().filter(|part| part.at.offset == offset) {
            return Ok(Some(before.clone()));
        }
        if offset != self.offset {
            return Ok(None);
        }
        let bytes = self.parts.next().await?;
        let part = SnapshotPart {
            index: self.of.0,
            oldest: self.of.1,
            at: StreamSpot {
                stream: self.number,
                offset,
            },
            last: bytes.is_none(),
            bytes: Payload(bytes.unwrap_or_default()),
        };
        self.offset += part.bytes.0.len() as u64;
        self.before = Some(part.clone());
        Ok(Some(part))
    }
}
