//! Hedged reads: reads from the best replica, and also from the next if the first is late.
//!
//! The first valid reply wins, and the other requests are cancelled on the wire. A replica is late
//! beyond about its p95 latency. A budget limits hedging, so that an overloaded cluster gets little
//! extra load, and a congested link none. A minion that is silent while another one answers is bypassed
//! regardless of the budget, because a freeze is not overload. Each piece's checksum is verified once, on arrival.

use crate::{
    cache::Run,
    link::{Failure, MinionFailure, Minions, Order, Patience},
};
use dfs_host::task;
use dfs_proto::{
    block::BlockPlace, checksum::Crc32c, error::BlockError, id::MinionId, service::BlockBytes,
    timing::LINK_SILENCE,
};
use futures::{StreamExt, stream::FuturesUnordered};
use std::{sync::Arc, time::Duration};
use tokio::{
    runtime::Handle,
    time::{sleep, timeout},
};

/// The longest wait for a minion whose heartbeats the master misses, before the next replica is asked.
const MISSED_WAIT: Duration = Duration::from_millis(500);

/// The further silence after another minion has answered a ping, as a multiple of its latency.
const SILENT_ROUND_TRIPS: u32 = 16;

/// A slower ping shows that the client's own link is distant or full.
const NEAR_PING: Duration = Duration::from_millis(25);

/// After so many holders without the data, all others are asked at once. Each holder of a lost stripe
/// first tries to decode it.
const SERIAL_LOSSES_MAX: usize = 3;

/// Interval for rechecking the budget.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The ranges of a block that one request reads.
#[derive(Clone, Copy)]
pub(crate) struct Range<'a> {
    pub(crate) place: &'a BlockPlace,
    pub(crate) parts: &'a [(u32, u32)],
}

impl Range<'_> {
    fn bytes(&self) -> u32 {
        self.parts.iter().map(|(start, end)| end - start).sum()
    }
}

/// A request in flight to one replica.
#[derive(Clone, Copy)]
struct Asked {
    minion: MinionId,
    at: Duration,
    patience: Patience,
}

impl Asked {
    /// Returns the time at which the read may be hedged.
    fn late_at(&self) -> Duration {
        self.at + self.patience.late
    }
}

/// Returns a run for each part from the first replica that delivers all, or else all failures. Calls `report`
/// for each failure as it occurs.
pub(crate) async fn hedge(
    minions: &Arc<Minions>,
    range: Range<'_>,
    runtime: &Handle,
    report: impl Fn(&MinionFailure),
) -> Result<Vec<Run>, Vec<MinionFailure>> {
    minions.note_transfer(runtime);
    let offset = range.parts.first().map_or(0, |(start, _)| *start);
    let Order {
        mut replicas,
        trial,
    } = minions.order(range.place, offset, range.bytes());
    if let (Some(_), Some((start, end))) = (range.place.shape(), range.parts.first()) {
        Box::pin(minions.prefer_holder(
            range.place,
            (start.midpoint(*end), range.bytes()),
            &mut replicas,
        ))
        .await;
    }
    if let Some(minion) = trial {
        spawn_probe(minions, range, runtime, minion);
    }
    let mut untried = replicas.into_iter();
    let mut attempts = FuturesUnordered::new();
    let mut waiting: Vec<Asked> = Vec::new();
    let (mut failures, mut stake) = (Vec::new(), 0);
    loop {
        if attempts.is_empty() {
            let Some(minion) = untried.next() else {
                return Err(failures);
            };
            waiting.push(ask(minions, range, minion));
            attempts.push(attempt(minions, range, minion));
        }
        let last = *waiting.last().expect("at least one attempt is under way");
        tokio::select! {
            biased;
            Some((minion, outcome)) = attempts.next() => {
                let hedged = waiting.first().is_some_and(|first| first.minion != minion);
                waiting.retain(|asked| asked.minion != minion);
                match outcome {
                    Ok(run) => {
                        if hedged {
                            minions.won(stake);
                        }
                        lose(minions, range, &waiting);
                        return Ok(run);
                    }
                    Err(failure) => {
                        report(&failure);
                        failures.push(failure);
                        if failures.iter().filter(|one| is_final(one)).count() == SERIAL_LOSSES_MAX {
                            for minion in untried.by_ref() {
                                waiting.push(ask(minions, range, minion));
                                attempts.push(attempt(minions, range, minion));
                            }
                        }
                    }
                }
            }
            staked = lateness(minions, last, untried.as_slice()), if untried.len() > 0 => {
                stake += staked;
                if let Some(minion) = untried.next() {
                    waiting.push(ask(minions, range, minion));
                    attempts.push(attempt(minions, range, minion));
                }
            }
        }
    }
}

/// Whether a replica lacks the data or is corrupt, so that a retry there is useless.
pub(super) fn is_final(failure: &MinionFailure) -> bool {
    match &failure.failure {
        Failure::Damaged(_) => true,
        Failure::Refused(error) => matches!(
            error,
            BlockError::NotHere(_)
                | BlockError::Short { .. }
                | BlockError::Damaged { .. }
                | BlockError::Gone(_)
                | BlockError::Denied(_)
        ),
        Failure::Unreachable(_)
        | Failure::TimedOut(_)
        | Failure::TooLarge(_)
        | Failure::Lags
        | Failure::Stalled(_) => false,
    }
}

fn ask(minions: &Minions, range: Range<'_>, minion: MinionId) -> Asked {
    Asked {
        minion,
        at: minions.now(),
        patience: minions.patience(minion, range.place, range.bytes()),
    }
}

/// Records a loss for the late replicas. The rest had too little time to be judged.
fn lose(minions: &Minions, range: Range<'_>, waiting: &[Asked]) {
    let now = minions.now();
    for asked in waiting.iter().filter(|asked| asked.late_at() <= now) {
        minions.lost(asked.minion, range.bytes(), asked.at);
    }
}

/// Waits until this request should be hedged at one of the `others`. Returns the stake of that read.
async fn lateness(minions: &Minions, asked: Asked, others: &[MinionId]) -> u64 {
    let Asked {
        minion, patience, ..
    } = asked;
    let waited = || minions.now().saturating_sub(asked.at);
    sleep(patience.late.saturating_sub(waited())).await;
    let budgeted = async {
        // If no replica is known to be fast, the client's own link may be the cause.
        let may_help = patience.is_measured()
            || Box::pin(timeout(NEAR_PING, minions.first_ping(others)))
                .await
                .is_ok_and(|took| took.is_some());
        loop {
            if may_help && let Some(stake) = minions.may_ask_more(patience) {
                return stake;
            }
            // A minion with one hung disk is not silent.
            let is_stuck =
                may_help && waited() >= LINK_SILENCE && minions.is_outpaced(minion, asked.at);
            if is_stuck || waited() >= MISSED_WAIT && minions.is_missed(minion) {
                minions.passed_over(minion);
                return 0;
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    let silent = async {
        let mut limit = patience.silent - patience.late;
        loop {
            let before = minions.progress(minion);
            sleep(limit).await;
            limit = patience.silent;
            let is_silent = || minions.progress(minion) == before;
            if is_silent()
                && let Some(took) = minions.first_ping(others).await
            {
                // On a distant link, a dial or a lost packet is silent for some round trips.
                sleep(took * SILENT_ROUND_TRIPS).await;
                if is_silent() {
                    return minions.passed_over(minion);
                }
            }
        }
    };
    tokio::select! {
        biased;
        stake = budgeted => stake,
        () = Box::pin(silent) => 0,
    }
}

async fn attempt(
    minions: &Minions,
    range: Range<'_>,
    minion: MinionId,
) -> (MinionId, Result<Vec<Run>, MinionFailure>) {
    let read = minions.read(minion, range.place, range.parts, LINK_SILENCE);
    let verified = read.await.and_then(|answers| {
        let mut answers = answers.into_iter();
        let runs = range.parts.iter().map(|&(start, end)| {
            let missing = || format!("it lacks [{start}, {end})");
            verify(answers.next().ok_or_else(missing)?, start, end)
        });
        runs.collect::<Result<_, _>>().map_err(|why| MinionFailure {
            minion,
            failure: Failure::Damaged(why),
        })
    });
    (minion, verified)
}

/// Sends a background probe read. Its data is discarded, but its latency or failure is recorded.
fn spawn_probe(minions: &Arc<Minions>, range: Range<'_>, runtime: &Handle, minion: MinionId) {
    let (minions, place) = (minions.clone(), range.place.clone());
    let parts = range.parts.to_vec();
    task::spawn_on(runtime, async move {
        let range = Range {
            place: &place,
            parts: &parts,
        };
        if let (minion, Err(failure)) = attempt(&minions, range, minion).await {
            tracing::debug!(%minion, "probe read of a slow minion failed: {failure}");
        }
    });
}

/// Converts a reply into a run, if it is contiguous, covers the request and matches its checksums.
fn verify(answer: BlockBytes, start: u32, end: u32) -> Result<Run, String> {
    let BlockBytes { pieces, bytes } = answer;
    let bytes = bytes.joined();
    let begin = pieces.first().map_or(start, |p| p.block_offset);
    let (mut next, mut at) = (begin, 0);
    for piece in &pieces {
        let offset = piece.block_offset;
        let payload = bytes.get(at..at + piece.len as usize);
        let Some(payload) = payload.filter(|_| offset == next) else {
            return Err(format!("the piece at {offset} is not contiguous"));
        };
        if Crc32c::of(payload) != piece.crc {
            return Err(format!("the piece at {offset} does not match its checksum"));
        }
        next = piece.block_end();
        at += payload.len();
    }
    let run = Run::of(begin, bytes.slice(..at)).filter(|run| run.covers(start, end));
    run.ok_or_else(|| format!("it does not cover [{start}, {end})"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Settings;
    use dfs_host::{board::Board, clock::SystemClock};
    use dfs_proto::minion::{Liveness, MinionEntry};
    use tokio::time::timeout;

    #[tokio::test]
    async fn a_suspect_minion_is_bypassed_however_slow_the_link_seems() {
        let (clock, minion) = (Arc::new(SystemClock), MinionId(1));
        let (settings, waits) = (Settings::default(), Board::new(clock.clone()));
        let minions = Minions::new(&settings, clock, Arc::default(), waits, Default::default());
        let learn = |liveness| {
            minions.learn(vec![MinionEntry {
                minion,
                addresses: Vec::new(),
                host: "far".to_owned(),
                liveness,
                identity: None,
            }]);
        };
        learn(Liveness::Alive);
        let (late, silent) = (Duration::from_millis(300), Duration::from_millis(300));
        let (at, patience) = (minions.now(), Patience { late, silent });
        let asked = Asked {
            minion,
            at,
            patience,
        };
        let mut waiting = Box::pin(lateness(&minions, asked, &[]));
        assert!(timeout(MISSED_WAIT * 2, &mut waiting).await.is_err());
        learn(Liveness::Suspect);
        let bypassed = timeout(Duration::from_secs(60), waiting).await;
        assert!(bypassed.is_ok());
    }
}
