//! Tracks in-flight and recent getattr and read requests, so that invalidations avoid racing with
//! them.
//!
//! The kernel discards an attribute reply if an invalidation arrived after the request. It
//! continues with the old size, so a reader that expects more data gets a short read, or zeros. The
//! mount therefore delays an invalidation until the kernel has applied its pending replies.
//!
//! If a reply is discarded anyway, the kernel repeats the request before it reads. The next
//! invalidation waits for that reply, so a new size is at worst one request late.
//!
//! A wait ends with the proof of a later request (see `replied`). Waits are short and bounded, so a
//! busy reader cannot starve a writer.

mod padding;
mod tails;

use super::{
    fills::Fills,
    replied::{Proof, Receiver, Threads},
};
use dfs_proto::{extent::FileRange, id::InodeId};
use parking_lot::Mutex;
use std::{collections::HashMap, sync::Arc, time::Duration};
use tails::{Shrinks, Tails};
use tokio::time::Instant;

/// Time that the calling task is assumed to need to apply a reply.
const APPLY_DELAY: Duration = Duration::from_millis(5);

/// Maximum wait for a moment without requests.
const QUIET_WAIT: Duration = Duration::from_millis(20);

/// Maximum wait for the kernel to repeat a request whose reply it discarded.
const AGAIN_WAIT: Duration = Duration::from_millis(60);

/// Number of tracked inodes at which idle records are evicted.
const INODES_MAX: usize = 1024;

/// How long after an invalidation pages may still be dropped, including written data that has not
/// reached the mount. A file's only opener has no such write, so its period is shorter.
const UNSURE: Duration = Duration::from_secs(1);
const UNSURE_ALONE: Duration = Duration::from_millis(20);

/// The kind of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Asks {
    /// Attributes.
    Attributes,
    /// A read, with the range whose pages it locks.
    Pages(FileRange),
}

/// A range whose pages the kernel has locked for a read.
#[derive(Debug)]
struct Read {
    range: FileRange,
    answered: Option<Instant>,
}

/// The time and the receiver of a reply.
#[derive(Debug, Clone, Copy)]
struct Answer(Instant, Receiver);

impl Answer {
    fn is_applied(self, threads: &Threads, now: Instant) -> bool {
        now >= self.0 + APPLY_DELAY || threads.has(self.1, Proof::Applied)
    }
}

#[derive(Debug)]
struct Activity {
    /// Requests in flight.
    under_way: u32,
    /// Reads in flight or just answered.
    reads: Vec<Read>,
    fills: Fills,
    tails: Tails,
    /// Number of attribute invalidations.
    invalidations: u64,
    /// Number of page invalidations.
    dropped: u64,
    /// A page invalidation may be running until this time.
    unsure: Option<Instant>,
    /// The page invalidation of an open reply may be pending until this time.
    opening: Option<Instant>,
    /// The last reply. Its receiver also covers the earlier ones.
    answered: Answer,
    /// The last reply to a getattr that arrived after the last invalidation.
    attributes: Option<Answer>,
    /// The receiver of an attribute reply that the kernel may have discarded, with none applied since.
    discarded: Option<Receiver>,
    /// A size that the kernel has taken since the last invalidation, or 0.
    size: u64,
}

#[derive(Debug)]
struct Table {
    inodes: HashMap<InodeId, Activity>,
    /// Table size that triggers the next eviction.
    evict_at: usize,
    /// Sequence number of the last read.
    last_read: u64,
    /// Initial page invalidation count of new records.
    dropped: u64,
}

impl Default for Table {
    fn default() -> Table {
        Table {
            inodes: HashMap::new(),
            evict_at: INODES_MAX,
            last_read: 0,
            dropped: 0,
        }
    }
}

/// Tracked requests by inode. Clones share all state.
#[derive(Debug, Clone, Default)]
pub(crate) struct RequestTracker {
    table: Arc<Mutex<Table>>,
    shrinks: Arc<Shrinks>,
    pub(super) threads: Arc<Threads>,
}

/// Marks a request as in flight until it is dropped.
#[derive(Debug)]
pub(crate) struct TrackedRequest {
    looks: RequestTracker,
    pub(super) inode: InodeId,
    asks: Asks,
    number: u64,
    invalidations: u64,
    receiver: Receiver,
}

impl TrackedRequest {
    /// Records that the kernel's size of the file is too large.
    pub(crate) fn note_shrunk(&self) {
        self.looks.shrinks.note(self.inode, self.receiver);
    }

    /// Whether an invalidation has followed the request. The kernel then takes no size from the reply.
    pub(crate) fn is_overtaken(&self) -> bool {
        let looks = self.looks.table.lock();
        let activity = looks.inodes.get(&self.inode);
        activity.is_some_and(|activity| activity.invalidations != self.invalidations)
    }
}

impl Drop for TrackedRequest {
    fn drop(&mut self) {
        if let Some(activity) = self.looks.table.lock().inodes.get_mut(&self.inode) {
            let answer = Answer(Instant::now(), self.receiver);
            activity.tails.end(self.number);
            activity.end(self.asks, self.invalidations, (&self.looks.threads, answer));
        }
    }
}

/// A write through the page cache, from its arrival until the mount has accepted its bytes.
#[derive(Debug)]
pub(crate) struct BufferedWrite {
    looks: RequestTracker,
    inode: InodeId,
}

impl BufferedWrite {
    /// Whether a read may have filled a page of `range` without the written bytes. Call this after the
    /// bytes are accepted and before the write is answered.
    pub(crate) fn raced(self, range: FileRange) -> bool {
        let mut looks = self.looks.table.lock();
        let activity = looks.inodes.get_mut(&self.inode);
        activity.is_none_or(|activity| activity.fills.take(range))
    }
}

impl Drop for BufferedWrite {
    fn drop(&mut self) {
        if let Some(activity) = self.looks.table.lock().inodes.get_mut(&self.inode) {
            activity.fills.writes -= 1;
        }
    }
}

impl Read {
    fn is_past(&self, now: Instant) -> bool {
        self.answered.is_some_and(|at| now >= at + APPLY_DELAY)
    }
}

impl Activity {
    fn new(dropped: u64, now: Instant) -> Activity {
        Activity {
            under_way: 0,
            reads: Vec::new(),
            fills: Fills::default(),
            tails: Tails::default(),
            invalidations: 0,
            dropped,
            unsure: None,
            opening: None,
            answered: Answer(
                now.checked_sub(APPLY_DELAY).unwrap_or(now),
                Receiver::default(),
            ),
            attributes: None,
            discarded: None,
            size: 0,
        }
    }

    fn begin(&mut self, asks: Asks, now: Instant) {
        self.under_way += 1;
        if let Asks::Pages(range) = asks {
            self.reads.retain(|read| !read.is_past(now));
            let answered = None;
            self.reads.push(Read { range, answered });
        }
    }

    /// Records a reply. `invalidations` is the count at the request's arrival.
    fn end(&mut self, asks: Asks, invalidations: u64, (threads, answer): (&Threads, Answer)) {
        let Answer(now, receiver) = answer;
        self.under_way -= 1;
        self.answered = match self.answered.is_applied(threads, now) {
            true => answer,
            false => Answer(
                now,
                threads.merge(self.answered.1, receiver, Proof::Applied),
            ),
        };
        match asks {
            Asks::Attributes if invalidations == self.invalidations => {
                self.attributes = Some(answer)
            }
            Asks::Attributes if self.attributes.is_none() => self.discard(threads, receiver),
            Asks::Attributes => {}
            Asks::Pages(range) => {
                let ours = |read: &&mut Read| read.range == range && read.answered.is_none();
                if let Some(read) = self.reads.iter_mut().find(ours) {
                    read.answered = Some(now);
                }
            }
        }
    }

    /// Whether a read has locked pages in `range`.
    fn holds(&self, range: FileRange, now: Instant) -> bool {
        let holds = |read: &Read| !read.is_past(now) && !read.range.overlap(range).is_empty();
        self.reads.iter().any(holds)
    }

    /// Records a page invalidation that ends by `until`. It can fall between a write's copy into
    /// the page cache and its request.
    fn drop_pages(&mut self, until: Instant) {
        self.dropped += 1;
        self.unsure = self.unsure.max(Some(until));
    }

    /// Records an invalidation that includes the attributes.
    fn invalidate(&mut self, threads: &Threads, now: Instant) {
        match self.attributes.take() {
            Some(answer) if answer.is_applied(threads, now) => self.discarded = None,
            Some(Answer(_, receiver)) => self.discard(threads, receiver),
            None => {}
        }
        self.invalidations += 1;
        self.size = 0;
    }

    fn discard(&mut self, threads: &Threads, receiver: Receiver) {
        let earlier = self.discarded.unwrap_or(receiver);
        self.discarded = Some(threads.merge(earlier, receiver, Proof::Returned));
    }

    /// Whether the record can be evicted.
    fn is_evictable(&self, threads: &Threads, now: Instant) -> bool {
        let sure = self.unsure.is_none_or(|until| now >= until);
        let begun = self.opening.is_none_or(|until| now >= until);
        let idle = self.under_way == 0 && self.fills.writes == 0;
        let is_held = || self.tails.sent.iter().any(|tail| tail.may_be_held(threads));
        sure && begun && idle && now >= self.answered.0 + AGAIN_WAIT && !is_held()
    }

    /// Whether an invalidation that has been delayed for `waited` may proceed.
    fn is_ready(&self, threads: &Threads, now: Instant, waited: Duration) -> bool {
        let is_applied = |answer: Answer| answer.is_applied(threads, now);
        // A thread that has returned repeats no request.
        match self
            .discarded
            .filter(|one| !threads.has(*one, Proof::Returned))
        {
            Some(_) => self.attributes.is_some_and(is_applied) || waited >= AGAIN_WAIT,
            None => self.under_way == 0 && is_applied(self.answered) || waited >= QUIET_WAIT,
        }
    }
}

impl RequestTracker {
    /// Starts tracking a request.
    pub(crate) fn begin(&self, inode: InodeId, asks: Asks) -> TrackedRequest {
        let mut looks = self.table.lock();
        looks.last_read += 1;
        let number = looks.last_read;
        let activity = self.entry(&mut looks, inode);
        activity.begin(asks, Instant::now());
        if let Asks::Pages(range) = asks {
            activity.fills.record(number, range);
            activity.tails.begin(&self.threads, number, range);
        }
        let invalidations = activity.invalidations;
        drop(looks);
        let looks = self.clone();
        TrackedRequest {
            looks,
            inode,
            asks,
            number,
            invalidations,
            receiver: self.threads.caller(),
        }
    }

    /// Registers a write through the page cache.
    pub(crate) fn buffered_write(&self, inode: InodeId) -> BufferedWrite {
        self.entry(&mut self.table.lock(), inode).fills.writes += 1;
        let looks = self.clone();
        BufferedWrite { looks, inode }
    }

    /// Reads or edits the size that the kernel is known to have.
    pub(super) fn with_size<T>(&self, inode: InodeId, visit: impl FnOnce(&mut u64) -> T) -> T {
        visit(&mut self.entry(&mut self.table.lock(), inode).size)
    }

    /// The sequence number of the last read of any file.
    pub(crate) fn last_read(&self) -> u64 {
        self.table.lock().last_read
    }

    /// Notes that the reads up to `number` inside `range` cannot have left a stale page.
    pub(crate) fn discard_reads(&self, inode: InodeId, number: u64, range: FileRange) {
        if let Some(activity) = self.table.lock().inodes.get_mut(&inode) {
            activity.fills.discard(number, range);
            activity.tails.discard(&self.threads, number, range);
        }
    }

    /// Notes that no read so far can race with a write.
    pub(crate) fn discard_fills(&self, inode: InodeId, range: FileRange) {
        if let Some(activity) = self.table.lock().inodes.get_mut(&inode) {
            activity.fills.discard(u64::MAX, range);
        }
    }

    /// Returns an inode's page invalidation count, unless an invalidation may still be running.
    /// Invalidations by writes are not counted, because no write runs beside one through the page cache.
    pub(crate) fn pages_dropped(&self, inode: InodeId) -> Option<u64> {
        let mut looks = self.table.lock();
        let activity = self.entry(&mut looks, inode);
        let sure = activity.unsure.is_none_or(|until| Instant::now() >= until);
        sure.then_some(activity.dropped)
    }

    /// Records a page invalidation.
    pub(crate) fn drops(&self, inode: InodeId) {
        let mut looks = self.table.lock();
        let activity = self.entry(&mut looks, inode);
        activity.drop_pages(Instant::now() + UNSURE);
    }

    /// Records that the kernel drops all pages on open. `alone` means that no other handle is open.
    pub(crate) fn opens(&self, inode: InodeId, alone: bool) {
        let mut looks = self.table.lock();
        let activity = self.entry(&mut looks, inode);
        let wait = if alone { UNSURE_ALONE } else { UNSURE };
        activity.drop_pages(Instant::now() + wait);
    }

    /// Records that an open reply is about to invalidate all pages.
    pub(crate) fn begins_anew(&self, inode: InodeId) {
        let mut looks = self.table.lock();
        self.entry(&mut looks, inode).opening = Some(Instant::now() + UNSURE);
    }

    /// Records that the open's page invalidation is complete.
    pub(crate) fn note_begun(&self, inode: InodeId) {
        if let Some(activity) = self.table.lock().inodes.get_mut(&inode) {
            activity.opening = None;
        }
    }

    /// Whether an open's page invalidation may still be pending.
    pub(crate) fn is_opening(&self, inode: InodeId) -> bool {
        let looks = self.table.lock();
        let until = looks
            .inodes
            .get(&inode)
            .and_then(|activity| activity.opening);
        until.is_some_and(|until| Instant::now() < until)
    }

    fn entry<'a>(&self, looks: &'a mut Table, inode: InodeId) -> &'a mut Activity {
        let now = Instant::now();
        if looks.inodes.len() >= looks.evict_at && !looks.inodes.contains_key(&inode) {
            looks
                .inodes
                .retain(|_, activity| !activity.is_evictable(&self.threads, now));
            looks.evict_at = INODES_MAX.max(looks.inodes.len() * 2);
            // A recreated record must not repeat an earlier count, which would hide invalidations.
            looks.dropped += 1 << 32;
        }
        let dropped = looks.dropped;
        let entry = looks.inodes.entry(inode);
        entry.or_insert_with(|| Activity::new(dropped, now))
    }

    /// Whether a read has locked pages in `range`.
    pub(crate) fn holds(&self, inode: InodeId, range: FileRange) -> bool {
        let looks = self.table.lock();
        let activity = looks.inodes.get(&inode);
        activity.is_some_and(|activity| activity.holds(range, Instant::now()))
    }

    /// Waits until an invalidation of `inode` may proceed.
    pub(crate) async fn settle(&self, inode: InodeId) {
        let since = Instant::now();
        let is_ready = |activity: &Activity| {
            let now = Instant::now();
            activity.is_ready(&self.threads, now, now - since)
        };
        let is_done = || {
            let is_quiet = self.table.lock().inodes.get(&inode).is_none_or(is_ready);
            is_quiet && self.shrinks.is_ready(inode, &self.threads, since.elapsed())
        };
        self.threads.until(is_done).await;
    }

    /// Records an invalidation that includes the inode's attributes.
    pub(crate) fn note_invalidation(&self, inode: InodeId) {
        if let Some(activity) = self.table.lock().inodes.get_mut(&inode) {
            activity.invalidate(&self.threads, Instant::now());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::LazyLock;

    /// Threads that send no further request.
    static IDLE: LazyLock<Threads> = LazyLock::new(Threads::default);

    fn unproven(now: Instant) -> (&'static Threads, Answer) {
        (&IDLE, Answer(now, IDLE.receiver(7)))
    }

    /// Returns a record with one request in flight.
    fn asked(now: Instant) -> Activity {
        Activity {
            under_way: 1,
            ..Activity::new(0, now)
        }
    }

    #[test]
    fn invalidation_waits_a_bounded_time_for_a_reply_to_apply() {
        let start = Instant::now();
        let mut activity = asked(start);
        let bytes = Asks::Pages(FileRange::of(0, 1));
        let soon = start + APPLY_DELAY;
        assert!(!activity.is_ready(&IDLE, soon, APPLY_DELAY));
        assert!(activity.is_ready(&IDLE, start + QUIET_WAIT, QUIET_WAIT));
        activity.end(bytes, 0, unproven(soon));
        assert!(
            !activity.is_ready(&IDLE, soon, APPLY_DELAY),
            "the reply is not applied yet"
        );
        assert!(activity.is_ready(&IDLE, soon + APPLY_DELAY, APPLY_DELAY * 2));
    }

    #[test]
    fn invalidation_waits_for_the_retry_of_a_discarded_reply() {
        let start = Instant::now();
        for under_way in [true, false] {
            let mut activity = asked(start);
            if under_way {
                activity.invalidate(&IDLE, start);
                activity.end(Asks::Attributes, 0, unproven(start + APPLY_DELAY));
            } else {
                activity.end(Asks::Attributes, 0, unproven(start));
                activity.invalidate(&IDLE, start);
            }
            let later = start + QUIET_WAIT;
            assert!(
                !activity.is_ready(&IDLE, later, QUIET_WAIT),
                "a retry is due"
            );
            assert!(activity.is_ready(&IDLE, later, AGAIN_WAIT), "no retry came");
            activity.under_way += 1;
            activity.end(Asks::Attributes, 1, unproven(later));
            assert!(!activity.is_ready(&IDLE, later, QUIET_WAIT));
            let applied = later + APPLY_DELAY;
            assert!(activity.is_ready(&IDLE, applied, QUIET_WAIT));
            activity.invalidate(&IDLE, applied);
            assert!(activity.is_ready(&IDLE, applied, Duration::ZERO));
        }
    }

    #[test]
    fn later_requests_of_all_receivers_end_the_wait() {
        let (threads, now) = (Threads::default(), Instant::now());
        let answer = |thread| (&threads, Answer(now, threads.receiver(thread)));
        let mut activity = asked(now);
        activity.end(Asks::Attributes, 0, answer(7));
        activity.invalidate(&threads, now);
        threads.note(7, Proof::Applied);
        assert!(
            !activity.is_ready(&threads, now, Duration::ZERO),
            "a retry may follow"
        );
        threads.note(7, Proof::Returned);
        assert!(activity.is_ready(&threads, now, Duration::ZERO));
        for thread in [7, 8] {
            activity.under_way += 1;
            activity.end(Asks::Attributes, 1, answer(thread));
        }
        threads.note(8, Proof::Returned);
        assert!(
            !activity.is_ready(&threads, now, Duration::ZERO),
            "thread 7 is silent"
        );
    }

    #[test]
    fn idle_records_are_evicted() {
        let looks = RequestTracker::default();
        for inode in 0..5000 {
            drop(looks.begin(InodeId(inode), Asks::Attributes));
            for activity in looks.table.lock().inodes.values_mut() {
                activity.answered.0 -= AGAIN_WAIT * 2;
            }
        }
        let before = looks.pages_dropped(InodeId(0));
        assert!(before > Some(0), "the record was evicted");
        assert!(looks.table.lock().inodes.len() <= INODES_MAX);
    }

    #[test]
    fn a_read_holds_its_pages_until_the_reply_is_applied() {
        let start = Instant::now();
        let mut activity = Activity::new(0, start);
        let of = |start, len| FileRange::of(start, len);
        activity.begin(Asks::Pages(of(0, 4096)), start);
        activity.begin(Asks::Pages(of(0, 4096)), start);
        activity.begin(Asks::Attributes, start);
        assert!(activity.holds(of(100, 1), start) && !activity.holds(of(4096, 1), start));
        activity.end(Asks::Pages(of(0, 4096)), 0, unproven(start));
        let applied = start + APPLY_DELAY;
        assert!(activity.holds(of(100, 1), applied), "the second read");
        activity.end(Asks::Pages(of(0, 4096)), 0, unproven(applied));
        assert!(activity.holds(of(100, 1), applied));
        assert!(!activity.holds(of(100, 1), applied + APPLY_DELAY));
    }

    #[test]
    fn the_count_is_unknown_while_an_invalidation_may_run() {
        let looks = RequestTracker::default();
        let inode = InodeId(7);
        let first = looks.pages_dropped(inode);
        assert!(first.is_some());
        looks.opens(inode, true);
        assert_eq!(looks.pages_dropped(inode), None);
        looks
            .table
            .lock()
            .inodes
            .get_mut(&inode)
            .expect("known")
            .unsure = Some(Instant::now());
        let second = looks.pages_dropped(inode);
        assert!(second > first);
        looks.drops(inode);
        assert_eq!(
            looks.pages_dropped(inode),
            None,
            "the invalidation may still be running"
        );
    }
}
