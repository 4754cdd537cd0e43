//! The simulated workload for write-behind: fills new directories, and reads those of all clients.

use super::{CALLER, Client, name, numbers, read};
use crate::{book::below, names::Tree, world::Place};
use dfs_client::{Error, OpenHow};
use dfs_proto::{
    change::{Make, RenameMode},
    id::InodeId,
};
use std::time::Duration;

/// Two of three files are inline.
pub(crate) fn content(directory: InodeId, number: u64) -> Vec<u8> {
    let words = match number % 3 {
        0 => 2000,
        _ => 10,
    };
    (directory.0 ^ number << 32).to_le_bytes().repeat(words)
}

/// The bytes that a client writes under a name that it takes from another.
pub(crate) const INTRUSION: &[u8] = b"newer work";

impl Client {
    /// Saves files in a new directory until the first error, and sometimes syncs them.
    pub(super) async fn fill_tree(&mut self) {
        let (cuts, number) = (self.world.book().cuts, {
            let mut names = self.world.names(self.number);
            names.next += 1;
            names.next
        });
        let text = name(&format!("tree{number}"));
        let made = async {
            // Half of the trees begin without a write lease, like old ones.
            if below(2) == 0 {
                self.dfs.disable_write_behind();
            }
            let made = self
                .dfs
                .make(self.home, &text, Make::Directory, 0o755, CALLER)
                .await?;
            self.dfs.enable_write_behind();
            // This query delivers a deferred mkdir, which could otherwise be set aside.
            self.dfs.listxattr(made.inode).await.map(|_| made.inode)
        };
        let Ok(directory) = self.finish("mkdir of a tree", made).await else {
            return;
        };
        let at = self.world.names(self.number).trees.len();
        let tree = Tree {
            directory,
            cuts,
            since: self.world.elapsed(),
            number,
            closed: 0,
            acknowledged: 0,
            least: 0,
            taken: None,
            renamed_before_taken: 0,
        };
        self.world.names(self.number).trees.push(tree);
        let count = 1 + below(20) as u64;
        for number in 0..count {
            if self.save(at, number).await.is_err() {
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
            self.world.names(self.number).trees[at].least = count;
        }
    }

    async fn save(&self, at: usize, number: u64) -> Result<(), Error> {
        let directory = self.world.names(self.number).trees[at].directory;
        let (new, bytes) = (name(&format!("new{number}")), content(directory, number));
        let created = self.dfs.create(directory, &new, 0o644, CALLER);
        let (_, file) = self.finish("create in a tree", created).await?;
        self.finish("write in a tree", file.write(Some(0), &bytes, false))
            .await?;
        self.finish("close in a tree", file.flush()).await?;
        self.world.names(self.number).trees[at].closed = number + 1;
        self.world.note_unsent(Place::Client(self.number));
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
        let is_disturbed = self.world.is_disturbed(owner);
        let checked = self.world.names(owner).trees[at].check(
            before,
            &seen,
            self.world.elapsed(),
            is_disturbed,
        );
        self.judge(before.cuts, checked);
        let next = seen.len() as u64;
        if next + 1 < before.closed && before.taken.is_none() && below(2) == 0 {
            return self.intrude((owner, at), next + 1).await;
        }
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
            && bytes != INTRUSION
        {
            let wrong = format!("file {last} of tree {} is incomplete", before.directory);
            self.judge(before.cuts, Err(wrong));
        }
    }

    /// Takes the name of a file that an absent client has yet to send.
    async fn intrude(&self, (owner, at): (usize, usize), number: u64) {
        let Tree {
            directory,
            acknowledged,
            ..
        } = self.world.names(owner).trees[at];
        self.world.names(owner).trees[at].renamed_before_taken = acknowledged;
        self.world.names(owner).trees[at].taken = Some((number, false));
        let intrusion = async {
            let new = name(&format!("new{number}"));
            let (_, file) = self.dfs.create(directory, &new, 0o644, CALLER).await?;
            file.write(Some(0), INTRUSION, false).await?;
            file.fsync().await
        };
        if self.finish("an intrusion", intrusion).await.is_ok() {
            self.world.names(owner).trees[at].taken = Some((number, true));
        }
    }

    fn judge(&self, cuts: u64, checked: Result<(), String>) {
        let mut book = self.world.book();
        if let (Err(wrong), true) = (checked, book.cuts == cuts) {
            book.violated(wrong);
        }
    }
}
