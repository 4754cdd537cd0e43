//! Loads an arriving image into an empty base, with bounded memory.

use crate::tables::{
    damage::Damage,
    row::{self, Row},
    rows::PositionRow,
    txn::{
        base::NewBase,
        image::{ImageDecoder, not_whole},
    },
};
use std::io;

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
