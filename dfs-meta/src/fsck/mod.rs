//! Online consistency check and repair of the metadata tables.
//!
//! The audit scans a checkpoint in key order and in bounded memory, while changes continue in the
//! overlay. `oracle` implements the same rules slowly and simply. Tests damage the tables and
//! compare the findings of both.

mod balance;
mod blocks;
mod bytes;
mod fix;
mod holders;
mod names;
mod pass;
mod reverse;

use crate::{
    cold, identity,
    snapshots::{self, index},
    tables::txn::Rows,
};
use pass::Pass;

pub use fix::{Fix, fix, with_place};
pub use pass::{Ended, Fault, Faults};

/// Returns the inconsistencies in the tables. `proceed` is called periodically with the number of
/// rows scanned. It may block, and returns whether to continue.
pub fn audit<R: Rows>(read: &R, proceed: &mut dyn FnMut(u64) -> bool) -> Result<Faults, Ended> {
    let mut pass = Pass::new(read, proceed);
    let mut seen = holders::Seen::load(&mut pass)?;
    let named = names::check(&mut pass)?;
    pass.unmatched = reverse::suspects(&mut pass)?;
    bytes::check(&mut pass, &mut seen, &named)?;
    blocks::check(&mut pass, &mut seen)?;
    holders::check(&mut pass, &seen)?;
    let unmatched = std::mem::take(&mut pass.unmatched);
    let faults = snapshots::audit(read, |inode| unmatched.contains(inode), &mut || {
        pass.pulse()
    })?;
    for what in faults.ok_or(Ended::Stopped)? {
        pass.faults.add(what, None);
    }
    let faults = index::audit(read, &mut || pass.pulse())?;
    for what in faults.ok_or(Ended::Stopped)? {
        pass.faults.add(what, Some(Fix::Reindex));
    }
    for what in [identity::violations(read)?, cold::violations(read)?].concat() {
        pass.faults.add(what, None);
    }
    Ok(pass.end())
}

#[cfg(test)]
#[path = "fsck_tests.rs"]
mod tests;
