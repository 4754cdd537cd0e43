//! Applies an order's result to the order queue and to the block's jobs, in one step.

use super::table::{Jobs, Stage};
use dfs_meta::command::ReplicaNews;
use dfs_proto::{
    block::ReplicaState,
    id::{BlockId, MinionId},
    minion::{Finished, Task},
};
use std::time::Duration;

/// The part of an order's result that concerns the tables, and is left to the caller.
#[derive(PartialEq, Eq, Debug)]
pub enum FollowUp {
    /// The result concerns only the job table.
    Nothing,
    /// The replica's state has changed and must be logged.
    Log(ReplicaNews),
    /// The replica did not reach the sealed length.
    Unsealed {
        /// The length in the order.
        ordered: u32,
        /// The replica's length, or `None` if the replica is absent.
        found: Option<u32>,
    },
    /// The replica has repeatedly failed to seal.
    Stuck,
}

impl Jobs {
    /// Completes a pending order and returns its task. Ignores the result of a replaced order.
    pub fn finish(
        &mut self,
        minion: MinionId,
        finished: &Finished,
        now: Duration,
    ) -> Option<(Task, FollowUp)> {
        let order = self.orders.finish(minion, finished)?;
        let follow_up = match finished.outcome {
            Ok(replica) => self.succeed(order.block, minion, &order.task, replica, now),
            Err(_) => self.fail(order.block, minion, &order.task, now),
        };
        Some((order.task, follow_up))
    }

    fn succeed(
        &mut self,
        block: BlockId,
        minion: MinionId,
        task: &Task,
        replica: Option<ReplicaState>,
        now: Duration,
    ) -> FollowUp {
        let found = replica.map(|replica| replica.length);
        let is_sealed = replica.is_some_and(|replica| replica.sealed);
        let is_damaged = replica.is_some_and(|replica| replica.damaged);
        match *task {
            Task::Seal { length } if is_sealed && found == Some(length) => {
                self.end_seal(block, minion);
                return FollowUp::Log(ReplicaNews::Sealed { length });
            }
            // No piece ends at the length. The minion that measured it may have lied, in order to
            // have all other replicas dropped (T11).
            Task::Seal { length } if !is_sealed && found > Some(length) => {}
            Task::Seal { length: ordered } => return FollowUp::Unsealed { ordered, found },
            Task::Drop { placement } => {
                self.end_punch(block);
                self.stop_copy(block, minion);
                return FollowUp::Log(ReplicaNews::Dropped { placement });
            }
            Task::Copy { length, .. } | Task::Rebuild { length, .. }
                if is_sealed && found == Some(length) && !is_damaged =>
            {
                self.end_copy(block, minion, length, now);
                return FollowUp::Log(ReplicaNews::Copied { length });
            }
            Task::Copy { .. } | Task::Rebuild { .. } => self.fail_copy(block, minion, now),
            Task::Encode(..) | Task::Verify(_) | Task::Describe => {}
            Task::Measure => self.record_length(block, minion, found),
            Task::Punch { count, .. } => self.record_punch(block, minion, count),
            Task::Compaction { .. } => self.set_stage(block, Stage::Copied(found.unwrap_or(0))),
        }
        FollowUp::Nothing
    }

    /// A failed order of any task also fails the compaction into the block, and the minion's copy.
    fn fail(&mut self, block: BlockId, minion: MinionId, task: &Task, now: Duration) -> FollowUp {
        self.set_stage(block, Stage::Failed);
        self.fail_copy(block, minion, now);
        match matches!(task, Task::Seal { .. }) && self.fail_seal(block, minion) {
            true => FollowUp::Stuck,
            false => FollowUp::Nothing,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_meta::reader::Holes;

    const A: MinionId = MinionId(1);
    const B: MinionId = MinionId(2);
    const BLOCK: BlockId = BlockId(9);

    /// Finishes the minion's first order, reporting no replica.
    fn finish(jobs: &mut Jobs, minion: MinionId) -> FollowUp {
        let order = jobs.orders.for_minion(minion).remove(0);
        let finished = Finished {
            term: order.term,
            number: order.number,
            block: order.block,
            outcome: Ok(None),
        };
        let result = jobs.finish(minion, &finished, Duration::ZERO);
        result.expect("the order is pending").1
    }

    /// Advances a punch and returns the minions that have an order.
    fn punch(jobs: &mut Jobs, count: u32) -> Vec<MinionId> {
        let ranges = vec![(0, 1)];
        let is_complete = jobs.advance_punch(BLOCK, &Holes { count, ranges }, &[A, B]);
        assert_eq!(is_complete, jobs.orders.is_empty());
        jobs.orders.minions_of(BLOCK)
    }

    #[test]
    fn a_punch_is_pending_until_each_minion_completes_it() {
        let mut jobs = Jobs::of(7);
        assert_eq!(punch(&mut jobs, 1), [A, B]);
        finish(&mut jobs, A);
        assert_eq!(punch(&mut jobs, 1), [B]);
        assert_eq!(punch(&mut jobs, 2), [A, B]);
        finish(&mut jobs, B);
        jobs.record_punch(BLOCK, A, 1);
        assert_eq!(punch(&mut jobs, 2), [A]);
        finish(&mut jobs, A);
        assert_eq!(punch(&mut jobs, 2), []);
        jobs.end_punch(BLOCK);
        jobs.record_punch(BLOCK, B, 2);
        assert_eq!(punch(&mut jobs, 2), [A, B]);
    }

    #[test]
    fn a_replica_is_stuck_after_three_consecutive_failed_seals() {
        let mut jobs = Jobs::of(7);
        let is_stuck = |jobs: &mut Jobs, minion| {
            jobs.fail(BLOCK, minion, &Task::Seal { length: 5 }, Duration::ZERO) == FollowUp::Stuck
        };
        assert_eq!([A, A, B, B].map(|of| is_stuck(&mut jobs, of)), [false; 4]);
        jobs.end_seal(BLOCK, B);
        let stuck = [A, B, B, B].map(|of| is_stuck(&mut jobs, of));
        assert_eq!(stuck, [true, false, false, true]);
        assert!(jobs.retries.is_empty());
    }

    #[test]
    fn measurements_remain_until_a_replica_is_sealed() {
        let mut jobs = Jobs::of(7);
        jobs.orders.issue(A, BLOCK, Task::Measure);
        assert_eq!(finish(&mut jobs, A), FollowUp::Nothing);
        jobs.record_length(BLOCK, B, Some(5));
        jobs.discard_lengths_from(BLOCK, 5);
        assert_eq!(jobs.lengths(BLOCK), [(A, None)].into());
        jobs.end_seal(BLOCK, B);
        assert!(jobs.states.is_empty());
    }
}
