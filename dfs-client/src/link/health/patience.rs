//! Derives the delays of hedged reads from the replicas' latencies.

use std::time::Duration;

/// Minimum hedge delay. Shorter delays are normal on a busy machine.
const PATIENCE_MIN: Duration = Duration::from_millis(5);

/// Maximum hedge delay.
pub(crate) const PATIENCE_MAX: Duration = Duration::from_millis(300);

/// Multiple of the hedge delay after which an unresponsive minion is bypassed.
const SILENT_TIMES: u32 = 4;

/// Returns the hedge delay: the minion's own p95, capped at twice that of the fastest other
/// replica. That replica would have replied by then. Without samples for this minion, uses the
/// slowest other replica.
pub(crate) fn patience(
    own: Option<Duration>,
    others: impl IntoIterator<Item = Duration>,
) -> Duration {
    let others: Vec<Duration> = others.into_iter().collect();
    let expected = match (own, others.iter().min()) {
        (Some(own), Some(fastest)) => Some(own.min(*fastest * 2)),
        _ => own.or_else(|| others.iter().max().copied()),
    };
    expected.map_or(PATIENCE_MAX, |e| e.clamp(PATIENCE_MIN, PATIENCE_MAX))
}

/// Returns how long a minion may be unresponsive before a read is hedged regardless of the budget.
/// Few reads of a healthy minion take this long, even under overload. An unresponsive minion is
/// then ranked last, so each incident costs one extra read.
pub(crate) fn silence(patience: Duration) -> Duration {
    (patience * SILENT_TIMES).min(PATIENCE_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn the_hedge_delay_follows_the_minions_p95_within_bounds() {
        assert_eq!(patience(None, []), PATIENCE_MAX);
        assert_eq!(patience(None, [9 * MS, 20 * MS]), 20 * MS);
        assert_eq!(patience(Some(7 * MS), [20 * MS]), 7 * MS);
        assert_eq!(patience(Some(270 * MS), [20 * MS, 9 * MS]), 18 * MS);
        assert_eq!(patience(Some(MS), []), PATIENCE_MIN);
        assert_eq!(patience(Some(2000 * MS), []), PATIENCE_MAX);
    }

    #[test]
    fn the_silence_limit_exceeds_the_hedge_delay_and_is_bounded() {
        assert_eq!(silence(PATIENCE_MIN), 20 * MS);
        assert_eq!(silence(50 * MS), 200 * MS);
        assert_eq!(silence(PATIENCE_MAX), PATIENCE_MAX);
    }
}
