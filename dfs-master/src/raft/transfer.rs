//! Sends entries and images to one member, in parts. A transfer ends only for lack of progress (M20).

use super::{arrears::STALLED_AFTER, image::ImageParts, peers::Peers};
use bytes::{Buf, Bytes};
use dfs_meta::reader::Image;
use dfs_proto::{
    error::FsError,
    log::record::{Place, Vote},
    payload::Payload,
    service::{AppendReply, Envelope, StreamPart},
    wire::{DialError, unless_silent, within},
};
use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};
use tarpc::client::RpcError;
use tokio::time::{Instant, sleep};

/// The limits of the bytes in one call. A slow link gets small parts.
const PART_BYTES_MIN: usize = 16 << 10;
const PART_BYTES_MAX: usize = 6 << 20;
/// A part that takes less time doubles the size of the next.
const QUICK: Duration = Duration::from_secs(1);
/// A call is given up after this time without progress.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// The longest deadline that the wire carries. A part that reaches it is repeated.
const DEADLINE: Duration = Duration::from_secs(600);
/// The pause before a part of an image is repeated.
const RETRY: Duration = Duration::from_millis(100);

/// Why a call failed. Raft retries it after a pause.
#[derive(Debug, thiserror::Error)]
pub(super) enum Failed {
    #[error(transparent)]
    Dial(#[from] DialError),
    #[error(transparent)]
    Call(#[from] RpcError),
    #[error(transparent)]
    Refused(#[from] FsError),
    #[error(transparent)]
    Encode(#[from] io::Error),
    #[error("this master does not campaign")]
    Abstains,
    #[error("it does not reply")]
    Silent,
    #[error("the leader has no room for the log that grows meanwhile")]
    Outrun,
}

/// The long calls to one member.
pub(super) struct Transfer {
    peers: Arc<Peers>,
    member: u32,
    recorded: String,
    part_bytes: AtomicUsize,
}

/// Ends the record of an image in transit, also if its sender is cancelled.
struct InTransit<'a>(&'a Transfer);

impl Drop for InTransit<'_> {
    fn drop(&mut self) {
        self.0.peers.arrears.lock().of(self.0.member).image = None;
    }
}

impl Transfer {
    pub(super) fn to(peers: Arc<Peers>, member: u32, recorded: String) -> Transfer {
        Transfer {
            peers,
            member,
            recorded,
            part_bytes: PART_BYTES_MAX.into(),
        }
    }

    pub(super) fn address(&self) -> String {
        self.peers.address(self.member, &self.recorded)
    }

    /// Records a result for `dfs status`.
    pub(super) fn note_result<T>(&self, result: &Result<T, Failed>) {
        let error = result.as_ref().err().map(|failed| match failed {
            Failed::Refused(FsError::Invalid(why) | FsError::Unavailable(why)) => why.clone(),
            other => other.to_string(),
        });
        self.peers.arrears.lock().of(self.member).error = error;
    }

    /// Fails if the entries after `index` must go. openraft purges none that a transfer still uses.
    pub(super) fn require_log_after(&self, index: u64) -> Result<(), Failed> {
        (index >= self.peers.arrears.lock().abandoned)
            .then_some(())
            .ok_or(Failed::Outrun)
    }

    /// The start of `rest`, as far as one call should carry it.
    fn head(&self, rest: &Bytes) -> Payload {
        Payload(rest.slice(..rest.len().min(self.part_bytes.load(Ordering::Relaxed))))
    }

    /// Awaits a call while the member makes [progress](Peers::progress).
    async fn reply<T>(
        &self,
        address: &str,
        counts_answers: bool,
        call: impl Future<Output = Result<Result<T, FsError>, RpcError>>,
    ) -> Result<T, Failed> {
        let began = Instant::now();
        let bytes = self.part_bytes.load(Ordering::Relaxed);
        let progress = || self.peers.progress(self.member, address, counts_answers);
        let reply = unless_silent(SILENCE_MAX, progress, call).await;
        let next = match &reply {
            Some(Ok(_)) if began.elapsed() < QUICK => bytes * 2,
            Some(Ok(_)) => bytes,
            Some(Err(_)) | None => bytes / 8,
        };
        self.part_bytes.store(
            next.clamp(PART_BYTES_MIN, PART_BYTES_MAX),
            Ordering::Relaxed,
        );
        Ok(reply.ok_or(Failed::Silent)???)
    }

    /// Sends encoded entries.
    pub(super) async fn entries(
        &self,
        envelope: Envelope,
        previous: Option<Place>,
        commit: Option<Place>,
        mut rest: Bytes,
    ) -> Result<AppendReply, Failed> {
        let (address, stream, mut offset) = (self.address(), self.peers.next_stream(), 0);
        let link = self.peers.bulk_link(&address).await?;
        loop {
            let bytes = self.head(&rest);
            rest.advance(bytes.0.len());
            let part = StreamPart {
                stream,
                offset,
                bytes,
                is_last: rest.is_empty(),
            };
            offset += part.bytes.0.len() as u64;
            let call = link.append(within(DEADLINE), envelope, previous, commit, part);
            if let Some(reply) = self.reply(&address, false, call).await? {
                return Ok(reply);
            }
        }
    }

    async fn image_part(
        &self,
        envelope: Envelope,
        last: Place,
        part: StreamPart,
    ) -> Result<Vote, Failed> {
        let address = self.address();
        let link = self.peers.bulk_link(&address).await?;
        // The member installs the image after the last part, and shows no progress meanwhile.
        self.reply(
            &address,
            part.is_last,
            link.image(within(DEADLINE), envelope, last, part),
        )
        .await
    }

    /// Sends an image as of entry `last`, across broken links. Returns the member's vote.
    pub(super) async fn image(
        &self,
        envelope: Envelope,
        last: Place,
        rows: Image,
    ) -> Result<Vote, Failed> {
        let (stream, mut rest, mut offset) = (self.peers.next_stream(), Bytes::new(), 0);
        let part = |offset, bytes, is_last| StreamPart {
            stream,
            offset,
            bytes,
            is_last,
        };
        // An empty first part shows whether the member is ready, before a thread reads the tables.
        let theirs = self
            .image_part(envelope, last, part(0, self.head(&rest), false))
            .await?;
        if theirs != envelope.vote {
            return Ok(theirs);
        }
        tracing::info!(
            to = self.address(),
            index = last.index,
            "sending an image of the tables"
        );
        let (mut parts, _in_transit) = (ImageParts::of(rows)?, InTransit(self));
        let mut failing_since = None;
        self.peers.arrears.lock().of(self.member).image = Some((last.index, 0));
        loop {
            self.require_log_after(last.index)?;
            if rest.is_empty() {
                rest = parts.ready().await?;
            }
            let bytes = self.head(&rest);
            let length = bytes.0.len();
            let sent = self
                .image_part(envelope, last, part(offset, bytes, length == 0))
                .await;
            self.note_result(&sent);
            match sent {
                Ok(theirs) if theirs == envelope.vote => failing_since = None,
                Ok(_) | Err(Failed::Refused(FsError::Invalid(_))) => return sent,
                Err(_)
                    if failing_since.get_or_insert_with(Instant::now).elapsed() > STALLED_AFTER =>
                {
                    return sent;
                }
                Err(_) => {
                    sleep(RETRY).await;
                    continue;
                }
            }
            rest.advance(length);
            offset += length as u64;
            let mut arrears = self.peers.arrears.lock();
            let own = arrears.of(self.member);
            (own.image, own.advanced) = (Some((last.index, offset)), Some(self.peers.now()));
            if length == 0 {
                own.reached = last.index;
                return Ok(envelope.vote);
            }
        }
    }
}
