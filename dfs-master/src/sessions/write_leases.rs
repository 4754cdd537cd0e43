//! Grants write leases, and recalls them when another session reads the file.
//!
//! The holder of a write lease alone knows the file's current state. It must commit before any
//! other session gets a reply about the file. A silent writer lapses.

use super::{
    claim_queues::ClaimGuard,
    leases::{AffectedInode, ReadLease, Writer},
    state::Sessions,
    table::Heard,
};
use dfs_meta::{
    namespace::lookup,
    tables::{
        rows::OpenRow,
        txn::{Rows, View as TablesView},
    },
};
use dfs_proto::{
    change::Logged,
    error::FsError,
    id::{InodeId, SessionId},
    session::Event,
    timing::{BRIEF_LEASE, TURN_AWAITED},
    view::View,
};
use std::{pin::pin, time::Duration};
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// Maximum attempts of a claim before the session must retry.
const CLAIM_ROUNDS: u32 = 8;
/// Maximum wait of a data read for a gap between writers.
const LEASED_WAIT: Duration = Duration::from_secs(1);
/// Maximum wait of a data read for other sessions' changes.
const CHANGES_WAIT: Duration = Duration::from_secs(10);
/// The response time given to a writer that was already silent. The master itself may have stalled,
/// with renewals still unread.
const NOTICE: Duration = Duration::from_secs(1);

/// Separates a reply from an accompanying value that is not sent.
fn split<T, Beside>(logged: Logged<(T, Beside)>) -> (Logged<T>, Beside) {
    let Logged {
        index,
        leased,
        writes,
        quota,
        answer: (answer, beside),
    } = logged;
    let logged = Logged {
        index,
        leased,
        writes,
        quota,
        answer,
    };
    (logged, beside)
}

impl Sessions {
    /// Reads for a session, and grants it leases on the inodes that `of` returns, if possible.
    /// Other writers of those inodes commit first.
    pub(crate) async fn read<T, Inodes: IntoIterator<Item = InodeId>>(
        &self,
        session: SessionId,
        heard: Option<u64>,
        read: impl Fn(&TablesView) -> Result<T, FsError>,
        of: impl Fn(&T) -> Inodes,
    ) -> Result<Logged<T>, FsError> {
        let until = Instant::now() + CHANGES_WAIT;
        let kept = Instant::now() + LEASED_WAIT;
        let mut shared: Vec<InodeId> = Vec::new();
        let (mut guard, mut is_last) = (None, false);
        loop {
            // An unconfirmed session may need this reply before it can invalidate, while other
            // sessions wait for that. It therefore waits only for their commits, not for their
            // invalidations.
            let may_lease = self.has_confirmed(session);
            let eased = self.change_progress.notified();
            tokio::pin!(eased);
            eased.as_mut().enable();
            let unconfirmed = self.unflushed().beside(session);
            let unconfirmed = match may_lease {
                true => unconfirmed,
                false => unconfirmed.uncommitted(self),
            };
            let mut lease = ReadLease::Denied;
            let read = |view: &TablesView| {
                let answer = read(view)?;
                let waits = unconfirmed.may_have_written(view, of(&answer))?;
                Ok((answer, waits))
            };
            let answer = self.reader.lent(read, |(answer, waits)| {
                if may_lease && !waits {
                    lease = self.grant_read_leases(session, of(answer), heard);
                } else if !waits && shared.is_empty() {
                    lease = ReadLease::Written(self.written(session, of(answer)));
                }
                lease == ReadLease::Granted
            })?;
            let (answer, waits) = split(answer);
            // The sessions awaited below may themselves be in this wait queue.
            drop(guard.take());
            if waits {
                unconfirmed.changes().await;
                continue;
            }
            match lease {
                ReadLease::Granted | ReadLease::Denied => return Ok(answer),
                ReadLease::Written(written) if written.is_empty() => return Ok(answer),
                ReadLease::Written(written) if !may_lease => {
                    self.share(session, &written).await;
                    shared = written;
                }
                // Every write that returned before this request is committed, so the reply is valid
                // despite a new writer. Continuous writers may never leave a gap. A data read still
                // tries for a lease, because other processes share its pages in the kernel.
                ReadLease::Written(written) if written.iter().all(|one| shared.contains(one)) => {
                    let Some(heard) = heard.filter(|_| !is_last) else {
                        return Ok(answer);
                    };
                    guard = self.queue_to_read(session, &written, heard, kept).await;
                    // Read once more: processes now waiting on the same pages may know of newer
                    // writes.
                    is_last = guard.is_none();
                    self.share(session, &written).await;
                }
                ReadLease::Written(written) => {
                    self.share(session, &written).await;
                    shared.extend(written);
                }
                ReadLease::Changing => {
                    let files = Vec::from_iter(of(&answer.answer));
                    let recalled = self.until_recalled(session, &files, heard.unwrap_or_default());
                    tokio::select! {
                        biased;
                        () = eased => {}
                        () = sleep_until(until) => return Ok(answer),
                        () = recalled => return Ok(answer),
                    }
                }
            }
        }
    }

    /// Queues a data read among a file's competing writers. No writer can claim the file while the
    /// guard is held.
    ///
    /// Returns `None` at `until`, or if a writer waits for this session, which may need the reply
    /// before it can invalidate.
    async fn queue_to_read(
        &self,
        session: SessionId,
        written: &[InodeId],
        heard: u64,
        until: Instant,
    ) -> Option<ClaimGuard<'_>> {
        let [inode] = written else {
            return None;
        };
        let mut guard = pin!(self.claim_queues.next(*inode));
        loop {
            let mut eased = pin!(self.change_progress.notified());
            eased.as_mut().enable();
            if self.leases.lock().waits_for(session, *inode, heard) {
                return None;
            }
            tokio::select! {
                biased;
                () = sleep_until(until) => return None,
                guard = &mut guard => return Some(guard),
                () = eased => {}
            }
        }
    }

    /// Those of `inodes` whose write lease another session holds.
    pub(crate) fn written(
        &self,
        session: SessionId,
        inodes: impl IntoIterator<Item = InodeId>,
    ) -> Vec<InodeId> {
        let mut leases = self.leases.lock();
        let has_writer = |inode: &InodeId| leases.writer(*inode, session).is_some();
        inodes.into_iter().filter(has_writer).collect()
    }

    /// Makes the writers of these files commit and release their write leases.
    pub(crate) async fn share(&self, session: SessionId, written: &[InodeId]) {
        for (inode, writer, claim, number) in self.ask_to_share(session, written) {
            tokio::select! {
                biased;
                () = self.wait_until_shared(writer, number, None) => {}
                () = self.until_shared_ahead(writer, (inode, claim)) => {}
            }
            self.leases.lock().shared(inode, claim);
        }
    }

    /// Sends `Share` to the writers. Returns each inode with its writer, its lease and the event's number.
    pub(super) fn ask_to_share(
        &self,
        session: SessionId,
        written: &[InodeId],
    ) -> Vec<(InodeId, SessionId, u64, u64)> {
        let mut pending = Vec::with_capacity(written.len());
        for inode in written {
            let writer = self.leases.lock().writer(*inode, session);
            let Some(Writer {
                session: writer,
                claim,
                asked,
            }) = writer
            else {
                continue;
            };
            let number = match asked {
                Some(number) => Some(number),
                None => {
                    let number = self
                        .table
                        .lock()
                        .send_event(writer, Event::Share(*inode, claim));
                    if let Some(number) = number {
                        self.leases.lock().asked(*inode, claim, number);
                    }
                    number
                }
            };
            match number {
                Some(number) => pending.push((*inode, writer, claim, number)),
                None => self.leases.lock().closed(writer, &[*inode]),
            }
        }
        pending
    }

    /// Waits until the session acknowledges an event or its leases expire. Returns whether it has.
    pub(super) async fn wait_until_heard(&self, session: SessionId, number: u64) -> bool {
        loop {
            let now = self.now();
            let heard = self.table.lock().heard_by_reader(session, number, now);
            // A silent session no longer uses its cache.
            let Heard::NotYet(mut change, until) = heard else {
                return matches!(heard, Heard::Yes);
            };
            // Check again after either an acknowledgement or the timeout.
            let _ = timeout(until.saturating_sub(now), change.changed()).await;
        }
    }

    /// Waits until a writer has committed and acknowledged an event. A silent writer lapses, and
    /// loses its locks on the `contested` file. A slow one is fenced.
    pub(super) async fn wait_until_shared(
        &self,
        writer: SessionId,
        number: u64,
        contested: Option<InodeId>,
    ) {
        let notice = match self.table.lock().is_brief(writer) {
            true => BRIEF_LEASE / 2,
            false => NOTICE,
        };
        let soon = self.now() + self.check_lapse(writer).map_or(Duration::ZERO, |()| notice);
        loop {
            let now = self.now();
            let (heard, late, is_dormant) = {
                let mut table = self.table.lock();
                let late = table.await_writer(writer, number, now);
                (
                    table.heard(writer, number, now),
                    late,
                    table.is_dormant(writer, now),
                )
            };
            match heard {
                Heard::Yes => return,
                Heard::NotYet(mut change, until) if now < late => {
                    let wait = until.min(late).saturating_sub(now);
                    let _ = timeout(wait, change.changed()).await;
                }
                Heard::Silent if now < soon && !is_dormant => sleep(notice / 10).await,
                Heard::Silent => {
                    let lapsed = match contested {
                        Some(file) => self.take_locks(writer, file).await,
                        None => self.lapse(writer).await,
                    };
                    if lapsed == Ok(true) {
                        return;
                    }
                    self.fence(writer).await;
                }
                Heard::NotYet(..) => self.fence(writer).await,
            }
        }
    }

    /// Returns the file's view, with the write lease unless another session intervened.
    pub(crate) async fn claim(
        &self,
        session: SessionId,
        inode: InodeId,
    ) -> Result<Logged<View>, FsError> {
        match timeout(TURN_AWAITED, self.claim_queues.next(inode)).await {
            Ok(_turn) => self.claim_next(session, inode).await,
            Err(_) => Err(FsError::Unavailable(
                "timed out waiting for earlier writers of the file".to_owned(),
            )),
        }
    }

    /// Retries the claim, because the previous writer's commit counts as an intervening change.
    async fn claim_next(
        &self,
        session: SessionId,
        inode: InodeId,
    ) -> Result<Logged<View>, FsError> {
        let mut rounds = 0;
        loop {
            let claimed = self.try_claim(session, inode).await;
            self.change_progress.notify_waiters();
            rounds += 1;
            match claimed {
                Ok(viewed) if viewed.writes.is_none() && rounds < CLAIM_ROUNDS => {}
                claimed => return claimed,
            }
        }
    }

    async fn try_claim(&self, session: SessionId, inode: InodeId) -> Result<Logged<View>, FsError> {
        self.everyone_is_confirmed().await;
        self.overtake(session, inode).await?;
        let affected = AffectedInode {
            inode,
            directory: false,
            names: Vec::new(),
            only_names: false,
            content: true,
        };
        let begun = self.begin(session, vec![affected], false).await;
        let (mut ended, mut writes) = (false, None);
        let viewed = self.reader.lent(
            |view| {
                // The next leader looks for writers among those that have the file open.
                let is_open = view.has::<OpenRow>((session, inode))?;
                Ok((lookup::view(view, inode)?, is_open))
            },
            |(_, is_open)| {
                let mut leases = self.leases.lock();
                let kept = leases.end(&begun, true, self.now());
                ended = true;
                writes = match kept && *is_open {
                    true => leases.claim(session, inode),
                    false => None,
                };
                kept
            },
        );
        if !ended {
            self.leases.lock().end(&begun, false, self.now());
        }
        let (viewed, _) = split(viewed?);
        Ok(Logged { writes, ..viewed })
    }
}
