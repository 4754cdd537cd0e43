//! Bounds the bytes of appends in flight: for the whole minion, and for each identity.

use dfs_proto::block::COPIES_MAX;
use dfs_trust::IdentityId;
use parking_lot::Mutex;
use std::{
    collections::HashMap,
    sync::{Arc, Weak},
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Positions in a chain.
const PLACES: usize = COPIES_MAX as usize;
/// Maximum KiB of appends awaiting admission, across all links.
const WAITING_KIB: usize = 256 << 10;

/// Budgets in KiB.
struct Budget {
    /// For appends in flight, by the number of downstream minions. A forwarded append waits only
    /// for appends with shorter chains, which prevents deadlock.
    places: [Arc<Semaphore>; PLACES],
    /// For appends that have arrived and await admission.
    waiting: Semaphore,
}

impl Budget {
    fn of(place_kib: usize, waiting_kib: usize) -> Arc<Budget> {
        Arc::new(Budget {
            places: std::array::from_fn(|_| Arc::new(Semaphore::new(place_kib))),
            waiting: Semaphore::new(waiting_kib),
        })
    }

    async fn take(&self, kib: u32, behind: usize) -> Option<OwnedSemaphorePermit> {
        let place = Arc::clone(&self.places[behind.min(PLACES - 1)]);
        place.acquire_many_owned(kib).await.ok()
    }
}

/// The budgets that one link draws on.
#[derive(Clone)]
pub(crate) struct Flights {
    place_kib: usize,
    all: Arc<Budget>,
    /// The share of the link's identity.
    own: Option<Arc<Budget>>,
    shares: Arc<Mutex<HashMap<IdentityId, Weak<Budget>>>>,
}

/// An admitted append. It keeps its identity's share alive, so that a new link gets no fresh one.
pub(crate) struct Flight {
    _all: OwnedSemaphorePermit,
    _own: Option<(OwnedSemaphorePermit, Arc<Budget>)>,
}

impl Flights {
    /// Creates a budget of `place_kib` for each chain position.
    pub(crate) fn of(place_kib: usize) -> Flights {
        Flights {
            place_kib,
            all: Budget::of(place_kib, WAITING_KIB),
            own: None,
            shares: Arc::default(),
        }
    }

    /// The budgets of a new link. All links of an identity together get three quarters of each
    /// budget: a lone writer keeps its speed, and cannot block the others.
    pub(crate) fn for_identity(&self, identity: Option<IdentityId>) -> Flights {
        let own = identity.map(|identity| {
            let mut shares = self.shares.lock();
            shares.retain(|_, share| share.strong_count() > 0);
            let fresh = || Budget::of(self.place_kib / 4 * 3, WAITING_KIB / 4 * 3);
            let share = shares
                .get(&identity)
                .and_then(Weak::upgrade)
                .unwrap_or_else(fresh);
            shares.insert(identity, Arc::downgrade(&share));
            share
        });
        Flights {
            own,
            ..self.clone()
        }
    }

    /// Waits until `bytes` fit the budgets for `behind` downstream minions. Returns `None` at once
    /// if too many bytes wait already.
    pub(crate) async fn admit(&self, bytes: u64, behind: usize) -> Option<Flight> {
        let kib = u32::try_from(bytes.div_ceil(1024)).ok()?;
        let own_waits = self
            .own
            .as_ref()
            .map(|own| own.waiting.try_acquire_many(kib));
        let _own_waits = own_waits.transpose().ok()?;
        let _waits = self.all.waiting.try_acquire_many(kib).ok()?;
        let own = match &self.own {
            Some(own) => Some((own.take(kib, behind).await?, Arc::clone(own))),
            None => None,
        };
        Some(Flight {
            _all: self.all.take(kib, behind).await?,
            _own: own,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[test]
    fn one_identity_leaves_room_for_another_however_many_links_it_opens() {
        let flights = Flights::of(4);
        let admit = |identity| {
            let link = flights.for_identity(Some(IdentityId(identity)));
            link.admit(1024, 0).now_or_never().flatten()
        };
        let greedy: Vec<_> = (0..10).filter_map(|_| admit(1)).collect();
        assert_eq!(greedy.len(), 3);
        let other = admit(2);
        assert!(other.is_some() && admit(3).is_none());
        drop(greedy);
        assert!(admit(1).is_some());
    }
}
