//! The desk where orders to minions lie until they are reported finished.
//!
//! One order for each replica at a time; a newer one takes its place under a higher number, and
//! what is reported of the older one is passed over.

use dfs_proto::{
    id::{BlockId, MinionId},
    minion::{Finished, Order, Task},
};
use std::collections::{BTreeMap, BTreeSet};

/// Orders that wait for one minion, at the most; what does not fit is found again later.
const WAITING_MAX: usize = 8192;
/// Orders in one answer.
const ANSWER_MAX: usize = 256;
/// Ranges in all of them, beside those of the first: an answer has to fit into a message.
const RANGES_MAX: usize = 64 << 10;

/// Orders that are not finished.
#[derive(Debug, Default)]
pub struct OrderQueue {
    term: u64,
    number: u64,
    waiting: BTreeMap<MinionId, BTreeMap<BlockId, Order>>,
    /// Minions that are to report again: there was no room for all that followed from the last report.
    crowded: BTreeSet<MinionId>,
}

impl OrderQueue {
    /// The desk of a leader of this term, which must be higher than that of every leader before.
    pub fn of(term: u64) -> OrderQueue {
        OrderQueue {
            term,
            ..OrderQueue::default()
        }
    }

    /// Takes all orders back by which a minion would give up what it has: it has not been heard of, and by
    /// the time that it is, it may have the last copy.
    pub fn spare(&mut self, minion: MinionId) {
        if let Some(waiting) = self.waiting.get_mut(&minion) {
            waiting.retain(|_, order| !matches!(order.task, Task::Drop { .. }));
        }
    }

    /// Gives an order, unless the same one waits already; answers whether there was room for it, which there
    /// is for copies from others: few are under way at once.
    pub fn issue(&mut self, minion: MinionId, block: BlockId, task: Task) -> bool {
        let waiting = self.waiting.entry(minion).or_default();
        if waiting.get(&block).is_some_and(|order| order.task == task) {
            return true;
        }
        let is_copy = matches!(&task, Task::Copy { sources, .. } if !sources.is_empty());
        if waiting.len() >= WAITING_MAX && !is_copy && !waiting.contains_key(&block) {
            return false;
        }
        self.number += 1;
        let order = Order {
            term: self.term,
            number: self.number,
            block,
            task,
        };
        waiting.insert(block, order);
        true
    }

    /// As [`OrderQueue::issue`]; if there is no room the minion reports again, by which the order is found anew.
    pub fn issue_or_have_reported(&mut self, minion: MinionId, block: BlockId, task: Task) {
        if !self.issue(minion, block, task) {
            self.crowded.insert(minion);
        }
    }

    /// Whether a minion is to report again, and what follows from that fits.
    pub fn wants_report(&self, minion: MinionId) -> bool {
        let waiting = self.waiting.get(&minion);
        let fits = waiting.is_none_or(|waiting| waiting.len() < WAITING_MAX / 2);
        fits && self.crowded.contains(&minion)
    }

    /// A minion begins to report.
    pub fn is_reporting(&mut self, minion: MinionId) {
        self.crowded.remove(&minion);
    }

    /// Takes an order back that is not reported finished.
    pub fn withdraw(&mut self, minion: MinionId, block: BlockId) {
        if let Some(waiting) = self.waiting.get_mut(&minion) {
            waiting.remove(&block);
        }
    }

    /// The oldest orders for a minion; first those without which bytes may be lost for good, last those to
    /// read what it has, or to give up a part of it: there may be many, and others wait for the rest.
    pub fn for_minion(&self, minion: MinionId) -> Vec<Order> {
        let waiting = self
            .waiting
            .get(&minion)
            .into_iter()
            .flat_map(BTreeMap::values);
        let mut orders: Vec<Order> = waiting.cloned().collect();
        let class = |order: &Order| match &order.task {
            Task::Copy { sources, .. } if sources.is_empty() => 2,
            Task::Punch { .. } => 2,
            Task::Copy { urgent: true, .. } => 0,
            _ => 1,
        };
        orders.sort_unstable_by_key(|order| (class(order), order.number));
        orders.truncate(ANSWER_MAX);
        let mut ranges = 0;
        let fitting = orders.iter().take_while(|order| {
            if let Task::Punch { ranges: more, .. } = &order.task {
                ranges += more.len();
            }
            ranges <= RANGES_MAX
        });
        orders.truncate(fitting.count().max(1));
        orders
    }

    /// An order is reported finished; answers it, if it is the one that waits.
    pub fn finish(&mut self, minion: MinionId, finished: &Finished) -> Option<Order> {
        let waiting = self.waiting.get_mut(&minion)?;
        let order = waiting.get(&finished.block)?;
        if (order.term, order.number) != (finished.term, finished.number) {
            return None;
        }
        waiting.remove(&finished.block)
    }

    /// Whether an order for this replica waits.
    pub fn waits(&self, minion: MinionId, block: BlockId) -> bool {
        self.waiting
            .get(&minion)
            .is_some_and(|waiting| waiting.contains_key(&block))
    }

    /// Whether an order to make a copy of this block waits.
    pub fn copies(&self, minion: MinionId, block: BlockId) -> bool {
        let waiting = self.waiting.get(&minion);
        let order = waiting.and_then(|waiting| waiting.get(&block));
        order.is_some_and(|order| matches!(order.task, Task::Copy { .. }))
    }

    /// The minions for which an order for this block waits.
    pub fn minions_of(&self, block: BlockId) -> Vec<MinionId> {
        let all = self.waiting.iter();
        let of_it = all.filter(|(_, waiting)| waiting.contains_key(&block));
        of_it.map(|(minion, _)| *minion).collect()
    }

    /// How many wait.
    pub fn len(&self) -> usize {
        self.waiting.values().map(BTreeMap::len).sum()
    }

    /// Whether none waits.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn orders_are_repeated_until_finished_and_replaced_by_newer_ones() {
        let (minion, block) = (MinionId(1), BlockId(9));
        let mut order_queue = OrderQueue::of(7);
        order_queue.issue(minion, block, Task::Measure);
        order_queue.issue(minion, block, Task::Measure);
        let orders = order_queue.for_minion(minion);
        assert_eq!(orders.len(), 1);
        assert_eq!(order_queue.for_minion(minion), orders, "repeated");
        order_queue.issue(minion, block, Task::Seal { length: 5 });
        let done = |order: &Order| Finished {
            term: order.term,
            number: order.number,
            block: order.block,
            outcome: Ok(None),
        };
        assert_eq!(order_queue.finish(minion, &done(&orders[0])), None, "an older one");
        let newer = order_queue.for_minion(minion);
        assert!(newer[0].number > orders[0].number && newer[0].term == 7);
        assert_eq!(order_queue.minions_of(block), [minion]);
        assert!(order_queue.waits(minion, block) && !order_queue.copies(minion, block));
        assert_eq!(order_queue.minions_of(BlockId(8)), []);
        assert_eq!(
            order_queue.finish(MinionId(2), &done(&newer[0])),
            None,
            "of another minion"
        );
        assert_eq!(
            order_queue.finish(minion, &done(&newer[0])),
            Some(newer[0].clone())
        );
        assert!(order_queue.is_empty() && !order_queue.waits(minion, block));
    }

    #[test]
    fn an_answer_has_no_more_ranges_than_fit() {
        let minion = MinionId(1);
        let mut order_queue = OrderQueue::of(7);
        for block in 0..100 {
            let ranges = vec![(0, 1); 2048];
            order_queue.issue(minion, BlockId(block), Task::Punch { count: 1, ranges });
        }
        order_queue.issue(minion, BlockId(100), Task::Measure);
        let orders = order_queue.for_minion(minion);
        assert_eq!((orders.len(), &orders[0].task), (33, &Task::Measure));
    }

    #[test]
    fn who_was_away_is_not_told_to_drop_what_it_has() {
        let minion = MinionId(1);
        let mut order_queue = OrderQueue::of(7);
        order_queue.issue(minion, BlockId(1), Task::Drop { placement: 3 });
        order_queue.issue(minion, BlockId(2), Task::Measure);
        order_queue.spare(minion);
        let left = order_queue.for_minion(minion);
        assert_eq!(left.len(), 1);
        assert_eq!(left[0].task, Task::Measure);
    }
}
