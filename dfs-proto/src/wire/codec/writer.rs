//! The sending half of the codec: encodes messages as frames and writes them to a link.
//!
//! Prefixes, tables and messages of many frames share one staging buffer. Payloads are queued
//! without copying. Vectored writes send both.

use super::{
    frame::{
        self, FrameError, PAYLOADS_BYTES_MAX, PREFIX_BYTES, Prefix, ROW_BYTES, Row, WireError,
    },
    message::Outgoing,
};
use crate::{checksum::Crc32c, payload};
use bytes::{Buf, Bytes};
use futures::ready;
use std::{
    collections::VecDeque,
    io::{self, IoSlice},
    pin::Pin,
    sync::atomic::{AtomicUsize, Ordering},
    task::{Context, Poll, Waker},
};
use tokio::io::AsyncWrite;

/// A link accepts no more messages while this many bytes are queued.
const QUEUED_BYTES_MAX: usize = 4 << 20;
/// The same limit for all links of the process together.
const ALL_BYTES_MAX: usize = 256 << 20;
/// A link with fewer queued bytes is exempt from the process limit, so stalled peers cannot block a
/// healthy one.
const FAIR_BYTES: usize = 64 << 10;
/// Bytes queued on all links of the process.
static ALL_BYTES: AtomicUsize = AtomicUsize::new(0);
/// The maximum number of slices in one vectored write.
const SLICES_MAX: usize = 64;
/// The staging buffer shrinks to this capacity once it drains.
const STAGING_KEPT_BYTES_MAX: usize = 256 << 10;

/// A segment of the send queue.
enum Part {
    /// This many bytes of the staging buffer.
    Staged(usize),
    Payload(Bytes),
}

/// A link's send queue.
pub(super) struct Writer {
    /// Prefixes, tables and messages; the first `sent` bytes are already written.
    staging: Vec<u8>,
    sent: usize,
    /// The segments to send, in order.
    parts: VecDeque<Part>,
    /// Bytes in all parts.
    queued: usize,
    sums_payloads: bool,
    /// The current message's payloads, each as a list of slices.
    payloads: Vec<Vec<Bytes>>,
    /// The receiving half, while it waits for queued replies to drain.
    reader_waits: Option<Waker>,
    /// Total bytes written.
    written: u64,
}

impl Writer {
    pub(super) fn new(sums_payloads: bool) -> Writer {
        Writer {
            staging: Vec::new(),
            sent: 0,
            parts: VecDeque::new(),
            queued: 0,
            sums_payloads,
            payloads: Vec::new(),
            reader_waits: None,
            written: 0,
        }
    }

    /// Returns the total bytes written.
    pub(super) fn written(&self) -> u64 {
        self.written
    }

    /// Wakes `reader` once the queue is no longer full.
    pub(super) fn wake_when_not_full(&mut self, reader: &Waker) {
        self.reader_waits = Some(reader.clone());
    }

    /// Whether the queue is too long to accept more messages.
    pub(super) fn is_full(&self) -> bool {
        let all = || ALL_BYTES.load(Ordering::Relaxed);
        self.queued >= QUEUED_BYTES_MAX || (self.queued >= FAIR_BYTES && all() >= ALL_BYTES_MAX)
    }

    /// Whether the queue is empty.
    pub(super) fn is_empty(&self) -> bool {
        self.queued == 0
    }

    /// Queues a message; on error nothing was queued.
    pub(super) fn put(&mut self, message: &impl Outgoing) -> Result<(), WireError> {
        let begin = self.staging.len();
        self.payloads.clear();
        let put = self.stage(message, begin);
        if put.is_err() {
            self.staging.truncate(begin);
            self.payloads.clear();
            return put.map_err(WireError::TooLarge);
        }
        let staged = self.staging.len() - begin;
        let before = self.queued;
        self.queued += staged;
        match self.parts.back_mut() {
            Some(Part::Staged(more)) => *more += staged,
            _ => self.parts.push_back(Part::Staged(staged)),
        }
        for payload in self.payloads.drain(..).flatten() {
            self.queued += payload.len();
            self.parts.push_back(Part::Payload(payload));
        }
        ALL_BYTES.fetch_add(self.queued - before, Ordering::Relaxed);
        Ok(())
    }

    /// Queues so many heartbeats, unless other bytes already wait.
    pub(super) fn put_heartbeats(&mut self, count: usize) {
        if self.is_empty() {
            let bytes = Prefix::HEARTBEAT.encode().repeat(count);
            self.staging.extend_from_slice(&bytes);
            self.parts.push_back(Part::Staged(bytes.len()));
            self.queued = bytes.len();
            ALL_BYTES.fetch_add(bytes.len(), Ordering::Relaxed);
        }
    }

    /// Appends prefix, table and message of a frame to the staging buffer.
    fn stage(&mut self, message: &impl Outgoing, begin: usize) -> Result<(), FrameError> {
        self.staging.resize(begin + PREFIX_BYTES, 0);
        let staging = &mut self.staging;
        payload::beside(&mut self.payloads, || {
            let into = Appender { staging };
            let mut serializer = postcard::Serializer { output: into };
            message.put(&mut serializer)
        })
        .map_err(FrameError::Undecodable)?;
        let message_bytes = self.staging.len() - begin - PREFIX_BYTES;
        frame::check_lengths(message_bytes, self.payloads.len())?;
        let total = self.payloads.iter().flatten().map(Bytes::len).sum();
        if total > PAYLOADS_BYTES_MAX {
            return Err(FrameError::PayloadsLength(total));
        }
        for payload in &self.payloads {
            let sum = match self.sums_payloads {
                true => Crc32c::of_parts(payload.iter().map(|slice| &slice[..])),
                false => Crc32c(0),
            };
            let len = payload.iter().map(Bytes::len).sum();
            self.staging.extend_from_slice(&Row { len, sum }.encode());
        }
        // The table goes first, so that the receiver can check it before decoding the message.
        let table = self.payloads.len() * ROW_BYTES;
        self.staging[begin + PREFIX_BYTES..].rotate_right(table);
        let prefix = Prefix {
            message_bytes,
            payloads: self.payloads.len(),
            summed: self.sums_payloads,
            sum: Crc32c::of(&self.staging[begin + PREFIX_BYTES..]),
        };
        self.staging[begin..][..PREFIX_BYTES].copy_from_slice(&prefix.encode());
        Ok(())
    }

    /// Writes some of the queued bytes.
    pub(super) fn poll_write(
        &mut self,
        link: &mut (impl AsyncWrite + Unpin),
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), WireError>> {
        let mut slices = [IoSlice::new(&[]); SLICES_MAX];
        let mut count = 0;
        let mut staged = self.sent;
        for (slice, part) in slices.iter_mut().zip(&self.parts) {
            *slice = match part {
                Part::Staged(bytes) => {
                    staged += bytes;
                    IoSlice::new(&self.staging[staged - bytes..staged])
                }
                Part::Payload(payload) => IoSlice::new(payload),
            };
            count += 1;
        }
        let written = ready!(Pin::new(link).poll_write_vectored(cx, &slices[..count]))?;
        if written == 0 {
            return Poll::Ready(Err(io::Error::from(io::ErrorKind::WriteZero).into()));
        }
        self.written += written as u64;
        self.consume(written);
        Poll::Ready(Ok(()))
    }

    /// Removes `written` bytes from the front of the queue.
    fn consume(&mut self, mut written: usize) {
        self.queued -= written;
        ALL_BYTES.fetch_sub(written, Ordering::Relaxed);
        while written > 0 {
            match self
                .parts
                .front_mut()
                .expect("no more is written than is queued")
            {
                Part::Staged(bytes) if *bytes > written => {
                    self.sent += written;
                    *bytes -= written;
                    break;
                }
                Part::Payload(payload) if payload.len() > written => {
                    payload.advance(written);
                    break;
                }
                Part::Staged(bytes) => {
                    self.sent += *bytes;
                    written -= *bytes;
                }
                Part::Payload(payload) => written -= payload.len(),
            }
            self.parts.pop_front();
        }
        if self.queued == 0 {
            self.staging.clear();
            self.staging.shrink_to(STAGING_KEPT_BYTES_MAX);
            self.sent = 0;
        } else if self.sent > STAGING_KEPT_BYTES_MAX {
            self.staging.drain(..self.sent);
            self.sent = 0;
        }
        if !self.is_full()
            && let Some(waker) = self.reader_waits.take()
        {
            waker.wake();
        }
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        ALL_BYTES.fetch_sub(self.queued, Ordering::Relaxed);
    }
}

/// Lets postcard append to the staging buffer.
struct Appender<'a> {
    staging: &'a mut Vec<u8>,
}

impl postcard::ser_flavors::Flavor for Appender<'_> {
    type Output = ();

    fn try_extend(&mut self, bytes: &[u8]) -> postcard::Result<()> {
        self.staging.extend_from_slice(bytes);
        Ok(())
    }

    fn try_push(&mut self, byte: u8) -> postcard::Result<()> {
        self.staging.push(byte);
        Ok(())
    }

    fn finalize(self) -> postcard::Result<()> {
        Ok(())
    }
}
