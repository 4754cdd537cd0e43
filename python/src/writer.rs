//! [`Writer`]: an open file with the buffer of its appends.
//!
//! Bytes leave the buffer before they are sent, so an append whose outcome is unknown is never repeated.

use dfs_client::File;
use std::{
    io::{Error, Result},
    sync::{Mutex, MutexGuard, PoisonError},
};

/// An open file.
pub struct Writer {
    pub file: File,
    appends: Mutex<Appends>,
}

#[derive(Default)]
struct Appends {
    /// Whole records that have not been sent.
    buffer: Vec<u8>,
    /// The last known size of the file.
    end: u64,
    /// The failure of the first write that has failed.
    gap: Option<String>,
}

impl Writer {
    pub fn new(file: File) -> Writer {
        Writer {
            file,
            appends: Mutex::default(),
        }
    }

    fn appends(&self) -> MutexGuard<'_, Appends> {
        self.appends.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Buffers a record, unless it would join others and exceed `limit`. Returns the expected offset after it.
    pub fn try_append(&self, record: &[u8], limit: usize) -> Option<u64> {
        let mut appends = self.appends();
        if !appends.buffer.is_empty() && appends.buffer.len() + record.len() > limit {
            return None;
        }
        appends.buffer.extend_from_slice(record);
        Some(appends.end + appends.buffer.len() as u64)
    }

    pub fn has_appends(&self) -> bool {
        !self.appends().buffer.is_empty()
    }

    pub fn note_size(&self, size: u64) {
        self.appends().end = size;
    }

    /// Sends the buffer as one append.
    pub fn flush(&self) -> Result<()> {
        let records = std::mem::take(&mut self.appends().buffer);
        if !records.is_empty() {
            self.note_size(self.file.write_all_at(&records, 0)?);
        }
        Ok(())
    }

    pub fn note_gap(&self, why: String) {
        self.appends().gap.get_or_insert(why);
        self.file.note_gap();
    }

    /// Stores a file that the program has not closed. A finalizer may have swallowed the failure of its last write.
    pub fn store_unclosed(&self) -> Result<()> {
        let stored = self.flush().and_then(|()| self.file.commit());
        match &self.appends().gap {
            Some(why) => Err(Error::other(format!("a write has failed: {why}"))),
            None => stored,
        }
    }
}
