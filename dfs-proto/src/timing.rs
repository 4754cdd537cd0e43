//! The times on which masters, minions and clients must agree. The compiler checks their relations.
//!
//! Most derive from the lease term and the session term. The master sends those two with each session, and
//! both sides derive the rest. Released builds have the default values built in, so those must not change.

use std::{ops::RangeInclusive, time::Duration};

// Leases and sessions.

/// Shorter than a session, so that a frozen reader delays other mounts only briefly, and is not fenced.
const LEASE: Duration = Duration::from_secs(8);
const SESSION: Duration = Duration::from_secs(30);
const SHORT_LEASE: Duration = Duration::from_secs(2);

/// The clock drift allowed between two machines over one lease term.
pub const CLOCK_DRIFT: Duration = Duration::from_millis(500);
/// A session's leases have surely expired this long after their term, so that it may be ended (L1).
pub const EXPIRY_MARGIN: Duration = CLOCK_DRIFT.saturating_mul(4);

/// The lease term of a *brief* session: that of a program, which may be killed at any time.
pub const BRIEF_LEASE: Duration = Duration::from_millis(600);
/// The time after a renewal at which the master takes such a lease for expired. A shorter term drifts less.
pub const BRIEF_LEASE_EXPIRY: Duration = Duration::from_millis(700);

/// How long a client uses a read lease after its last grant.
pub const LEASE_USED_FOR: Duration = Duration::from_secs(270);
/// How long the master recalls that lease. The difference covers drift and the reply's latency.
pub const LEASE_RECALLED_FOR: Duration = LEASE_USED_FOR.saturating_add(part(SESSION, 2, 1));

/// The silence after which a dormant session ends. Only the time under a leader counts.
pub const DORMANT_MAX: Duration = Duration::from_hours(24);

// Recalls.

/// The longest time without commit progress in a recall. Other clients then stop waiting, and the data
/// becomes a late change.
pub const RECALL_COMMIT_WAIT: Duration = part(SESSION, 1, 3);
/// The longest wait for earlier claims of a file, or earlier changes of a name. Those may wait for a recall.
pub const TURN_AWAITED: Duration = Timing::DEFAULT.recall_awaited();

/// A client batches the closes of files for this long.
pub const CLOSE_DELAY: Duration = Duration::from_millis(50);
/// An acquisition waits this long for other sessions to close their retained files.
pub const RETAINED_CLOSE_AWAITED: Duration = CLOSE_DELAY.saturating_mul(2);

// Takeovers and failovers.

/// A session counts as a live mount for this long after a renewal.
pub const MOUNT_SILENCE: Duration = Timing::DEFAULT.takeover();
/// The interval at which the owner of a volume checks its lease.
pub const VOLUME_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// An election, and the wait for a mount that has died with the leader.
const FAILOVER: Duration = Duration::from_secs(10);
/// A cluster without a leader for this long has an outage.
pub const OUTAGE_AFTER: Duration = part(FAILOVER, 3, 2);
/// The wait of a call that must outlast a failover, but cannot wait for ever.
pub const FAILOVER_AWAITED: Duration = FAILOVER.saturating_mul(2);
/// A learner replaces a voter after this much silence.
pub const REPLACEMENT_DELAY: Duration = Duration::from_secs(60);

// Durability.

/// The age of the oldest change in the write-behind window. It bounds the loss in a crash and the wait of a recall.
pub const WINDOW_AGE_MAX: Duration = Duration::from_millis(50);
/// A lone master syncs a change within this time.
const LOG_SYNC_DELAY: Duration = Duration::from_millis(50);
/// The part of that time before the sync begins. The rest is the delay of a batch.
pub const LOG_SYNC_WAIT: Duration = Duration::from_millis(30);
/// An `fsync` waits this long for a standby copy. The alarm then replaces it.
pub const STANDBY_WAIT: Duration = Duration::from_secs(2);

// Garbage and space.

/// How long an unreferenced block stays readable while writers are short of space. A reader that misses
/// a block locates its data again.
pub const GARBAGE_GRACE_SHORT: Duration = Duration::from_secs(1);
/// How long a client takes a layout for the origin of mapped pages without a new view. A compaction
/// sends no recall, so the blocks of that layout must outlast this time.
pub const ORIGIN_CONFIRMED_FOR: Duration = part(GARBAGE_GRACE_SHORT, 1, 2);

/// A block of an ended gather frees nothing more once no minion has had work on it for this long.
/// The time covers two grace periods before an order, and the heartbeats after it.
pub const COMPACTION_SETTLES: Duration = Timing::DEFAULT.garbage_grace().saturating_mul(3);
/// Garbage collection returns the space of replaced and deleted bytes within this time.
pub const COLLECTION_MAX: Duration = Timing::DEFAULT.garbage_grace().saturating_mul(4);
/// Writes wait this long for the space that conversions free, before any file is evicted.
pub const CONVERSION_AWAITED: Duration = Duration::from_secs(20);
/// The longest that a write waits for space to come back, while no eviction advances.
pub const SPACE_AWAITED: Duration = Duration::from_secs(60);

/// A client reads a borrowed file unseen for this long, and then asks again. Its open file delays the
/// return of a deleted block's space.
pub const LOAN_TERM: Duration = Duration::from_secs(5);

// Calls.

/// The silence after which a read or a probe gives up on a minion.
pub const LINK_SILENCE: Duration = Duration::from_secs(3);
/// The deadline of a call that asks for such a probe, whose failure must still arrive.
pub const PROBE_AWAITED: Duration = LINK_SILENCE.saturating_mul(2);

/// The upper bound on any request's timeout.
pub const CALL_MAX: Duration = Duration::from_secs(600);
/// The deadline of a question that queues behind a minion's background work.
pub const LONG_CALL: Duration = Duration::from_secs(550);
/// A minion's timeout for its work on a whole block, without the wait for its turn.
pub const BLOCK_COPY_MAX: Duration = Duration::from_secs(400);
/// How long the master waits for that copy, before it orders another.
pub const BLOCK_COPY_AWAITED: Duration = Duration::from_secs(500);

/// The terms of a session.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Timing {
    /// How long a session may use its leases after a renewal.
    pub lease: Duration,
    /// The time without a renewal after which a session becomes dormant.
    pub session: Duration,
}

impl Timing {
    /// The terms that users have.
    pub const DEFAULT: Timing = Timing {
        lease: LEASE,
        session: SESSION,
    };

    /// The session terms that tests may choose. All of them are safe.
    pub const SESSION_TERMS: RangeInclusive<Duration> =
        Duration::from_millis(7500)..=Timing::DEFAULT.session;

    /// The terms with this session term, in the default proportion.
    pub const fn of(session: Duration) -> Timing {
        let lease = part(session, 4, 15);
        Timing { lease, session }
    }

    /// How long the master holds an idle poll for events. Each reply renews the session.
    pub const fn poll(self) -> Duration {
        part(self.lease, 5, 16)
    }

    /// The time after a renewal at which the master takes a session's leases for expired (L1).
    pub const fn lease_expiry(self) -> Duration {
        self.lease.saturating_add(CLOCK_DRIFT)
    }

    /// How long a session of a group of masters uses its caches after a renewal. The usual machine
    /// has a master and a mount, and changes wait for the caches of a lost mount.
    pub const fn short_lease(self) -> Duration {
        if is_below(self.lease, SHORT_LEASE) {
            self.lease
        } else {
            SHORT_LEASE
        }
    }

    /// The terms from which the poll and the expiry of a short lease follow. Fences keep `self`.
    pub const fn shortened(self) -> Timing {
        let lease = self.short_lease();
        Timing { lease, ..self }
    }

    /// The terms from which the poll of a brief session follows.
    pub const fn brief(self) -> Timing {
        let lease = BRIEF_LEASE;
        Timing { lease, ..self }
    }

    /// How long a new master waits for the commits of inherited sessions.
    pub const fn commit_awaited(self) -> Duration {
        self.session
    }

    /// The time after which the master fences a live session that has not answered a recall.
    pub const fn recall_awaited(self) -> Duration {
        self.session.saturating_mul(2)
    }

    /// The silence after which a volume's owner loses it to a claim. The fence does not depend on this time.
    pub const fn takeover(self) -> Duration {
        part(self.lease, 5, 4)
    }

    /// How long an unreferenced block stays readable.
    pub const fn garbage_grace(self) -> Duration {
        part(self.lease, 5, 4)
    }

    /// Fails unless these terms are safe.
    const fn check(self) {
        // Punctual renewals leave more than a third of the lease.
        assert!(is_below(part(self.poll(), 2, 1), part(self.lease, 2, 3)));
        // A session has stopped using its leases when it becomes dormant.
        assert!(is_below(self.lease_expiry(), self.session));
        // A silent owner has stopped using its caches when it loses a volume.
        assert!(!is_below(self.takeover(), self.lease_expiry()));
        // A cached layout expires before its blocks do.
        assert!(!is_below(self.garbage_grace(), self.lease_expiry()));
        // An owner drops its kernel's pages between the end of its lease and a takeover (V6).
        assert!(is_below(
            VOLUME_CHECK_INTERVAL,
            self.takeover().saturating_sub(self.lease)
        ));
        // A client with a stalled commit answers the recall before the master fences it.
        assert!(is_below(RECALL_COMMIT_WAIT, self.recall_awaited()));
    }
}

const fn part(time: Duration, numerator: u32, denominator: u32) -> Duration {
    time.saturating_mul(numerator)
        .checked_div(denominator)
        .expect("no denominator is zero")
}

const fn is_below(time: Duration, other: Duration) -> bool {
    time.as_nanos() < other.as_nanos()
}

// The relations that no formula above implies. Those of the terms are linear, so both ends of their range suffice.
const _: () = {
    Timing::DEFAULT.check();
    Timing::of(*Timing::SESSION_TERMS.start()).check();
    assert!(is_below(BRIEF_LEASE, BRIEF_LEASE_EXPIRY));
    // A reader's mapped pages have their origin until it has asked again.
    assert!(is_below(ORIGIN_CONFIRMED_FOR, GARBAGE_GRACE_SHORT));
    // The minion ends a copy before the master orders another.
    assert!(is_below(BLOCK_COPY_MAX, BLOCK_COPY_AWAITED));
    assert!(is_below(LONG_CALL, CALL_MAX));
    // A write outwaits the collection of garbage, and the conversions that precede an eviction.
    assert!(is_below(COLLECTION_MAX, SPACE_AWAITED) && is_below(CONVERSION_AWAITED, SPACE_AWAITED));
    // A failover is over once the leases of a mount that died with the leader have expired.
    assert!(is_below(Timing::DEFAULT.lease_expiry(), FAILOVER));
    assert!(is_below(LOG_SYNC_WAIT, LOG_SYNC_DELAY));
};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_allowed_terms_keep_the_safety_relations() {
        assert!(LEASE_USED_FOR + Timing::DEFAULT.session < LEASE_RECALLED_FOR);
        let terms = (0..1000).map(|tenths| Duration::from_millis(100 * tenths));
        let allowed = terms.filter(|term| Timing::SESSION_TERMS.contains(term));
        allowed.map(Timing::of).for_each(Timing::check);
    }

    #[test]
    fn the_manual_has_these_times() {
        let timing = Timing::DEFAULT;
        let expected = [
            ("write-behind window", WINDOW_AGE_MAX),
            ("log sync delay", LOG_SYNC_DELAY),
            ("standby wait", STANDBY_WAIT),
            ("lease term", timing.lease),
            ("lease wait", timing.lease_expiry()),
            ("short lease", timing.short_lease()),
            ("brief lease", BRIEF_LEASE),
            ("takeover", timing.takeover()),
            ("session term", timing.session),
            ("dormancy limit", DORMANT_MAX),
            ("cache age", LEASE_USED_FOR),
            ("silence", LINK_SILENCE),
            ("replacement delay", REPLACEMENT_DELAY),
            ("collection delay", timing.garbage_grace()),
        ];
        let page = include_str!("../../docs/reference/times.md");
        let rows = page
            .lines()
            .map(|row| Vec::from_iter(row.split('|').map(str::trim)));
        // A test of dfs-cli compares the rows that have a setting.
        let documented = rows.filter(|row| row.get(3) == Some(&"")).map(|row| {
            let (number, unit) = row[2].split_once(' ').unwrap();
            let millis = match unit {
                "ms" => 1.0,
                "s" => 1e3,
                "min" => 60e3,
                "day" => 86_400e3,
                _ => panic!("{unit} is no unit"),
            };
            (row[1], (number.parse::<f64>().unwrap() * millis).round())
        });
        let expected = expected.map(|(name, time)| (name, (time.as_secs_f64() * 1e3).round()));
        assert_eq!(Vec::from_iter(documented), expected);
    }

    #[test]
    fn the_defaults_equal_those_of_released_builds() {
        let timing = Timing::DEFAULT;
        assert_eq!(Timing::of(timing.session), timing);
        let derived = [
            Timing::poll,
            Timing::lease_expiry,
            Timing::commit_awaited,
            Timing::recall_awaited,
            Timing::garbage_grace,
        ];
        let millis = derived.map(|time| time(timing).as_millis());
        assert_eq!(millis, [2500, 8500, 30_000, 60_000, 10_000]);
    }
}
