//! Serves space grants, records the changes that take or free space, and reviews grants and disks
//! periodically.

use super::{
    capacity::{LAST_BLOCK_BYTES, Tier, writable},
    grants::{Claim, Demand, QuotaLeft},
    reserve::{Room, low_water},
    state::SpaceState,
};
use crate::sessions::{Footprint, Target};
use dfs_meta::{
    namespace::{lookup, xattr},
    reader::BlockRow,
    tables::{rows::InodeRow, txn::Rows},
};
use dfs_proto::{
    change::{Change, Changed, CommitBytes, FileCommit, Ticket},
    error::FsError,
    extent::{Extent, FileRange},
    id::{DiskId, InodeId, SessionId},
    minion::DiskState,
    service::MemberState,
    session::{Event, Scope, SpaceGrant, SpaceRequest},
    view::Content,
};
use std::{collections::BTreeMap, time::Duration};
use tokio::time::{Instant, sleep};

/// The longest wait for sessions to return their grants.
const RETURN_WAIT: Duration = Duration::from_secs(2);
/// The pause between two checks of that wait.
const RETURN_POLL: Duration = Duration::from_millis(5);

impl SpaceState {
    /// Records the space that a session holds, and decides on its waiting write.
    pub(crate) fn grant_space(
        &self,
        session: SessionId,
        request: &SpaceRequest,
    ) -> Result<SpaceGrant, FsError> {
        let held = request.held.iter();
        let claims = held.map(|(scope, bytes)| self.space_claim(*scope, *bytes));
        let claims = claims.collect::<Result<_, _>>()?;
        self.with_grants(|grants| {
            grants.report(session, claims);
            let Some((inode, range)) = request.write else {
                return Ok(SpaceGrant::Noted);
            };
            // Read under the ledger's lock: otherwise bytes could move from a claim to a quota's
            // count in between, and be seen in neither.
            let demand = self.demand(session, inode, range)?;
            let copies = self.minions.copies(demand.scope.policy);
            let read_only = self.reserve.lock().read_only();
            let free_space = |tier| match read_only && tier != Tier::Refill {
                true => 0,
                false => writable(&self.minions.roster.lock(), copies, tier),
            };
            // A new leader has the free space of each minion's last registration only.
            let is_stale = self.now() < self.since + self.host.settings.suspect_after;
            // Old contents may give way, and garbage may be collected.
            let may_return = is_stale || !grants.shortage.is_hopeless(self.now());
            match grants.decide(&demand, free_space, self.now()) {
                Err(FsError::NoSpace(_)) if read_only => Err(FsError::NoSpace(
                    "the master's disk is full; free space on that disk".to_owned(),
                )),
                Err(FsError::NoSpace(_)) | Ok(SpaceGrant::Retry(FsError::NoSpace(_)))
                    if may_return && !read_only && grants.shortage.is_advancing(self.now()) =>
                {
                    Ok(SpaceGrant::Retry(SpaceGrant::evicting()))
                }
                Err(full @ FsError::NoSpace(_)) if may_return => Ok(SpaceGrant::Retry(full)),
                decided => decided,
            }
        })
    }

    /// Records that a quota has refused bytes. Its use alone may never reach the limit.
    pub(crate) fn note_refusal(&self, error: &FsError) {
        if let FsError::QuotaOfBytes { directory, limit } = *error {
            self.refusals.lock().insert(directory, (self.now(), limit));
        }
    }

    /// Hides the space that the masters need from minions that share their file systems, so that
    /// blocks run out before a master turns read-only.
    pub(crate) fn withhold_own_space(
        &self,
        disks: &mut [DiskState],
        volumes: &BTreeMap<DiskId, u64>,
    ) {
        let mut of_masters = self.host.group.peers.answering(|state| state.volume);
        of_masters.push(self.host.disk.volume());
        let needed = 2 * low_water(self.reserve.lock().held().1);
        for disk in disks.iter_mut().filter(|d| {
            volumes
                .get(&d.disk)
                .is_some_and(|volume| of_masters.contains(&Some(*volume)))
        }) {
            disk.bytes_free = disk.bytes_free.saturating_sub(needed);
        }
    }

    /// The directory of the nearest quota that counts an inode.
    pub(crate) fn quota_of(&self, inode: InodeId) -> Result<Option<InodeId>, FsError> {
        Ok(self.inode_row(inode)?.and_then(|row| row.quota))
    }

    fn inode_row(&self, inode: InodeId) -> Result<Option<InodeRow>, FsError> {
        Ok(self.reader.view_tables().row::<InodeRow>(inode)?)
    }

    fn demand(
        &self,
        session: SessionId,
        inode: InodeId,
        range: FileRange,
    ) -> Result<Demand, FsError> {
        let row = self.inode_row(inode)?.ok_or(FsError::Stale(inode))?;
        let content = lookup::view_part(&self.reader.view_tables(), inode, range)?.content;
        let growth = match content {
            Content::Inline(bytes) => {
                range.len() - FileRange::of(0, bytes.len() as u64).overlap(range).len()
            }
            Content::Extents(layout) => {
                let replaced = layout.extents.iter().filter_map(|e| e.clip(range));
                range
                    .len()
                    .saturating_sub(replaced.map(|e| u64::from(e.len)).sum())
            }
        };
        Ok(Demand {
            session,
            inode,
            scope: scope_of(&row),
            stored: row.stored,
            bytes: range.len(),
            growth,
            copies: self.minions.copies(row.policy).wanted,
            quotas: self.quotas_left(Some(inode))?,
        })
    }

    /// The byte quotas that count an inode; none if it is gone.
    fn quotas_left(&self, inode: Option<InodeId>) -> Result<Vec<QuotaLeft>, FsError> {
        let quotas = match inode.map(|inode| self.reader.quotas_of(inode)) {
            None | Some(Err(FsError::Stale(_))) => Vec::new(),
            Some(quotas) => quotas?,
        };
        let limited = quotas.into_iter().filter_map(|(directory, row)| {
            let limit = row.limits.bytes?;
            Some(QuotaLeft {
                directory,
                limit,
                used: row.counted.bytes,
            })
        });
        Ok(limited.collect())
    }

    fn space_claim(&self, scope: Scope, bytes: u64) -> Result<Claim, FsError> {
        let quotas = self.quotas_left(scope.quota)?;
        Ok(Claim {
            bytes,
            copies: self.minions.copies(scope.policy).wanted,
            quotas: quotas.iter().map(|quota| quota.directory).collect(),
        })
    }

    /// Updates the ledger for a change that is about to be proposed.
    pub(crate) fn account_before(&self, footprint: &Footprint<'_>) -> Result<(), FsError> {
        match (footprint.truncates, footprint.target) {
            (Some((inode, size)), _) => self.note_truncation(inode, size),
            (None, Target::Commit(files)) => files
                .iter()
                .try_for_each(|file| self.note_commit(file.inode, &file.bytes)),
            (None, _) => Ok(()),
        }
    }

    /// Delays a clone, rename or attribute until no grant needs its bytes. They add bytes to a quota without a
    /// grant of their own.
    pub(crate) async fn await_transfer(
        &self,
        ticket: Ticket,
        change: &Change,
    ) -> Result<(), FsError> {
        let involves_quotas = || self.grants.lock().involves_quotas();
        match change {
            Change::CloneRange {
                source,
                from,
                inode,
                len,
                ..
            } if involves_quotas() => {
                let source = self.inode_row(*source)?;
                let bytes = source.map_or(0, |row| row.stored.min(row.size.saturating_sub(*from)));
                self.await_quota(ticket, (None, *inode), bytes.min(*len))
                    .await
            }
            Change::SetXattr {
                inode, name, value, ..
            } if involves_quotas() => {
                let present = xattr::total_bytes(&self.reader.view_tables(), *inode)?;
                let free = xattr::FREE_BYTES.saturating_sub(present);
                let bytes = ((name.len() + value.len()) as u64).saturating_sub(free);
                self.await_quota(ticket, (None, *inode), bytes).await
            }
            Change::Rename {
                parent,
                name,
                new_parent,
                ..
            } if parent != new_parent && involves_quotas() => {
                let moved = self.reader.lookup(*parent, name);
                let bytes = moved.map_or(0, |moved| moved.answer.stored);
                self.await_quota(ticket, (Some(*parent), *new_parent), bytes)
                    .await
            }
            _ => Ok(()),
        }
    }

    /// Updates the ledger for a change that has been applied.
    pub(crate) fn account_after(&self, session: SessionId, changed: &Changed) {
        if let Changed::Removed { attr, .. }
        | Changed::Renamed {
            other: Some(attr), ..
        } = changed
            && attr.links == 0
        {
            self.grants
                .lock()
                .deleted(session, attr.inode, attr.stored, self.now());
        }
    }

    /// Whether a commit refills a truncated file below a quota that was already exceeded.
    pub(crate) fn is_exempt_refill(&self, files: &[FileCommit]) -> Result<bool, FsError> {
        let [file] = files else {
            return Ok(false);
        };
        let Some(below) = self.grants.lock().exempt_below(file.inode) else {
            return Ok(false);
        };
        Ok(self
            .inode_row(file.inode)?
            .is_some_and(|row| row.stored < below))
    }

    fn note_truncation(&self, inode: InodeId, size: u64) -> Result<(), FsError> {
        if let Some(row) = self.inode_row(inode)?.filter(|row| row.stored > size) {
            let missing = self.space_claim(scope_of(&row), row.stored - size)?;
            let quotas = self.quotas_left(row.quota)?;
            self.grants
                .lock()
                .truncating(inode, row.stored, missing, quotas, self.now());
        }
        Ok(())
    }

    /// Records bytes that are about to be committed, until the minions report them.
    pub(crate) fn note_commit(&self, inode: InodeId, bytes: &CommitBytes) -> Result<(), FsError> {
        match bytes {
            CommitBytes::Extents { extents, .. } => self.note_stored(inode, extents),
            CommitBytes::Inline { .. } => Ok(()),
        }
    }

    /// Like [`SpaceState::note_commit`], for bytes on minions.
    pub(crate) fn note_stored(&self, inode: InodeId, extents: &[Extent]) -> Result<(), FsError> {
        let copies = u64::from(self.minions.copies(self.reader.policy(inode)?).wanted);
        let bytes: u64 = extents.iter().map(|extent| u64::from(extent.len)).sum();
        // A heartbeat carries the measurement that the one before it started.
        let reported = self.now() + self.host.settings.beat_every * 2;
        self.grants.lock().committed(bytes * copies, reported);
        Ok(())
    }

    /// Waits until `bytes` fit beside the grants in each quota that counts `to` but not `from`.
    /// Bytes that exceed a quota even without grants are left for the applier to refuse.
    async fn await_quota(
        &self,
        ticket: Ticket,
        (from, to): (Option<InodeId>, InodeId),
        bytes: u64,
    ) -> Result<(), FsError> {
        let until = Instant::now() + RETURN_WAIT;
        let counted = self.quotas_left(from)?;
        while bytes > 0 && !self.reader.has_answered(ticket)? {
            let mut quotas = self.quotas_left(Some(to))?;
            quotas.retain(|q| {
                bytes <= q.left() && counted.iter().all(|c| c.directory != q.directory)
            });
            let contested = self.with_grants(|grants| {
                let quota = quotas
                    .iter()
                    .find(|q| grants.claimed_in(q.directory) > q.left() - bytes)?;
                grants.recall(Some(quota.directory), self.now());
                Some(*quota)
            });
            let Some(QuotaLeft {
                directory, limit, ..
            }) = contested
            else {
                break;
            };
            if Instant::now() >= until {
                return Err(FsError::QuotaOfBytes { directory, limit });
            }
            sleep(RETURN_POLL).await;
        }
        Ok(())
    }

    /// Recalls all grants because a quota changes, and waits up to 2 s for their return.
    pub(crate) async fn recall_all_space(&self) {
        let until = Instant::now() + RETURN_WAIT;
        let mut holders = self.grants.lock().sessions();
        self.sessions.table.lock().broadcast(&Event::ReturnSpace);
        while !holders.is_empty() && Instant::now() < until {
            sleep(RETURN_POLL).await;
            self.with_grants(|grants| {
                holders.retain(|session| grants.holds(*session));
                grants.recall(None, self.now());
            });
        }
    }
}

fn scope_of(row: &InodeRow) -> Scope {
    Scope {
        quota: row.quota,
        policy: row.policy,
    }
}

/// Resizes the reserve file, and switches read-only mode on or off.
pub(crate) async fn watch_disk(space: &SpaceState) -> Result<(), FsError> {
    measure_disk(space)?;
    let reserve = *space.reserve.lock();
    let held = reserve.resized(&space.host.disk).await.map_err(of_disk)?;
    space.reserve.lock().set_held(held);
    Ok(())
}

fn of_disk(error: impl std::fmt::Display) -> FsError {
    FsError::Unavailable(format!("the master's disk: {error}"))
}

fn measure_disk(space: &SpaceState) -> Result<(), FsError> {
    let room = Room::of(&space.host);
    let mut reserve = space.reserve.lock();
    let before = reserve.read_only();
    let watched = room.map(|room| reserve.measure(room));
    let of_group = is_majority_full(space, reserve.is_full());
    reserve.set_of_group(of_group);
    let after = reserve.read_only();
    drop(reserve);
    if after && !before {
        // A deferred change could not be refused any more.
        let release = Event::Drain { release: true };
        space.sessions.table.lock().broadcast(&release);
    }
    match (before, after) {
        (false, true) => tracing::error!(
            "the disk of the master is full: the file system is read-only. Delete files, or make \
             space on the disk with the master's data"
        ),
        (true, false) => tracing::info!("the disk of the master has space again: writable"),
        _ => {}
    }
    watched.map_err(of_disk)
}

/// Whether the leader's disk is full while a majority has space, so that the leader is about to hand over.
pub(crate) fn is_full_alone(space: &SpaceState) -> Result<bool, FsError> {
    measure_disk(space)?;
    let reserve = space.reserve.lock();
    Ok(reserve.is_full() && !reserve.read_only())
}

/// Whether commits depend on a voter with a full disk; `None` for a lone voter.
fn is_majority_full(space: &SpaceState, is_full: bool) -> Option<bool> {
    let group = &space.host.group;
    let membership = group.has_several_voters().then(|| group.membership())?;
    let votes = |state: &MemberState| {
        membership
            .voters
            .contains(&state.member)
            .then_some(state.is_full)
    };
    let mut disks: Vec<bool> = group.peers.answering(votes).into_iter().flatten().collect();
    disks.push(is_full);
    let with_space = disks.iter().filter(|is_full| !**is_full).count();
    Some(disks.contains(&true) && with_space < membership.majority())
}

/// Drops the grants of ended and dormant sessions, and recalls grants that the disks no longer cover.
pub(crate) fn review_grants(space: &SpaceState, now: Duration) {
    let mut ended = space.grants.lock().sessions();
    ended.retain(|session| {
        let table = space.sessions.table.lock();
        !table.is_open(*session) || table.is_dormant(*session, now)
    });
    let copies = space.minions.copies(None);
    let read_only = space.reserve.lock().read_only();
    let free = match read_only {
        true => 0,
        false => writable(&space.minions.roster.lock(), copies, Tier::Growth),
    };
    space.with_grants(|grants| {
        ended.iter().for_each(|session| grants.end(*session));
        grants.tick(free, copies.wanted, now);
    });
}

/// Whether an open block should be sealed: it grows on a full minion, or writers need space and
/// only sealed blocks release their garbage.
pub(crate) fn needs_seal(space: &SpaceState, row: &BlockRow) -> bool {
    if space.grants.lock().is_short(space.now()) {
        return true;
    }
    let roster = space.minions.roster.lock();
    let mut members = row
        .replicas
        .iter()
        .filter_map(|(minion, _)| roster.get(*minion));
    members.any(|member| member.largest_free() < LAST_BLOCK_BYTES)
}
