//! Traits for reading raw values and typed rows from a view or a transaction.

use crate::tables::{
    damage::Damage,
    key::{Key, KeyBytes, KeyRange},
    row::{self, Row},
};
use std::ops::{Bound, ControlFlow};

/// The direction of a range scan.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Direction {
    /// Ascending key order.
    Up,
    /// Descending key order.
    Down,
}

/// A scan callback, called with each key and value until it breaks.
pub type Each<'a> = dyn FnMut(&[u8], &[u8]) -> Result<ControlFlow<()>, Damage> + 'a;

/// An ordered map of bytes.
pub trait Read {
    /// The value of a key.
    fn value(&self, key: &[u8]) -> Result<Option<&[u8]>, Damage>;

    /// Calls `each` with the keys and values in `range`.
    fn visit(
        &self,
        range: &KeyRange,
        direction: Direction,
        each: &mut Each<'_>,
    ) -> Result<(), Damage>;
}

/// Typed row access on top of [`Read`].
pub trait Rows: Read {
    /// Reads a row.
    fn row<R: Row>(&self, id: R::Id<'_>) -> Result<Option<R>, Damage> {
        let key = R::key(id).bytes();
        self.value(&key)?
            .map(|bytes| row::decode(&key, bytes))
            .transpose()
    }

    /// Whether there is such a row.
    fn has<R: Row>(&self, id: R::Id<'_>) -> Result<bool, Damage> {
        Ok(self.value(&R::key(id).bytes())?.is_some())
    }

    /// Calls `each` with the rows in a range, all of one type, until it breaks.
    fn each<R: Row>(
        &self,
        range: KeyRange,
        direction: Direction,
        mut each: impl FnMut(Key<'_>, R) -> ControlFlow<()>,
    ) -> Result<(), Damage> {
        self.visit(&range, direction, &mut |key, value| {
            let parsed = Key::parse(key)?;
            Ok(each(parsed, row::decode(key, value)?))
        })
    }

    /// Returns at most `limit` rows of a range, mapped through `pick`.
    fn page<R: Row, T>(
        &self,
        range: KeyRange,
        limit: usize,
        mut pick: impl FnMut(Key<'_>, R) -> T,
    ) -> Result<Vec<T>, Damage> {
        let mut picked = Vec::new();
        if limit == 0 {
            return Ok(picked);
        }
        self.each(range, Direction::Up, |key, row| {
            picked.push(pick(key, row));
            if picked.len() < limit {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        })?;
        Ok(picked)
    }

    /// Returns the first key and value of a range, and shortens the range to the keys after it.
    fn take_first(&self, range: &mut KeyRange) -> Result<Option<(KeyBytes, Vec<u8>)>, Damage> {
        let mut found = None;
        if !range.is_empty() {
            self.visit(range, Direction::Up, &mut |key, value| {
                found = Some((Key::parse(key)?.bytes(), value.to_vec()));
                Ok(ControlFlow::Break(()))
            })?;
        }
        Ok(found.inspect(|(key, _)| range.from = Bound::Excluded(*key)))
    }

    /// Whether any key is in a range.
    fn any(&self, range: KeyRange) -> Result<bool, Damage> {
        let mut found = false;
        self.visit(&range, Direction::Up, &mut |_, _| {
            found = true;
            Ok(ControlFlow::Break(()))
        })?;
        Ok(found)
    }
}

impl<T: Read + ?Sized> Rows for T {}

/// A key and its value.
pub(super) type Pair<'a> = (&'a [u8], &'a [u8]);

/// Pairs in order.
pub(super) type Pairs<'a> = Box<dyn Iterator<Item = Result<Pair<'a>, Damage>> + 'a>;
