//! The dirty-byte budget: limits uncommitted data according to the measured bandwidth.
//!
//! Other clients wait for a flush before they can read. The budget is therefore the amount that can
//! be sent within their wait, capped by the configured limit.

use parking_lot::Mutex;
use tokio::sync::{AcquireError, Semaphore};

/// The minimum budget. No single write is larger.
const LEAST_BYTES: usize = 4 << 20;

/// The budget while the bandwidth is unknown.
const UNKNOWN_BYTES: usize = 16 << 20;

/// The dirty-byte budget of one client.
#[derive(Debug)]
pub(crate) struct Room {
    free: Semaphore,
    most: usize,
    size: Mutex<Size>,
}

#[derive(Debug)]
struct Size {
    now: usize,
    /// Reserved bytes above a reduced budget. Releasing them frees nothing.
    owed: usize,
}

impl Room {
    /// Creates a budget of at most `most` bytes.
    pub(crate) fn new(most: u64) -> Room {
        let most = usize::try_from(most).unwrap_or(usize::MAX);
        let most = most.clamp(LEAST_BYTES, Semaphore::MAX_PERMITS);
        let now = most.min(UNKNOWN_BYTES);
        Room {
            free: Semaphore::new(now),
            most,
            size: Mutex::new(Size { now, owed: 0 }),
        }
    }

    /// Reserves `bytes` without waiting; returns whether it succeeded.
    pub(crate) fn try_take(&self, bytes: u32) -> bool {
        let taken = self.free.try_acquire_many(bytes);
        taken.map(tokio::sync::SemaphorePermit::forget).is_ok()
    }

    /// Reserves `bytes`, waiting if necessary.
    pub(crate) async fn take(&self, bytes: u32) -> Result<(), AcquireError> {
        self.free.acquire_many(bytes).await?.forget();
        Ok(())
    }

    /// Reserves `bytes` beyond the budget.
    pub(crate) fn overdraw(&self, bytes: u32) {
        self.size.lock().owed += bytes as usize;
    }

    /// The reserved bytes.
    pub(crate) fn taken(&self) -> u64 {
        let size = self.size.lock();
        (size.now + size.owed).saturating_sub(self.free.available_permits()) as u64
    }

    /// Releases `bytes`.
    pub(crate) fn give_back(&self, bytes: u64) {
        let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
        self.size.lock().add(&self.free, bytes);
    }

    /// Resizes the budget to `bytes`, within its bounds.
    pub(crate) fn fit(&self, bytes: u64) {
        let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
        let wanted = bytes.clamp(LEAST_BYTES, self.most);
        let mut size = self.size.lock();
        let before = std::mem::replace(&mut size.now, wanted);
        match before.checked_sub(wanted) {
            Some(less) => size.owed += less - self.free.forget_permits(less),
            None => size.add(&self.free, wanted - before),
        }
    }
}

impl Size {
    fn add(&mut self, free: &Semaphore, bytes: usize) {
        let settled = self.owed.min(bytes);
        self.owed -= settled;
        free.add_permits(bytes - settled);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[derive(Debug, Clone)]
    enum Step {
        Take(u32),
        GiveBack(usize),
        Fit(u64),
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            (1u32..4 << 20).prop_map(Step::Take),
            any::<prop::sample::Index>().prop_map(|at| Step::GiveBack(at.index(1000))),
            (0u64..100 << 20).prop_map(Step::Fit),
        ]
    }

    proptest! {
        /// A reservation succeeds exactly if it fits into the current budget with all earlier ones.
        #[test]
        fn no_more_is_taken_than_fits(steps in prop::collection::vec(step(), 1..200)) {
            let room = Room::new(64 << 20);
            let (mut taken, mut size) = (Vec::new(), 16u64 << 20);
            for step in steps {
                let sum: u64 = taken.iter().map(|one| u64::from(*one)).sum();
                match step {
                    Step::Take(bytes) => {
                        let fits = sum + u64::from(bytes) <= size;
                        prop_assert_eq!(room.try_take(bytes), fits);
                        taken.extend(fits.then_some(bytes));
                    }
                    Step::GiveBack(at) if !taken.is_empty() => {
                        let bytes = taken.swap_remove(at % taken.len());
                        room.give_back(u64::from(bytes));
                    }
                    Step::GiveBack(_) => {}
                    Step::Fit(bytes) => {
                        room.fit(bytes);
                        size = bytes.clamp(4 << 20, 64 << 20);
                    }
                }
            }
        }
    }
}
