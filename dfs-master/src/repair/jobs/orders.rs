//! Queues orders for minions until the minions report them finished.
//!
//! Each replica has at most one pending order. A newer order replaces it under a higher number, and
//! the result of the older one is ignored.

use dfs_proto::{
    id::{BlockId, MinionId},
    minion::{Finished, Order, Task},
};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum pending orders per minion. Work that does not fit is rediscovered later.
const WAITING_MAX: usize = 8192;
/// Maximum orders per reply.
const ANSWER_MAX: usize = 256;
/// Maximum punch ranges per reply, so that it fits in a message. The first order is always sent.
const RANGES_MAX: usize = 64 << 10;

/// The pending orders of all minions.
#[derive(Debug, Default)]
pub struct OrderQueue {
    term: u64,
    number: u64,
    waiting: BTreeMap<MinionId, BTreeMap<BlockId, Order>>,
    /// The rebuilds that only verify a returned shard, by their numbers.
    verifications: BTreeSet<u64>,
    /// Minions that must report again, because the orders from their last report overflowed the
    /// queue.
    overflowed: BTreeSet<MinionId>,
}

impl OrderQueue {
    /// Creates a leader's queue. `term` must exceed that of every earlier leader.
    pub fn of(term: u64) -> OrderQueue {
        OrderQueue {
            term,
            ..OrderQueue::default()
        }
    }

    /// Cancels the drop orders of an unresponsive minion, which may hold the last copy when it
    /// returns.
    pub fn spare(&mut self, minion: MinionId) {
        if let Some(waiting) = self.waiting.get_mut(&minion) {
            waiting.retain(|_, order| !matches!(order.task, Task::Drop { .. }));
        }
    }

    /// Cancels the drop order of one replica.
    pub(crate) fn spare_replica(&mut self, minion: MinionId, block: BlockId) {
        let order = self.waiting.get(&minion).and_then(|all| all.get(&block));
        if order.is_some_and(|order| matches!(order.task, Task::Drop { .. })) {
            self.withdraw(minion, block);
        }
    }

    /// Queues an order unless an identical one is pending. Returns `false` if the queue is full.
    /// Re-replication orders are always accepted, because few run at once.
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
            capability: Default::default(),
        };
        if let Some(replaced) = waiting.insert(block, order) {
            self.verifications.remove(&replaced.number);
        }
        true
    }

    /// Like [`OrderQueue::issue`], but on overflow requests a new report to rediscover the order.
    pub fn issue_or_have_reported(&mut self, minion: MinionId, block: BlockId, task: Task) {
        let (verifies, before) = (matches!(task, Task::Rebuild { .. }), self.number);
        if !self.issue(minion, block, task) {
            self.overflowed.insert(minion);
        } else if verifies && self.number > before {
            self.verifications.insert(self.number);
        }
    }

    /// Whether a minion must report again and its queue has space for the resulting orders.
    pub fn wants_report(&self, minion: MinionId) -> bool {
        let waiting = self.waiting.get(&minion);
        let fits = waiting.is_none_or(|waiting| waiting.len() < WAITING_MAX / 2);
        fits && self.overflowed.contains(&minion)
    }

    /// Records that a minion has started a report.
    pub fn is_reporting(&mut self, minion: MinionId) {
        self.overflowed.remove(&minion);
    }

    /// Cancels a pending order.
    pub(crate) fn withdraw(&mut self, minion: MinionId, block: BlockId) {
        if let Some(order) = self
            .waiting
            .get_mut(&minion)
            .and_then(|all| all.remove(&block))
        {
            self.verifications.remove(&order.number);
        }
    }

    /// Returns a minion's next orders, by priority and then by age.
    ///
    /// Urgent copies come first, because they prevent data loss. Verifications and punches come
    /// last: they can be numerous and would delay orders that have waiters.
    pub fn for_minion(&self, minion: MinionId) -> Vec<Order> {
        let waiting = self
            .waiting
            .get(&minion)
            .into_iter()
            .flat_map(BTreeMap::values);
        let mut orders: Vec<&Order> = waiting.collect();
        let class = |order: &Order| match &order.task {
            Task::Copy { sources, .. } if sources.is_empty() => 2,
            Task::Punch { .. } | Task::Describe => 2,
            Task::Rebuild { .. } if self.verifications.contains(&order.number) => 2,
            Task::Copy { urgent: true, .. } | Task::Rebuild { urgent: true, .. } => 0,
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
        orders.into_iter().cloned().collect()
    }

    /// Removes and returns the pending order that `finished` refers to, unless it was replaced.
    pub(crate) fn finish(&mut self, minion: MinionId, finished: &Finished) -> Option<Order> {
        let waiting = self.waiting.get_mut(&minion)?;
        let order = waiting.get(&finished.block)?;
        if (order.term, order.number) != (finished.term, finished.number) {
            return None;
        }
        self.verifications.remove(&order.number);
        waiting.remove(&finished.block)
    }

    /// Whether an order for this replica is pending.
    pub fn waits(&self, minion: MinionId, block: BlockId) -> bool {
        self.waiting
            .get(&minion)
            .is_some_and(|waiting| waiting.contains_key(&block))
    }

    /// Whether a copy order for this replica is pending.
    pub fn copies(&self, minion: MinionId, block: BlockId) -> bool {
        let waiting = self.waiting.get(&minion);
        let order = waiting.and_then(|waiting| waiting.get(&block));
        order.is_some_and(|order| matches!(order.task, Task::Copy { .. } | Task::Rebuild { .. }))
    }

    /// Whether a pending order makes the minion read the other shards of this one's stripe.
    pub fn reads_stripe(&self, minion: MinionId, shard: BlockId) -> bool {
        let order = self
            .waiting
            .get(&minion)
            .and_then(|waiting| waiting.get(&shard));
        order.is_some_and(|order| matches!(order.task, Task::Rebuild { .. } | Task::Verify(_)))
    }

    /// Returns the minions with a pending order for this block.
    pub fn minions_of(&self, block: BlockId) -> Vec<MinionId> {
        let all = self.waiting.iter();
        let of_it = all.filter(|(_, waiting)| waiting.contains_key(&block));
        of_it.map(|(minion, _)| *minion).collect()
    }

    /// The number of pending orders.
    pub fn len(&self) -> usize {
        self.waiting.values().map(BTreeMap::len).sum()
    }

    /// Whether no order is pending.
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
        assert_eq!(
            order_queue.finish(minion, &done(&orders[0])),
            None,
            "an older one"
        );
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
    fn a_reply_limits_the_number_of_punch_ranges() {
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
    fn the_shards_of_a_returned_disk_delay_no_other_order() {
        let (minion, mut order_queue) = (MinionId(1), OrderQueue::of(7));
        let rebuild = Task::Rebuild {
            length: 5,
            urgent: false,
        };
        for shard in 0..1000 {
            order_queue.issue_or_have_reported(minion, BlockId(shard), rebuild.clone());
        }
        order_queue.issue(minion, BlockId(1000), Task::Seal { length: 5 });
        order_queue.issue(minion, BlockId(1001), rebuild);
        let first = order_queue
            .for_minion(minion)
            .into_iter()
            .map(|order| order.block.0);
        assert_eq!(Vec::from_iter(first.take(3)), [1000, 1001, 0]);
    }

    #[test]
    fn drop_orders_of_an_unresponsive_minion_are_cancelled() {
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
