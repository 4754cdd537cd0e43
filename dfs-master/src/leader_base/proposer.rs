//! Batches proposed commands into log entries (group commit).
//!
//! One task timestamps commands in log order, so only a wrong clock makes them decrease. While
//! earlier entries are in flight, new commands collect in the next entry and share one submission
//! and one sync.

use crate::{
    metrics::Metrics,
    paged,
    raft::{GroupError, Term},
};
use dfs_host::{clock::Clock, paging, task};
use dfs_meta::{
    command::{Act, Command, Outcome},
    reader::Reader,
};
use dfs_proto::{error::FsError, time::Timestamp};
use parking_lot::Mutex;
use std::{sync::Arc, time::Duration};
use tokio::{
    sync::{Semaphore, mpsc, oneshot},
    time::timeout,
};

/// Maximum commands in one entry.
const ENTRY_COMMANDS_MAX: usize = 512;
/// Maximum queued commands; further callers block.
const WAITING_MAX: usize = 8192;
/// Maximum entries in flight; more would only shrink the batches.
const ENTRIES_MAX: usize = 8;
/// Maximum wait for an outcome or a queue slot.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);

/// A proposal's log index and outcome.
pub type Proposed = Result<(u64, Outcome), FsError>;

struct Waiting {
    act: Act,
    answer: oneshot::Sender<Proposed>,
}

/// A proposed act that is queued or already logged.
pub struct Proposal {
    outcome: oneshot::Receiver<Proposed>,
    /// The queue for the further steps of a large act.
    waiting: mpsc::WeakSender<Waiting>,
    reader: Reader,
}

impl Proposal {
    /// Waits for the outcome without a deadline, because guards must be held while the act may
    /// still be applied. An error means that the log and this leader have stopped, and the outcome
    /// is unknown.
    pub async fn outcome(self) -> Proposed {
        self.last_outcome(None).await
    }

    /// Proposes the act's further steps, each behind the commands that have arrived meanwhile (N14).
    async fn last_outcome(mut self, step_timeout: Option<Duration>) -> Proposed {
        let stopped = || unavailable("the log has stopped");
        loop {
            let outcome = match step_timeout {
                Some(wait) => timeout(wait, self.outcome)
                    .await
                    .map_err(|_| unavailable("logging the change timed out"))?,
                None => self.outcome.await,
            };
            let act = match outcome.map_err(|_| stopped())?? {
                (_, Outcome::Unfinished(act)) if paging::is_active() || self.reader.is_large() => {
                    paged::rehearsed(&self.reader, Timestamp::EPOCH, *act).await?
                }
                (_, Outcome::Unfinished(act)) => *act,
                last => return Ok(last),
            };
            let answer;
            (answer, self.outcome) = oneshot::channel();
            let waiting = self.waiting.upgrade().ok_or_else(stopped)?;
            waiting
                .send(Waiting { act, answer })
                .await
                .map_err(|_| stopped())?;
        }
    }
}

/// The clock for command timestamps. If the wall clock is set back by up to two hours, this one
/// runs at half speed until they meet, so delays still expire. It follows a larger step at once.
#[derive(Debug, Default)]
struct CommandClock {
    latest: Timestamp,
    at: Duration,
}

impl CommandClock {
    fn now(&mut self, wall: Timestamp, monotonic: Duration) -> Timestamp {
        let gone = monotonic.saturating_sub(self.at) / 2;
        let gone = i128::try_from(gone.as_nanos()).unwrap_or(0);
        self.latest = wall.max(Timestamp::from_nanos(self.latest.as_nanos() + gone));
        if self.latest.is_far_after(wall) {
            self.latest = wall;
        }
        self.at = monotonic;
        self.latest
    }
}

/// A handle for submitting proposals. Cheap to clone.
#[derive(Clone)]
pub struct Proposer {
    waiting: mpsc::Sender<Waiting>,
    reader: Reader,
    clock: Arc<dyn Clock>,
    time: Arc<Mutex<CommandClock>>,
}

fn unavailable(why: &str) -> FsError {
    FsError::Unavailable(why.to_owned())
}

impl Proposer {
    /// Starts the task; it ends with the term. Command time continues from `latest` (M12).
    pub fn start(
        term: Arc<Term>,
        reader: Reader,
        clock: Arc<dyn Clock>,
        metrics: Arc<Metrics>,
        latest: Timestamp,
    ) -> Proposer {
        let (waiting, proposals) = mpsc::channel(WAITING_MAX);
        let time = Arc::new(Mutex::new(CommandClock {
            latest,
            at: clock.monotonic(),
        }));
        let proposer = Proposer {
            waiting,
            reader,
            clock,
            time,
        };
        let time = (Arc::clone(&proposer.clock), Arc::clone(&proposer.time));
        let ended = term.ended.clone();
        task::spawn(ended.run_until_cancelled_owned(pack(term, time, metrics, proposals)));
        proposer
    }

    /// The time that a command would have now.
    pub fn now(&self) -> Timestamp {
        now(&*self.clock, &self.time)
    }

    /// The number of acts that wait to enter the log.
    pub fn queued(&self) -> usize {
        WAITING_MAX - self.waiting.capacity()
    }

    /// Queues an act for the log. After an error the act will never be applied.
    pub async fn submit(&self, act: Act) -> Result<Proposal, FsError> {
        let (answer, outcome) = oneshot::channel();
        let place = timeout(ANSWER_TIMEOUT, self.waiting.reserve()).await;
        let place = place.map_err(|_| unavailable("the master's log queue is full"))?;
        let place = place.map_err(|_| unavailable("the master is going down"))?;
        place.send(Waiting { act, answer });
        let waiting = self.waiting.downgrade();
        Ok(Proposal {
            outcome,
            waiting,
            reader: self.reader.clone(),
        })
    }

    /// Logs and applies an act, and returns its outcome. After a timeout the act may still be
    /// applied.
    pub async fn propose(&self, act: Act) -> Proposed {
        self.submit(act)
            .await?
            .last_outcome(Some(ANSWER_TIMEOUT))
            .await
    }
}

fn now(clock: &dyn Clock, time: &Mutex<CommandClock>) -> Timestamp {
    time.lock().now(clock.wall(), clock.monotonic())
}

async fn pack(
    term: Arc<Term>,
    (clock, time): (Arc<dyn Clock>, Arc<Mutex<CommandClock>>),
    metrics: Arc<Metrics>,
    mut proposals: mpsc::Receiver<Waiting>,
) {
    let in_flight = Arc::new(Semaphore::new(ENTRIES_MAX));
    let mut batch = Vec::with_capacity(ENTRY_COMMANDS_MAX);
    loop {
        let Ok(permit) = Arc::clone(&in_flight).acquire_owned().await else {
            return;
        };
        if proposals.recv_many(&mut batch, ENTRY_COMMANDS_MAX).await == 0 {
            return;
        }
        let moment = now(&*clock, &time);
        Metrics::add(&metrics.commands, batch.len());
        let mut answers = Vec::with_capacity(batch.len());
        let mut commands = Vec::with_capacity(batch.len());
        for Waiting { act, answer } in batch.drain(..) {
            commands.push(Command { now: moment, act });
            answers.push(answer);
        }
        let answered = move |result: Result<(u64, Vec<Outcome>), GroupError>| {
            drop(permit);
            send_outcomes(answers, result);
        };
        term.submit(commands, Box::new(answered)).await;
    }
}

fn send_outcomes(
    answers: Vec<oneshot::Sender<Proposed>>,
    result: Result<(u64, Vec<Outcome>), GroupError>,
) {
    match result {
        Ok((index, outcomes)) => {
            for (answer, outcome) in answers.into_iter().zip(outcomes) {
                // The caller may have stopped waiting.
                let _ = answer.send(Ok((index, outcome)));
            }
        }
        Err(error) => {
            let why = error.to_string();
            for answer in answers {
                let _ = answer.send(Err(unavailable(&why)));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_host::clock::SystemClock;
    use dfs_meta::apply::{Machine, Settings, Storage};
    use dfs_proto::id::SessionId;

    fn act() -> Act {
        let session = SessionId(1);
        Act::EndSession { session }
    }

    #[tokio::test]
    async fn an_act_that_was_not_queued_is_never_applied() {
        let machine = Machine::open(&Storage::Memory(Arc::default()), Settings::default()).unwrap();
        let (waiting, mut proposals) = mpsc::channel(1);
        let proposer = Proposer {
            waiting,
            reader: machine.reader(),
            clock: Arc::new(SystemClock),
            time: Arc::default(),
        };
        let first = proposer.submit(act()).await.expect("a slot is free");
        let mut second = Box::pin(proposer.submit(act()));
        assert!(
            futures::poll!(&mut second).is_pending(),
            "the queue is full"
        );
        drop(second);
        let Waiting { answer, .. } = proposals.recv().await.expect("the first");
        assert!(proposals.try_recv().is_err(), "and nothing else");
        drop((answer, proposals));
        assert!(first.outcome().await.is_err(), "the log has stopped");
        assert!(proposer.submit(act()).await.is_err());
    }

    #[test]
    fn command_time_advances_after_the_clock_is_set_back() {
        let at = |seconds| Timestamp { seconds, nanos: 0 };
        let mut time = CommandClock::default();
        let mut now = |wall, monotonic| time.now(at(wall), Duration::from_secs(monotonic));
        assert_eq!(now(1000, 5), at(1000));
        assert_eq!(now(1600, 6), at(1600), "set forward");
        assert_eq!(
            now(1002, 7),
            Timestamp::from_nanos(1_600_500_000_000),
            "and back"
        );
        assert_eq!(now(1022, 27), Timestamp::from_nanos(1_610_500_000_000));
        assert_eq!(now(3000, 28), at(3000));
        assert_eq!(now(90_000, 29), at(90_000));
        assert_eq!(now(3002, 30), at(3002), "a time far ahead binds nothing");
    }
}
