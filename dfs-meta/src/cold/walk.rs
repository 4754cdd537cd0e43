//! Finds the blocks below the directories with a rule about cold data, in bounded steps.
//!
//! No row stores an inherited rule. A wrong result costs only a needless conversion, and the next walk
//! corrects it.

use crate::{
    blocks::extents::Map,
    tables::{
        damage::Damage,
        key::{Key, KeyRange, all},
        rows::{InodeRow, ListingRow},
        txn::Rows,
    },
};
use dfs_proto::{
    extent::FileRange,
    id::{BlockId, InodeId},
    service::ColdRule,
};
use std::{collections::BTreeMap, ops::ControlFlow};

/// The entries or extents that one visit of an inode reads.
const AT_ONCE: usize = 256;

/// One pass over the trees.
#[derive(Debug, Default)]
pub struct Walk {
    /// The directories with a rule.
    pub rules: BTreeMap<InodeId, ColdRule>,
    /// The rule of each block found so far.
    pub blocks: BTreeMap<BlockId, ColdRule>,
    /// Inodes to visit, each with its rule and the cookie or offset at which to continue.
    stack: Vec<(InodeId, ColdRule, u64)>,
}

impl Walk {
    /// Begins a pass.
    pub fn new(rules: BTreeMap<InodeId, ColdRule>) -> Walk {
        let tops = rules.iter().filter(|(_, rule)| **rule != ColdRule::Auto);
        let stack = tops
            .map(|(directory, rule)| (*directory, *rule, 0))
            .collect();
        Walk {
            rules,
            blocks: BTreeMap::new(),
            stack,
        }
    }

    /// Reads about `rows` rows. Returns whether the pass is complete.
    pub fn step(&mut self, read: &impl Rows, rows: usize) -> Result<bool, Damage> {
        let mut spent = 0;
        while spent < rows
            && let Some((inode, rule, from)) = self.stack.pop()
        {
            spent += 1 + match read.row::<InodeRow>(inode)? {
                Some(row) if row.is_directory() => self.entries(read, inode, rule, from)?,
                Some(row) if row.extents > 0 => {
                    self.extents(read, Map::of(inode, &row), rule, from)?
                }
                _ => 0,
            };
        }
        Ok(self.stack.is_empty())
    }

    fn entries(
        &mut self,
        read: &impl Rows,
        parent: InodeId,
        rule: ColdRule,
        cookie: u64,
    ) -> Result<usize, Damage> {
        let range = KeyRange::after(all::listing(parent), Key::Listing { parent, cookie });
        let page = read.page(range, AT_ONCE, |key, row: ListingRow| match key {
            Key::Listing { cookie, .. } => (cookie, row.inode),
            _ => unreachable!("the range is of one listing"),
        })?;
        self.stack.extend(
            page.get(AT_ONCE - 1)
                .map(|(cookie, _)| (parent, rule, *cookie)),
        );
        let heirs = page
            .iter()
            .filter(|(_, inode)| !self.rules.contains_key(inode));
        self.stack.extend(heirs.map(|(_, inode)| (*inode, rule, 0)));
        Ok(page.len())
    }

    fn extents(
        &mut self,
        read: &impl Rows,
        map: Map,
        rule: ColdRule,
        start: u64,
    ) -> Result<usize, Damage> {
        let mut seen = 0;
        map.overlapping(
            read,
            FileRange {
                start,
                end: u64::MAX,
            },
            |extent| {
                let known = self.blocks.entry(extent.block).or_insert(rule);
                (*known, seen) = (rule.max(*known), seen + 1);
                if seen < AT_ONCE {
                    return ControlFlow::Continue(());
                }
                self.stack.push((map.inode, rule, extent.range().end));
                ControlFlow::Break(())
            },
        )?;
        Ok(seen)
    }
}
