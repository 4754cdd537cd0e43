//! Marks for masters that TLS refuses, because they return after a revocation or a renewal (M16).
//!
//! Any host can refuse a link, so only a mark that its own authority has signed stops such a master.
//! Each authority signs one before it is replaced.

use crate::raft::Peers;
use dfs_proto::log::{Mark, SignedMark};
use dfs_trust::Authority;
use parking_lot::Mutex;
use std::{
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
};

/// The notices of this many former authorities are retained. They fit into a handshake record.
const NOTICES_MAX: usize = 16;

/// The notices of one master.
pub struct Notices {
    /// The source of the marks, once the log is open.
    pub peers: OnceLock<Arc<Peers>>,
    file: PathBuf,
    former: Mutex<Vec<SignedMark>>,
}

impl Notices {
    /// Reads the file in the authority's folder.
    pub(super) fn load(folder: &Path) -> Notices {
        let file = folder.join("notices");
        let text = std::fs::read_to_string(&file).unwrap_or_default();
        let former = text
            .lines()
            .filter_map(SignedMark::from_word)
            .take(NOTICES_MAX)
            .collect();
        Notices {
            peers: OnceLock::new(),
            file,
            former: Mutex::new(former),
        }
    }

    /// A mark that states only the last recovery.
    fn recovery(&self) -> Option<Mark> {
        let lineage = self.peers.get()?.lineage();
        (lineage > 0).then(|| Mark {
            lineage,
            ..Mark::default()
        })
    }

    /// Saves the last notice of an authority.
    pub(super) fn retire(&self, authority: &Authority) {
        let latest = self
            .peers
            .get()
            .and_then(|peers| peers.history.lock().mark());
        let Some(mark) = latest.or_else(|| self.recovery()) else {
            return;
        };
        let mut former = self.former.lock();
        former.insert(0, mark.signed(Some(authority)));
        former.truncate(NOTICES_MAX);
        let text: String = former.iter().map(|one| one.to_word() + "\n").collect();
        if let Err(error) = dfs_trust::replace_file(&self.file, &text, |_| Ok(())) {
            tracing::warn!("cannot write {}: {error}", self.file.display());
        }
    }

    /// All notices, with one by the `present` authority.
    pub fn all(&self, present: Option<&Authority>) -> Vec<SignedMark> {
        let mut all = self.former.lock().clone();
        all.extend(self.recovery().map(|mark| mark.signed(present)));
        all
    }
}
