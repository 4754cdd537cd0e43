//! The times on which masters, minions and clients must agree, and the relations between them.
//!
//! The master sends its two terms with each session, and both sides derive the rest. Released builds
//! have the default values built in, so those must not change.

use std::{ops::RangeInclusive, time::Duration};

/// The clock drift allowed between two machines over one lease term.
pub const CLOCK_DRIFT: Duration = Duration::from_millis(500);

/// The lease term of a *brief* session: that of a program, which may be killed at any time.
pub const BRIEF_LEASE: Duration = Duration::from_millis(600);
/// The time after a renewal at which the master takes such a lease for expired. A shorter term drifts less.
pub const BRIEF_LEASE_EXPIRY: Duration = Duration::from_millis(700);

/// How long a client uses a read lease after its last grant.
pub const LEASE_USED_FOR: Duration = Duration::from_secs(270);
/// How long the master recalls that lease. The difference covers drift and the reply's latency.
pub const LEASE_RECALLED_FOR: Duration = Duration::from_secs(330);

/// A minion's timeout for its work on a whole block, without the wait for its turn.
pub const BLOCK_COPY_MAX: Duration = Duration::from_secs(400);
/// How long the master waits for that copy, before it orders another.
pub const BLOCK_COPY_AWAITED: Duration = Duration::from_secs(500);

/// How long an unreferenced block stays readable while writers are short of space. A reader that misses
/// a block locates its data again.
pub const GARBAGE_GRACE_SHORT: Duration = Duration::from_secs(1);
/// How long a client takes a layout for the origin of mapped pages without a new view. A compaction
/// sends no recall, so the blocks of that layout must outlast this time.
pub const ORIGIN_CONFIRMED_FOR: Duration = Duration::from_millis(500);
const _: () = assert!(2 * ORIGIN_CONFIRMED_FOR.as_nanos() <= GARBAGE_GRACE_SHORT.as_nanos());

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
        lease: Duration::from_secs(8),
        session: Duration::from_secs(30),
    };

    /// The session terms that tests may choose. All of them are safe.
    pub const SESSION_TERMS: RangeInclusive<Duration> =
        Duration::from_millis(7500)..=Timing::DEFAULT.session;

    /// The terms with this session term, in the default proportion.
    pub fn of(session: Duration) -> Timing {
        let lease = session * 4 / 15;
        Timing { lease, session }
    }

    /// How long the master holds an idle poll for events. Each reply renews the session.
    pub fn poll(self) -> Duration {
        self.lease * 5 / 16
    }

    /// The time after a renewal at which the master takes a session's leases for expired (L1).
    pub fn lease_expiry(self) -> Duration {
        self.lease + CLOCK_DRIFT
    }

    /// How long a session of a group of masters uses its caches after a renewal. The usual machine
    /// has a master and a mount, and changes wait for the caches of a lost mount.
    pub fn short_lease(self) -> Duration {
        self.lease.min(Duration::from_secs(2))
    }

    /// The terms from which the poll and the expiry of a short lease follow. Fences keep `self`.
    pub fn shortened(self) -> Timing {
        let lease = self.short_lease();
        Timing { lease, ..self }
    }

    /// The terms from which the poll of a brief session follows.
    pub fn brief(self) -> Timing {
        let lease = BRIEF_LEASE;
        Timing { lease, ..self }
    }

    /// How long a new master waits for the commits of inherited sessions.
    pub fn commit_awaited(self) -> Duration {
        self.session
    }

    /// The time after which the master fences a live session that has not answered a recall.
    pub fn recall_awaited(self) -> Duration {
        self.session * 2
    }

    /// The silence after which a volume's owner loses it to a claim. The fence does not depend on this time.
    pub fn takeover(self) -> Duration {
        self.lease * 5 / 4
    }

    /// How long an unreferenced block stays readable.
    pub fn garbage_grace(self) -> Duration {
        self.lease * 5 / 4
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_allowed_terms_keep_the_safety_relations() {
        assert!(LEASE_USED_FOR + Timing::DEFAULT.session < LEASE_RECALLED_FOR);
        assert!(BRIEF_LEASE < BRIEF_LEASE_EXPIRY);
        assert!(BLOCK_COPY_MAX < BLOCK_COPY_AWAITED);
        let terms = (0..1000).map(|tenths| Duration::from_millis(100 * tenths));
        for timing in terms
            .filter(|term| Timing::SESSION_TERMS.contains(term))
            .map(Timing::of)
        {
            // Punctual renewals leave more than a third of the lease.
            assert!(2 * timing.poll() < timing.lease * 2 / 3, "{timing:?}");
            // A session has stopped using its leases when it becomes dormant.
            assert!(timing.lease_expiry() < timing.session, "{timing:?}");
            // A silent owner has stopped using its caches when it loses a volume.
            assert!(timing.lease_expiry() <= timing.takeover(), "{timing:?}");
            // A cached layout expires before its blocks do.
            assert!(
                timing.lease_expiry() <= timing.garbage_grace(),
                "{timing:?}"
            );
        }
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
