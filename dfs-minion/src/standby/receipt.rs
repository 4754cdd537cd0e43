//! Stores the master's latest receipt beside the standby copy.
//!
//! The file needs no checksum, because the master verifies the receipt's HMAC.

use dfs_host::disk::{self, Disk};
use dfs_proto::log::LogReceipt;
use std::io;

const FILE: &str = "keepsake/receipt";
const FILE_NEW: &str = "keepsake/receipt.new";

/// The latest receipt. An unsecured master issues none.
#[derive(Default)]
pub(super) struct StoredReceipt {
    pub(super) latest: Option<LogReceipt>,
    saved: Option<LogReceipt>,
}

impl StoredReceipt {
    /// Reads the receipt. The next part of the log replaces an unreadable one.
    pub(super) fn load(disk: &dyn Disk) -> StoredReceipt {
        let mut bytes = [0; LogReceipt::BYTES_MAX];
        let read = disk.open(FILE).and_then(|file| file.read_at(&mut bytes, 0));
        let saved = read
            .ok()
            .and_then(|read| LogReceipt::decode(&bytes[..read]));
        StoredReceipt {
            latest: saved,
            saved,
        }
    }

    /// Writes a new receipt atomically and durably.
    pub(super) fn save(&mut self, disk: &dyn Disk) -> io::Result<()> {
        if let Some(latest) = self.latest.filter(|_| self.latest != self.saved) {
            disk::replace(disk, FILE, FILE_NEW, &[&latest.encode()])?;
            self.saved = self.latest;
        }
        Ok(())
    }
}
