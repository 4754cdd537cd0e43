//! Checks the players' history for linearizability, allowing for documented kernel exceptions.

use super::versions::{ABSENT, is_mixed, parts};
use super::{FIRST, Mixture, PAGE, Player, Register};
use dfs_tests::registers::{Deed, Operation, Value, check};
use std::{collections::HashMap, time::Duration};

fn mount_of(by: &str) -> Option<String> {
    by.split(" thread").next().map(str::to_owned)
}

/// The time at which each failed write returned its error. Such a write may still take effect.
///
/// The writing mount may see a write ahead of other mounts until the write returns or fails.
type FailureTimes = HashMap<Value, u64>;

fn seen_early_until(value: Value, write: &Operation, failed_at: &FailureTimes) -> u64 {
    let end = write.end.or_else(|| failed_at.get(&value).copied());
    end.unwrap_or(u64::MAX)
}

/// Checks that concurrent writes on the same mount explain a torn read. The kernel does not lock a
/// page to read cached bytes.
fn explain(
    mixture: &Mixture,
    register: Register,
    history: &[(usize, usize, Operation)],
    failed_at: &FailureTimes,
) -> Result<(), String> {
    let writes = history.iter().filter_map(|(of, page, one)| match one.deed {
        Deed::Write(value) if (*of, *page) == (mixture.register, 0) => Some((value, one)),
        _ => None,
    });
    let (start, end) = mixture.span;
    let is_begun = |value: Value, one: &Operation| {
        mount_of(&one.by) == mount_of(&mixture.by)
            && one.start <= end
            && seen_early_until(value, one, failed_at) >= start
    };
    let writes: Vec<(Value, &Operation)> = writes.collect();
    let begun = writes.iter().filter(|(value, one)| is_begun(*value, one));
    let begun: Vec<Value> = begun.map(|(value, _)| *value).collect();
    let all: Vec<Value> = writes
        .iter()
        .map(|(value, _)| *value)
        .chain([FIRST])
        .collect();
    match is_mixed(&mixture.found, register, &begun, &all) {
        true => Ok(()),
        false => {
            let (what, parts) = (&mixture.what, parts(&mixture.found, &all));
            Err(format!("{what}: {parts}; under way here: {begun:x?}"))
        }
    }
}

/// Removes reads that saw a write still in flight on the same mount.
///
/// The kernel fills the page cache before it forwards a write, so local readers can be ahead of
/// other mounts. Only the kernel could prevent this (docs/reference/semantics.md).
fn without_early_reads(operations: &[Operation], failed_at: &FailureTimes) -> Vec<Operation> {
    let mount = |one: &Operation| mount_of(&one.by);
    let writes = operations.iter().filter_map(|one| match one.deed {
        Deed::Write(value) if value != ABSENT => Some((value, one)),
        _ => None,
    });
    let writes: HashMap<Value, &Operation> = writes.collect();
    let is_early = |one: &&Operation| match one.deed {
        Deed::Read(value) => writes.get(&value).is_some_and(|write| {
            mount(write) == mount(one) && one.start < seen_early_until(value, write, failed_at)
        }),
        Deed::Write(_) => false,
    };
    let kept = operations.iter().filter(|one| !is_early(one));
    kept.cloned().collect()
}

/// Removes reads that overlap a replacing rename on the same mount.
///
/// That kernel uses the old dentry until the rename returns, although other mounts may already see
/// the new file (docs/reference/semantics.md).
fn without_late_reads(operations: &[Operation]) -> Vec<Operation> {
    let is_under_way = |read: &Operation| {
        let mut writes = operations
            .iter()
            .filter(|one| matches!(one.deed, Deed::Write(_)));
        writes.any(|write| {
            mount_of(&write.by) == mount_of(&read.by)
                && write.start <= read.end.unwrap_or(u64::MAX)
                && read.start <= write.end.unwrap_or(u64::MAX)
        })
    };
    let is_read = |one: &Operation| matches!(one.deed, Deed::Read(_));
    let kept = operations
        .iter()
        .filter(|one| !is_read(one) || !is_under_way(one));
    kept.cloned().collect()
}

/// The maximum number of findings reported per kind.
const FINDINGS_MAX: usize = 5;

/// Asserts that the history is linearizable. Returns the duration of the longest operation.
pub(super) fn judge(registers: &[Register], players: Vec<Player>) -> Duration {
    let mut wrong: Vec<String> = Vec::new();
    let mut history: Vec<(usize, usize, Operation)> = Vec::new();
    let mut mixtures: Vec<Mixture> = Vec::new();
    let (mut failed, mut longest) = (0, Duration::ZERO);
    let mut failed_at = FailureTimes::new();
    for mut player in players {
        failed += player.failed;
        failed_at.extend(player.failed_at);
        longest = longest.max(player.longest);
        history.append(&mut player.history);
        wrong.append(&mut player.wrong);
        mixtures.append(&mut player.mixtures);
    }
    for mixture in &mixtures {
        wrong.extend(explain(mixture, registers[mixture.register], &history, &failed_at).err());
    }
    let torn = wrong.len();
    wrong.truncate(FINDINGS_MAX);
    let (mut broken, mut early) = (0, 0);
    for (number, register) in registers.iter().enumerate() {
        for page in 0..register.bytes.div_ceil(PAGE) {
            let of_it = history
                .iter()
                .filter(|(r, p, _)| (*r, *p) == (number, page));
            let of_it: Vec<Operation> = of_it.map(|(_, _, one)| one.clone()).collect();
            if check(FIRST, &of_it).is_ok() {
                continue;
            }
            let excused = match register.replaced {
                true => check(FIRST, &without_late_reads(&of_it)),
                false => check(FIRST, &without_early_reads(&of_it, &failed_at)),
            };
            match excused {
                Ok(()) => early += 1,
                Err(why) => {
                    broken += 1;
                    wrong.push(format!("{}, page {page}: {why}", register.name));
                }
            }
        }
    }
    let steps = history.iter().filter(|(_, page, _)| *page == 0).count();
    println!(
        "{steps} operations, {failed} failed, the longest {longest:?}, {torn} \
         invalid, {} torn reads, {broken} pages not linearizable, {early} linearizable except \
         for reads during local writes",
        mixtures.len()
    );
    wrong.truncate(2 * FINDINGS_MAX);
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert!(steps > 100, "only {steps} operations were done");
    longest
}
