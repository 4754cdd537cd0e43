//! Compares all extents with their reverse rows, with one sequential pass over each table.

use super::{
    balance::{Balance, Suspects},
    pass::{Ended, Pass},
};
use crate::tables::{
    key::{Key, all},
    rows::{ExtentRow, UseRow},
    txn::Rows,
};

/// Returns the files whose present extents and reverse rows may differ. Also counts the extents.
pub(super) fn suspects<R: Rows>(pass: &mut Pass<'_, R>) -> Result<Suspects, Ended> {
    let mut balance = Balance::new();
    pass.each(all::every_extent(), |pass, key, row: ExtentRow| {
        pass.unclaimed += 1;
        if let Key::Extent {
            inode,
            generation,
            offset,
        } = key
        {
            balance.state(
                inode,
                (generation, offset, row.block, row.block_offset, row.len),
                1,
            );
        }
        Ok(())
    })?;
    pass.each(all::every_use(), |_, key, row: UseRow| {
        if let Key::Use {
            block,
            block_offset,
            inode,
            generation,
            file_offset,
            until: None,
        } = key
        {
            balance.state(
                inode,
                (generation, file_offset, block, block_offset, row.len),
                -1,
            );
        }
        Ok(())
    })?;
    Ok(balance.suspects().unwrap_or_default())
}
