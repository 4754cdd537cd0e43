//! The simulated workload for acquired files: replaces synced files by rename, without any fsync.
//!
//! After every fault, each name must have one whole version (D3).

use super::{CALLER, Client, name, read};
use crate::book::below;
use dfs_client::{Error, OpenHow, absence};
use dfs_proto::{
    change::{Make, RenameMode},
    id::InodeId,
};

const FILES: usize = 6;
/// The words of a version, which is too large to be inline.
const WORDS: usize = 700;

impl Client {
    /// Saves a new version of each old file. The first call creates and syncs them.
    pub(super) async fn replace_old(&mut self) {
        let (known, cuts) = (self.world.names(self.number).old, self.world.book().cuts);
        let saved = async {
            let directory = match known {
                Some(directory) => directory,
                None => {
                    self.dfs.disable_write_behind();
                    let text = name(&format!("old{}", self.next_number()));
                    let made = self
                        .dfs
                        .make(self.home, &text, Make::Directory, 0o755, CALLER);
                    self.finish("mkdir for old files", made).await?.inode
                }
            };
            for file in 0..FILES {
                self.replace(directory, file, known.is_none()).await?;
            }
            if known.is_none() {
                self.finish("fsync of old names", self.dfs.sync_names())
                    .await?;
            }
            Ok::<_, Error>(directory)
        };
        if let Ok(directory) = saved.await
            && cuts == self.world.book().cuts
        {
            self.world.names(self.number).old = Some(directory);
        }
    }

    fn next_number(&self) -> u64 {
        let mut names = self.world.names(self.number);
        names.next += 1;
        names.next
    }

    async fn replace(&self, directory: InodeId, file: usize, syncs: bool) -> Result<(), Error> {
        let version = self.next_number();
        let (new, old) = (name(&format!("new{version}")), name(&file.to_string()));
        let created = self.dfs.create(directory, &new, 0o644, CALLER);
        let (_, handle) = self.finish("create of a version", created).await?;
        let bytes = version.to_le_bytes().repeat(WORDS);
        self.finish("write of a version", handle.write(Some(0), &bytes, false))
            .await?;
        match syncs {
            true => self.finish("fsync of a version", handle.fsync()).await?,
            false => self.finish("close of a version", handle.flush()).await?,
        }
        handle.release();
        let renamed = self
            .dfs
            .rename(directory, &new, directory, &old, RenameMode::Replace);
        self.finish("rename of a version", renamed).await?;
        if below(4) == 0 {
            // This may start a power cut.
            self.world.promise();
        }
        Ok(())
    }

    /// Checks the old files of a client.
    pub(super) async fn read_old(&self, owner: usize) {
        let Some(directory) = self.world.names(owner).old else {
            return;
        };
        for file in 0..FILES {
            let reading = async {
                let Some(found) =
                    absence(self.dfs.lookup(directory, &name(&file.to_string())).await)?
                else {
                    return Ok(Vec::new());
                };
                let opened = self.dfs.open(found.inode, OpenHow::default()).await?;
                Ok(read(&opened.file, 0, 1 << 16).await?.to_vec())
            };
            let Ok(bytes) = self.finish("read of an old file", reading).await else {
                return;
            };
            if bytes
                .first_chunk::<8>()
                .is_none_or(|word| *word == [0; 8] || bytes != word.repeat(WORDS))
            {
                let wrong = format!(
                    "old file {file} of client {owner} is no whole version: {} bytes",
                    bytes.len()
                );
                self.world.book().violated(wrong);
            }
        }
    }
}
