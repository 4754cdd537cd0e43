//! The table of read and write leases, which determines the recalls that each change needs. Pure.
//!
//! A **read lease** lets a session cache an inode until a recall. A change marks its affected
//! inodes and gets the list of other holders. The caller waits for them to invalidate, applies the
//! change and removes the marks. No other session gets a lease on a marked inode, so no stale reply
//! stays cached.
//!
//! A recall ends the lease, with two exceptions:
//!
//! - A directory lease covers all names, including absent ones. Changing one name recalls only that
//!   name and the attributes.
//! - Changing only a file's attributes leaves its cached data valid, so holders stay registered for
//!   later recalls.
//!
//! A contended directory is *hot* for a while: it is not leased, so its changes need no recalls. Only its
//! permissions are.
//!
//! A session may take the **write lease** if its own change leaves it as a file's only holder.
//! Other sessions get no reply about the file until the writer has *shared*, that is, committed its
//! writes. The writer also holds a read lease. Neither ages: both last until a recall, the close or
//! the session's end. A session that uses write-behind also gets it for the inodes that it creates
//! or acquires.

mod acquire;
mod sweep;
mod withheld;

use super::holders::{Holders, SHARDS, shard_of};
use dfs_proto::{
    id::{COUNTER_BITS, InodeId, SessionId},
    name::Name,
    session::Recall,
    timing::LEASE_RECALLED_FOR,
};
use std::{
    collections::{BTreeSet, HashMap, hash_map::Entry},
    time::Duration,
};

/// Recalls of one inode, each within [`HEAT_GAP`] of the previous change, that make it hot. Slower
/// changes lose less to their recalls than readers would lose without a lease.
const HEAT_RECALLS: u8 = 4;
const HEAT_GAP: Duration = Duration::from_millis(25);
/// Every so many recalls end a directory's leases entirely, so that idle holders drop out.
const WHOLE_EVERY: u8 = 64;
/// How long a directory stays hot after its last recall, and after its last change. Mounts that
/// start a job together change a directory in a burst, and then only pass through it.
const HEAT_TIME: Duration = Duration::from_secs(2);
const HEAT_PAUSE: Duration = Duration::from_millis(250);
/// How long sessions take turns in a directory before all its names are recalled. Each kernel locks the
/// directory during its own change, so such recalls would wait for each other until the names time out.
/// The mounts use this time to expire their names between two changes.
const TURNS_SETTLE: Duration = Duration::from_millis(100);

/// The owner of changes whose reply goes to no session.
pub(super) const NO_SESSION: SessionId = SessionId(0);

/// A change's footprint on one inode.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AffectedInode {
    /// The inode.
    pub inode: InodeId,
    /// Whether it is a directory.
    pub directory: bool,
    /// The names that change in it.
    pub names: Vec<Name>,
    /// Whether the change concerns only those names, and not the directory itself.
    pub only_names: bool,
    /// Whether the bytes of the file change.
    pub content: bool,
}

/// The result of a request for read leases.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ReadLease {
    /// The reply may be cached.
    Granted,
    /// The reply may be sent but not cached.
    Denied,
    /// The reply may be stale: other sessions hold write leases on these inodes.
    Written(Vec<InodeId>),
    /// Another session's change is in progress. A caller that wants to cache data must wait.
    Changing,
}

/// A change that has begun.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Begun {
    session: SessionId,
    /// Each marked inode, its generation, and whether its leases end entirely. The generation is
    /// `None` if another session's change was in progress and may be applied after this one.
    marks: Vec<(InodeId, Option<u64>, bool)>,
    /// The marked directories whose permissions or own names may change.
    altered: Vec<InodeId>,
    /// The recalls to complete before the change is applied.
    pub recalls: Vec<(SessionId, Recall)>,
    /// Whether a pending change has recalled this session. If this change responds to that recall,
    /// it must not wait for other sessions, which may be doing the same.
    pub answers: bool,
    /// The recalled sessions that hold write leases. The change must wait for their commits.
    pub writers: Vec<SessionId>,
}

impl Begun {
    /// The inodes that the change affects.
    pub(super) fn inodes(&self) -> impl Iterator<Item = InodeId> {
        self.marks.iter().map(|(inode, ..)| *inode)
    }
}

/// The holder of a file's write lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Writer {
    /// The session.
    pub session: SessionId,
    /// Distinguishes this lease from the session's earlier ones.
    pub claim: u64,
    /// The number of the session's event that asked it to share, if any.
    pub asked: Option<u64>,
}

/// The state of an inode that is written, changing or contended.
#[derive(Debug, Default)]
struct Held {
    writer: Option<Writer>,
    /// The requests in progress that rely on the absence of a new writer.
    pins: u32,
    /// Sessions recalled by pending changes, each with its event number once the recall is sent.
    recalled_from: Vec<(SessionId, Option<u64>)>,
    /// The sessions whose changes are under way, once for each.
    changers: Vec<SessionId>,
    /// The number of those changes that may alter a directory's permissions.
    alterations: u32,
    /// Sessions that remain holders after these changes (see `withheld`).
    withholders: Vec<SessionId>,
    last_changer: Option<SessionId>,
    /// Incremented when a change begins from a different session than the previous one.
    generation: u64,
    /// A directory's changes that needed recalls: all, with wrapping, and those in quick succession.
    recalls: u8,
    quick_recalls: u8,
    recalled: Duration,
    hot_until: Duration,
    /// The last query or change by another session than the last changer.
    contended: Option<Duration>,
    /// The first and the last time that the changer changed, without a pause of [`HEAT_TIME`].
    turns: Option<(Duration, Duration)>,
}

/// The leases.
#[derive(Debug)]
pub struct Leases {
    shards: Vec<HashMap<InodeId, Held>>,
    swept: usize,
    readers: Holders,
    /// The holders of leases on only the permissions of directories.
    permitted: Holders,
    /// Names locked by pending changes, one change per name.
    names: BTreeSet<(InodeId, Name)>,
    /// The number of the last write lease.
    claimed: u64,
}

impl Leases {
    /// Creates an empty table. Write lease numbers begin with `epoch`.
    pub fn of(epoch: u64) -> Leases {
        Leases {
            shards: (0..SHARDS).map(|_| HashMap::new()).collect(),
            swept: 0,
            readers: Holders::new(),
            permitted: Holders::new(),
            names: BTreeSet::new(),
            claimed: epoch << COUNTER_BITS,
        }
    }
}

impl Held {
    fn is_idle(&self) -> bool {
        self.writer.is_none()
            && self.changers.is_empty()
            && self.pins == 0
            && self.quick_recalls == 0
    }

    /// Records the session of a change that begins.
    fn note_changer(&mut self, session: SessionId, now: Duration) {
        if self.last_changer == Some(session) {
            return;
        }
        self.generation += 1;
        self.contended = self.last_changer.replace(session).map(|_| now);
        if self.contended.is_some() {
            let recent = self.turns.filter(|(_, last)| now < *last + HEAT_TIME);
            self.turns = Some((recent.map_or(now, |(first, _)| first), now));
        }
    }

    /// Counts a change of a directory that needs recalls. Returns whether they end the leases.
    fn heat(&mut self, now: Duration) -> bool {
        self.quick_recalls = match now.saturating_sub(self.recalled) < HEAT_GAP {
            true => self.quick_recalls.saturating_add(1),
            false => 1,
        };
        self.recalls = self.recalls.wrapping_add(1);
        self.recalled = now;
        if self.quick_recalls >= HEAT_RECALLS {
            self.hot_until = now + HEAT_PAUSE;
        }
        self.recalls.is_multiple_of(WHOLE_EVERY)
    }

    /// Another session that holds the write lease.
    fn foreign_writer(&self, session: SessionId) -> Option<SessionId> {
        let writer = self.writer.map(|writer| writer.session);
        writer.filter(|writer| *writer != session)
    }

    fn is_changed_by_others(&self, session: SessionId) -> bool {
        self.changers.iter().any(|changer| *changer != session)
    }

    /// Whether a change waits for a session that has acknowledged events up to `heard`.
    fn waits_for(&self, session: SessionId, heard: u64) -> bool {
        let mut recalled = self.recalled_from.iter();
        recalled.any(|(one, number)| *one == session && number.is_none_or(|n| n > heard))
    }
}

impl Leases {
    fn shard(&mut self, inode: InodeId) -> &mut HashMap<InodeId, Held> {
        &mut self.shards[shard_of(inode)]
    }

    /// All write leases.
    pub(super) fn all_written(&self) -> impl Iterator<Item = (InodeId, SessionId)> {
        let all = self.shards.iter().flatten();
        all.filter_map(|(inode, held)| Some((*inode, held.writer.as_ref()?.session)))
    }

    fn held(&self, inode: InodeId) -> Option<&Held> {
        self.shards[shard_of(inode)].get(&inode)
    }

    /// Edits the state of an inode, and drops it once it is idle.
    fn edit(&mut self, inode: InodeId, edit: impl FnOnce(&mut Held)) {
        if let Entry::Occupied(mut held) = self.shard(inode).entry(inode) {
            edit(held.get_mut());
            if held.get().is_idle() {
                held.remove();
            }
        }
    }

    /// The number of inodes with a read lease.
    pub fn inodes(&self) -> usize {
        self.readers.inodes()
    }

    /// Grants `session` read leases on these inodes; `Granted` means on all of them. The
    /// caller must prevent the rows from changing meanwhile.
    ///
    /// A session that wants to cache data passes its last processed event as `heard`. It must then
    /// wait for other sessions' changes, except those that wait for it.
    pub fn grant(
        &mut self,
        session: SessionId,
        inodes: impl IntoIterator<Item = InodeId>,
        heard: Option<u64>,
        now: Duration,
    ) -> ReadLease {
        let mut all = self.readers.has_room(session);
        let (mut written, mut quiet) = (Vec::new(), Held::default());
        for inode in inodes {
            let held = self.shard(inode).get_mut(&inode).unwrap_or(&mut quiet);
            if held.last_changer != Some(session) {
                held.contended = Some(now);
            }
            if held.foreign_writer(session).is_some() {
                written.push(inode);
            } else if held.is_changed_by_others(session) {
                if heard.is_some_and(|heard| !held.waits_for(session, heard)) {
                    return ReadLease::Changing;
                }
                all = false;
            } else if now < held.hot_until {
                all = false;
            } else if all && written.is_empty() {
                self.readers.hold(inode, session, now);
            }
        }
        match (written.is_empty(), all) {
            (false, _) => ReadLease::Written(written),
            (true, true) => ReadLease::Granted,
            (true, false) => ReadLease::Denied,
        }
    }

    /// Whether a change of the file waits for this session, which has acknowledged events up to
    /// `heard`.
    pub fn waits_for(&mut self, session: SessionId, inode: InodeId, heard: u64) -> bool {
        let held = self.shard(inode).get(&inode);
        held.is_some_and(|held| held.waits_for(session, heard))
    }

    /// The holder of a file's write lease, unless it is `session`.
    pub fn writer(&mut self, inode: InodeId, session: SessionId) -> Option<Writer> {
        let writer = self.shard(inode).get(&inode)?.writer;
        writer.filter(|writer| writer.session != session)
    }

    /// Records the number of the event that asked this writer to share.
    pub fn asked(&mut self, inode: InodeId, claim: u64, number: u64) {
        let held = self.shard(inode).get_mut(&inode);
        let writer = held.and_then(|held| held.writer.as_mut());
        if let Some(writer) = writer.filter(|writer| writer.claim == claim) {
            writer.asked = Some(number);
        }
    }

    /// Ends a write lease after its holder has shared. The claim identifies the lease, because
    /// event numbers repeat across sessions.
    pub fn shared(&mut self, inode: InodeId, claim: u64) {
        self.edit(inode, |held| {
            _ = held.writer.take_if(|writer| writer.claim == claim)
        });
    }

    /// The sessions that hold leases on all of an inode. A writer's read lease does not age.
    fn whole_holders(&self, inode: InodeId) -> Vec<SessionId> {
        let writer = self
            .held(inode)
            .and_then(|held| held.writer)
            .map(|one| one.session);
        let readers = self.readers.of(inode).map(|(one, _)| one);
        readers
            .filter(|one| Some(*one) != writer)
            .chain(writer)
            .collect()
    }

    /// Releases a session's write leases on these files, after a close or the session's end.
    pub fn closed(&mut self, session: SessionId, inodes: &[InodeId]) {
        for inode in inodes {
            self.edit(*inode, |held| {
                _ = held.writer.take_if(|writer| writer.session == session)
            });
        }
    }

    /// Records the event number of a recall sent to a session.
    pub fn recall_sent(&mut self, inode: InodeId, session: SessionId, number: u64) {
        if let Some(held) = self.shard(inode).get_mut(&inode) {
            let unsent =
                |(one, sent): &&mut (SessionId, Option<u64>)| *one == session && sent.is_none();
            if let Some((_, sent)) = held.recalled_from.iter_mut().find(unsent) {
                *sent = Some(number);
            }
        }
    }

    /// Locks these names for a change. Returns `false` and locks none if any is taken.
    pub fn take_names(&mut self, names: &[(InodeId, Name)]) -> bool {
        let free = names.iter().all(|name| !self.names.contains(name));
        if free {
            self.names.extend(names.iter().cloned());
        }
        free
    }

    /// Unlocks names.
    pub fn give_back(&mut self, names: &[(InodeId, Name)]) {
        for name in names {
            self.names.remove(name);
        }
    }

    /// Marks the footprint of a change by `session`, and returns the recalls that it needs.
    pub fn begin(
        &mut self,
        session: SessionId,
        affected: Vec<AffectedInode>,
        now: Duration,
    ) -> Begun {
        let mut marks = Vec::with_capacity(affected.len());
        let (mut recalls, mut writers, mut answers) = (Vec::new(), Vec::new(), false);
        let altered = self.begin_alterations(&affected);
        for one in affected {
            let (inode, directory, content) = (one.inode, one.directory, one.content);
            self.release(inode, |_, granted| now > granted + LEASE_RECALLED_FOR);
            let mut others = match one.only_names {
                true => self.whole_holders(inode),
                false => self.holders(inode),
            };
            let holds = others.contains(&session);
            others.retain(|one| *one != session);
            let held = self.shard(inode).entry(inode).or_default();
            held.note_changer(session, now);
            let foreign = held.is_changed_by_others(session);
            // Another answer may have ended its lease, while the first change still waits for it.
            let is_recalled = holds || held.recalled_from.iter().any(|(one, _)| *one == session);
            answers |= foreign && content && is_recalled;
            held.changers.push(session);
            writers.extend(held.foreign_writer(session));
            let is_due = directory && !others.is_empty() && held.heat(now);
            let is_hot = now < held.hot_until;
            if is_hot {
                held.hot_until = (now + HEAT_PAUSE).min(held.recalled + HEAT_TIME);
            }
            let has_settled = (held.turns).is_none_or(|(first, _)| now >= first + TURNS_SETTLE);
            let whole = directory && has_settled && (is_due || is_hot);
            let recall = Recall {
                inode,
                names: one.names,
                whole,
                content,
                writes: None,
            };
            let writer = held.writer;
            let recall_of = |other| Recall {
                writes: writer.filter(|w| w.session == other).map(|w| w.claim),
                ..recall.clone()
            };
            held.recalled_from
                .extend(others.iter().map(|other| (*other, None)));
            recalls.extend(others.into_iter().map(|other| (other, recall_of(other))));
            let generation = (!foreign).then_some(held.generation);
            marks.push((inode, generation, whole || (!directory && content)));
        }
        Begun {
            session,
            marks,
            altered,
            recalls,
            answers,
            writers,
        }
    }

    /// Detaches a pending change from its session, which will not receive the reply. Until the
    /// change ends, that session may not cache the affected inodes either.
    ///
    /// Returns the recalls for that session. They are not awaited, so it remains a holder.
    pub fn disown(&mut self, begun: &mut Begun) -> Vec<(SessionId, Recall)> {
        let session = std::mem::replace(&mut begun.session, NO_SESSION);
        let mut recalls = Vec::new();
        for (inode, generation, _) in &mut begun.marks {
            *generation = None;
            let holds = self.holders(*inode).contains(&session);
            let Some(held) = self.shard(*inode).get_mut(inode) else {
                continue;
            };
            let mut changers = held.changers.iter_mut();
            if let Some(ours) = changers.find(|one| **one == session) {
                *ours = NO_SESSION;
            }
            held.last_changer = Some(NO_SESSION);
            held.generation += 1;
            if holds {
                let writer = held.writer.filter(|writer| writer.session == session);
                let recall = Recall {
                    inode: *inode,
                    names: Vec::new(),
                    whole: true,
                    content: true,
                    writes: writer.map(|writer| writer.claim),
                };
                held.recalled_from.push((session, None));
                recalls.push((session, recall));
            }
        }
        recalls
    }

    /// Ends a change that was applied or never will be, after its recalls have completed. `replied`
    /// says that its session gets the reply. Returns whether that reply may be cached.
    pub fn end(&mut self, begun: &Begun, replied: bool, now: Duration) -> bool {
        let session = begun.session;
        let mut all = replied;
        self.end_alterations(begun);
        for (inode, generation, whole) in &begun.marks {
            let shard = &mut self.shards[shard_of(*inode)];
            let Some(held) = shard.get_mut(inode) else {
                continue;
            };
            let ours = held.changers.iter().position(|one| *one == session);
            if let Some(ours) = ours {
                held.changers.swap_remove(ours);
            }
            if held.changers.is_empty() {
                held.recalled_from.clear();
            }
            let recalled = |one: SessionId| {
                let mut all = begun.recalls.iter();
                all.any(|(other, recall)| *other == one && recall.inode == *inode)
            };
            if begun
                .recalls
                .iter()
                .any(|(_, recall)| recall.inode == *inode)
            {
                held.recalled = now;
            }
            if *whole {
                self.readers.release(*inode, |one, _| recalled(one));
            }
            for one in &held.withholders {
                self.readers.hold(*inode, *one, now);
            }
            if held.changers.is_empty() {
                held.withholders.clear();
            }
            // A recalled writer has committed, and must claim the lease again.
            held.writer = held.writer.filter(|writer| !recalled(writer.session));
            let undisturbed = *generation == Some(held.generation) && now >= held.hot_until;
            if replied && undisturbed {
                self.readers.hold(*inode, session, now);
            }
            all &= undisturbed;
            if held.is_idle() {
                shard.remove(inode);
            }
        }
        all
    }

    /// Grants the write lease after a change by `session` with a cacheable reply, if it is the
    /// file's only holder.
    pub fn claim(&mut self, session: SessionId, inode: InodeId) -> Option<u64> {
        self.claimed += 1;
        let claim = self.claimed;
        let is_changing = self
            .held(inode)
            .is_some_and(|held| held.is_changed_by_others(session));
        let alone = !is_changing && self.holders(inode) == [session];
        if alone {
            self.shard(inode).entry(inode).or_default().writer = Some(Writer {
                session,
                claim,
                asked: None,
            });
        }
        alone.then_some(claim)
    }

    /// Grants the write lease on an inode that no session can know yet.
    pub fn claim_new(&mut self, session: SessionId, inode: InodeId, now: Duration) {
        let has_writer = self.held(inode).is_some_and(|held| held.writer.is_some());
        // A refused batch leaves its session as a holder, and may be sent again.
        if !has_writer && self.readers.of(inode).all(|(one, _)| one == session) {
            self.readers.hold(inode, session, now);
            self.claim(session, inode);
        }
    }

    /// Renews the read lease that accompanies a write lease. Returns whether `session` has one.
    pub fn renew_writer(&mut self, session: SessionId, inode: InodeId, now: Duration) -> bool {
        let writes = self.writes(session, inode);
        if writes {
            self.readers.hold(inode, session, now);
        }
        writes
    }

    /// Whether `session` holds an inode's write lease.
    pub fn writes(&self, session: SessionId, inode: InodeId) -> bool {
        let writer = self.held(inode).and_then(|held| held.writer);
        writer.is_some_and(|writer| writer.session == session)
    }

    /// Like [`Leases::claim`], but returns the session's existing write lease if it has one.
    /// Returns `None` if that lease is being recalled.
    pub fn claim_or_keep(&mut self, session: SessionId, inode: InodeId) -> Option<u64> {
        let written = self.held(inode).and_then(|held| Some((held, held.writer?)));
        match written.filter(|(_, writer)| writer.session == session) {
            Some((held, writer)) => {
                let undisturbed = writer.asked.is_none() && !held.is_changed_by_others(session);
                undisturbed.then_some(writer.claim)
            }
            None => self.claim(session, inode),
        }
    }
}

#[cfg(test)]
#[path = "leases_tests.rs"]
mod tests;
