//! Tests a paused client whose locks on some files another client takes.

use super::{
    super::{
        behind::{content, deferred, put, warm},
        name, open,
    },
    LOCK, ROOT, World, files,
};
use dfs_client::{Dfs, Error, OpenFile};
use dfs_proto::{attr::SetAttr, id::InodeId};
use futures::FutureExt;
use std::sync::Arc;

async fn synced(dfs: &Dfs, parent: InodeId, text: &str) -> Arc<OpenFile> {
    let file = open(dfs, put(dfs, parent, text, b"old").await.unwrap()).await;
    file.fsync().await.unwrap();
    file
}

impl World {
    /// Has the other client lock a file of the paused one.
    fn take_lock(&self, of: &OpenFile) -> Arc<OpenFile> {
        self.there.block_on(async {
            let file = open(&self.theirs, of.inode()).await;
            file.lock(LOCK).await.unwrap();
            file
        })
    }

    fn restart_master(&mut self) {
        self.there.block_on(async {
            self.cluster.stop_master().await;
            self.cluster.start_master().await;
        });
    }
}

fn lose_two_locks(restarts: bool) {
    let mut world = World::new();
    let all = world.run(async {
        let mut all = Vec::new();
        for text in ["before", "first", "second", "after"] {
            all.push(synced(&world.ours, ROOT, text).await);
        }
        for file in &all {
            file.lock(LOCK).await.unwrap();
        }
        for file in &all {
            file.write(Some(0), b"new", false).await.unwrap();
        }
        all
    });
    // Neither a newer write nor a foreign lock remains to stop the late writes.
    for file in &all[1..3] {
        let taken = world.take_lock(file);
        let unlocked = world.there.block_on(taken.unlock(LOCK.owner, LOCK.range));
        unlocked.unwrap();
    }
    if restarts {
        world.restart_master();
    }
    world.run(async {
        for kept in [&all[0], &all[3]] {
            kept.fsync().await.unwrap();
            kept.write(None, b"er", false).await.unwrap();
            kept.fsync().await.unwrap();
            let refused = open(&world.theirs, kept.inode()).await.lock(LOCK).await;
            assert!(OpenFile::is_locked(&refused.unwrap_err()));
        }
        for lost in &all[1..3] {
            let failed = Err(Error::HandleLost(lost.inode()));
            assert_eq!(lost.write(None, b"er", false).await.map(drop), failed);
            assert_eq!(lost.read(0, 3).await.map(drop), failed);
        }
        // The close of the old handle must not release the same owner's new lock.
        let again = open(&world.ours, all[1].inode()).await;
        again.lock(LOCK).await.unwrap();
        all[1].release();
        assert_eq!(again.read(0, 9).await.unwrap()[..], b"old"[..]);
        let refused = open(&world.theirs, again.inode()).await.lock(LOCK).await;
        assert!(OpenFile::is_locked(&refused.unwrap_err()));
    });
    let mut found = world.files(&[]);
    found.retain(|path, _| !path.starts_with("/dfs-conflicts"));
    let expected = files([
        ("/before", b"newer"),
        ("/first", b"old"),
        ("/second", b"old"),
        ("/after", b"newer"),
    ]);
    assert_eq!(found, expected);
    let aside = world.files(&["dfs-conflicts"]).into_iter();
    let aside = Vec::from_iter(aside.filter(|(_, bytes)| bytes == b"new"));
    assert_eq!(aside.len(), 2, "{aside:?}");
}

mod waiting {
    use super::*;

    #[test]
    fn a_paused_client_loses_only_the_locks_that_another_takes() {
        lose_two_locks(false);
    }

    #[test]
    fn a_paused_client_learns_of_its_lost_locks_from_the_next_master() {
        lose_two_locks(true);
    }

    #[test]
    fn a_lost_lock_takes_its_journal_along_and_no_other() {
        let world = World::new();
        let ours = &world.ours;
        let (top, [data, wal, other]) = world.run(async {
            let top = warm(ours, "top").await;
            let data = synced(ours, top, "data").await;
            let wal = synced(ours, top, "data-wal").await;
            let other = synced(ours, top, "other-wal").await;
            put(ours, top, "data-journal", b"hot").await.unwrap();
            data.lock(LOCK).await.unwrap();
            ours.sync_names().await.unwrap();
            for file in [&wal, &other] {
                file.write(Some(0), b"new", false).await.unwrap();
            }
            deferred(ours.unlink(top, &name("data-journal")));
            (top, [data, wal, other])
        });
        let _taken = world.take_lock(&data);
        world.run(async {
            other.fsync().await.unwrap();
            wal.fsync().await.unwrap_err();
            let lost = Err(Error::HandleLost(data.inode()));
            assert_eq!(ours.unlink(top, &name("data-journal")).await, lost);
        });
        let expected = files([
            ("/data", b"old"),
            ("/data-journal", b"hot"),
            ("/data-wal", b"old"),
            ("/other-wal", b"new"),
        ]);
        let mut found = world.files(&["top"]);
        found.retain(|path, _| expected.contains_key(path));
        assert_eq!(found, expected);
    }

    #[test]
    fn a_truncation_that_began_under_a_lost_lock_fails() {
        let world = World::new();
        let data = world.run(async {
            let data = synced(&world.ours, ROOT, "data").await;
            data.lock(LOCK).await.unwrap();
            data
        });
        let empty = SetAttr {
            size: Some(0),
            ..SetAttr::default()
        };
        let mut truncation = Box::pin(data.setattr(empty));
        // The request is queued, and leaves only when the client's runtime runs again.
        let entered = world.here.enter();
        assert!((&mut truncation).now_or_never().is_none());
        drop(entered);
        let _taken = world.take_lock(&data);
        let failed = world.run(truncation).map(drop);
        assert_eq!(failed, Err(Error::HandleLost(data.inode())));
        assert_eq!(world.run(content(&world.theirs, data.inode())), b"old");
    }
}
