//! Gives each request thread its role after a reply: read the next request, poll for it, or park.
//!
//! The *lead* is the one thread that is not parked. The others return once it stops finishing
//! requests. A slow request therefore delays other programs by at most twice [`STALL`].

use super::streak::{self, Budget, Follower, Streak};
use crate::metrics::Request;
use dfs_host::{board::Board, clock::Clock};
use nix::unistd::{Pid, gettid};
use parking_lot::{Condvar, Mutex, MutexGuard};
use std::{
    fmt, io,
    os::fd::{AsFd, OwnedFd},
    sync::{Arc, OnceLock},
    thread,
    time::Duration,
};

/// A streak ends after this time without a finished request.
const STALL: Duration = Duration::from_millis(4);

/// The interval between checks of the caller's processor.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(2);

thread_local! {
    static THREAD: Pid = gettid();
}

#[derive(Debug, Default)]
struct State {
    streak: Streak,
    /// The thread that serves the streak, once all others are parked.
    lead: Option<Pid>,
    parked: u16,
    /// Counts the finished requests.
    finished: u64,
    budget: Budget,
    is_stopped: bool,
    /// Whether threads must stop after their request, and how many have.
    is_halting: bool,
    halted: u16,
}

/// The roles of a mount's request threads.
pub(crate) struct Handoff {
    threads: u16,
    clock: Arc<dyn Clock>,
    /// The requests that wait for the cluster.
    pending: Arc<Board<Request>>,
    device: OnceLock<OwnedFd>,
    state: Mutex<State>,
    streak_ended: Condvar,
    lead_chosen: Condvar,
    /// Each clone prevents streaks.
    pauses: Arc<()>,
}

impl fmt::Debug for Handoff {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Handoff({} threads)", self.threads)
    }
}

/// A request in progress. Drop it after the reply, with no lock held, because the thread may wait.
#[must_use]
pub(crate) struct Turn<'a> {
    handoff: &'a Handoff,
    caller: u32,
    /// The number of waits for the cluster before this request.
    waits: u64,
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let has_waited = self.handoff.pending.written() != self.waits;
        self.handoff.finish(self.caller, has_waited);
    }
}

impl Handoff {
    /// Creates the roles of `threads` request threads.
    pub(crate) fn new(
        threads: u16,
        clock: Arc<dyn Clock>,
        pending: Arc<Board<Request>>,
    ) -> Arc<Handoff> {
        Arc::new(Handoff {
            threads,
            clock,
            pending,
            device: OnceLock::new(),
            state: Mutex::default(),
            streak_ended: Condvar::new(),
            lead_chosen: Condvar::new(),
            pauses: Arc::default(),
        })
    }

    /// Starts to poll `device` and to follow callers, until [`Handoff::stop`].
    pub(crate) fn start(self: &Arc<Self>, device: impl AsFd) -> io::Result<()> {
        let device = device.as_fd().try_clone_to_owned()?;
        self.device.get_or_init(|| device);
        let handoff = self.clone();
        let thread = thread::Builder::new().name("fuse-follow".to_owned());
        thread.spawn(move || handoff.follow_callers()).map(drop)
    }

    /// Ends the thread that follows callers.
    pub(crate) fn stop(&self) {
        self.state.lock().is_stopped = true;
        self.lead_chosen.notify_all();
    }

    /// Begins a request of thread `caller`.
    pub(crate) fn turn(&self, caller: u32) -> Turn<'_> {
        Turn {
            handoff: self,
            caller,
            waits: self.pending.written(),
        }
    }

    /// Ends a streak before work that gains from running beside its caller, such as read-ahead.
    pub(crate) fn use_all_threads(&self) {
        self.end_streak(&mut self.state.lock());
    }

    /// Makes all threads sleep on the device between requests, until the result is dropped.
    pub(crate) fn pause(&self) -> Arc<()> {
        let pause = self.pauses.clone();
        self.use_all_threads();
        pause
    }

    /// Makes each thread stop after its next request, or lets all continue.
    pub(crate) fn set_halting(&self, is_halting: bool) {
        let mut state = self.state.lock();
        state.is_halting = is_halting;
        self.end_streak(&mut state);
    }

    /// The number of threads that may still read a request.
    pub(crate) fn running(&self) -> u16 {
        self.threads - self.state.lock().halted
    }

    fn end_streak(&self, state: &mut State) {
        (state.streak, state.lead) = (Streak::default(), None);
        self.streak_ended.notify_all();
    }

    fn finish(&self, caller: u32, has_waited: bool) {
        let mut state = self.state.lock();
        state.halted += 1;
        self.streak_ended
            .wait_while(&mut state, |state| state.is_halting);
        state.halted -= 1;
        let had_streak = state.streak.caller().is_some();
        state.finished += 1;
        if Arc::strong_count(&self.pauses) == 1 {
            state.streak.note(caller, has_waited);
        }
        if state.streak.caller().is_none() {
            if had_streak {
                self.end_streak(&mut state);
            }
        } else if state.parked + 1 < self.threads {
            self.park(state);
        } else {
            self.lead(state, has_waited);
        }
    }

    fn park(&self, mut state: MutexGuard<'_, State>) {
        state.parked += 1;
        while state.streak.caller().is_some() {
            let before = state.finished;
            let waited = self.streak_ended.wait_for(&mut state, STALL);
            if waited.timed_out() && state.finished == before {
                self.end_streak(&mut state);
            }
        }
        state.parked -= 1;
    }

    fn lead(&self, mut state: MutexGuard<'_, State>, has_waited: bool) {
        if state.lead.replace(THREAD.with(|id| *id)).is_none() {
            self.lead_chosen.notify_one();
        }
        let now = self.clock.monotonic();
        // A caller that waits for the cluster sends no request soon.
        let may_spin = !has_waited && state.budget.allows(now);
        drop(state);
        if let Some(device) = self.device.get().filter(|_| may_spin) {
            let wasted = streak::until_request(device.as_fd(), &*self.clock);
            if !wasted.is_zero() {
                self.state.lock().budget.spend(wasted, now);
            }
        }
    }

    fn follow_callers(&self) {
        let (mut state, mut follower) = (self.state.lock(), None::<Follower>);
        while !state.is_stopped {
            let Some((lead, caller)) = state.lead.zip(state.streak.caller()) else {
                match follower.take() {
                    Some(pinned) => MutexGuard::unlocked(&mut state, || drop(pinned)),
                    None => self.lead_chosen.wait(&mut state),
                }
                continue;
            };
            let before = state.finished;
            MutexGuard::unlocked(&mut state, || {
                follower.take_if(|follower| follower.thread != lead);
                let follower = follower.get_or_insert_with(|| Follower::new(lead));
                follower.follow(caller);
            });
            self.lead_chosen.wait_for(&mut state, FOLLOW_INTERVAL);
            if state.finished == before {
                state.lead = None;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{super::streak::REQUESTS_MIN, *};
    use dfs_host::clock::SystemClock;
    use std::sync::mpsc;

    const CALLER: u32 = 7;

    fn handoff(threads: u16) -> Arc<Handoff> {
        let clock = Arc::new(SystemClock);
        Handoff::new(threads, clock.clone(), Board::new(clock))
    }

    /// Serves enough requests to start a streak, and returns whether one is on afterwards.
    fn has_streak_after_requests(handoff: &Handoff) -> bool {
        (0..REQUESTS_MIN).for_each(|_| drop(handoff.turn(CALLER)));
        handoff.state.lock().streak.caller().is_some()
    }

    #[test]
    fn a_parked_thread_returns_when_the_lead_finishes_nothing() {
        let (handoff, (sender, returned)) = (handoff(2), mpsc::sync_channel(1));
        thread::spawn(move || sender.send(has_streak_after_requests(&handoff)));
        assert_eq!(returned.recv_timeout(Duration::from_secs(20)), Ok(false));
    }

    #[test]
    fn a_pause_ends_the_streak_and_prevents_the_next() {
        let handoff = handoff(1);
        assert!(has_streak_after_requests(&handoff));
        let pause = handoff.pause();
        assert_eq!(handoff.state.lock().lead, None);
        assert!(!has_streak_after_requests(&handoff));
        drop(pause);
        assert!(has_streak_after_requests(&handoff));
    }
}
