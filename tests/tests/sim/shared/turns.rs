//! The life of a client in the shared tree: bursts of random calls, each burst in one directory.
//!
//! A client defers changes only where it works alone, so the pauses are longer than the bursts.

use super::{
    cells::MODE,
    colleague::Colleague,
    files::{LOG, recorded},
    mapping::Mapping,
    model::{Base, Entry, HEAD, Kind},
};
use crate::{
    book::below,
    client::{CALLER, name},
    world::{RESTART, World},
};
use dfs_client::{Dfs, Error, absence};
use dfs_proto::{change::Make, id::InodeId};
use std::{rc::Rc, sync::Arc, time::Duration};
use tokio::time::sleep;

/// The empty directory in each directory that all clients make and remove.
const GATE: &str = "gate";
/// The number of logs that a client has open.
const LOGS_MAX: usize = 2;

/// The client machine's main task.
pub(crate) async fn live(world: Rc<World>, number: usize) -> turmoil::Result {
    let mapping = Arc::new(Mapping::default());
    let (dfs, handles) = world.connect_for(number, mapping.clone()).await;
    let logs = handles.into_iter().filter(|(_, label)| *label == LOG);
    let logs = logs.map(|(file, label)| recorded(file, label)).collect();
    let base = loop {
        if let Some(base) = world.shared().base {
            break base;
        }
        if number == 1
            && let Ok(base) = make_base(&dfs).await
        {
            world.shared().base = Some(base);
        }
        sleep(RESTART).await;
    };
    dfs.enable_write_behind();
    let mut colleague = Colleague {
        world: Rc::clone(&world),
        number,
        dfs,
        mapping,
        logs,
    };
    while !world.is_over() {
        colleague.take_turn(base).await;
        sleep(Duration::from_millis(below(1_000) as u64)).await;
    }
    colleague.logs.clear();
    let ended = colleague.dfs.shutdown(Duration::from_secs(100)).await;
    tracing::info!(target: "sim", ?ended, number, "the client has shut down");
    drop(colleague);
    world.client_is_done();
    std::future::pending().await
}

async fn make_base(dfs: &Dfs) -> Result<Base, Error> {
    let make = async |text, what| {
        let attr = match absence(dfs.lookup(InodeId::ROOT, &name(text)).await)? {
            Some(attr) => attr,
            None => {
                dfs.make(InodeId::ROOT, &name(text), what, MODE, CALLER)
                    .await?
            }
        };
        Ok::<_, Error>(attr.inode)
    };
    let parents = [
        make("left", Make::Directory).await?,
        make("right", Make::Directory).await?,
    ];
    let counter = make("counter", Make::File { open: false }).await?;
    dfs.sync_names().await?;
    Ok(Base { parents, counter })
}

impl Colleague {
    async fn take_turn(&mut self, base: Base) -> Option<()> {
        let parent = base.parents[below(2)];
        let contested = self
            .world
            .shared()
            .contested
            .clone()
            .filter(|_| below(2) == 0);
        let suits = |one: &Entry| {
            one.kind == Kind::Directory && contested.as_ref().is_none_or(|name| *name == one.name)
        };
        let (text, directory) = match (below(26), self.pick(suits).await) {
            (0 | 1 | 12..=15, _) | (_, None) => {
                // A new directory comes with its write lease, so its changes are deferred.
                let text = self.new_name(parent, Kind::Directory);
                let inode = self.mkdir(parent, &text).await?;
                (text, inode)
            }
            (2, Some((old, inode))) => return self.move_to(parent, &old, inode).await,
            (3, Some((old, _))) => return self.rmdir(old.parent, &old.name).await,
            (4, _) => return self.chmod(parent).await,
            (5..=7, _) => return self.count(base.counter).await,
            (8..=11, Some((_, inode))) => return self.look(inode).await,
            (_, Some((entry, inode))) => (entry.name, inode),
        };
        self.world.shared().directories.insert(self.number, text);
        for _ in 0..=below(10) {
            if self.world.is_over() {
                break;
            }
            self.act(directory).await;
            sleep(Duration::from_millis(below(6) as u64)).await;
        }
        Some(())
    }

    async fn act(&mut self, directory: InodeId) -> Option<()> {
        match below(24) {
            0..=2 => {
                let text = self.new_name(directory, Kind::Sheet);
                self.write(&*self.create(directory, &text).await?, false)
                    .await
            }
            3..=6 => self.replace(directory).await,
            7 => {
                self.lookup(directory, HEAD).await?;
                self.unlink(directory, HEAD).await
            }
            8 | 9 => match self.lookup(directory, GATE).await {
                Some(_) => self.rmdir(directory, GATE).await,
                None => self.mkdir(directory, GATE).await.map(drop),
            },
            10 => self.chmod(directory).await,
            11..=14 => self.append(directory).await,
            _ => self.change_file(directory).await,
        }
    }

    async fn change_file(&self, directory: InodeId) -> Option<()> {
        let is_anywhere = below(4) == 0;
        let suits =
            |one: &Entry| one.kind != Kind::Directory && (is_anywhere || one.parent == directory);
        let (entry, inode) = self.pick(suits).await?;
        // Dirty pages of two machines have no order, so each file has one client that maps it.
        let may_map = inode.0 % self.world.clients() as u64 + 1 == self.number as u64;
        match below(10) {
            0 => self.remove(&entry, inode).await,
            1 => self.move_to(directory, &entry, inode).await,
            2 => {
                self.link(inode, directory, &self.new_name(directory, entry.kind))
                    .await
            }
            3 => self.chmod(inode).await,
            4..=7 if may_map && entry.kind == Kind::Sheet => {
                self.write_mapped(&*self.open(inode).await?).await
            }
            _ => {
                self.write(&*self.open(inode).await?, entry.kind == Kind::Log)
                    .await
            }
        }
    }

    async fn move_to(&self, parent: InodeId, old: &Entry, inode: InodeId) -> Option<()> {
        let new = self.new_name(parent, old.kind);
        self.rename(inode, (old.parent, &old.name), (parent, &new))
            .await
    }

    /// Appends through a long-open handle. An error closes the handle.
    async fn append(&mut self, directory: InodeId) -> Option<()> {
        if self.logs.len() < LOGS_MAX {
            let file = match self.pick(|one| one.kind == Kind::Log).await {
                Some((_, inode)) if below(2) == 0 => self.open(inode).await?,
                _ => {
                    self.create(directory, &self.new_name(directory, Kind::Log))
                        .await?
                }
            };
            self.logs.push(recorded(file, LOG));
        }
        let file = self.logs.swap_remove(below(self.logs.len()));
        self.write(&file, true).await?;
        self.logs.extend((below(16) > 0).then_some(file));
        Some(())
    }

    /// Lists a directory and reads one of its files.
    async fn look(&self, directory: InodeId) -> Option<()> {
        let what = format!("listing of inode {directory}");
        self.call(&what, self.dfs.readdir(directory, 0, 1000, true))
            .await?;
        self.lookup(directory, HEAD).await;
        self.lookup(directory, GATE).await;
        let (_, inode) = self.pick(|one| one.parent == directory).await?;
        self.hold_and_read(inode).await
    }
}
