//! The frame format: a fixed-size prefix, a payload table, a message, and the payloads.
//!
//! Every length is checked against its limit before allocation. The prefix has its own checksum, so
//! a corrupt length fails immediately instead of causing an endless wait. This module does no I/O.
//!
//! | offset | bytes | field |
//! |---|---|---|
//! | 0 | 2 | `d5 46` (`\xd5F`) |
//! | 2 | 1 | frame version, 1 |
//! | 3 | 1 | flags: 1 = payloads are checksummed; all other bits must be 0 |
//! | 4 | 4 | `m`, message length, at most 2 MiB |
//! | 8 | 4 | `n`, number of payloads, at most 256 |
//! | 12 | 4 | crc32c of table and message |
//! | 16 | 4 | crc32c of bytes 0 to 15 |
//! | 20 | 8 n | per payload: length (4 bytes; at least 1, at most 8 MiB in total) and crc32c (4 bytes; 0 without flag 1) |
//! | 20 + 8 n | m | the message, postcard |
//! | 20 + 8 n + m | | the payloads, concatenated |
//!
//! Payloads are checksummed on plain TCP and on any plugged-in transport. Unix sockets and pipes stay in local memory
//! and skip them. TLS has its own check. A frame with flags, `m` and `n` all 0 is a heartbeat.

use crate::checksum::Crc32c;
use std::io;

/// Bytes of the prefix.
pub(crate) const PREFIX_BYTES: usize = 20;
/// The size of a table row: one payload's length and checksum.
pub(crate) const ROW_BYTES: usize = 8;
/// The longest serialised message, in bytes.
pub const MESSAGE_BYTES_MAX: usize = 2 << 20;
/// The most payloads that a frame may carry.
pub const PAYLOADS_MAX: usize = 256;
/// The maximum total size of a frame's payloads.
pub const PAYLOADS_BYTES_MAX: usize = 8 << 20;
/// The longest message of an anonymous peer, in bytes.
pub(crate) const ANONYMOUS_BYTES_MAX: usize = 64 << 10;
/// The longest frame, in bytes.
pub const FRAME_BYTES_MAX: usize =
    PREFIX_BYTES + PAYLOADS_MAX * ROW_BYTES + MESSAGE_BYTES_MAX + PAYLOADS_BYTES_MAX;

/// First bytes of every frame.
const MAGIC: [u8; 2] = [0xd5, b'F'];
/// The version of the frame format.
const FRAME_VERSION: u8 = 1;
/// The table holds the checksums of the payloads.
const FLAG_PAYLOADS_SUMMED: u8 = 1;

/// The reason why a frame is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The magic bytes are wrong.
    #[error("these bytes are not the beginning of a frame: {0:02x?}")]
    Magic([u8; 2]),
    /// The frame version is unsupported.
    #[error("frame version {0} where 1 was expected")]
    Version(u8),
    /// Unknown flags are set.
    #[error("unknown frame flags {0:#04x}")]
    Flags(u8),
    /// The prefix fails its checksum.
    #[error("the prefix of a frame is damaged")]
    PrefixDamaged,
    /// A message longer than allowed.
    #[error("a message of {0} bytes; at most {MESSAGE_BYTES_MAX} are allowed")]
    MessageTooLong(usize),
    /// More payloads than allowed.
    #[error("{0} payloads in a frame; at most {PAYLOADS_MAX} are allowed")]
    TooManyPayloads(usize),
    /// Payloads longer than allowed, or an empty one.
    #[error("payloads of {0} bytes in a frame; 1 to {PAYLOADS_BYTES_MAX} are allowed")]
    PayloadsLength(usize),
    /// The table and message fail their checksum.
    #[error("the message of a frame is damaged")]
    MessageDamaged,
    /// A payload fails its checksum.
    #[error("payload {0} of a frame is damaged")]
    PayloadDamaged(usize),
    /// The message cannot be deserialised.
    #[error("the message of a frame cannot be decoded: {0}")]
    Undecodable(postcard::Error),
    /// An anonymous peer sent more than it may.
    #[error("a peer without an identity may send one message of {ANONYMOUS_BYTES_MAX} bytes")]
    Restricted,
    /// The frame has trailing bytes or unreferenced payloads.
    #[error("a frame has trailing bytes or unreferenced payloads")]
    Surplus,
}

/// A link failure, or a failure to send one message.
#[derive(Debug, thiserror::Error)]
pub enum WireError {
    /// The connection broke.
    #[error("the connection broke: {0}")]
    Io(#[from] io::Error),
    /// A received frame is invalid.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// The outgoing message does not fit into a frame; the link remains usable.
    #[error("the message is too large to be sent: {0}")]
    TooLarge(FrameError),
    /// The link ended in the middle of a frame.
    #[error("the connection ended in the middle of a frame")]
    Truncated,
    /// The peer stopped sending in the middle of a frame, or stopped reading.
    #[error("the peer stopped in the middle of a frame")]
    Stalled,
    /// The listener's heartbeats stopped arriving.
    #[error("the connection is lost: the peer's heartbeats are missing")]
    Silent,
    /// This end has closed the link.
    #[error("the connection has ended")]
    Ended,
}

/// A decoded frame prefix.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Prefix {
    pub(crate) message_bytes: usize,
    pub(crate) payloads: usize,
    pub(crate) summed: bool,
    /// Checksum of table and message.
    pub(crate) sum: Crc32c,
}

impl Prefix {
    /// A heartbeat: a frame without a message.
    pub(crate) const HEARTBEAT: Prefix = Prefix {
        message_bytes: 0,
        payloads: 0,
        summed: false,
        sum: Crc32c(0),
    };

    /// Bytes of the table and the message, which follow the prefix.
    pub(crate) fn head_bytes(&self) -> usize {
        self.payloads * ROW_BYTES + self.message_bytes
    }

    pub(crate) fn encode(&self) -> [u8; PREFIX_BYTES] {
        let narrow =
            |n: usize| u32::try_from(n).expect("limits are checked before a frame is made");
        let mut bytes = [0; PREFIX_BYTES];
        bytes[..2].copy_from_slice(&MAGIC);
        bytes[2] = FRAME_VERSION;
        bytes[3] = if self.summed { FLAG_PAYLOADS_SUMMED } else { 0 };
        bytes[4..8].copy_from_slice(&narrow(self.message_bytes).to_le_bytes());
        bytes[8..12].copy_from_slice(&narrow(self.payloads).to_le_bytes());
        bytes[12..16].copy_from_slice(&self.sum.0.to_le_bytes());
        let sum = Crc32c::of(&bytes[..16]);
        bytes[16..].copy_from_slice(&sum.0.to_le_bytes());
        bytes
    }

    pub(crate) fn decode(bytes: &[u8; PREFIX_BYTES]) -> Result<Prefix, FrameError> {
        if bytes[..2] != MAGIC {
            return Err(FrameError::Magic([bytes[0], bytes[1]]));
        }
        if bytes[2] != FRAME_VERSION {
            return Err(FrameError::Version(bytes[2]));
        }
        if Crc32c::of(&bytes[..16]).0 != word(bytes, 16) {
            return Err(FrameError::PrefixDamaged);
        }
        if bytes[3] & !FLAG_PAYLOADS_SUMMED != 0 {
            return Err(FrameError::Flags(bytes[3]));
        }
        let message_bytes = word(bytes, 4) as usize;
        let payloads = word(bytes, 8) as usize;
        check_lengths(message_bytes, payloads)?;
        Ok(Prefix {
            message_bytes,
            payloads,
            summed: bytes[3] & FLAG_PAYLOADS_SUMMED != 0,
            sum: Crc32c(word(bytes, 12)),
        })
    }
}

/// One row of the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Row {
    pub(crate) len: usize,
    /// Checksum of the payload; 0 if payload checksums are off.
    pub(crate) sum: Crc32c,
}

impl Row {
    pub(crate) fn encode(&self) -> [u8; ROW_BYTES] {
        let len = u32::try_from(self.len).expect("limits are checked before a frame is made");
        let mut bytes = [0; ROW_BYTES];
        bytes[..4].copy_from_slice(&len.to_le_bytes());
        bytes[4..].copy_from_slice(&self.sum.0.to_le_bytes());
        bytes
    }
}

/// Decodes a table whose checksum is already verified, and appends to `rows`.
pub(crate) fn decode_table(table: &[u8], rows: &mut Vec<Row>) -> Result<(), FrameError> {
    let mut total = 0;
    for row in table.chunks_exact(ROW_BYTES) {
        let len = word(row, 0) as usize;
        total += len;
        if len == 0 || total > PAYLOADS_BYTES_MAX {
            return Err(FrameError::PayloadsLength(total));
        }
        let sum = Crc32c(word(row, 4));
        rows.push(Row { len, sum });
    }
    Ok(())
}

/// Refuses a message or a number of payloads beyond the limits.
pub(crate) fn check_lengths(message_bytes: usize, payloads: usize) -> Result<(), FrameError> {
    if message_bytes > MESSAGE_BYTES_MAX {
        return Err(FrameError::MessageTooLong(message_bytes));
    }
    if payloads > PAYLOADS_MAX {
        return Err(FrameError::TooManyPayloads(payloads));
    }
    Ok(())
}

fn word(bytes: &[u8], at: usize) -> u32 {
    let four = bytes[at..at + 4].try_into().expect("four bytes");
    u32::from_le_bytes(four)
}
