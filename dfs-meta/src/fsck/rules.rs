//! The audit's entry point: runs all consistency rules in order.

use super::{
    blocks, bytes,
    faults::Faults,
    fix::Fix,
    holders, names,
    pass::{Ended, Pass},
    reverse,
};
use crate::{cold, history, identity, tables::txn::Rows};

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
    let faults = history::audit(read, |inode| unmatched.contains(inode), &mut || {
        pass.pulse()
    })?;
    for what in faults.ok_or(Ended::Stopped)? {
        pass.faults.add(what, None);
    }
    let faults = history::index::audit(read, &mut || pass.pulse())?;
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
