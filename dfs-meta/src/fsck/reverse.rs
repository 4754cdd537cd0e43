//! Compares all extents with their reverse rows, with one sequential pass over each table.

use super::{
    balance::{Balance, Suspects},
    pass::{Ended, Pass},
};
use crate::tables::{
    key::{Key, all},
    row::decode,
    rows::{ExtentRow, UseRow},
    snapshot::versions,
    txn::Rows,
};
use std::ops::ControlFlow;

/// Returns the files whose present or old extents and reverse rows may differ. Also counts the extents.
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
                (
                    generation,
                    offset,
                    row.block,
                    row.block_offset,
                    row.len,
                    None::<u32>,
                ),
                1,
            );
        }
        Ok(())
    })?;
    versions(
        pass.read,
        &all::every_extent().versions().prefix(),
        |of, until, version| {
            if let Key::Extent {
                inode,
                generation,
                offset,
            } = Key::parse(of)?
            {
                let ExtentRow {
                    len,
                    block,
                    block_offset,
                } = decode(of, version.row)?;
                balance.state(
                    inode,
                    (generation, offset, block, block_offset, len, Some(until)),
                    1,
                );
            }
            Ok(match pass.pulse() {
                true => ControlFlow::Continue(()),
                false => ControlFlow::Break(()),
            })
        },
    )?;
    pass.each(all::every_use(), |_, key, row: UseRow| {
        if let Key::Use {
            block,
            block_offset,
            inode,
            generation,
            file_offset,
            until,
        } = key
        {
            balance.state(
                inode,
                (generation, file_offset, block, block_offset, row.len, until),
                -1,
            );
        }
        Ok(())
    })?;
    Ok(balance.suspects().unwrap_or_default())
}
