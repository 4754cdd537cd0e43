//! Tests write-behind in the library: predictions, recalls and master restarts.
//!
//! The daemons share the test's thread, so a change that returns without yielding was deferred.

use super::{CALLER, Cluster, acquire::until_acquired, bytes, name};
use dfs_client::{Dfs, Error, OpenHow, Program};
use dfs_proto::{
    attr::{Attr, FileKind, SetAttr, SetTime},
    change::{Caller, Make, RenameMode},
    error::FsError,
    id::InodeId,
    time::Timestamp,
    view::Listing,
};
use futures::FutureExt;
use rand::{RngExt, SeedableRng, rngs::SmallRng, seq::IndexedRandom};
use std::{collections::BTreeMap, time::Duration};

pub(super) async fn writer(cluster: &Cluster) -> Dfs {
    let dfs = cluster.client().await;
    dfs.enable_write_behind();
    dfs
}

pub(super) async fn mkdir(dfs: &Dfs, parent: InodeId, text: &str) -> Result<InodeId, Error> {
    let made = dfs
        .make(parent, &name(text), Make::Directory, 0o2755, CALLER)
        .await;
    made.map(|attr| attr.inode)
}

pub(super) async fn put(
    dfs: &Dfs,
    parent: InodeId,
    text: &str,
    content: &[u8],
) -> Result<InodeId, Error> {
    let caller = Caller {
        uid: 7,
        gid: 8,
        umask: 0o027,
    };
    let (attr, file) = dfs.create(parent, &name(text), 0o6776, caller).await?;
    file.write(Some(0), content, content.len() % 2 == 1).await?;
    file.flush().await.map(|()| attr.inode)
}

pub(super) async fn content(dfs: &Dfs, inode: InodeId) -> Vec<u8> {
    let file = dfs.open(inode, OpenHow::default()).await.unwrap().file;
    file.read(0, 1 << 20).await.unwrap().to_vec()
}

/// Makes a random change among a few names, so that many changes collide and fail.
pub(super) async fn change(
    dfs: &Dfs,
    rng: &mut SmallRng,
    directories: &mut Vec<InodeId>,
) -> Result<(), Error> {
    let mut place = || {
        (
            *directories.choose(rng).unwrap(),
            rng.random_range(0..5).to_string(),
        )
    };
    let ((parent, text), (new_parent, new_text)) = (place(), place());
    let (old, new) = (name(&text), name(&new_text));
    match rng.random_range(0..12) {
        0 => directories.push(mkdir(dfs, parent, &text).await?),
        1..=3 => {
            let len = *[0, 1, 4096, 4097, 70_000].choose(rng).unwrap();
            put(dfs, parent, &text, &bytes(len as u64, len)).await?;
        }
        4 => {
            _ = dfs
                .make(parent, &old, Make::Symlink("a/b".into()), 0, CALLER)
                .await?
        }
        5 => {
            _ = dfs
                .link(dfs.lookup(parent, &old).await?.inode, new_parent, &new)
                .await?
        }
        6 => _ = dfs.unlink(parent, &old).await?,
        7 => _ = dfs.rmdir(parent, &old).await?,
        8 | 9 => {
            dfs.rename(parent, &old, new_parent, &new, RenameMode::Replace)
                .await?
        }
        _ => {
            let times = [
                None,
                Some(SetTime::Now),
                Some(SetTime::At(Timestamp::EPOCH)),
            ];
            let set = SetAttr {
                mode: rng.random::<bool>().then(|| rng.random_range(0..0o10000)),
                gid: rng.random::<bool>().then_some(3),
                atime: *times.choose(rng).unwrap(),
                mtime: *times.choose(rng).unwrap(),
                ..SetAttr::default()
            };
            dfs.setattr(dfs.lookup(parent, &old).await?.inode, set)
                .await?;
        }
    }
    Ok(())
}

/// Makes a directory with a write lease, and returns it with those below. One that `is_old` gets random
/// entries first, and its lease by an acquisition.
pub(super) async fn random_start(
    dfs: &Dfs,
    text: &str,
    is_old: bool,
    rng: &mut SmallRng,
) -> Vec<InodeId> {
    if !is_old {
        return vec![warm(dfs, text).await];
    }
    dfs.disable_write_behind();
    let mut directories = vec![warm(dfs, text).await];
    for _ in 0..15 {
        let changed = change(dfs, rng, &mut directories).await;
        assert!(
            matches!(changed, Ok(()) | Err(Error::Refused(_))),
            "{changed:?}"
        );
    }
    dfs.enable_write_behind();
    until_acquired(dfs, directories[0]).await;
    directories
}

/// Returns the attributes under each possible name below `top`.
async fn tree(dfs: &Dfs, top: InodeId) -> BTreeMap<(InodeId, u8), Attr> {
    let (mut found, mut directories) = (BTreeMap::new(), vec![top]);
    while let Some(parent) = directories.pop() {
        for number in 0..5 {
            if let Ok(attr) = dfs.lookup(parent, &name(&number.to_string())).await {
                directories.extend((attr.kind == FileKind::Directory).then_some(attr.inode));
                found.insert((parent, number), attr);
            }
        }
    }
    found.insert((top, u8::MAX), dfs.getattr(top).await.unwrap());
    found
}

async fn listings(dfs: &Dfs, directories: &[InodeId]) -> Vec<Result<Listing, Error>> {
    let list = |directory: &InodeId| dfs.readdir(*directory, 0, 10, true);
    futures::future::join_all(directories.iter().map(list)).await
}

#[tokio::test]
async fn predicted_attributes_equal_those_of_the_master() {
    let cluster = Cluster::simulated().await;
    let (ours, theirs) = (writer(&cluster).await, cluster.client().await);
    let mut rng = SmallRng::seed_from_u64(1);
    for round in 0..if dfs_tests::long() { 3000 } else { 60 } {
        let mut directories =
            random_start(&ours, &round.to_string(), round % 4 == 0, &mut rng).await;
        let top = directories[0];
        for _ in 0..rng.random_range(1..30) {
            let changed = change(&ours, &mut rng, &mut directories).await;
            assert!(
                matches!(changed, Ok(()) | Err(Error::Refused(_))),
                "{changed:?}"
            );
        }
        let predicted = tree(&ours, top).await;
        directories.retain(|inode| predicted.values().any(|attr| attr.inode == *inode));
        let listed = listings(&ours, &directories).await;
        assert_eq!(tree(&theirs, top).await, predicted, "round {round}");
        assert_eq!(listings(&theirs, &directories).await, listed);
        for file in predicted
            .values()
            .filter(|attr| attr.kind == FileKind::File)
        {
            let expected = bytes(file.size, usize::try_from(file.size).unwrap());
            assert!(content(&ours, file.inode).await == expected);
            assert!(content(&theirs, file.inode).await == expected);
        }
    }
}

#[tokio::test]
async fn deferred_changes_alter_the_times_after_the_clock_is_set_back() {
    let cluster = Cluster::simulated().await;
    let (ours, theirs) = (writer(&cluster).await, cluster.client().await);
    let top = warm(&ours, "top").await;
    let file = put(&ours, top, "0", b"old").await.unwrap();
    ours.sync_names().await.unwrap();
    let before = tree(&ours, top).await;
    set_back(&cluster, &ours, 86_400).await;
    mkdir(&ours, top, "1")
        .now_or_never()
        .expect("is deferred")
        .unwrap();
    let handle = ours.open(file, OpenHow::default()).await.unwrap().file;
    handle.write(Some(0), b"new", false).await.unwrap();
    let predicted = tree(&ours, top).await;
    handle.flush().await.unwrap();
    let applied = tree(&theirs, top).await;
    for (key, old) in &before {
        let times = |attr: &Attr| (attr.mtime, attr.ctime);
        assert!(old.mtime.is_far_after(applied[key].mtime), "{key:?}");
        assert_eq!(times(&predicted[key]), times(&applied[key]));
    }
}

#[tokio::test]
async fn each_buffered_write_alters_a_time_that_is_ahead() {
    let cluster = Cluster::simulated().await;
    let ours = writer(&cluster).await;
    let file = put(&ours, InodeId::ROOT, "0", b"old").await.unwrap();
    ours.sync_names().await.unwrap();
    // The master follows only a step of over two hours.
    set_back(&cluster, &ours, 7220).await;
    let handle = ours.open(file, OpenHow::default()).await.unwrap().file;
    let mut last = handle.attr().mtime;
    let mut poll = tokio::time::interval(Duration::from_secs(1));
    while last.is_far_after(ours.master_time()) {
        poll.tick().await;
    }
    for _ in 0..4 {
        match handle.try_write(Some(0), b"new", false) {
            Some(wrote) => wrote.unwrap(),
            None => handle.write(Some(0), b"new", false).await.unwrap(),
        };
        let seen = ours.getattr(file).await.unwrap().mtime;
        assert!(seen > last);
        last = seen;
    }
    handle.flush().await.unwrap();
    assert_eq!(handle.attr().mtime, last);
}

/// Sets the master's clock back, and waits until the client has noticed.
async fn set_back(cluster: &Cluster, ours: &Dfs, seconds: u64) {
    let (right, mut poll) = (
        ours.master_time(),
        tokio::time::interval(Duration::from_millis(100)),
    );
    cluster.clock.set_back(Duration::from_secs(seconds));
    while ours.master_time() >= right {
        assert!(ours.master_time().millis_since(right) < 60_000);
        poll.tick().await;
    }
}

/// Makes a directory and a file in it, so that later changes there need no request.
pub(super) async fn warm(dfs: &Dfs, text: &str) -> InodeId {
    let top = mkdir(dfs, InodeId::ROOT, text).await.unwrap();
    put(dfs, top, "first", &[1; 5000]).await.unwrap();
    dfs.sync_names().await.unwrap();
    top
}

#[track_caller]
pub(super) fn deferred<T>(change: impl Future<Output = Result<T, Error>>) -> T {
    change
        .now_or_never()
        .expect("the change is deferred")
        .unwrap()
}

#[tokio::test]
async fn a_program_claims_a_name_at_the_master_except_in_a_burst() {
    let cluster = Cluster::simulated().await;
    let ours = writer(&cluster).await;
    let top = warm(&ours, "top").await;
    let file = put(&ours, top, "file", b"").await.unwrap();
    for number in 0..10 {
        put(&ours, top, &format!("job-{number}"), b"")
            .await
            .unwrap();
    }
    for (id, call) in (1..).zip(["mkdir", "link", "symlink", "create", "rename"]) {
        Program::enter(Some(Program { id, uid: 7, gid: 8 }));
        for number in 0..10 {
            let new = name(&format!("{call}-{number}"));
            let make = |what| ours.make(top, &new, what, 0o755, CALLER);
            let mut made = Box::pin(async {
                match call {
                    "mkdir" => make(Make::Directory).await.map(drop),
                    "symlink" => make(Make::Symlink("host".into())).await.map(drop),
                    "link" => ours.link(file, top, &new).await.map(drop),
                    "rename" => {
                        let job = name(&format!("job-{number}"));
                        ours.rename(top, &job, top, &new, RenameMode::Replace).await
                    }
                    _ => ours
                        .create_as((top, &new), 0o644, CALLER, true)
                        .await
                        .map(drop),
                }
            });
            let deferred = (&mut made).now_or_never();
            assert_eq!(deferred, (number >= 8).then_some(Ok(())), "{new}");
            if deferred.is_none() {
                made.await.unwrap();
            }
        }
    }
    Program::enter(Some(Program {
        id: 9,
        uid: 7,
        gid: 8,
    }));
    deferred(put(&ours, top, "not exclusive", b""));
    let [own, saved, lock] = ["not exclusive", "saved", "lock"].map(name);
    deferred(ours.rename(top, &own, top, &saved, RenameMode::Replace));
    let mut claim = Box::pin(ours.rename(top, &saved, top, &lock, RenameMode::NoReplace));
    assert_eq!((&mut claim).now_or_never(), None);
    claim.await.unwrap();
    Program::enter(None);
}

#[tokio::test]
async fn a_new_tree_is_listed_and_read_without_a_request() {
    let cluster = Cluster::simulated().await;
    let ours = writer(&cluster).await;
    let top = deferred(mkdir(&ours, warm(&ours, "top").await, "inside"));
    let file = deferred(put(&ours, top, "file", &[5; 40_000]));
    let listing = deferred(ours.readdir(top, 0, 10, true));
    assert_eq!((listing.entries.len(), listing.entries[0].inode), (1, file));
    ours.sync_names().await.unwrap();
    assert_eq!(content(&ours, file).now_or_never(), Some(vec![5; 40_000]));
}

#[tokio::test]
async fn another_client_meets_the_deferred_changes() {
    let cluster = Cluster::simulated().await;
    let (ours, theirs) = (writer(&cluster).await, writer(&cluster).await);
    // A directory gets no write lease once its parent is contended.
    let taken = warm(&ours, "taken").await;
    let filled = mkdir(&ours, InodeId::ROOT, "filled").await.unwrap();
    let by_handle = warm(&ours, "by-handle").await;

    deferred(put(&ours, taken, "lock", b"ours"));
    assert_eq!(
        put(&theirs, taken, "lock", b"theirs").await,
        Err(FsError::Exists.into())
    );

    deferred(mkdir(&ours, filled, "inside"));
    let removed = theirs.rmdir(InodeId::ROOT, &name("filled")).await;
    assert_eq!(removed, Err(FsError::NotEmpty.into()));

    let file = deferred(put(&ours, by_handle, "file", &[2; 9000]));
    assert_eq!(theirs.getattr(file).await.unwrap().size, 9000);
}

#[tokio::test]
async fn clients_that_recall_each_other_both_proceed() {
    let cluster = Cluster::simulated().await;
    let clients = [writer(&cluster).await, writer(&cluster).await];
    let tops = [warm(&clients[0], "a").await, warm(&clients[1], "b").await];
    let cross = async |one: usize| {
        for number in 0..100 {
            mkdir(&clients[one], tops[one], &number.to_string())
                .await
                .unwrap();
        }
        clients[one].rmdir(tops[1 - one], &name("0")).await.unwrap();
    };
    tokio::join!(cross(0), cross(1));
    for top in tops {
        assert_eq!(clients[0].getattr(top).await.unwrap().size, 100);
    }
}

#[tokio::test]
async fn deferred_changes_survive_a_master_restart() {
    let mut cluster = Cluster::simulated().await;
    let (ours, theirs) = (writer(&cluster).await, cluster.client().await);
    let top = warm(&ours, "top").await;
    let file = deferred(put(&ours, top, "file", &[3; 20_000]));
    cluster.stop_master().await;
    cluster.start_master().await;
    assert_eq!(
        theirs
            .readdir(top, 0, 10, false)
            .await
            .unwrap()
            .entries
            .len(),
        2
    );
    assert!(content(&theirs, file).await == [3; 20_000]);
    ours.sync_names().await.unwrap();
}

#[tokio::test]
async fn nothing_is_deferred_on_a_closed_link() {
    let mut cluster = Cluster::simulated().await;
    let ours = writer(&cluster).await;
    let top = warm(&ours, "top").await;
    cluster.stop_master().await;
    let mut asked = Box::pin(ours.sync_names());
    assert!(
        tokio::time::timeout(Duration::from_millis(200), &mut asked)
            .await
            .is_err()
    );
    let mut made = Box::pin(mkdir(&ours, top, "inside"));
    assert!((&mut made).now_or_never().is_none(), "the change waits");
    cluster.start_master().await;
    made.await.unwrap();
}

#[tokio::test]
async fn a_small_clone_of_unsynced_bytes_replaces_a_file() {
    let cluster = Cluster::simulated().await;
    let ours = writer(&cluster).await;
    let top = warm(&ours, "top").await;
    let source = put(&ours, top, "source", &[4; 100_000]).await.unwrap();
    let source = ours.open(source, OpenHow::default()).await.unwrap().file;
    let (new, old) = (name("new"), name("first"));
    let (attr, clone) = ours.create(top, &new, 0o644, CALLER).await.unwrap();
    assert_eq!(
        clone.copy_from(&source, (0, 0, 1000), false).await,
        Ok(1000)
    );
    ours.rename(top, &new, top, &old, RenameMode::Replace)
        .await
        .unwrap();
    ours.sync_names().await.unwrap();
    assert_eq!(content(&ours, attr.inode).await, [4; 1000]);
}

#[tokio::test]
async fn a_change_of_attributes_between_two_writes_leaves_the_close_deferred() {
    let cluster = Cluster::simulated().await;
    let (ours, theirs, all) = (
        writer(&cluster).await,
        cluster.client().await,
        bytes(1, 14_000),
    );
    let top = warm(&ours, "top").await;
    for head in [4096, 8192] {
        let (attr, file) = deferred(ours.create(top, &name(&head.to_string()), 0o644, CALLER));
        deferred(file.write(None, &all[..head], false));
        deferred(ours.setattr(attr.inode, SetAttr::default()));
        deferred(file.write(None, &all[head..], false));
        deferred(file.flush());
        ours.sync_names().await.unwrap();
        assert!(
            content(&ours, attr.inode).await == all && content(&theirs, attr.inode).await == all
        );
    }
}
