//! Checks that coded blocks, stripes and their markers agree.

use crate::tables::{
    damage::Damage,
    key::{Key, all},
    rows::{BlockRow, SpareRow, StripeRow},
    txn::{Direction, Rows},
};
use std::ops::ControlFlow;

/// Returns all violations.
pub fn violations(read: &impl Rows) -> Result<Vec<String>, Damage> {
    let (mut found, mut failed) = (Vec::new(), Ok(()));
    let mut note = |fault: Result<Option<String>, Damage>| {
        match fault {
            Ok(fault) => found.extend(fault),
            Err(damage) => failed = Err(damage),
        }
        ControlFlow::Continue(())
    };
    read.each(all::blocks().prefix(), Direction::Up, |key, row| {
        note(of_block(read, key, &row))
    })?;
    read.each(all::stripes().prefix(), Direction::Up, |_, row| {
        note(of_stripe(read, &row))
    })?;
    failed.map(|()| found)
}

fn of_block(read: &impl Rows, key: Key<'_>, row: &BlockRow) -> Result<Option<String>, Damage> {
    let (Key::Block(block), Some(id)) = (key, row.stripe()) else {
        return Ok(None);
    };
    let is_its = |stripe: StripeRow| {
        !stripe.is_dropped
            && (stripe.outline.block, Some(stripe.outline.length)) == (block, row.sealed())
    };
    let is_right = read.row(id)?.is_some_and(is_its);
    Ok((!is_right)
        .then(|| format!("block {block} is coded, but stripe {id} is gone or of another block")))
}

fn of_stripe(read: &impl Rows, row: &StripeRow) -> Result<Option<String>, Damage> {
    let id = row.outline.stripe;
    let block = read.row::<BlockRow>(row.outline.block)?;
    let is_current = block.is_some_and(|block| block.stripe() == Some(id));
    Ok((is_current == read.has::<SpareRow>(id)?)
        .then(|| format!("stripe {id} has a wrong spare marker")))
}
