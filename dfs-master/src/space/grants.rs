//! The ledger of space grants: decides whether a client may accept a write before storing it.
//!
//! Clients cache writes, and most programs ignore errors of `close`. So the master never grants more
//! than the disks and every enclosing quota can take:
//!
//! | unclaimed space | answer |
//! |---|---|
//! | plenty | credit for up to a quarter of it, 1 to 256 MiB |
//! | enough for this write | write-through |
//! | enough once grants are returned or garbage is collected | retry; the grants are recalled |
//! | too little | ENOSPC or EDQUOT |
//!
//! The ledger is soft state. A grant counts in full until its session reports again, so the ledger
//! may overestimate claims but does not miss one.

use super::{capacity::Tier, shortage::Shortage};
use dfs_proto::{
    error::FsError,
    id::{InodeId, SessionId},
    session::{Scope, SpaceGrant},
    timing::COLLECTION_MAX,
};
use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

const CREDIT_MIN: u64 = 1 << 20;
const CREDIT_MAX: u64 = 256 << 20;
/// A full cluster stays full until this much is free, so that it does not flap.
const REOPEN_BYTES: u64 = 4 << 20;
/// An unanswered recall is repeated after this time.
const RECALL_AGAIN: Duration = Duration::from_secs(1);
/// A writer that has not asked for this long no longer counts as waiting for space.
const IDLE: Duration = Duration::from_secs(2);
/// Truncated files that are remembered.
const REFILLS_MAX: usize = 4096;
/// A truncated file may refill from the headroom until it has been idle for this long.
const REFILL_TERM: Duration = Duration::from_secs(600);

/// A refill may end this far past the old size: an edited file is often a little longer.
const REFILL_SLACK: u64 = 4096;
/// Granted bytes of one scope.
#[derive(Clone, Debug)]
pub struct Claim {
    /// File bytes.
    pub bytes: u64,
    /// Copies that each byte gets.
    pub copies: u32,
    /// Directories of the quotas that count the bytes.
    pub quotas: Vec<InodeId>,
}

/// The state of one byte quota.
#[derive(Clone, Copy, Debug)]
pub struct QuotaLeft {
    /// The quota's directory.
    pub directory: InodeId,
    /// The limit in bytes.
    pub limit: u64,
    /// Committed bytes. They exceed the limit if it was lowered later.
    pub used: u64,
}

impl QuotaLeft {
    /// Bytes between the committed usage and the limit.
    pub fn left(&self) -> u64 {
        self.limit.saturating_sub(self.used)
    }
}

/// A write that waits for space.
#[derive(Clone, Debug)]
pub struct Demand {
    /// The writing session.
    pub session: SessionId,
    /// The file.
    pub inode: InodeId,
    /// The file's scope.
    pub scope: Scope,
    /// Bytes that the file stores now.
    pub stored: u64,
    /// Length of the write.
    pub bytes: u64,
    /// The part of the write that replaces no stored bytes.
    pub growth: u64,
    /// Copies that each byte gets.
    pub copies: u32,
    /// The enclosing byte quotas.
    pub quotas: Vec<QuotaLeft>,
}

#[derive(Debug, Default)]
struct Holder {
    claims: Vec<Claim>,
    recalled: Option<Duration>,
    /// Bytes of recently deleted files, and the time of the last deletion.
    deleted: (u64, Duration),
}

/// A truncated file, whose writer has the first right to the freed bytes.
#[derive(Debug)]
struct Refill {
    stored_before: u64,
    missing: Claim,
    truncated: Duration,
    asked: Duration,
    /// The disks were short at one of its writes.
    short: bool,
    /// The quotas before the truncation. The refill may return to their usage, even above a limit.
    quotas: Vec<QuotaLeft>,
    /// Commits are exempt from quota limits until the file stores this many bytes.
    exempt_below: u64,
}

impl Refill {
    /// Whether the missing bytes are withheld from other writers. The refill must progress at
    /// 1 MB/s or wait for the disks: a rotated log that grows slowly reserves nothing.
    fn reserves(&self, now: Duration) -> bool {
        let earned = Duration::from_micros(self.stored_before.saturating_sub(self.missing.bytes));
        let term = if self.short {
            COLLECTION_MAX
        } else {
            COLLECTION_MAX.min(IDLE + earned)
        };
        now < self.asked + IDLE && now < self.truncated + term
    }
}

/// All grants of a leader.
#[derive(Debug, Default)]
pub struct Grants {
    /// The writes that wait while only headroom is left.
    pub shortage: Shortage,
    holders: BTreeMap<SessionId, Holder>,
    refills: BTreeMap<InodeId, Refill>,
    /// Committed replica bytes, by the time when heartbeats will include them.
    unreported: VecDeque<(Duration, u64)>,
    recalls: Vec<SessionId>,
    full: bool,
    short_until: Duration,
    garbage_until: Duration,
    rebalance_after: Duration,
}

impl Grants {
    /// Replaces a session's claims with those that it reports.
    pub fn report(&mut self, session: SessionId, claims: Vec<Claim>) {
        let holder = self.holders.entry(session).or_default();
        (holder.claims, holder.recalled) = (claims, None);
    }

    /// Decides on a write. `writable` gives the file bytes that the disks can take in a tier.
    pub fn decide(
        &mut self,
        demand: &Demand,
        writable: impl Fn(Tier) -> u64,
        now: Duration,
    ) -> Result<SpaceGrant, FsError> {
        let tier = self.classify(demand, now);
        let unclaimed = match self.fit_quotas(demand, now)? {
            Ok(unclaimed) => unclaimed,
            Err(why) => return Ok(SpaceGrant::Retry(why)),
        };
        let free = self.usable(writable(Tier::Growth));
        let refills = self.other_refills(demand.inode, now).filter(|r| r.short);
        let copies = u64::from(demand.copies.max(1));
        let refills = on_disks(refills.map(|refill| &refill.missing)) / copies;
        let claimed = self.replica_bytes() / copies;
        let spare = free.saturating_sub(claimed).saturating_sub(refills);
        // The share shrinks with each claim, so that many mounts do not exhaust the space.
        let shares = 4 + self.claims().count() as u64;
        let credit = (unclaimed.min(spare) / shares).min(CREDIT_MAX);
        if credit >= CREDIT_MIN.max(demand.bytes) {
            self.claim(demand, credit, credit);
            return Ok(SpaceGrant::Credit(demand.scope, credit));
        }
        let without_claims = demand
            .quotas
            .iter()
            .map(QuotaLeft::left)
            .fold(free, u64::min);
        if without_claims / 8 >= CREDIT_MIN && now >= self.rebalance_after {
            // Idle credit must not force this writer into write-through.
            self.rebalance_after = now + RECALL_AGAIN;
            self.recall(None, now);
        }
        if demand.bytes > spare {
            self.short_until = now + IDLE;
            self.recall(None, now);
            if let Some(refill) = self.refills.get_mut(&demand.inode) {
                refill.short = true;
            }
            let (room, may_return) = match tier {
                Tier::Growth => (0, demand.bytes <= free),
                _ => {
                    let room = writable(tier);
                    (room, demand.bytes <= room || now < self.garbage_until)
                }
            };
            if demand.bytes > room.saturating_sub(claimed) {
                if demand.bytes > free {
                    self.shortage.note_request(now);
                }
                let why = "the minions' disks are full; delete files or add a minion";
                let refusal = FsError::NoSpace(why.to_owned());
                if may_return {
                    return Ok(SpaceGrant::Retry(refusal));
                }
                self.full = true;
                return Err(refusal);
            }
            self.garbage_until = now + COLLECTION_MAX;
        }
        self.claim(demand, demand.bytes, demand.growth);
        Ok(SpaceGrant::WriteThrough(demand.scope))
    }

    /// Checks a write against its quotas, and returns the least unclaimed space among them.
    /// The inner error means that space may come back soon.
    fn fit_quotas(
        &mut self,
        demand: &Demand,
        now: Duration,
    ) -> Result<Result<u64, FsError>, FsError> {
        let mut unclaimed = u64::MAX;
        let stored_after = demand.stored.saturating_add(demand.growth);
        for quota in &demand.quotas {
            let QuotaLeft {
                directory,
                limit,
                used,
            } = *quota;
            let refusal = FsError::QuotaOfBytes { directory, limit };
            let refill = self
                .refills
                .get(&demand.inode)
                .filter(|r| stored_after <= r.stored_before);
            let before = refill.and_then(|r| {
                r.quotas
                    .iter()
                    .find(|q| (q.directory, q.limit) == (directory, limit))
            });
            let left = before
                .map_or(limit, |before| before.used.max(limit))
                .saturating_sub(used);
            if demand.growth > left {
                return Err(refusal);
            }
            let refills = self.other_refills(demand.inode, now).map(|r| &r.missing);
            let claimed = in_quota(self.claims().chain(refills), directory);
            if demand.growth > left.saturating_sub(claimed) {
                self.recall(Some(directory), now);
                return Ok(Err(refusal));
            }
            unclaimed = unclaimed.min(quota.left().saturating_sub(claimed));
        }
        if demand.growth > unclaimed
            && let Some(refill) = self.refills.get_mut(&demand.inode)
        {
            refill.exempt_below = stored_after;
        }
        Ok(Ok(unclaimed))
    }

    /// The stored size below which a file's commits are exempt from quota limits, if any.
    pub fn exempt_below(&self, inode: InodeId) -> Option<u64> {
        Some(self.refills.get(&inode)?.exempt_below).filter(|bytes| *bytes > 0)
    }

    /// Finds the tier of a write, and records the progress of a refill.
    fn classify(&mut self, demand: &Demand, now: Duration) -> Tier {
        if let Some(refill) = self.refills.get_mut(&demand.inode) {
            let missing = refill.stored_before.saturating_sub(demand.stored);
            if missing > 0 && (1..=missing + REFILL_SLACK).contains(&demand.growth) {
                refill.missing.bytes = missing.saturating_sub(demand.growth);
                refill.asked = now;
                return Tier::Refill;
            }
        }
        let deleted = self.holders.get(&demand.session).map(|h| h.deleted);
        let deleted = deleted.filter(|(_, at)| now < *at + COLLECTION_MAX);
        match demand.growth <= deleted.map_or(0, |(bytes, _)| bytes) {
            true => Tier::Overwrite,
            false => Tier::Growth,
        }
    }

    fn claim(&mut self, demand: &Demand, bytes: u64, growth: u64) {
        let holder = self.holders.entry(demand.session).or_default();
        holder.deleted.0 = holder.deleted.0.saturating_sub(growth);
        holder.claims.push(Claim {
            bytes,
            copies: demand.copies,
            quotas: demand.quotas.iter().map(|quota| quota.directory).collect(),
        });
    }

    fn claims(&self) -> impl Iterator<Item = &Claim> {
        self.holders.values().flat_map(|holder| &holder.claims)
    }

    /// Refills that are under way in other files.
    fn other_refills(&self, inode: InodeId, now: Duration) -> impl Iterator<Item = &Refill> {
        let others = self.refills.iter().filter(move |(of, _)| **of != inode);
        let others = others.map(|(_, refill)| refill);
        others.filter(move |r| r.reserves(now))
    }

    /// Replica bytes that are granted or committed, and that heartbeats may still report as free.
    fn replica_bytes(&self) -> u64 {
        let unreported = self.unreported.iter().map(|(_, bytes)| *bytes);
        unreported.fold(on_disks(self.claims()), u64::saturating_add)
    }

    /// Granted bytes below a quota.
    pub fn claimed_in(&self, directory: InodeId) -> u64 {
        in_quota(self.claims(), directory)
    }

    /// Whether any grant lies below a quota.
    pub fn involves_quotas(&self) -> bool {
        self.claims().any(|claim| !claim.quotas.is_empty())
    }

    /// Whether a session may have accepted writes that it has yet to commit.
    pub fn holds(&self, session: SessionId) -> bool {
        self.holders
            .get(&session)
            .is_some_and(|holder| !holder.claims.is_empty())
    }

    /// The part of `free` that new data may take.
    pub fn usable(&self, free: u64) -> u64 {
        if self.full && free < REOPEN_BYTES {
            0
        } else {
            free
        }
    }

    /// Whether a writer ran short of disk space just now.
    pub fn is_short(&self, now: Duration) -> bool {
        now < self.short_until
    }

    /// Queues a recall of the grants below a quota, or of all grants.
    pub fn recall(&mut self, quota: Option<InodeId>, now: Duration) {
        let counts = |claim: &Claim| quota.is_none_or(|quota| claim.quotas.contains(&quota));
        for (session, holder) in &mut self.holders {
            let due = holder.recalled.is_none_or(|at| now >= at + RECALL_AGAIN);
            if due && holder.claims.iter().any(counts) {
                holder.recalled = Some(now);
                self.recalls.push(*session);
            }
        }
    }

    /// Takes the sessions that must be sent a recall.
    pub fn take_recalls(&mut self) -> Vec<SessionId> {
        std::mem::take(&mut self.recalls)
    }

    /// Records committed replica bytes that heartbeats will include by `reported`.
    pub fn committed(&mut self, bytes: u64, reported: Duration) {
        match self.unreported.back_mut() {
            Some((at, sum)) if reported <= *at => *sum = sum.saturating_add(bytes),
            _ => self
                .unreported
                .push_back((reported + Duration::from_millis(100), bytes)),
        }
    }

    /// Records that a file of `stored_before` bytes is about to lose `missing`.
    pub fn truncating(
        &mut self,
        inode: InodeId,
        stored_before: u64,
        missing: Claim,
        quotas: Vec<QuotaLeft>,
        now: Duration,
    ) {
        if self.refills.len() >= REFILLS_MAX {
            let mut times: Vec<Duration> = self.refills.values().map(|r| r.asked).collect();
            let median = *times.select_nth_unstable(REFILLS_MAX / 2).1;
            self.refills.retain(|_, refill| refill.asked > median);
        }
        let refill = Refill {
            stored_before,
            missing,
            truncated: now,
            asked: now,
            short: false,
            quotas,
            exempt_below: 0,
        };
        self.refills.insert(inode, refill);
        self.shortage.note_freed(now);
        self.garbage_until = now + COLLECTION_MAX;
    }

    /// Records that a session deleted a file of `bytes`.
    pub fn deleted(&mut self, session: SessionId, inode: InodeId, bytes: u64, now: Duration) {
        self.refills.remove(&inode);
        if bytes > 0 {
            let (sum, at) = &mut self.holders.entry(session).or_default().deleted;
            let recent = if now < *at + COLLECTION_MAX { *sum } else { 0 };
            (*sum, *at) = (recent.saturating_add(bytes), now);
            self.shortage.note_freed(now);
            self.garbage_until = now + COLLECTION_MAX;
        }
    }

    /// The sessions in the ledger.
    pub fn sessions(&self) -> Vec<SessionId> {
        self.holders.keys().copied().collect()
    }

    /// Drops the grants of a session that has ended.
    pub fn end(&mut self, session: SessionId) {
        self.holders.remove(&session);
    }

    /// Expires old records. Recalls all grants if `free` file bytes no longer cover them, as after
    /// another program has filled a disk.
    pub fn tick(&mut self, free: u64, copies: u32, now: Duration) {
        self.unreported.retain(|(reported, _)| now < *reported);
        self.refills
            .retain(|_, refill| now < refill.asked + REFILL_TERM);
        self.full &= free < REOPEN_BYTES;
        if on_disks(self.claims()) / u64::from(copies.max(1)) > free {
            self.recall(None, now);
        }
    }
}

fn in_quota<'a>(claims: impl Iterator<Item = &'a Claim>, directory: InodeId) -> u64 {
    let below = claims.filter(|claim| claim.quotas.contains(&directory));
    below.map(|claim| claim.bytes).fold(0, u64::saturating_add)
}

fn on_disks<'a>(claims: impl Iterator<Item = &'a Claim>) -> u64 {
    let replicas = claims.map(|claim| claim.bytes.saturating_mul(u64::from(claim.copies)));
    replicas.fold(0, u64::saturating_add)
}
