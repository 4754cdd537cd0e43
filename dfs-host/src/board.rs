//! A registry of the operations in flight in a process, with their ages, for diagnosing stalls.
//!
//! An operation that may take long adds a row when it starts and drops the row when it ends.

use crate::clock::Clock;
use parking_lot::Mutex;
use std::{collections::BTreeMap, fmt, sync::Arc, time::Duration};

/// The operations in flight, oldest first.
pub struct Board<T> {
    clock: Arc<dyn Clock>,
    rows: Mutex<Rows<T>>,
}

struct Rows<T> {
    /// The number of the next row.
    next: u64,
    /// Keyed by row number, and therefore ordered by age.
    all: BTreeMap<u64, (Duration, T)>,
}

impl<T> fmt::Debug for Board<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Board")
            .field("rows", &self.rows.lock().all.len())
            .finish_non_exhaustive()
    }
}

impl<T> Board<T> {
    /// An empty board.
    pub fn new(clock: Arc<dyn Clock>) -> Arc<Board<T>> {
        let rows = Rows {
            next: 0,
            all: BTreeMap::new(),
        };
        Arc::new(Board {
            clock,
            rows: Mutex::new(rows),
        })
    }

    /// Registers an operation until the returned row is dropped.
    pub fn write(self: &Arc<Self>, what: T) -> Row<T> {
        let now = self.clock.monotonic();
        let mut rows = self.rows.lock();
        let number = rows.next;
        rows.next += 1;
        rows.all.insert(number, (now, what));
        Row {
            board: self.clone(),
            number,
        }
    }

    /// Returns up to `most` operations with their ages, oldest first.
    pub fn read(&self, most: usize) -> Vec<(Duration, T)>
    where
        T: Clone,
    {
        let now = self.clock.monotonic();
        let rows = self.rows.lock();
        let rows = rows.all.values().take(most);
        let aged = |(since, what): &(Duration, T)| (now.saturating_sub(*since), what.clone());
        rows.map(aged).collect()
    }

    /// Returns the number of rows that were ever written.
    pub fn written(&self) -> u64 {
        self.rows.lock().next
    }

    /// Returns the number of rows.
    pub fn len(&self) -> usize {
        self.rows.lock().all.len()
    }

    /// Whether no operation is in flight.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// A guard that keeps an operation registered until it is dropped.
#[derive(Debug)]
#[must_use = "dropping the row unregisters the operation"]
pub struct Row<T> {
    board: Arc<Board<T>>,
    number: u64,
}

impl<T> Row<T> {
    /// Updates the operation's description.
    pub fn change(&self, how: impl FnOnce(&mut T)) {
        if let Some((_, what)) = self.board.rows.lock().all.get_mut(&self.number) {
            how(what);
        }
    }
}

impl<T> Drop for Row<T> {
    fn drop(&mut self) {
        let gone = self.board.rows.lock().all.remove(&self.number);
        drop(gone);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::ManualClock;

    #[test]
    fn an_operation_is_listed_with_its_age_until_it_ends() {
        let clock = Arc::new(ManualClock::new());
        let board = Board::new(clock.clone());
        assert!(board.is_empty());
        let first = board.write("first");
        clock.advance(Duration::from_secs(2));
        let second = board.write("second");
        clock.advance(Duration::from_secs(1));
        second.change(|what| *what = "changed");
        let seconds = Duration::from_secs;
        let both = vec![(seconds(3), "first"), (seconds(1), "changed")];
        assert_eq!(board.read(10), both);
        assert_eq!(board.read(1), both[..1]);
        drop(first);
        assert_eq!(board.read(10), both[1..]);
        drop(second);
        assert_eq!(board.len(), 0);
    }
}
