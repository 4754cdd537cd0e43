//! A state machine that takes commands by path, and lists its snapshots.

use crate::{
    bench::{Bench, allocate, placement},
    command::{Act, Grant, Outcome, SnapshotChange},
    fsck::{Faults, audit},
    oracle::check,
    reader::Reader,
    snapshots::{
        forget::{Search, Step},
        query,
    },
    tables::{
        key::{Key, KeyBytes, all},
        rows::{DirentRow, ExtentRow, InodeRow, SnapshotsRow},
        snapshot::{SnapshotView, versions},
        txn::Rows,
    },
};
use dfs_proto::{
    attr::SetAttr,
    change::{Caller, Change, CommitBytes, FileCommit, Make, Remover, RenameMode, XattrMode},
    extent::Extent,
    id::{BlockId, InodeId},
    name::Name,
    service::Forgotten,
    time::Timestamp,
};
use std::{collections::BTreeMap, ops::ControlFlow};

const BLOCK: BlockId = BlockId(5);

/// An inode in a snapshot, with its extents.
pub(crate) type Seen = (InodeId, InodeRow, Vec<ExtentRow>);

/// Each snapshot's inodes, by its number and the path.
pub(crate) type Snapshots = BTreeMap<(u32, String), Seen>;

pub(crate) struct Script {
    pub(crate) bench: Bench,
    /// The bytes in the block.
    written: u32,
    /// The owner of new inodes.
    pub(crate) uid: u32,
    /// The command of removals.
    pub(crate) remover: Option<Remover>,
    /// The last opened file.
    open: Vec<InodeId>,
}

pub(crate) fn names(path: &str) -> Vec<Name> {
    let parts = path.split('/').filter(|part| !part.is_empty());
    parts
        .map(|part| Name::new(part.as_bytes()).unwrap())
        .collect()
}

impl Script {
    /// A file system after a [`Script::run`] of `script`.
    pub(crate) fn after(script: &str) -> Script {
        let mut bench = Script {
            bench: Bench::new(),
            written: 0,
            uid: 0,
            remover: None,
            open: Vec::new(),
        };
        bench
            .bench
            .change(allocate(InodeId::ROOT), placement(BLOCK, 1));
        bench.run(script);
        bench
    }

    pub(crate) fn reader(&self) -> Reader {
        self.bench.reader()
    }

    pub(crate) fn act(&mut self, act: Act) -> Outcome {
        self.bench.act(act)
    }

    /// The log index, which is also the time in seconds and the source of ids.
    pub(crate) fn index(&self) -> u32 {
        self.bench.index.try_into().unwrap()
    }

    fn change(&mut self, change: Change, grant: Grant) -> Option<()> {
        self.bench.try_change(change, grant).ok().map(drop)
    }

    fn resolve(&self, path: &[Name]) -> Option<InodeId> {
        let step = |parent, name| Some(self.reader().lookup(parent, name).ok()?.answer.inode);
        path.iter().try_fold(InodeId::ROOT, step)
    }

    pub(crate) fn inode(&self, path: &str) -> Option<InodeId> {
        self.resolve(&names(path))
    }

    fn place(&self, path: &str) -> Option<(InodeId, Name)> {
        let mut path = names(path);
        let name = path.pop()?;
        Some((self.resolve(&path)?, name))
    }

    /// Applies commands that are separated by semicolons, and must all succeed.
    pub(crate) fn run(&mut self, script: &str) {
        for command in script.split(';').filter(|one| !one.trim().is_empty()) {
            assert!(self.attempt(command).is_some(), "{command}");
        }
    }

    /// Applies one command; `None` if it is refused.
    pub(crate) fn attempt(&mut self, command: &str) -> Option<()> {
        let words: Vec<_> = command.split_whitespace().collect();
        let change = match words[..] {
            ["snap"] => {
                let outcome = self.act(Act::Snapshots(SnapshotChange::Snapshot));
                return (outcome == Outcome::Done).then_some(());
            }
            ["mkdir", path] => return self.make(path, Make::Directory),
            ["put", path] => return self.write(path, 1),
            ["put", path, extents] => return self.write(path, extents.parse().ok()?),
            [verb @ ("rm" | "rmdir"), path] => {
                let (parent, name) = self.place(path)?;
                Change::removal(parent, name, verb == "rmdir", self.remover.clone())
            }
            [verb @ ("mv" | "swap"), from, to] => {
                let ((parent, name), (new_parent, new_name)) = (self.place(from)?, self.place(to)?);
                let mode = if verb == "mv" {
                    RenameMode::Replace
                } else {
                    RenameMode::Exchange
                };
                Change::Rename {
                    parent,
                    name,
                    new_parent,
                    new_name,
                    mode,
                }
            }
            ["ln", from, to] => {
                let (inode, (parent, name)) = (self.inode(from)?, self.place(to)?);
                Change::Link {
                    inode,
                    parent,
                    name,
                }
            }
            ["empty" | "chmod", path, ref mode @ ..] => Change::SetAttr {
                inode: self.inode(path)?,
                set: SetAttr {
                    size: mode.is_empty().then_some(0),
                    mode: mode
                        .first()
                        .and_then(|mode| u16::from_str_radix(mode, 8).ok()),
                    ..SetAttr::default()
                },
            },
            ["tag", path, value] => Change::SetXattr {
                inode: self.inode(path)?,
                name: "user.tag".into(),
                value: value.to_owned().into(),
                mode: XattrMode::Any,
                kill_set_group: false,
            },
            ["open", path] => {
                let inode = self.inode(path)?;
                self.open = vec![inode];
                Change::Open {
                    inode,
                    truncate: false,
                    kill_privileges: false,
                }
            }
            ["close"] => Change::Close {
                inodes: self.open.clone(),
            },
            _ => panic!("no such command: {command}"),
        };
        self.change(change, Grant::Nothing)
    }

    fn make(&mut self, path: &str, what: Make) -> Option<()> {
        let (parent, name) = self.place(path)?;
        let caller = Caller {
            uid: self.uid,
            gid: 0,
            umask: 0,
        };
        let grant = Grant::Inode(InodeId(self.index().into()));
        self.change(
            Change::Make {
                parent,
                name,
                what,
                mode: 0o755,
                caller,
            },
            grant,
        )
    }

    /// Creates or overwrites a file, with extents of one byte that cannot merge.
    fn write(&mut self, path: &str, count: u32) -> Option<()> {
        if self.inode(path).is_none() {
            self.make(path, Make::File { open: false })?;
        }
        let inode = self.inode(path)?;
        let extents = (0..count).map(|n| Extent {
            file_offset: u64::from(n) * 10,
            len: 1,
            block: BLOCK,
            block_offset: self.written + n,
        });
        let files = vec![FileCommit {
            inode,
            truncations: self.reader().getattr(inode).ok()?.answer.truncations,
            mtime: Timestamp::EPOCH,
            kill_privileges: false,
            bytes: CommitBytes::Extents {
                extents: extents.collect(),
                from_inline: None,
            },
        }];
        self.written += count;
        let synced = vec![(BLOCK, self.written)];
        self.change(
            Change::Commit {
                files,
                synced,
                durable: false,
            },
            Grant::Nothing,
        )
    }

    pub(crate) fn search(&self, path: &str, owner: Option<u32>) -> Search {
        let (mut path, reader) = (names(path), self.reader());
        let name = path.pop();
        let places = query::earlier_directories(&reader.view_tables(), InodeId::ROOT, &path);
        Search::new(places.unwrap(), name, owner)
    }

    /// Takes one step of a search, and calls `between` before it applies that.
    pub(crate) fn step(
        &mut self,
        search: &mut Search,
        between: impl FnOnce(&mut Script),
    ) -> Option<Forgotten> {
        let step = search.step(&self.reader().view_tables()).unwrap();
        between(self);
        match step {
            Step::Delete(keys) => {
                assert!(keys.len() < 2048, "{} keys in one command", keys.len());
                assert_eq!(
                    self.act(Act::Snapshots(SnapshotChange::Forget(keys))),
                    Outcome::Done
                );
            }
            Step::Trim => self.trim(),
            Step::Done(forgotten) => return Some(forgotten),
        }
        None
    }

    pub(crate) fn trim(&mut self) {
        let before = Timestamp::EPOCH;
        self.act(Act::CollectGarbage {
            before,
            blocks_max: 0,
            rows_max: 4096,
        });
    }

    /// Forgets a path. Returns the files, bytes and foreign files.
    pub(crate) fn forget(&mut self, path: &str, owner: Option<u32>) -> (u64, u64, u64) {
        let mut search = self.search(path, owner);
        let forgotten = (0..10_000).find_map(|_| self.step(&mut search, |_| {}));
        let Forgotten {
            files,
            bytes,
            foreign,
        } = forgotten.expect("the search ends");
        let reader = self.reader();
        assert_eq!(check(&reader.view_tables()), Ok(Vec::new()));
        assert_eq!(
            audit(&reader.view_tables(), &mut |_| true),
            Ok(Faults::default())
        );
        (files, bytes, foreign)
    }

    /// The number of versions of the rows under `prefix`.
    pub(crate) fn count(&self, prefix: KeyBytes) -> usize {
        let (mut count, range) = (0, prefix.versions().prefix());
        versions(&self.reader().view_tables(), &range, |_, _, _| {
            count += 1;
            Ok(ControlFlow::Continue(()))
        })
        .unwrap();
        count
    }

    /// Everything that the names of these snapshots reach. `u32::MAX` stands for the present.
    pub(crate) fn trees(&self, numbers: impl IntoIterator<Item = u32>) -> Snapshots {
        let (reader, mut found) = (self.reader(), Snapshots::new());
        let read = &reader.view_tables();
        for snapshot in numbers {
            let (past, mut queue) = (
                SnapshotView { read, snapshot },
                vec![(String::new(), InodeId::ROOT)],
            );
            while let Some((path, inode)) = queue.pop() {
                let Some(row) = past
                    .row::<InodeRow>(inode)
                    .unwrap()
                    .filter(|row| row.links > 0)
                else {
                    continue;
                };
                for entry in past.all::<DirentRow>(all::entries(inode)).unwrap() {
                    let Key::Dirent { name, .. } = entry.key() else {
                        unreachable!()
                    };
                    queue.push((format!("{path}/{}", name.escape_ascii()), entry.row.inode));
                }
                let extents = past.all(all::extents(inode, row.generation)).unwrap();
                let extents = extents.into_iter().map(|one| one.row).collect();
                found.insert((snapshot, path), (inode, row, extents));
            }
        }
        found
    }

    pub(crate) fn history(&self) -> SnapshotsRow {
        self.reader()
            .view_tables()
            .row(())
            .unwrap()
            .unwrap_or_default()
    }

    pub(crate) fn snapshots(&self) -> Snapshots {
        self.trees(self.history().snapshots.iter().map(|one| one.number))
    }

    /// The files of all snapshots, like `0/a/b 1/a/b`. Each must be whole (H2).
    pub(crate) fn files(&self) -> String {
        let mut files = Vec::new();
        for ((number, path), (_, row, extents)) in self.snapshots() {
            assert_eq!(extents.len() as u64, row.stored, "{number}{path}");
            files.extend((!row.is_directory()).then(|| format!("{number}{path}")));
        }
        files.join(" ")
    }
}
