//! The state of the kernel's connection that outlives a process: its terms and its handles.

use super::shared::{ACL_CAPABILITIES, Adapter, BACKGROUND, CAPABILITIES, HeldFile, REQUEST_BYTES};
use crate::{
    caches::Invalidator,
    record::{PIN, Record},
    requests::handles::Handles,
};
use dfs_client::OpenFile;
use fuser::{FileHandle, InitFlags, KernelConfig};
use std::sync::Arc;

impl Handles<HeldFile> {
    /// Stores an open file, also in the journal.
    pub(super) fn hold(&self, held: HeldFile, invalidator: &Invalidator) -> FileHandle {
        if held.writes && held.direct {
            invalidator.appenders().note_open(held.file.inode());
        }
        if held.writes {
            held.file.note_writer(held.updates);
        }
        if held.runs {
            held.file.note_running();
        }
        if held.updates {
            held.file.record_writes();
        }
        let bits = [
            held.synced,
            held.direct,
            held.counted,
            held.runs,
            held.writes,
            held.flushes,
            held.updates,
        ];
        let label = bits
            .iter()
            .rev()
            .fold(0, |label, bit| label << 1 | u32::from(*bit));
        self.insert(held.file.record(label), held)
    }
}

impl Adapter {
    /// Requests the mount's capabilities in the handshake, and records the terms.
    pub(super) fn negotiate(&mut self, config: &mut KernelConfig) {
        // Without the descriptor, only the kernel can choose listings without attributes.
        let guesses = self
            .device
            .is_none()
            .then_some(InitFlags::FUSE_READDIRPLUS_AUTO);
        let wanted: InitFlags = CAPABILITIES.into_iter().chain(guesses).collect();
        self.terms.requested &= (wanted | ACL_CAPABILITIES).bits();
        for capability in wanted & InitFlags::from_bits_retain(self.terms.requested) {
            if config.add_capabilities(capability).is_err() {
                tracing::debug!("the kernel does not offer {capability:?}");
            }
        }
        self.invalidator.negotiate(config.capabilities());
        // Page invalidation on direct writes came in the same kernel release as this capability.
        let direct = InitFlags::FUSE_DIRECT_IO_ALLOW_MMAP;
        self.drops_pages = config.capabilities().contains(direct);
        let kills = InitFlags::FUSE_HANDLE_KILLPRIV_V2;
        self.reports_kills = config.capabilities().contains(kills);
        self.acls = config.add_capabilities(ACL_CAPABILITIES).is_ok();
        // The mount also works if either value is rejected.
        let _ = config.set_max_write(REQUEST_BYTES);
        let _ = config.set_max_background(BACKGROUND);
        self.terms.version = (config.kernel_abi().0, config.kernel_abi().1);
        self.terms.offered = config.capabilities().bits();
        self.terms_record = self.dfs.journal().write(&self.terms);
    }

    /// Takes the files, pins and directories of the predecessor.
    pub(crate) fn inherit(&self, handles: Vec<(Arc<OpenFile>, u32)>, records: &[Record]) {
        for (file, label) in handles {
            let [synced, direct, counted, runs, writes, flushes, updates] =
                std::array::from_fn(|bit| label >> bit & 1 == 1);
            if label == PIN {
                self.replier.references.inherit(file);
            } else {
                let held = HeldFile {
                    file,
                    synced,
                    direct,
                    counted,
                    runs,
                    writes,
                    flushes,
                    updates,
                    begins: false.into(),
                    opener: 0,
                    has_no_turn: false.into(),
                    has_joined: false.into(),
                    truncations: 0.into(),
                };
                self.files.hold(held, &self.invalidator);
            }
        }
        for record in records {
            if let Record::Directory {
                handle,
                inode,
                kept,
                counted,
            } = *record
            {
                self.hold_directory(handle, inode, kept, counted);
                self.invalidator.pages(inode);
            }
        }
    }
}
