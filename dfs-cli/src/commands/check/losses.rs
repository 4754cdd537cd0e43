//! Fetches the complete list of the files that cannot be read, and renders it.

use super::asker::Asker;
use crate::shared::{
    admin::ask_patiently,
    failure::Failure,
    text::{count, printable},
};
use dfs_host::progress::{Progress, Unit};
use dfs_proto::{
    id::{BlockId, InodeId},
    service::{LossCursor, LostFile, SUSPECTS_MAX},
};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// The names with lost bytes. A name recurs for each of its blocks.
#[derive(Debug, Default)]
pub(super) struct Losses(pub(super) Vec<LostFile>);

/// Asks the master for all losses.
pub(super) async fn fetch(
    asker: &mut Asker<'_>,
    suspects: &BTreeSet<BlockId>,
) -> Result<Losses, Failure> {
    let _progress = Progress::begin("searching for lost files", Unit::Time, None);
    let (mut files, mut next) = (Vec::new(), Some(LossCursor::FIRST));
    while let Some(from) = next {
        let some = Vec::from_iter(suspects.range(from.block..).take(SUSPECTS_MAX).copied());
        let page = asker.ask(async |admin| {
            ask_patiently!(admin, "lost files", lost_files(from, some.clone())).await
        });
        let page = page.await?;
        files.extend(page.files);
        next = page.next;
    }
    Ok(Losses(files))
}

/// The ids under which faults concern a file: its block's, and that of its stripe's first shard.
fn ids(file: &LostFile) -> impl Iterator<Item = BlockId> {
    let shard = file.stripe.map(|stripe| stripe.shard(0));
    shard.into_iter().chain([file.block])
}

/// Whether a block or shard is among the results of [`ids`].
pub(super) fn is_among(ids: &BTreeSet<BlockId>, file: BlockId) -> bool {
    ids.contains(&file.as_shard().map_or(file, |(stripe, _)| stripe.shard(0)))
}

impl Losses {
    /// The sorted names of present files or of old versions, each with whether all its bytes may return.
    fn names(&self, is_present: bool) -> BTreeMap<(String, InodeId), bool> {
        let mut names = BTreeMap::new();
        for file in self.0.iter().filter(|file| file.is_present == is_present) {
            let path = file.path.as_ref().map(|path| printable(path));
            let name = path.unwrap_or_else(|| format!("inode {}", file.inode));
            *names.entry((name, file.inode)).or_insert(true) &= file.is_awaited;
        }
        names
    }

    /// The number of names that cannot be read.
    pub(super) fn present(&self) -> u64 {
        self.names(true).len() as u64
    }

    /// The blocks and stripes that lack bytes of snapshots for good, and none of a present file.
    pub(super) fn only_past(&self) -> BTreeSet<BlockId> {
        let blocks = |is_past: bool| {
            let files = self
                .0
                .iter()
                .filter(|file| is_past != (file.is_present || file.is_awaited));
            BTreeSet::from_iter(files.flat_map(ids))
        };
        &blocks(true) - &blocks(false)
    }

    /// The blocks and stripes that no repair can make whole.
    pub(super) fn hopeless(&self) -> BTreeSet<BlockId> {
        let lost = self.0.iter().filter(|file| !file.is_awaited);
        lost.flat_map(ids).collect()
    }

    /// The lines of the report. They have every present file, and only count the old versions.
    pub(super) fn lines(&self) -> Vec<String> {
        let (present, mut lines) = (self.names(true), Vec::new());
        for (is_awaited, verdict) in [
            (
                false,
                "cannot be read, because no minion has all the data. Restore each from a copy, or remove it",
            ),
            (
                true,
                "cannot be read until a missing minion or disk returns. Remove them only if it is lost",
            ),
        ] {
            let names = present
                .iter()
                .filter(|(_, awaited)| **awaited == is_awaited);
            let names = Vec::from_iter(names.map(|((name, _), _)| format!("  {name}")));
            if !names.is_empty() {
                lines.push(format!("{} {verdict}:", count(names.len() as u64, "file")));
                lines.extend(names);
            }
        }
        if let past @ 1.. = self.names(false).len() as u64 {
            lines.push(format!(
                "snapshots lack the old contents of {}, so an undo would return them unreadable; --json lists them",
                count(past, "file")
            ));
        }
        lines
    }

    /// The present files or the old versions, as JSON.
    pub(super) fn json(&self, is_present: bool) -> Vec<Value> {
        let entry = |((name, inode), is_awaited): ((String, InodeId), bool)| {
            let path = name.starts_with('/').then_some(name);
            json!({"path": path, "inode": inode.to_string(), "may_return": is_awaited})
        };
        self.names(is_present).into_iter().map(entry).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_proto::cold::StripeId;

    #[test]
    fn the_shards_of_a_block_share_its_verdict() {
        let stripe = StripeId::around(BlockId(u64::MAX));
        let file = |is_present| LostFile {
            block: BlockId(7),
            stripe: Some(stripe),
            inode: InodeId(9),
            path: None,
            is_present,
            is_awaited: false,
        };
        let (past, both) = (
            Losses(vec![file(false)]),
            Losses(vec![file(false), file(true)]),
        );
        for id in [BlockId(7), stripe.shard(3)] {
            assert!(is_among(&past.only_past(), id) && !is_among(&both.only_past(), id));
            assert!(is_among(&both.hopeless(), id));
        }
        assert!(!is_among(&past.only_past(), BlockId(8)));
    }
}
