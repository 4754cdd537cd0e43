//! Divides a limit of the whole mount among its users, so that no user can take all of it.

use std::collections::{BTreeSet, VecDeque};

/// Chooses up to `most` items. The users take turns, and each list begins with its most wanted item.
pub(crate) fn choose<T: Ord>(
    users: impl IntoIterator<Item = impl IntoIterator<Item = T>>,
    most: usize,
) -> BTreeSet<T> {
    let mut turns = VecDeque::from_iter(users.into_iter().map(IntoIterator::into_iter));
    let mut chosen = BTreeSet::new();
    while chosen.len() < most
        && let Some(mut wanted) = turns.pop_front()
    {
        if let Some(item) = wanted.next() {
            chosen.insert(item);
            turns.push_back(wanted);
        }
    }
    chosen
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_greedy_user_gets_only_the_rest() {
        assert_eq!(
            choose([0..99, 0..1, 200..202], 5),
            [0, 1, 2, 200, 201].into()
        );
        assert_eq!(choose([0..2, 1..3], 5), [0, 1, 2].into());
    }
}
