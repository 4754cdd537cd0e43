//! Tests late changes whose session has ended, and their conflicts with newer work.
//!
//! The writing client has a runtime of its own, and is frozen whenever the test does not drive that.

mod lapses;
mod lost_locks;

use super::{
    CALLER, Cluster,
    acquire::until_acquired,
    behind::{change, content, deferred, mkdir, put, random_start, warm},
    name,
    removers::{remover, snapshot},
};
use dfs_client::{Dfs, Error, OpenHow};
use dfs_host::clock::ManualClock;
use dfs_meta::tables::version::End;
use dfs_proto::{
    attr::{FileKind, SetAttr, SetTime},
    change::{Make, RenameMode},
    id::InodeId,
    session::{FLOCK_RANGE, LockKind, LockWish},
    time::Timestamp,
};
use dfs_tests::{admin, wait::Stopwatch};
use futures::FutureExt;
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use std::{collections::BTreeMap, sync::Arc};
use tokio::runtime::{Builder, Runtime};

const ROOT: InodeId = InodeId::ROOT;

const LOCK: LockWish = LockWish {
    owner: 1,
    range: FLOCK_RANGE,
    kind: LockKind::Exclusive,
    pid: 1,
};

struct World {
    ours: Dfs,
    theirs: Dfs,
    cluster: Cluster,
    here: Runtime,
    there: Runtime,
}

/// The kind, mode, owner, group, link count and content of an inode.
type Facts = (FileKind, u16, u32, u32, u32, Vec<u8>);

impl World {
    fn new() -> World {
        let here = Builder::new_current_thread().enable_all().build().unwrap();
        let there = Runtime::new().unwrap();
        let cluster = there.block_on(Cluster::start());
        let theirs = there.block_on(cluster.client());
        let settings = theirs.settings().clone();
        // A stopped clock keeps the window open on a busy machine.
        let ours = here
            .block_on(Dfs::connect(settings, Arc::new(ManualClock::new())))
            .unwrap();
        ours.enable_write_behind();
        World {
            theirs,
            ours,
            cluster,
            here,
            there,
        }
    }

    /// Runs `work` while the writing client is awake.
    fn run<T>(&self, work: impl Future<Output = T>) -> T {
        self.here.block_on(work)
    }

    /// Ends all sessions but the first.
    fn fence(&self) {
        let sessions = self.there.block_on(self.cluster.sessions());
        self.there
            .block_on(self.cluster.end_sessions(&sessions[1..]));
    }

    /// Returns the files below a path, as the other client reads them.
    fn files(&self, path: &[&str]) -> BTreeMap<String, Vec<u8>> {
        let mut top = ROOT;
        for text in path {
            match self.there.block_on(self.theirs.lookup(top, &name(text))) {
                Ok(attr) => top = attr.inode,
                Err(_) => return BTreeMap::new(),
            }
        }
        let all = self.run(tree(&self.theirs, top)).into_iter();
        let files = all.filter(|(_, (_, facts))| facts.0 == FileKind::File);
        files.map(|(path, (_, facts))| (path, facts.5)).collect()
    }

    fn has_alarm(&self) -> bool {
        let alarms = admin::status(&self.cluster.address).unwrap().alarms;
        alarms
            .iter()
            .any(|alarm| alarm.remedy.contains("/dfs-conflicts"))
    }
}

impl Drop for World {
    fn drop(&mut self) {
        if self.cluster.master.is_some() {
            self.there.block_on(self.cluster.stop_master());
        }
    }
}

async fn tree(dfs: &Dfs, top: InodeId) -> BTreeMap<String, (InodeId, Facts)> {
    let (mut found, mut directories) = (BTreeMap::new(), vec![(String::new(), top)]);
    while let Some((path, directory)) = directories.pop() {
        for entry in dfs.readdir(directory, 0, 1000, true).await.unwrap().entries {
            let (path, attr) = (format!("{path}/{}", entry.name), entry.attr.unwrap());
            let mut bytes = Vec::new();
            match attr.kind {
                FileKind::Directory => directories.push((path.clone(), attr.inode)),
                FileKind::File => bytes = content(dfs, attr.inode).await,
                _ => {}
            }
            let facts = (attr.kind, attr.mode, attr.uid, attr.gid, attr.links, bytes);
            found.insert(path, (attr.inode, facts));
        }
    }
    found
}

fn files<const N: usize>(files: [(&str, &[u8]); N]) -> BTreeMap<String, Vec<u8>> {
    files
        .map(|(path, bytes)| (path.to_owned(), bytes.to_vec()))
        .into()
}

#[test]
fn late_changes_build_the_tree_that_the_client_has_acknowledged() {
    let (world, mut rng, mut replayed) = (World::new(), SmallRng::seed_from_u64(1), 0);
    for round in 0..if dfs_tests::long() { 1000 } else { 15 } {
        let seed = rng.random();
        let build = async |text: String| {
            let mut rng = SmallRng::seed_from_u64(seed);
            let mut directories = random_start(&world.ours, &text, round % 3 == 0, &mut rng).await;
            let top = directories[0];
            for _ in 0..rng.random_range(1..60) {
                let changed = change(&world.ours, &mut rng, &mut directories).await;
                assert!(
                    matches!(changed, Ok(()) | Err(Error::Refused(_))),
                    "{changed:?}"
                );
            }
            top
        };
        let facts = |top| {
            let tree = world.there.block_on(tree(&world.theirs, top));
            Vec::from_iter(tree.into_iter().map(|(path, (_, facts))| (path, facts)))
        };
        // Reading a tree would deliver its changes, so a twin supplies the expected result.
        let twin = world.run(build(format!("twin-{round}")));
        world.run(world.ours.sync_names()).unwrap();
        let top = world.run(build(round.to_string()));
        world.fence();
        let expected = facts(twin);
        replayed += usize::from(facts(top) != expected);
        world.run(world.ours.sync_names()).unwrap();
        assert!(facts(top) == expected, "round {round}");
    }
    println!("replayed {replayed}");
    assert!(replayed > 0, "every change arrived before the fence");
    assert!(!world.has_alarm());
}

#[test]
fn late_changes_overwrite_no_newer_work_and_reach_their_writers() {
    let world = World::new();
    let (ours, theirs) = (&world.ours, &world.theirs);
    let (top, handle) = world.run(async {
        let top = warm(ours, "top").await;
        for text in ["replaced", "removed", "written"] {
            put(ours, top, text, b"old").await.unwrap();
        }
        let written = ours.lookup(top, &name("written")).await.unwrap().inode;
        let written = ours.open(written, OpenHow::default()).await.unwrap().file;
        ours.sync_names().await.unwrap();
        deferred(put(ours, top, "created", &[1; 9000]));
        deferred(put(ours, top, "free", b"ours"));
        deferred(put(ours, top, "new", b"saved"));
        deferred(ours.rename(
            top,
            &name("new"),
            top,
            &name("replaced"),
            RenameMode::Replace,
        ));
        deferred(ours.unlink(top, &name("removed")));
        deferred(put(
            ours,
            deferred(mkdir(ours, top, "folder")),
            "inside",
            b"ours",
        ));
        deferred(written.write(Some(0), b"ours", false));
        (top, ours.open_directory(top))
    });
    world.fence();
    world.there.block_on(async {
        put(theirs, top, "created", b"theirs").await.unwrap();
        put(theirs, top, "folder", b"theirs").await.unwrap();
        for text in ["replaced", "removed", "written"] {
            let inode = theirs.lookup(top, &name(text)).await.unwrap().inode;
            let file = theirs.open(inode, OpenHow::default()).await.unwrap().file;
            file.write(Some(0), b"theirs", false).await.unwrap();
            file.fsync().await.unwrap();
        }
    });
    assert!(!world.has_alarm());
    world.run(ours.sync_directory(&handle)).unwrap_err();
    world.run(ours.sync_directory(&handle)).unwrap();
    world.run(ours.sync_names()).unwrap_err();
    world.run(async {
        let found = ours.lookup(top, &name("created")).await.unwrap();
        let file = ours
            .open(found.inode, OpenHow::default())
            .await
            .unwrap()
            .file;
        file.fsync().await.unwrap_err();
    });
    let theirs = ["/created", "/folder", "/removed", "/replaced", "/written"];
    let mut expected = files(theirs.map(|path| (path, &b"theirs"[..])));
    expected.extend(files([("/first", &[1; 5000])]));
    assert!(world.files(&["top"]) == expected);
    let rescued = files([
        ("/created", &[1; 9000]),
        ("/free", b"ours"),
        ("/folder/inside", b"ours"),
        ("/replaced", b"saved"),
        ("/written", b"ours"),
    ]);
    assert!(world.files(&["dfs-conflicts", "client-7", "top"]) == rescued);
    let report = &world.files(&["dfs-conflicts", "client-7"])["/.dfs-changes"];
    assert_eq!(report, b"not removed: /top/removed\n");
    assert!(world.has_alarm());
}

#[test]
fn a_late_save_of_an_editor_leaves_newer_work_under_its_name() {
    let world = World::new();
    let (ours, theirs) = (&world.ours, &world.theirs);
    let inode = world.run(async {
        let top = warm(ours, "top").await;
        let inode = put(ours, top, "text", b"old").await.unwrap();
        ours.sync_names().await.unwrap();
        deferred(ours.rename(top, &name("text"), top, &name("text~"), RenameMode::Replace));
        deferred(put(ours, top, "text", b"ours"));
        deferred(ours.unlink(top, &name("text~")));
        inode
    });
    world.fence();
    world.there.block_on(async {
        let file = theirs.open(inode, OpenHow::default()).await.unwrap().file;
        file.write(Some(0), b"theirs", false).await.unwrap();
        file.fsync().await.unwrap();
    });
    world.run(ours.sync_names()).unwrap_err();
    assert!(world.files(&["top"]) == files([("/first", &[1; 5000]), ("/text", b"theirs")]));
    assert!(world.files(&["dfs-conflicts", "client-7", "top"]) == files([("/text", b"ours")]));
}

#[test]
fn a_late_removal_of_old_files_is_dropped_whole_if_one_has_changed() {
    let world = World::new();
    let (ours, theirs) = (&world.ours, &world.theirs);
    let inode = world.run(async {
        ours.disable_write_behind();
        let top = mkdir(ours, ROOT, "top").await.unwrap();
        let inode = put(ours, top, "changed", b"old").await.unwrap();
        put(ours, top, "same", b"old").await.unwrap();
        ours.enable_write_behind();
        until_acquired(ours, top).await;
        for text in ["changed", "same"] {
            deferred(ours.unlink(top, &name(text)));
        }
        inode
    });
    world.fence();
    world.there.block_on(async {
        let file = super::open(theirs, inode).await;
        file.write(Some(0), b"theirs", false).await.unwrap();
        file.fsync().await.unwrap();
    });
    world.run(ours.sync_names()).unwrap_err();
    assert!(world.files(&["top"]) == files([("/changed", b"theirs"), ("/same", b"old")]));
}

#[test]
fn a_late_chmod_yields_to_a_new_group_or_mode() {
    let set = |mode, gid| SetAttr {
        mode,
        gid,
        ..SetAttr::default()
    };
    for (newer, mode) in [
        (set(None, Some(3)), 0o2755),
        (set(Some(0o775), None), 0o775),
    ] {
        let world = World::new();
        let top = world.run(async {
            let top = warm(&world.ours, "top").await;
            deferred(world.ours.setattr(top, set(Some(0o700), None)));
            top
        });
        world.fence();
        world
            .there
            .block_on(world.theirs.setattr(top, newer))
            .unwrap();
        world.run(world.ours.sync_names()).unwrap_err();
        assert_eq!(world.run(world.theirs.getattr(top)).unwrap().mode, mode);
    }
}

#[test]
fn a_late_directory_never_merges_with_another_clients() {
    let world = World::new();
    let (ours, theirs) = (&world.ours, &world.theirs);
    let top = world.run(async {
        let top = warm(ours, "top").await;
        for (text, mode) in [("public", 0o755), ("private", 0o700)] {
            let made = deferred(ours.make(top, &name(text), Make::Directory, mode, CALLER));
            deferred(put(ours, made.inode, "ours", b"a"));
        }
        top
    });
    world.fence();
    world.there.block_on(async {
        for text in ["public", "private"] {
            let made = mkdir(theirs, top, text).await.unwrap();
            put(theirs, made, "theirs", b"b").await.unwrap();
        }
    });
    world.run(ours.sync_names()).unwrap_err();
    assert!(world.files(&["top", "public"]) == files([("/theirs", b"b")]));
    assert!(world.files(&["top", "private"]) == files([("/theirs", b"b")]));
    let rescued = files([
        ("/client-7/top/private/ours", b"a"),
        ("/client-7/top/public/ours", b"a"),
    ]);
    assert!(world.files(&["dfs-conflicts"]) == rescued);
}

#[test]
fn late_changes_retain_the_acknowledged_times() {
    let world = World::new();
    let (ours, names) = (&world.ours, ["empty", "touched", "written"].map(name));
    let times = async |dfs: &Dfs, top| {
        let found = names.iter().map(|name| dfs.lookup(top, name));
        let found = futures::future::try_join_all(found).await.unwrap();
        Vec::from_iter(found.iter().map(|attr| attr.mtime))
    };
    let (top, acknowledged) = world.run(async {
        let top = warm(ours, "top").await;
        let touched = put(ours, top, "touched", b"old").await.unwrap();
        ours.sync_names().await.unwrap();
        let set = SetAttr {
            mtime: Some(SetTime::Now),
            ..SetAttr::default()
        };
        deferred(ours.setattr(touched, set));
        deferred(put(ours, top, "empty", b""));
        deferred(put(ours, top, "written", b"new"));
        (top, deferred(times(ours, top).map(Ok)))
    });
    world.fence();
    world.run(ours.sync_names()).unwrap();
    assert_eq!(world.run(times(&world.theirs, top)), acknowledged);
}

#[test]
fn a_session_that_ends_with_locks_sets_aside_only_their_files() {
    let world = World::new();
    let ours = &world.ours;
    let handles = world.run(async {
        let mut handles = Vec::new();
        for (folder, text) in [
            ("plain", "log"),
            ("base", "data"),
            ("base", "data-journal"),
            ("plain", "lock"),
        ] {
            let _ = mkdir(ours, ROOT, folder).await;
            let folder = ours.lookup(ROOT, &name(folder)).await.unwrap().inode;
            let inode = put(ours, folder, text, b"old").await.unwrap();
            handles.push(ours.open(inode, OpenHow::default()).await.unwrap().file);
        }
        handles[1].lock(LOCK).await.unwrap();
        handles[3].lock(LOCK).await.unwrap();
        ours.sync_names().await.unwrap();
        for handle in &handles[..3] {
            handle.write(Some(0), b"newer", false).await.unwrap();
        }
        handles
    });
    world.fence();
    world.there.block_on(async {
        let data = world
            .theirs
            .open(handles[1].inode(), OpenHow::default())
            .await;
        let data = data.unwrap().file;
        data.write(Some(0), b"old", false).await.unwrap();
        data.fsync().await.unwrap();
    });
    world.run(handles[0].fsync()).unwrap();
    world.run(ours.sync_names()).unwrap_err();
    assert!(world.files(&["plain"]) == files([("/lock", b"old"), ("/log", b"newer")]));
    assert!(world.files(&["base"]) == files([("/data", b"old"), ("/data-journal", b"old")]));
    let rescued = files([("/base/data", b"newer"), ("/base/data-journal", b"newer")]);
    assert!(world.files(&["dfs-conflicts", "client-7"]) == rescued);
}

#[test]
fn the_next_lock_holder_finds_a_finished_transaction_and_keeps_its_journal() {
    let world = World::new();
    let (ours, theirs) = (&world.ours, &world.theirs);
    let (top, data) = world.run(async {
        let top = warm(ours, "top").await;
        let data = put(ours, top, "data", b"old").await.unwrap();
        let data = ours.open(data, OpenHow::default()).await.unwrap().file;
        data.lock(LOCK).await.unwrap();
        data.write(Some(0), b"new", false).await.unwrap();
        data.unlock(LOCK.owner, LOCK.range).await.unwrap();
        data.lock(LOCK).await.unwrap();
        put(ours, top, "data-journal", b"hot").await.unwrap();
        ours.sync_names().await.unwrap();
        deferred(ours.unlink(top, &name("data-journal")));
        (top, data)
    });
    world.fence();
    let _locked = world.there.block_on(async {
        assert_eq!(content(theirs, data.inode()).await, b"new");
        let file = theirs
            .open(data.inode(), OpenHow::default())
            .await
            .unwrap()
            .file;
        file.lock(LOCK).await.unwrap();
        file
    });
    world.run(ours.sync_names()).unwrap_err();
    world
        .run(theirs.lookup(top, &name("data-journal")))
        .unwrap();
}

#[test]
fn a_late_append_is_not_mistaken_for_another_clients_equal_one() {
    let world = World::new();
    let append = async |dfs: &Dfs, inode| {
        let file = dfs.open(inode, OpenHow::default()).await.unwrap().file;
        file.write(None, b"line", false).await.unwrap();
        file
    };
    let file = world.run(async {
        let inode = put(&world.ours, ROOT, "log", b"").await.unwrap();
        append(&world.ours, inode).await
    });
    world.fence();
    world.there.block_on(async {
        let theirs = append(&world.theirs, file.inode()).await;
        let later = Timestamp::from_nanos(theirs.attr().mtime.as_nanos() + 9_000_000_000);
        let set = SetAttr {
            mtime: Some(SetTime::At(later)),
            ..SetAttr::default()
        };
        theirs.setattr(set).await.unwrap();
    });
    world.run(file.fsync()).unwrap_err();
    world.run(world.ours.sync_names()).unwrap_err();
    assert!(world.files(&["dfs-conflicts"]) == files([("/client-7/log", b"line")]));
}

#[test]
fn a_process_that_lost_a_databases_lock_cannot_touch_its_journal() {
    let world = World::new();
    let (ours, name) = (&world.ours, name("data-journal"));
    let (data, journal) = world.run(async {
        let open = async |text| {
            let inode = put(ours, ROOT, text, b"old").await.unwrap();
            ours.open(inode, OpenHow::default()).await.unwrap().file
        };
        let (data, journal) = (open("data").await, open("data-journal").await);
        data.lock(LOCK).await.unwrap();
        ours.sync_names().await.unwrap();
        (data, journal)
    });
    world.fence();
    world.run(async {
        ours.sync_names().await.unwrap();
        let lost = Err(Error::HandleLost(data.inode()));
        assert_eq!(ours.unlink(ROOT, &name).await, lost);
        journal.write(Some(0), b"late", false).await.unwrap_err();
        data.release();
        ours.unlink(ROOT, &name).await.unwrap();
    });
}

#[test]
fn fsync_of_a_lost_file_fails_before_the_operation_timeout() {
    let world = World::new();
    let file = world.run(async {
        let inode = put(&world.ours, ROOT, "data", b"").await.unwrap();
        let opened = world.ours.open(inode, OpenHow::default()).await;
        let file = opened.unwrap().file;
        file.lock(LOCK).await.unwrap();
        file
    });
    world.fence();
    world.run(world.ours.sync_names()).unwrap();
    // The fsync must cover this change, which is not in the synced log yet.
    world.there.block_on(async {
        let opened = world.theirs.open(file.inode(), OpenHow::default()).await;
        let theirs = opened.unwrap().file;
        theirs.write(None, b"line", false).await.unwrap();
    });
    let watch = Stopwatch::start();
    world.run(file.fsync()).unwrap_err();
    assert!(watch.elapsed() < world.ours.settings().operation_timeout);
}

#[test]
fn a_late_removal_names_its_command() {
    let mut world = World::new();
    let ours = &world.ours;
    world.run(async {
        let top = warm(ours, "top").await;
        snapshot(&world.cluster).await;
        deferred(ours.unlink_by(top, &name("first"), remover()));
    });
    world.fence();
    world.run(ours.sync_names()).unwrap();
    world.there.block_on(world.cluster.stop_master());
    let expected = [("first".to_owned(), End::Removed(remover()))];
    assert_eq!(admin::ends(&world.cluster.data), expected);
}
