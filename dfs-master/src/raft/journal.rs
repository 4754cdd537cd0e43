//! Group commit for the log: a dedicated thread syncs while callers keep appending.
//!
//! One sync covers all entries appended since the previous one. A lone master writes its entries
//! at once, so that they survive its process. All other changes are queued as [`Job`]s for the sync
//! thread, so that a member's runtime never waits for its disk (M11).
//!
//! A failed sync stops the journal permanently, because the kernel may have dropped the unwritten
//! pages. Nothing is appended or acknowledged afterwards.

use super::{
    fault::LogError,
    log::{Log, Stored},
};
use crate::metrics::Metrics;
use dfs_host::threads::{self, Rest, Stepper};
use dfs_proto::{
    log::record::{Place, Vote},
    timing::LOG_SYNC_WAIT,
};
use parking_lot::Mutex;
use std::{
    io,
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio::{
    sync::{oneshot, watch},
    time::Instant,
};

/// Idle time before a mark is written, and between attempts to prepare a spare segment.
const REST: Duration = Duration::from_secs(1);

/// Called when a sync completes or fails.
pub(crate) type Done = Box<dyn FnOnce(io::Result<()>) + Send>;

/// When entries that are written at once must be synced.
pub(crate) enum Due {
    /// Within [`LOG_SYNC_WAIT`].
    InTime,
    /// Immediately.
    Now,
    /// Immediately, with a callback on completion.
    Notify(Done),
}

/// A change of the log. The sync thread makes these in order, and then syncs.
pub(crate) enum Job {
    /// Appends entries.
    Append(Vec<Stored>),
    /// Removes the entries after this index.
    Truncate(u64),
    /// Drops the entries up to this one.
    Purge(Place),
    /// Saves a vote after the earlier entries, which openraft then takes for synced.
    Vote(Vote),
    /// See [`Log::align`].
    Align(Place),
    /// Saves a member's vote again, which shows whether the disk works.
    Trial,
    /// Changes nothing.
    Sync,
}

impl Job {
    fn run(&self, log: &mut Log) -> Result<(), LogError> {
        match self {
            Job::Append(entries) => log.append(entries),
            Job::Truncate(after) => log.truncate_after(*after),
            Job::Purge(upto) => log.purge(*upto),
            Job::Vote(vote) => match log.save_vote(*vote) {
                // Each start has a new term. A lone master's vote binds no other, and it must start to free space.
                Err(LogError::Io { source, .. })
                    if source.kind() == io::ErrorKind::StorageFull && log.votes.is_none() =>
                {
                    Ok(())
                }
                saved => saved,
            },
            Job::Align(applied) => log.align(*applied),
            Job::Trial => match log.vote().filter(|_| log.votes.is_some()) {
                Some(vote) => log.save_vote(vote),
                None => Ok(()),
            },
            Job::Sync => Ok(()),
        }
    }
}

#[derive(Default)]
struct State {
    jobs: Vec<(Job, Option<Done>)>,
    /// The sync thread has taken jobs that are not yet in the files.
    working: bool,
    /// The last index in the files that no queued job removes.
    written: u64,
    /// Callbacks, each waiting for the sync of an index.
    pending: Vec<(u64, Done)>,
    /// The last index covered by the current or latest sync.
    covered: u64,
    /// An immediate sync was requested and has not begun.
    urgent: bool,
    /// Entries must be synced within [`LOG_SYNC_WAIT`].
    dirty: bool,
    /// Nothing was appended since the last mark.
    marked: bool,
    preparing: bool,
    /// The start of the disk work in progress, and the duration of the recent ones.
    busy_since: Option<Instant>,
    recent: Duration,
    failed: Option<String>,
    stopping: bool,
}

struct Shared {
    /// Locked before the state, and for as long as a job takes.
    log: Mutex<Log>,
    state: Mutex<State>,
    /// The sync thread. It can be unset only during that thread's first step.
    syncer: OnceLock<Stepper>,
    synced: watch::Sender<u64>,
    failure: watch::Sender<Option<String>>,
    metrics: Arc<Metrics>,
}

/// A shared handle for appending to and syncing the log. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Journal {
    shared: Arc<Shared>,
}

fn last_of(log: &Log) -> u64 {
    log.last().map_or(0, |place| place.index)
}

impl Journal {
    /// Starts the sync thread.
    pub(crate) fn start(log: Log, metrics: Arc<Metrics>) -> io::Result<Journal> {
        let last = last_of(&log);
        let state = State {
            written: last,
            covered: last,
            ..State::default()
        };
        let shared = Arc::new(Shared {
            log: Mutex::new(log),
            state: Mutex::new(state),
            syncer: OnceLock::new(),
            synced: watch::Sender::new(last),
            failure: watch::Sender::new(None),
            metrics,
        });
        let of_syncer = Arc::clone(&shared);
        let syncer = Stepper::start("log-sync", move |rested| of_syncer.step(rested))?;
        let _ = shared.syncer.set(syncer);
        Ok(Journal { shared })
    }

    /// See [`Log::room`]. It is 0 while the log is in use.
    pub(super) fn room(&self) -> u32 {
        self.shared.log.try_lock().map_or(0, |log| log.room())
    }

    /// Whether no job is unfinished, so that entries may be written at once.
    pub(crate) fn is_idle(&self) -> bool {
        let state = self.shared.state.lock();
        state.jobs.is_empty() && !state.working
    }

    /// Writes entries to an idle journal. Wakes the sync thread at most once: a second wake-up would
    /// only make it wait for the caller's lock.
    pub(crate) fn append(&self, entries: &[Stored], due: Due) -> io::Result<()> {
        let last = self.with(|log| log.append(entries).map(|()| last_of(log)))?;
        let mut state = self.shared.state.lock();
        (state.written, state.marked) = (last, false);
        let wake = match due {
            Due::InTime => !std::mem::replace(&mut state.dirty, true),
            Due::Now => state.request_sync(),
            Due::Notify(done) => {
                drop(state);
                self.when_synced(last, done);
                return Ok(());
            }
        };
        drop(state);
        if wake {
            self.shared.wake();
        }
        Ok(())
    }

    /// Queues a job. `done` is called once its effect is durable.
    pub(crate) fn queue(&self, job: Job, done: Option<Done>) -> io::Result<()> {
        let mut state = self.shared.state.lock();
        state.running()?;
        if let Job::Truncate(after) = job {
            state.written = state.written.min(after);
            self.shared
                .synced
                .send_modify(|synced| *synced = after.min(*synced));
        }
        state.jobs.push((job, done));
        let wake = state.request_sync();
        drop(state);
        if wake {
            self.shared.wake();
        }
        Ok(())
    }

    /// Queues a job, and waits until its effect and that of all earlier ones is durable.
    pub(crate) async fn complete(&self, job: Job) -> io::Result<()> {
        let (notify, completed) = oneshot::channel();
        self.queue(job, Some(Box::new(move |done| drop(notify.send(done)))))?;
        completed.await.map_err(io::Error::other)?
    }

    /// Requests a sync up to `index` and calls `done` when it completes.
    pub(crate) fn when_synced(&self, index: u64, done: Done) {
        let mut state = self.shared.state.lock();
        if *self.shared.synced.borrow() >= index {
            drop(state);
            return done(Ok(()));
        }
        if let Err(stopped) = state.running() {
            drop(state);
            return done(Err(stopped));
        }
        state.pending.push((index, done));
        // If the running sync covers the index, its completion runs the callback.
        let wake = state.covered < index && state.request_sync();
        drop(state);
        if wake {
            self.shared.wake();
        }
    }

    /// Starts a sync of everything appended, without waiting for it.
    pub(crate) fn sync_soon(&self) {
        self.shared.state.lock().request_sync();
        self.shared.wake();
    }

    /// Calls `act` with the log, in the caller's thread. An error stops the journal.
    pub(crate) fn with<T>(
        &self,
        act: impl FnOnce(&mut Log) -> Result<T, LogError>,
    ) -> io::Result<T> {
        self.shared.on(&mut self.shared.log.lock(), act)
    }

    /// Like [`Journal::with`], but waits for a running job on another thread.
    pub(crate) async fn with_free<T: Send + 'static>(
        &self,
        act: impl FnOnce(&mut Log) -> Result<T, LogError> + Send + 'static,
    ) -> io::Result<T> {
        if let Some(mut log) = self.shared.log.try_lock() {
            return self.shared.on(&mut log, act);
        }
        let journal = self.clone();
        threads::blocking(move || journal.with(act)).await?
    }

    /// The last index that can be read from the files, unless the journal has stopped.
    pub(crate) fn written(&self) -> Option<u64> {
        let state = self.shared.state.lock();
        state.failed.is_none().then_some(state.written)
    }

    /// Watches the last synced index.
    pub(crate) fn synced(&self) -> watch::Receiver<u64> {
        self.shared.synced.subscribe()
    }

    /// The recent duration of a sync, or the age of the running one if that is longer.
    pub(crate) fn sync_time(&self) -> Duration {
        let state = self.shared.state.lock();
        let running = state.busy_since.map(|since| since.elapsed());
        state.recent.max(running.unwrap_or_default())
    }

    /// Stops the journal because the state machine has failed.
    pub(crate) fn fail(&self, why: &str) {
        let mut state = self.shared.state.lock();
        if state.failed.is_none() {
            tracing::error!("the log stops: {why}");
            self.shared.stop(&mut state, why.to_owned());
        }
    }

    /// Why the journal stopped, once it has.
    pub(crate) fn failure(&self) -> watch::Receiver<Option<String>> {
        self.shared.failure.subscribe()
    }

    /// Syncs, writes a synced mark, and ends the thread.
    pub(crate) async fn stop(&self) {
        self.shared.state.lock().stopping = true;
        self.shared.wake();
        if let Some(syncer) = self.shared.syncer.get() {
            syncer.ended().await;
        }
    }
}

impl State {
    /// Returns whether the thread needs a wake-up. The sync's time counts from now, because the
    /// thread may already hang in other disk work.
    fn request_sync(&mut self) -> bool {
        self.busy_since.get_or_insert_with(Instant::now);
        !std::mem::replace(&mut self.urgent, true)
    }

    fn running(&self) -> io::Result<()> {
        let stopped = |why: &String| Err(LogError::Stopped(why.clone()).into());
        self.failed.as_ref().map_or(Ok(()), stopped)
    }

    /// Lowers an index of the files to what the queued jobs leave of it.
    fn surviving(&self, index: u64) -> u64 {
        let cuts = self.jobs.iter().filter_map(|(job, _)| match job {
            Job::Truncate(after) => Some(*after),
            _ => None,
        });
        cuts.fold(index, u64::min)
    }
}

impl Shared {
    /// Calls `act` unless the journal has stopped, and stops it on an error.
    fn on<T>(
        &self,
        log: &mut Log,
        act: impl FnOnce(&mut Log) -> Result<T, LogError>,
    ) -> io::Result<T> {
        self.state.lock().running()?;
        act(log).map_err(|error| self.fail(error))
    }

    fn fail(&self, error: LogError) -> io::Error {
        let why = error.to_string();
        tracing::error!("the log stops: {why}; restart the master once the disk is repaired");
        self.stop(&mut self.state.lock(), why);
        error.into()
    }

    fn stop(&self, state: &mut State, why: String) {
        state.failed = Some(why.clone());
        self.failure.send_replace(Some(why));
        self.wake();
    }

    fn wake(&self) {
        if let Some(syncer) = self.syncer.get() {
            syncer.ring();
        }
    }

    fn step(self: &Arc<Shared>, rested: bool) -> Rest {
        let mut state = self.state.lock();
        let ends = state.stopping || state.failed.is_some();
        let due = state.urgent || ends || (state.dirty && rested);
        if !due {
            let rest = if state.dirty { LOG_SYNC_WAIT } else { REST };
            if rested && !std::mem::replace(&mut state.marked, true) {
                state.busy_since = Some(Instant::now());
                drop(state);
                // A failure wakes the next step.
                let _ = self.on(&mut self.log.lock(), Log::mark);
                self.state.lock().busy_since = None;
            }
            return Rest::For(rest);
        }
        let stopping = state.stopping;
        (state.urgent, state.dirty) = (false, false);
        let jobs = std::mem::take(&mut state.jobs);
        state.working = !jobs.is_empty();
        state.busy_since.get_or_insert_with(Instant::now);
        drop(state);
        let synced = self.sync_after(&jobs);
        self.acknowledge(synced.ok(), jobs);
        self.prepare();
        if stopping || self.state.lock().failed.is_some() {
            self.finish();
            return Rest::Done;
        }
        Rest::Not
    }

    /// Runs the jobs, syncs everything appended so far, and returns the last index.
    fn sync_after(&self, jobs: &[(Job, Option<Done>)]) -> io::Result<u64> {
        let mut log = self.log.lock();
        for (job, _) in jobs {
            self.on(&mut log, |log| job.run(log))?;
        }
        let (last, unsynced) = (last_of(&log), log.unsynced());
        let mut state = self.state.lock();
        (state.written, state.covered) = (state.surviving(last), last);
        state.marked &= jobs.iter().all(|(job, _)| matches!(job, Job::Trial));
        state.working = false;
        drop((state, log));
        if let Some(unsynced) = unsynced {
            let since = Instant::now();
            let synced = unsynced.file.sync();
            self.metrics.log_syncs.observe(since.elapsed());
            let file = "the newest log segment";
            synced.map_err(|source| self.fail(LogError::io("sync", file, source)))?;
            self.log.lock().note_synced(unsynced.upto);
        }
        Ok(last)
    }

    /// Publishes the result of a sync, and runs the callbacks that wait for it.
    fn acknowledge(&self, synced: Option<u64>, jobs: Vec<(Job, Option<Done>)>) {
        let mut state = self.state.lock();
        if let Some(since) = state.busy_since.take() {
            state.recent = (state.recent + since.elapsed()) / 2;
        }
        if let Some(last) = synced.map(|last| state.surviving(last)) {
            let set = |synced: &mut u64| std::mem::replace(synced, last) != last;
            self.synced.send_if_modified(set);
        }
        let is_ready = |(index, _): &mut (u64, Done)| synced.is_none_or(|last| *index <= last);
        let ready: Vec<_> = state.pending.extract_if(.., is_ready).collect();
        drop(state);
        let of_jobs = jobs.into_iter().filter_map(|(_, done)| done);
        for done in ready.into_iter().map(|(_, done)| done).chain(of_jobs) {
            let failed = || io::Error::other("the log could not be synced");
            done(synced.map(drop).ok_or_else(failed));
        }
    }

    fn prepare(self: &Arc<Shared>) {
        let Some(preparation) = self.log.lock().preparation() else {
            return;
        };
        if std::mem::replace(&mut self.state.lock().preparing, true) {
            return;
        }
        let shared = Arc::clone(self);
        let begun = threads::start("log-spare", move || {
            // The space monitor reports a full disk. The log retries at the next sync.
            if let Err(error) = preparation() {
                tracing::debug!("no spare log segment: {error}");
            }
            shared.state.lock().preparing = false;
        });
        if begun.is_err() {
            self.state.lock().preparing = false;
        }
    }

    fn finish(&self) {
        let mut log = self.log.lock();
        // A failure is logged, and the next start cuts the tail.
        let _ = self.on(&mut log, |log| log.mark().and_then(|()| log.sync_all()));
        let mut state = self.state.lock();
        let why = || "the master is going down".to_owned();
        state.failed.get_or_insert_with(why);
        let jobs = std::mem::take(&mut state.jobs);
        drop((state, log));
        self.acknowledge(None, jobs);
    }
}
