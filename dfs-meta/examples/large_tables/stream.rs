//! Writes an image from ascending new rows and the few rows that exist.

use crc_fast::{CrcAlgorithm, Digest};
use dfs_meta::tables::row::{self, Row};
use std::{
    collections::BTreeMap,
    io::{self, PipeWriter, Write},
};

/// The capacity of a pipe.
const BUFFER_BYTES: usize = 1 << 16;

/// Keys and values.
pub(crate) type Pairs = BTreeMap<Vec<u8>, Vec<u8>>;

/// An incomplete image.
pub(crate) struct Stream {
    existing: Pairs,
    pipe: PipeWriter,
    buffer: Vec<u8>,
    digest: Digest,
    rows: u64,
}

impl Stream {
    pub(crate) fn new(existing: Pairs, pipe: PipeWriter) -> Stream {
        let (buffer, digest) = (
            b"dfs tables 1\n".to_vec(),
            Digest::new(CrcAlgorithm::Crc32Iscsi),
        );
        Stream {
            existing,
            pipe,
            buffer,
            digest,
            rows: 0,
        }
    }

    pub(crate) fn put<R: Row>(&mut self, id: R::Id<'_>, row: &R) -> io::Result<()> {
        self.put_bytes(&R::key(id).bytes(), &encoded(row))
    }

    pub(crate) fn put_bytes(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        while let Some(first) = self
            .existing
            .first_entry()
            .filter(|first| **first.key() < *key)
        {
            let (key, value) = first.remove_entry();
            self.append(&key, &value)?;
        }
        self.append(key, value)
    }

    fn append(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        let key_length = u16::try_from(key.len())
            .expect("keys are short")
            .to_le_bytes();
        let length = u32::try_from(value.len())
            .expect("values are short")
            .to_le_bytes();
        if self.buffer.len() + key.len() + value.len() > BUFFER_BYTES {
            self.flush()?;
        }
        for part in [&key_length[..], &length, key, value] {
            self.buffer.extend_from_slice(part);
        }
        self.rows += 1;
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.digest.update(&self.buffer);
        self.pipe.write_all(&self.buffer)?;
        self.buffer.clear();
        Ok(())
    }

    /// Completes the image, and returns its number of rows.
    pub(crate) fn end(mut self) -> io::Result<u64> {
        for (key, value) in std::mem::take(&mut self.existing) {
            self.append(&key, &value)?;
        }
        self.buffer
            .extend([0, 0].into_iter().chain(self.rows.to_le_bytes()));
        self.flush()?;
        self.pipe
            .write_all(&self.digest.finalize().to_le_bytes()[..4])?;
        Ok(self.rows)
    }
}

pub(crate) fn encoded(row: &impl Row) -> Vec<u8> {
    row::encode(row, Vec::with_capacity(128))
}
