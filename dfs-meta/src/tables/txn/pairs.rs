//! Type aliases for key-value pairs and their iterators.

use crate::tables::damage::Damage;

/// A key and its value.
pub(super) type Pair<'a> = (&'a [u8], &'a [u8]);

/// Pairs in order.
pub(super) type Pairs<'a> = Box<dyn Iterator<Item = Result<Pair<'a>, Damage>> + 'a>;
