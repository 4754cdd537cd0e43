//! Reads the rows of one snapshot: the present rows that are old enough, and old versions.

use crate::tables::{
    damage::Damage,
    key::{Key, KeyBytes, KeyRange},
    row::{self, Row},
    txn::{Direction, Read},
    version::{Version, unstamped},
};
use std::{
    collections::BTreeMap,
    ops::{Bound, ControlFlow},
};

/// Calls `each` with the row's key, `until` and value of each version in `range`, until it breaks.
pub fn versions(
    read: &impl Read,
    range: &KeyRange,
    mut each: impl FnMut(&[u8], u32, Version<'_>) -> Result<ControlFlow<()>, Damage>,
) -> Result<(), Damage> {
    read.visit(
        range,
        Direction::Up,
        &mut |key, value| match Key::parse(key)? {
            Key::Version { of, until } => each(of, until, Version::decode(key, value)?),
            _ => unreachable!("the range is of versions"),
        },
    )
}

/// The tables as a retained snapshot has them. Only inodes with links belong to it.
pub struct SnapshotView<'a, R> {
    /// The present tables.
    pub read: &'a R,
    /// The snapshot's number.
    pub snapshot: u32,
}

/// A row of a snapshot.
pub struct OldRow<W> {
    key: Vec<u8>,
    /// The first snapshot that contains the row.
    pub since: u32,
    /// The row.
    pub row: W,
}

impl<W> OldRow<W> {
    /// The row's key.
    pub fn key(&self) -> Key<'_> {
        Key::parse(&self.key).expect("the key was parsed when it was read")
    }
}

/// Some rows of a range, and the key after which more may follow.
pub type OldPage<W> = (Vec<OldRow<W>>, Option<KeyBytes>);

impl<R: Read> SnapshotView<'_, R> {
    /// Reads a row.
    pub fn row<W: Row>(&self, id: W::Id<'_>) -> Result<Option<W>, Damage> {
        let key = W::key(id).bytes();
        if let Some(value) = self.read.value(&key)?
            && unstamped(value).0 <= self.snapshot
        {
            return row::decode(&key, value).map(Some);
        }
        let (of, until) = (&*key, self.snapshot);
        let later = KeyRange::after(key.own_versions(), Key::Version { of, until });
        let mut found = None;
        versions(self.read, &later, |_, _, version| {
            if version.since <= self.snapshot {
                found = Some(row::decode(&key, version.row)?);
            }
            Ok(ControlFlow::Break(()))
        })?;
        Ok(found)
    }

    /// Reads the rows under `prefix` after the key `after`. Visits about `limit` present rows and as
    /// many versions, so a page may be empty before the end.
    pub fn page<W: Row>(
        &self,
        prefix: KeyBytes,
        after: Option<KeyBytes>,
        limit: usize,
    ) -> Result<OldPage<W>, Damage> {
        let (mut present, mut old) = (prefix.prefix(), prefix.versions().prefix());
        if let Some(after) = after {
            present.from = Bound::Excluded(after);
            old.from = Bound::Excluded(
                Key::Version {
                    of: &after,
                    until: u32::MAX,
                }
                .bytes(),
            );
        }
        let mut rows = BTreeMap::new();
        let (mut end, mut visited) = (None::<Vec<u8>>, 0);
        self.read
            .visit(&present, Direction::Up, &mut |key, value| {
                let since = unstamped(value).0;
                if since <= self.snapshot {
                    Key::parse(key)?;
                    rows.insert(key.to_vec(), (since, row::decode::<W>(key, value)?));
                }
                visited += 1;
                end = (visited >= limit).then(|| key.to_vec());
                Ok(end
                    .as_ref()
                    .map_or(ControlFlow::Continue(()), |_| ControlFlow::Break(())))
            })?;
        visited = 0;
        versions(self.read, &old, |of, until, version| {
            if end.as_deref().is_some_and(|end| of > end) {
                return Ok(ControlFlow::Break(()));
            }
            if (version.since..until).contains(&self.snapshot) {
                rows.insert(of.to_vec(), (version.since, row::decode(of, version.row)?));
            }
            visited += 1;
            if visited == limit {
                end = Some(of.to_vec());
            }
            Ok(ControlFlow::Continue(()))
        })?;
        rows.retain(|key, _| end.as_ref().is_none_or(|end| key <= end));
        let rows = rows
            .into_iter()
            .map(|(key, (since, row))| OldRow { key, since, row });
        let next = end.map(|end| Key::parse(&end).map(|key| key.bytes()));
        Ok((rows.collect(), next.transpose()?))
    }

    /// Reads the last row from the key `first` to the key `last`.
    pub fn last<W: Row>(
        &self,
        first: KeyBytes,
        last: KeyBytes,
    ) -> Result<Option<OldRow<W>>, Damage> {
        let version = |of: &[u8], until| Bound::Included(Key::Version { of, until }.bytes());
        let (from, to, mut found) = (Bound::Included(first), Bound::Included(last), None);
        self.read.visit(
            &KeyRange { from, to },
            Direction::Down,
            &mut |key, value| {
                let since = unstamped(value).0;
                if since > self.snapshot {
                    return Ok(ControlFlow::Continue(()));
                }
                let (key, row) = (key.to_vec(), row::decode(key, value)?);
                found = Some(OldRow { key, since, row });
                Ok(ControlFlow::Break(()))
            },
        )?;
        let from = version(found.as_ref().map_or(&first, |one| &one.key), 0);
        let range = KeyRange {
            from,
            to: version(&last, u32::MAX),
        };
        self.read
            .visit(&range, Direction::Down, &mut |key, value| {
                let Version { since, row, .. } = Version::decode(key, value)?;
                match Key::parse(key)? {
                    Key::Version { of, until } if (since..until).contains(&self.snapshot) => {
                        let (key, row) = (of.to_vec(), row::decode(of, row)?);
                        found = Some(OldRow { key, since, row });
                        Ok(ControlFlow::Break(()))
                    }
                    _ => Ok(ControlFlow::Continue(())),
                }
            })?;
        Ok(found)
    }

    /// Reads all rows under `prefix`.
    pub fn all<W: Row>(&self, prefix: KeyBytes) -> Result<Vec<OldRow<W>>, Damage> {
        Ok(self.page(prefix, None, usize::MAX)?.0)
    }
}
