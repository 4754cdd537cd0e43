//! Streams a checkpoint's rows as an image, for a follower or a backup, and loads one with bounded memory.
//!
//! ```text
//! "dfs tables 1\n"   then rows: key length u16 LE, value length u32 LE, key, value
//!                    then 0 u16, number of rows u64 LE, CRC-32C of all bytes before u32 LE
//! ```
//!
//! Rows are in key order. A truncated or corrupt stream is rejected as a whole.

use super::read::Pair;
use crate::tables::{
    damage::Damage,
    key::{KEY_BYTES_MAX, KeyRange},
    row::{self, Row},
    rows::PositionRow,
    txn::{
        base::{BaseView, NewBase},
        read::Direction,
    },
};
use std::io::{self, Write};

const MAGIC: &[u8] = b"dfs tables 1\n";

/// Maximum value length in a stream. It must cover an extended attribute and its framing.
const VALUE_BYTES_MAX: usize = 1 << 24;

/// All rows as of one checkpoint, unaffected by later changes.
pub struct Image {
    base: BaseView,
    position: PositionRow,
}

impl Image {
    pub(super) fn new(base: BaseView, position: PositionRow) -> Image {
        Image { base, position }
    }

    /// The last log entry that the image includes.
    pub fn position(&self) -> PositionRow {
        self.position.clone()
    }

    /// Writes the stream and returns the number of rows.
    pub fn write_to(&self, into: &mut dyn Write) -> Result<u64, Damage> {
        let failed = |error: io::Error| Damage::Disk(format!("writing an image: {error}"));
        let mut sum = Summed::new(into);
        sum.write_all(MAGIC).map_err(failed)?;
        let mut rows = 0_u64;
        for pair in self.base.range(&KeyRange::all(), Direction::Up)? {
            let (key, value) = pair?;
            let key_len = u16::try_from(key.len()).expect("keys are short");
            let value_len = u32::try_from(value.len()).expect("values are below 4 GiB");
            sum.write_all(&key_len.to_le_bytes()).map_err(failed)?;
            sum.write_all(&value_len.to_le_bytes()).map_err(failed)?;
            sum.write_all(key).map_err(failed)?;
            sum.write_all(value).map_err(failed)?;
            rows += 1;
        }
        sum.write_all(&0_u16.to_le_bytes()).map_err(failed)?;
        sum.write_all(&rows.to_le_bytes()).map_err(failed)?;
        let crc = sum.crc();
        let into = sum.inner;
        into.write_all(&crc.to_le_bytes()).map_err(failed)?;
        into.flush().map_err(failed)?;
        Ok(rows)
    }
}

/// A writer that checksums the bytes passing through.
struct Summed<T> {
    inner: T,
    digest: crc_fast::Digest,
}

impl<T> Summed<T> {
    fn new(inner: T) -> Summed<T> {
        let digest = crc_fast::Digest::new(crc_fast::CrcAlgorithm::Crc32Iscsi);
        Summed { inner, digest }
    }

    fn crc(&self) -> u32 {
        u32::try_from(self.digest.finalize()).expect("CRC-32 has 32 bits")
    }
}

impl Write for Summed<&mut dyn Write> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.inner.write(bytes)?;
        self.digest.update(&bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

fn not_whole(why: impl std::fmt::Display) -> Damage {
    Damage::Content(format!(
        "the image is damaged or incomplete ({why}); nothing was changed: fetch it again"
    ))
}

/// Decodes a stream that arrives in pieces.
pub struct ImageDecoder {
    sum: Summed<()>,
    /// The number of rows so far; `None` before the header.
    rows: Option<u64>,
    last_key: Vec<u8>,
    is_complete: bool,
}

impl Default for ImageDecoder {
    fn default() -> ImageDecoder {
        ImageDecoder {
            sum: Summed::new(()),
            rows: None,
            last_key: Vec::new(),
            is_complete: false,
        }
    }
}

/// Takes the row at the start of `bytes`, if all of it is there.
fn take_row<'a>(bytes: &mut &'a [u8]) -> Result<Option<Pair<'a>>, Damage> {
    let Some((&[low, high, ref value_len @ ..], rest)) = bytes.split_first_chunk::<6>() else {
        return Ok(None);
    };
    let key_len = usize::from(u16::from_le_bytes([low, high]));
    let value_len = usize::try_from(u32::from_le_bytes(*value_len)).map_err(not_whole)?;
    if key_len == 0 {
        return Ok(None);
    }
    if key_len > KEY_BYTES_MAX || value_len > VALUE_BYTES_MAX {
        return Err(not_whole("a key or value is too long"));
    }
    Ok(rest
        .split_at_checked(key_len + value_len)
        .map(|(row, rest)| {
            *bytes = rest;
            row.split_at(key_len)
        }))
}

impl ImageDecoder {
    /// Takes the whole rows from `bytes`. The next call must begin with the bytes that remain.
    /// The rows are unverified until the stream [is complete](ImageDecoder::is_complete).
    pub fn decode<'a>(&mut self, bytes: &mut &'a [u8]) -> Result<Vec<Pair<'a>>, Damage> {
        let (all, mut rows) = (*bytes, Vec::new());
        if self.is_complete {
            *bytes = &[];
            return Ok(rows);
        }
        if self.rows.is_none() {
            *bytes = all
                .strip_prefix(MAGIC)
                .ok_or_else(|| not_whole("it has no version 1 header"))?;
        }
        let mut last_key = &self.last_key[..];
        while let Some((key, value)) = take_row(bytes)? {
            if std::mem::replace(&mut last_key, key) >= key {
                return Err(not_whole("its keys are out of order"));
            }
            rows.push((key, value));
        }
        self.last_key = last_key.to_vec();
        let count = *self.rows.insert(self.rows.unwrap_or(0) + rows.len() as u64);
        self.sum.digest.update(&all[..all.len() - bytes.len()]);
        if let Some(trailer @ [0, 0, ..]) = bytes.first_chunk::<14>() {
            self.sum.digest.update(&trailer[..10]);
            if trailer[2..10] != count.to_le_bytes()
                || trailer[10..] != self.sum.crc().to_le_bytes()
            {
                return Err(not_whole("its checksum is wrong"));
            }
            self.is_complete = true;
        }
        Ok(rows)
    }

    /// Whether the stream has ended with the right checksum.
    pub fn is_complete(&self) -> bool {
        self.is_complete
    }
}

/// The bytes of an image that one transaction writes.
const PIECE_BYTES: usize = 4 << 20;

/// An image that is being loaded beside the tables. Dropping it frees its space.
pub struct Incoming {
    base: NewBase,
    decoder: ImageDecoder,
    waiting: Vec<u8>,
    position: PositionRow,
}

impl Incoming {
    pub(super) fn of(base: NewBase) -> Incoming {
        Incoming {
            base,
            decoder: ImageDecoder::default(),
            waiting: Vec::new(),
            position: PositionRow::default(),
        }
    }

    /// Takes the next bytes of the stream. Blocks. After an error, the image must be dropped.
    pub fn extend(&mut self, bytes: &[u8]) -> Result<(), Damage> {
        self.waiting.extend_from_slice(bytes);
        match self.waiting.len() >= PIECE_BYTES {
            true => self.write(),
            false => Ok(()),
        }
    }

    /// Takes the rest of the stream.
    pub(super) fn read_from(&mut self, from: &mut dyn io::Read) -> Result<(), Damage> {
        loop {
            let mut piece = io::Read::take(&mut *from, PIECE_BYTES as u64);
            if io::Read::read_to_end(&mut piece, &mut self.waiting).map_err(not_whole)? == 0 {
                return Ok(());
            }
            self.write()?;
        }
    }

    /// Writes the last rows, and fails unless the stream was intact.
    pub fn finish(&mut self) -> Result<(), Damage> {
        self.write()?;
        self.decoder
            .is_complete()
            .then_some(())
            .ok_or_else(|| not_whole("its end is missing"))
    }

    pub(super) fn into_parts(mut self) -> Result<(NewBase, PositionRow), Damage> {
        self.finish()?;
        Ok((self.base, self.position))
    }

    fn write(&mut self) -> Result<(), Damage> {
        let (mut rest, key) = (&self.waiting[..], PositionRow::key(()).bytes());
        let rows = self.decoder.decode(&mut rest)?;
        if let Ok(at) = rows.binary_search_by_key(&&*key, |row| row.0) {
            self.position = row::decode(&key, rows[at].1)?;
        }
        self.base.append(&rows)?;
        let taken = self.waiting.len() - rest.len();
        self.waiting.drain(..taken);
        Ok(())
    }
}
