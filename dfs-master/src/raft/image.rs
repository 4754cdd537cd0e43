//! Reads an image of the tables in parts on a thread, and holds the state of an arriving one.

use bytes::{Bytes, BytesMut};
use dfs_host::threads;
use dfs_meta::{apply::Incoming, reader::Image};
use dfs_proto::{error::FsError, log::STANDBY_PART_MAX};
use std::{io, time::Duration};
use tokio::sync::{Semaphore, mpsc};

/// Parts that are read ahead.
const AHEAD: usize = 16;

/// The latest image that this member has begun to receive.
pub(super) struct Arriving {
    /// The sender's process and stream.
    pub(super) of: (u64, u64),
    pub(super) bytes: u64,
    /// The time of the last part.
    pub(super) at: Duration,
    pub(super) stage: Stage,
}

/// The fate of an arriving image.
pub(super) enum Stage {
    /// The rows so far, and the free bytes of the disk at their start.
    Loading(Box<Incoming>, u64),
    Installed,
    /// It has failed for this reason. The disk had so many free bytes without it.
    Failed(String, u64),
}

type Read = Result<Bytes, FsError>;

/// The parts of one image. Dropping this ends the thread.
pub struct ImageParts(mpsc::Receiver<Read>);

impl ImageParts {
    /// Starts to read an image.
    pub fn of(rows: Image) -> Result<ImageParts, FsError> {
        // A simulation reads the whole image before the first part is consumed.
        let ahead = threads::simulated().map_or(AHEAD, |_| Semaphore::MAX_PERMITS);
        let (sender, parts) = mpsc::channel(ahead);
        let reading = threads::start("snapshot-out", move || read(&rows, sender));
        reading.map_err(|error| FsError::Unavailable(format!("starting a thread: {error}")))?;
        Ok(ImageParts(parts))
    }

    /// The next part, or `None` at the end.
    pub async fn next(&mut self) -> Result<Option<Bytes>, FsError> {
        self.0.recv().await.transpose()
    }

    /// The next part, joined with those that are read already. Empty at the end.
    pub(super) async fn ready(&mut self) -> Result<Bytes, FsError> {
        let mut parts = Vec::new();
        self.0.recv_many(&mut parts, AHEAD).await;
        Ok(parts
            .into_iter()
            .collect::<Result<Vec<_>, _>>()?
            .concat()
            .into())
    }
}

/// Serialises the rows into parts, until the end or until the receiver is dropped.
fn read(rows: &Image, sender: mpsc::Sender<Read>) {
    let mut parts = Parts {
        part: BytesMut::new(),
        sender,
    };
    let written = rows.write_to(&mut parts);
    if let Err(error) = written {
        // Without the error, a truncated snapshot would look complete. The receiver may be gone.
        let _ = parts.put(Err(error.into()));
    }
}

/// A writer that splits its input into parts and sends them.
struct Parts {
    part: BytesMut,
    sender: mpsc::Sender<Read>,
}

impl Parts {
    fn send(&mut self) -> io::Result<()> {
        let part = self.part.split().freeze();
        self.put(Ok(part))
    }

    fn put(&self, part: Read) -> io::Result<()> {
        let taken = match threads::simulated() {
            Some(_) => self.sender.try_send(part).is_ok(),
            None => self.sender.blocking_send(part).is_ok(),
        };
        let gone = || io::Error::other("the snapshot's receiver is gone");
        taken.then_some(()).ok_or_else(gone)
    }
}

impl io::Write for Parts {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let most = usize::try_from(STANDBY_PART_MAX).expect("32 bits");
        let taken = bytes.len().min(most - self.part.len());
        self.part.extend_from_slice(&bytes[..taken]);
        if self.part.len() == most {
            self.send()?;
        }
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        match self.part.is_empty() {
            true => Ok(()),
            false => self.send(),
        }
    }
}
