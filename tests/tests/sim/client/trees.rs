//! The simulated workload for write-behind: fills new directories, and reads those of all clients.

use super::{CALLER, Client, name, numbers, read};
use crate::{book::below, names::Tree};
use dfs_client::{Error, OpenHow};
use dfs_proto::{
    change::{Make, RenameMode},
    id::InodeId,
};
use std::time::Duration;

/// Two of three files are inline.
fn content(directory: InodeId, number: u64) -> Vec<u8> {
    let words = match number % 3 {
        0 => 2000,
        _ => 10,
    };
    (directory.0 ^ number << 32).to_le_bytes().repeat(words)
}

impl Client {
    /// Saves files in a new directory until the first error, and sometimes syncs them.
    pub(super) async fn fill_tree(&mut self) {
        let (cuts, text) = (self.world.book().cuts, {
            let mut names = self.world.names(self.number);
            names.next += 1;
            name(&format!("tree{}", names.next))
        });
        let made = self
            .dfs
            .make(self.home, &text, Make::Directory, 0o755, CALLER);
        let Ok(directory) = self
            .finish("mkdir of a tree", made)
            .await
            .map(|attr| attr.inode)
        else {
            return;
        };
        let at = self.world.names(self.number).trees.len();
        let tree = Tree {
            directory,
            cuts,
            acknowledged: 0,
            least: 0,
            most: u64::MAX,
        };
        self.world.names(self.number).trees.push(tree);
        let count = 1 + below(20) as u64;
        for number in 0..count {
            if self.save(directory, number).await.is_err() {
                return;
            }
            self.world.names(self.number).trees[at].acknowledged = number + 1;
            tokio::time::sleep(Duration::from_millis(below(8) as u64)).await;
        }
        if below(3) == 0
            && self
                .finish("fsync of a tree", self.dfs.sync_names())
                .await
                .is_ok()
        {
            let covered = self.world.names(self.number).trees[at].cover(count);
            self.judge(cuts, covered);
        }
    }

    async fn save(&self, directory: InodeId, number: u64) -> Result<(), Error> {
        let (new, bytes) = (name(&format!("new{number}")), content(directory, number));
        let created = self.dfs.create(directory, &new, 0o644, CALLER);
        let (_, file) = self.finish("create in a tree", created).await?;
        self.finish("write in a tree", file.write(Some(0), &bytes, false))
            .await?;
        self.finish("close in a tree", file.flush()).await?;
        file.release();
        let saved = name(&number.to_string());
        let renamed = self
            .dfs
            .rename(directory, &new, directory, &saved, RenameMode::NoReplace);
        self.finish("rename in a tree", renamed).await
    }

    /// Lists a recent tree of another client, and reads its last file.
    pub(super) async fn read_tree(&mut self) {
        let owner = 1 + self.number % self.world.clients();
        let trees = self.world.names(owner).trees.len();
        let Some(at) = trees
            .checked_sub(1 + below(2))
            .filter(|_| owner != self.number)
        else {
            return;
        };
        let before = self.world.names(owner).trees[at];
        let listed = numbers(&self.dfs, before.directory);
        let Ok(seen) = self.finish("readdir of a tree", listed).await else {
            return;
        };
        let checked = self.world.names(owner).trees[at].check(before, &seen);
        self.judge(before.cuts, checked);
        let Some(&last) = seen.last() else {
            return;
        };
        let reading = async {
            let found = self
                .dfs
                .lookup(before.directory, &name(&last.to_string()))
                .await?;
            read(
                &self.dfs.open(found.inode, OpenHow::default()).await?.file,
                0,
                1 << 16,
            )
            .await
        };
        if let Ok(bytes) = self.finish("read in a tree", reading).await
            && bytes != content(before.directory, last)
        {
            let wrong = format!("file {last} of tree {} is incomplete", before.directory);
            self.judge(before.cuts, Err(wrong));
        }
    }

    fn judge(&self, cuts: u64, checked: Result<(), String>) {
        let mut book = self.world.book();
        if let (Err(wrong), true) = (checked, book.cuts == cuts) {
            book.violated(wrong);
        }
    }
}
