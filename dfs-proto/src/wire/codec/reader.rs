//! The receiving half of the codec: decodes a link's bytes into messages.
//!
//! The reader makes small reads until a frame's head (prefix, table, message) is complete and
//! verified. It then reads each payload directly into its own buffer. It holds at most one frame
//! plus one read.

use super::{
    buffers::Buffer,
    frame::{
        self, ANONYMOUS_BYTES_MAX, FrameError, PREFIX_BYTES, Prefix, ROW_BYTES, Row, WireError,
    },
    message::Incoming,
};
use crate::{checksum::Crc32c, payload};
use bytes::Bytes;
use futures::ready;
use std::{
    collections::VecDeque,
    io,
    pin::Pin,
    task::{Context, Poll},
};
use tokio::io::{AsyncRead, ReadBuf};

/// The read size outside payloads.
const READ_BYTES: usize = 16 << 10;

/// Received bytes not yet returned as messages.
#[derive(Default)]
pub(super) struct Reader {
    /// The read buffer: `[start, end)` is unconsumed, and the next read fills `[end, limit)`.
    buffer: Vec<u8>,
    start: usize,
    end: usize,
    limit: usize,
    /// The frame whose payloads are being read; its table and message begin at `start`.
    prefix: Option<Prefix>,
    rows: Vec<Row>,
    payloads: VecDeque<Bytes>,
    /// The payload being read, and the number of bytes received of it.
    filling: Option<(Buffer, usize)>,
    /// Total bytes received.
    received: u64,
    /// The bytes of idle heartbeats among them.
    idle: u64,
    /// The frames that an anonymous peer may still send; `None` for other peers.
    frames_left: Option<u8>,
}

impl Reader {
    /// A `restricted` reader accepts one small frame without payloads.
    pub(super) fn new(restricted: bool) -> Reader {
        Reader {
            frames_left: restricted.then_some(1),
            ..Reader::default()
        }
    }

    /// Returns the total bytes received.
    pub(super) fn received(&self) -> u64 {
        self.received
    }

    /// Returns the bytes received of messages and receipts.
    pub(super) fn progress(&self) -> u64 {
        self.received - self.idle
    }

    /// Whether a frame is partly received.
    pub(super) fn is_amid_frame(&self) -> bool {
        self.start != self.end || self.prefix.is_some()
    }

    /// Returns the next message, or `None` if the link ended between frames.
    pub(super) fn poll_message<Item: Incoming>(
        &mut self,
        link: &mut (impl AsyncRead + Unpin),
        cx: &mut Context<'_>,
    ) -> Poll<Result<Option<Item>, WireError>> {
        let mut follows_heartbeat = false;
        loop {
            match self.prefix {
                None => match self.take_head()? {
                    // The second heartbeat of a receipt counts as progress.
                    Some(Prefix::HEARTBEAT) if follows_heartbeat => {}
                    Some(Prefix::HEARTBEAT) => {
                        self.idle += PREFIX_BYTES as u64;
                        follows_heartbeat = true;
                    }
                    Some(prefix) => self.prefix = Some(prefix),
                    None => match ready!(self.poll_fill(link, cx))? {
                        0 if self.start == self.end => return Poll::Ready(Ok(None)),
                        0 => return Poll::Ready(Err(WireError::Truncated)),
                        _ => {}
                    },
                },
                Some(prefix) if self.payloads.len() < prefix.payloads => {
                    ready!(self.poll_payload(&prefix, link, cx))?;
                }
                Some(prefix) => {
                    self.prefix = None;
                    return Poll::Ready(self.take_message(&prefix).map(Some));
                }
            }
        }
    }

    /// Returns the next prefix once its table and message are buffered and verified.
    fn take_head(&mut self) -> Result<Option<Prefix>, FrameError> {
        let there = &self.buffer[self.start..self.end];
        let Some((prefix, rest)) = there.split_first_chunk::<PREFIX_BYTES>() else {
            self.reserve(PREFIX_BYTES);
            return Ok(None);
        };
        let prefix = Prefix::decode(prefix)?;
        if let Some(left) = self.frames_left
            && (left == 0 || prefix.payloads > 0 || prefix.message_bytes > ANONYMOUS_BYTES_MAX)
        {
            return Err(FrameError::Restricted);
        }
        let Some(head) = rest.get(..prefix.head_bytes()) else {
            // Grow with the received bytes, not the announced length. A peer that sends only a
            // prefix then costs no more memory than an idle one.
            let arrived = there.len();
            self.reserve((PREFIX_BYTES + prefix.head_bytes()).min(2 * arrived));
            return Ok(None);
        };
        if Crc32c::of(head) != prefix.sum {
            return Err(FrameError::MessageDamaged);
        }
        self.rows.clear();
        frame::decode_table(&head[..prefix.payloads * ROW_BYTES], &mut self.rows)?;
        self.start += PREFIX_BYTES;
        self.frames_left = self.frames_left.map(|left| left - 1);
        Ok(Some(prefix))
    }

    /// Reserves `bytes` from `start`, and at least one full read. Shrinks the buffer after a long
    /// message, so that payload bytes bypass it.
    fn reserve(&mut self, bytes: usize) {
        let wanted = bytes.max(READ_BYTES);
        if self.start + wanted > self.buffer.len() || self.buffer.len() > 2 * wanted {
            self.buffer.copy_within(self.start..self.end, 0);
            self.end -= self.start;
            self.start = 0;
            self.buffer.resize(wanted, 0);
            self.buffer.shrink_to(2 * wanted);
        }
        self.limit = self.start + wanted;
    }

    fn poll_fill(
        &mut self,
        link: &mut (impl AsyncRead + Unpin),
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        let mut into = ReadBuf::new(&mut self.buffer[self.end..self.limit]);
        ready!(Pin::new(link).poll_read(cx, &mut into))?;
        let read = into.filled().len();
        self.end += read;
        self.received += read as u64;
        Poll::Ready(Ok(read))
    }

    /// Reads one more payload of the frame.
    fn poll_payload(
        &mut self,
        prefix: &Prefix,
        link: &mut (impl AsyncRead + Unpin),
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), WireError>> {
        let at = self.payloads.len();
        let row = self.rows[at];
        let (mut buffer, mut filled) = match self.filling.take() {
            Some(half) => half,
            None => self.begin_payload(prefix, row.len),
        };
        while filled < row.len {
            let mut into = ReadBuf::new(&mut buffer.bytes_mut()[filled..]);
            match Pin::new(&mut *link).poll_read(cx, &mut into)? {
                Poll::Ready(()) if into.filled().is_empty() => {
                    return Poll::Ready(Err(WireError::Truncated));
                }
                Poll::Ready(()) => {
                    let read = into.filled().len();
                    filled += read;
                    self.received += read as u64;
                }
                Poll::Pending => {
                    self.filling = Some((buffer, filled));
                    return Poll::Pending;
                }
            }
        }
        if prefix.summed && Crc32c::of(buffer.as_ref()) != row.sum {
            return Poll::Ready(Err(FrameError::PayloadDamaged(at).into()));
        }
        self.payloads.push_back(buffer.freeze());
        Poll::Ready(Ok(()))
    }

    /// Allocates the next payload's buffer, and moves in any bytes read along with the head.
    fn begin_payload(&mut self, prefix: &Prefix, len: usize) -> (Buffer, usize) {
        let mut buffer = Buffer::take(len);
        let body = self.start + prefix.head_bytes();
        let early = len.min(self.end - body);
        buffer.bytes_mut()[..early].copy_from_slice(&self.buffer[body..][..early]);
        self.buffer.copy_within(body + early..self.end, body);
        self.end -= early;
        (buffer, early)
    }

    /// Decodes the message once all its payloads have arrived.
    fn take_message<Item: Incoming>(&mut self, prefix: &Prefix) -> Result<Item, WireError> {
        let head = &self.buffer[self.start..][..prefix.head_bytes()];
        let message = &head[prefix.payloads * ROW_BYTES..];
        let (message, rest) = payload::from_beside(&mut self.payloads, || Item::take(message))
            .map_err(FrameError::Undecodable)?;
        if !rest.is_empty() || !self.payloads.is_empty() {
            return Err(FrameError::Surplus.into());
        }
        self.start += prefix.head_bytes();
        Ok(message)
    }
}
