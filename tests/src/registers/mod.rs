//! A linearizability checker for concurrent reads and writes of a single register.
//!
//! Each operation has a start time and, unless its outcome is unknown, an end time. It takes effect
//! at some point in between. A history is *linearizable* if those points can be chosen so that
//! every read returns the latest write.
//!
//! The search is exact (after Wing and Gong, and Lowe). It tracks every possible register state,
//! along with the pending operations already applied to it. It is slow only when many operations
//! overlap. The caller maps data to values, including a mixture of two writes.

use std::{
    collections::{BTreeSet, HashSet},
    fmt::Write,
};

/// A register value. The caller makes each written value unique, so that a read identifies its
/// write.
pub type Value = u64;

/// The kind and value of an operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Deed {
    /// Stores this value.
    Write(Value),
    /// Returned this value.
    Read(Value),
}

/// An operation. All times come from one clock.
#[derive(Clone, Debug)]
pub struct Operation {
    /// The time of the call.
    pub start: u64,
    /// The time of the reply, or `None` if the operation may take effect at any later time or
    /// never.
    pub end: Option<u64>,
    /// The read or write.
    pub deed: Deed,
    /// The client and its method, for display.
    pub by: String,
}

/// A possible state: the register's value, and the pending operations that have taken effect.
type State = (Value, BTreeSet<usize>);

/// Checks that the history is linearizable, or describes the first operation that is not.
pub fn check(initial: Value, operations: &[Operation]) -> Result<(), String> {
    let mut events: Vec<(u64, bool, usize)> = Vec::new();
    for (number, operation) in operations.iter().enumerate() {
        if operation.end.is_none() && !was_read(operation, operations) {
            // An unobserved operation with an unknown outcome can be omitted.
            continue;
        }
        events.push((operation.start, false, number));
        if let Some(end) = operation.end {
            events.push((end, true, number));
        }
    }
    // Calls sort before replies at equal times, so a coarse clock causes no false failures.
    events.sort_unstable();
    let mut open: BTreeSet<usize> = BTreeSet::new();
    let mut states: HashSet<State> = HashSet::from([(initial, BTreeSet::new())]);
    for (_, is_answer, number) in events {
        if !is_answer {
            open.insert(number);
            continue;
        }
        let next = answered(&states, number, &open, operations);
        if next.is_empty() {
            return Err(explain(number, &states, operations));
        }
        states = next;
        open.remove(&number);
    }
    Ok(())
}

/// Whether any read returned the value that an operation wrote.
fn was_read(operation: &Operation, operations: &[Operation]) -> bool {
    let Deed::Write(value) = operation.deed else {
        return false;
    };
    operations.iter().any(|one| one.deed == Deed::Read(value))
}

/// Returns the states in which operation `number` has taken effect and is no longer pending.
fn answered(
    states: &HashSet<State>,
    number: usize,
    open: &BTreeSet<usize>,
    operations: &[Operation],
) -> HashSet<State> {
    let mut next = HashSet::new();
    let mut seen = states.clone();
    let mut stack: Vec<State> = states.iter().cloned().collect();
    while let Some((value, mut counted)) = stack.pop() {
        if counted.remove(&number) {
            next.insert((value, counted));
            continue;
        }
        for one in open.iter().filter(|one| !counted.contains(one)) {
            let after = match operations[*one].deed {
                Deed::Write(written) => written,
                Deed::Read(found) if found == value => value,
                Deed::Read(_) => continue,
            };
            let mut counted = counted.clone();
            counted.insert(*one);
            let state = (after, counted);
            if seen.insert(state.clone()) {
                stack.push(state);
            }
        }
    }
    next
}

/// The number of preceding operations that a failure message shows.
const CONTEXT: usize = 15;

fn explain(number: usize, states: &HashSet<State>, operations: &[Operation]) -> String {
    let wrong = &operations[number];
    let possible: BTreeSet<Value> = states.iter().map(|(value, _)| *value).collect();
    let mut text = format!(
        "{} cannot be explained: {}\nbefore it the register held one of {possible:?}, and these were \
         done or under way:\n",
        line(wrong),
        verdict(wrong, operations),
    );
    let mut around: Vec<&Operation> = operations
        .iter()
        .filter(|one| wrong.end.is_none_or(|end| one.start <= end))
        .filter(|one| match one.deed {
            Deed::Write(_) => true,
            Deed::Read(found) => possible.contains(&found),
        })
        .collect();
    around.sort_by_key(|one| one.start);
    for one in &around[around.len().saturating_sub(CONTEXT)..] {
        let _ = writeln!(text, "  {}", line(one));
    }
    text
}

/// Returns a one-line diagnosis of a non-linearizable operation.
fn verdict(wrong: &Operation, operations: &[Operation]) -> String {
    let Deed::Read(value) = wrong.deed else {
        return "a read that was answered before rules it out".to_owned();
    };
    let Some(writer) = operations.iter().find(|one| one.deed == Deed::Write(value)) else {
        return format!("{value} was never written, or is the initial value");
    };
    if wrong.end.is_some_and(|end| end < writer.start) {
        return format!("{value} was written only later");
    }
    let newer = operations.iter().find(|one| {
        matches!(one.deed, Deed::Write(_))
            && writer.end.is_some_and(|end| end < one.start)
            && one.end.is_some_and(|end| end < wrong.start)
    });
    match (newer, newer.and_then(|newer| newer.end)) {
        (Some(newer), Some(end)) => format!(
            "the value is old: {:?} completed {} us before the read began",
            newer.deed,
            (wrong.start - end) / 1000
        ),
        _ => format!("an earlier read saw a value newer than {value}, or it was overwritten"),
    }
}

fn line(one: &Operation) -> String {
    let end = one
        .end
        .map_or("?".to_owned(), |end| (end / 1000).to_string());
    format!(
        "[{}, {end}] us {:?} by {}",
        one.start / 1000,
        one.deed,
        one.by
    )
}

#[cfg(test)]
mod tests {
    use super::{
        Deed::{Read, Write},
        Operation, check,
    };
    use proptest::prelude::*;

    fn history(case: &[(u64, u64, super::Deed)]) -> Vec<Operation> {
        let one = |&(start, end, deed): &(u64, u64, super::Deed)| Operation {
            start,
            end: (end > 0).then_some(end),
            deed,
            by: "one".to_owned(),
        };
        case.iter().map(one).collect()
    }

    #[test]
    fn linearizable_histories_pass() {
        for case in [
            &[(1, 2, Write(1)), (3, 4, Read(1))][..],
            &[(1, 2, Read(0)), (3, 4, Write(1))],
            // A pending write may be visible to one read and not yet to another.
            &[(1, 9, Write(1)), (2, 3, Read(0)), (4, 5, Read(1))],
            &[(1, 9, Write(1)), (2, 6, Read(1)), (3, 5, Read(0))],
            // Two writes at once, in either order.
            &[(1, 5, Write(1)), (2, 4, Write(2)), (6, 7, Read(1))],
            &[(1, 5, Write(1)), (2, 4, Write(2)), (6, 7, Read(2))],
            // A write with an unknown outcome may take effect much later, or never.
            &[(1, 0, Write(1)), (2, 3, Read(0)), (8, 9, Read(1))],
            &[(1, 0, Write(1)), (2, 3, Write(2)), (8, 9, Read(2))],
            // The same value twice is two writes.
            &[(1, 2, Write(1)), (3, 4, Write(0)), (5, 6, Read(0))],
        ] {
            check(0, &history(case)).expect("linearizable");
        }
    }

    #[test]
    fn non_linearizable_histories_fail() {
        for (case, why) in [
            (&[(1, 2, Write(1)), (3, 4, Read(0))][..], "Read(0)"),
            (&[(1, 2, Read(1)), (3, 4, Write(1))], "only later"),
            (&[(1, 2, Write(1)), (3, 4, Read(7))], "never written"),
            (
                &[(1, 2, Write(1)), (3, 4, Write(2)), (5, 6, Read(1))],
                "is old",
            ),
            // A visible write disappears again.
            (
                &[(1, 9, Write(1)), (2, 3, Read(1)), (4, 5, Read(0))],
                "Read(0)",
            ),
            // Two reads imply different orders of two writes.
            (
                &[
                    (1, 5, Write(1)),
                    (1, 5, Write(2)),
                    (6, 7, Read(1)),
                    (8, 9, Read(2)),
                ],
                "Read(2)",
            ),
            (
                &[(1, 0, Write(1)), (2, 3, Read(1)), (4, 5, Read(0))],
                "Read(0)",
            ),
        ] {
            let found = check(0, &history(case)).expect_err("not linearizable");
            assert!(found.contains(why), "{found}");
        }
    }

    /// Tries every order.
    fn slow_check(value: u64, left: &[Operation]) -> bool {
        left.iter().all(|one| one.end.is_none())
            || (0..left.len()).any(|at| {
                let one = &left[at];
                let waits = |other: &Operation| other.end.is_some_and(|end| end < one.start);
                let mut rest = left.to_vec();
                rest.remove(at);
                if rest.iter().any(waits) {
                    return false;
                }
                match one.deed {
                    Write(written) => slow_check(written, &rest),
                    Read(found) => found == value && slow_check(value, &rest),
                }
            })
    }

    proptest! {
        #[test]
        fn the_search_agrees_with_brute_force(
            case in prop::collection::vec((0_u64..20, 0_u64..6, any::<bool>(), 0_u64..4, 0..10), 0..7)
        ) {
            let one = |(start, lasts, writes, value, known): (u64, u64, bool, u64, i32)| Operation {
                start,
                end: (known > 0 || !writes).then_some(start + lasts),
                deed: if writes { Write(value) } else { Read(value) },
                by: String::new(),
            };
            let case: Vec<Operation> = case.into_iter().map(one).collect();
            prop_assert_eq!(check(0, &case).is_ok(), slow_check(0, &case));
        }
    }
}
