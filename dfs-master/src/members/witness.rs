//! A master as a witness of the history: it signs marks, checks those of callers, and saves its own (M16).

use super::{fate::Fate, state::Member};
use crate::folder;
use dfs_host::threads;
use dfs_proto::{
    log::{Mark, SignedMark},
    service::Holder,
    wire::{self, Remembered},
};
use std::sync::atomic::Ordering;
use std::{io, sync::Arc, time::Duration};
use tokio::time::sleep;

/// The interval between two checks of the membership.
const INTERVAL: Duration = Duration::from_millis(250);
/// The mark is saved at one of this many checks.
const CHECKS_PER_MARK: u64 = 4;
/// Time for a master to send its notices.
const NOTICES_TIMEOUT: Duration = Duration::from_secs(1);

impl Member {
    /// This master's latest mark.
    pub fn mark(&self) -> Option<SignedMark> {
        let mark = self.host.group.peers.history.lock().mark()?;
        Some(mark.signed(self.secrets.authority().as_deref()))
    }

    /// Takes a genuine mark as evidence.
    pub(super) fn compare(&self, mark: Mark, holder: Holder) {
        self.host
            .group
            .peers
            .history
            .lock()
            .compare(mark, holder, &self.host.name);
    }

    /// Whether this master's log has the mark of a mount or minion. Only a genuine mark stops it.
    pub fn covers(&self, seen: &SignedMark, witness: &str) -> bool {
        let (group, last) = (&self.host.group, self.host.group.appended());
        let is_genuine = match self.secrets.authority() {
            Some(authority) => seen.is_by(&authority),
            None => self.secrets.keyring.principal().is_none(),
        };
        if is_genuine {
            self.compare(seen.mark, Holder::Witness(witness.to_owned()));
        }
        group.peers.history.lock().covers(&seen.mark, last)
    }

    /// Reads the notices of a master that refuses this one.
    pub(super) async fn read_notices(&self, address: &str) -> Option<()> {
        let authority = self.secrets.authority()?;
        let posted = wire::notices(&address.parse().ok()?, NOTICES_TIMEOUT).await?;
        let mark = posted
            .iter()
            .filter(|one| one.is_by(&authority))
            .map(|one| one.mark)
            .max()?;
        match mark.lineage > self.host.group.peers.lineage() {
            true => self.end_with(Fate::Replaced(mark.lineage)),
            false => self.compare(mark, Holder::Master(address.to_owned())),
        }
        Some(())
    }

    /// Saves memberships and marks. Never returns.
    pub(super) async fn keep_saving(&self) {
        let mut has_failed = false;
        for check in 0u64.. {
            if let Err(error) = self.save(check % CHECKS_PER_MARK == 0).await
                && !std::mem::replace(&mut has_failed, true)
            {
                tracing::info!("the file `masters` cannot be written: {error}");
            }
            sleep(INTERVAL).await;
        }
    }

    /// Saves the latest committed membership that names this member. A new mark alone is saved only if
    /// it `is_due`. Waits for an earlier save, even a cancelled one.
    pub async fn save(&self, is_due: bool) -> io::Result<()> {
        let saving = Arc::clone(&self.saving).lock_owned().await;
        let (group, saved) = (&self.host.group, self.admitted.lock().clone());
        let (index, mark) = (saved.as_ref().map_or(0, |saved| saved.index), self.mark());
        let theirs = group.peers.all().into_values().map(|peer| peer.state);
        let theirs = theirs.filter(|state| group.peers.shares_history(state.member, state.process));
        let all = theirs
            .map(|state| state.membership)
            .chain([group.membership()]);
        let later = all.filter(|one| {
            group.is_shared() && one.index > index && one.members.contains_key(&self.id())
        });
        let next = match (later.max_by_key(|one| one.index), saved) {
            (Some(latest), _) => Remembered {
                filesystem: self.host.filesystem,
                lineage: group.peers.lineage(),
                index: latest.index,
                masters: latest
                    .addresses()
                    .iter()
                    .flat_map(|at| at.parse())
                    .collect(),
                origins: Vec::new(),
                mark,
            },
            (None, Some(saved)) if is_due && saved.mark != mark => Remembered { mark, ..saved },
            (None, _) => return Ok(()),
        };
        *self.admitted.lock() = Some(next.clone());
        // A master with an emptied data folder finds the second copy, and creates no new file system.
        let is_copied = next.index > index && self.secrets.keyring.principal().is_some();
        let identity = is_copied.then(|| self.secrets.settings.folders.identity.clone());
        let disk = Arc::clone(&self.host.disk);
        let is_whole = group.has_several_voters() && self.is_kept.swap(false, Ordering::Relaxed);
        threads::blocking(move || {
            let _saving = saving;
            if is_whole {
                dfs_host::disk::remove_if_there(&*disk, folder::KEPT)?;
            }
            let beside_key = identity.map_or(Ok(()), |folder| next.save(&folder));
            folder::save_group(&*disk, &next).and(beside_key)
        })
        .await?
    }
}
