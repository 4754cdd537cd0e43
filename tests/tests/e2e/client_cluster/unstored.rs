//! Tests a client with bytes that lack space or minions, in simulated time.

use super::{
    CALLER, Cluster,
    behind::{change, content, deferred, mkdir, put, warm, writer},
    name, open,
    tapped::Tapped,
};
use bytes::Bytes;
use dfs_client::{Dfs, Error, OpenFile, OpenHow};
use dfs_host::disk::SimulatedDisk;
use dfs_proto::{
    attr::FileKind,
    attr::SetAttr,
    block::Copies,
    change::XattrMode,
    change::{Changed, RenameMode},
    error::FsError,
    extent::FileRange,
    id::InodeId,
    name::Name,
    service::{AdminClient, MasterResponse, MinionRequest},
    session::{FLOCK_RANGE, LockKind, LockWish},
    view::Limits,
};
use dfs_tests::wait::soon;
use futures::future::join_all;
use rand::{RngExt, SeedableRng, rngs::SmallRng, seq::IndexedRandom};
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};
use tokio::time::timeout;

const ROOT: InodeId = InodeId::ROOT;
const DATA: &[u8] = &[7; 100_000];
const SECOND: Duration = Duration::from_secs(1);

async fn create(dfs: &Dfs, parent: InodeId, text: &str) -> Arc<OpenFile> {
    dfs.create(parent, &name(text), 0o644, CALLER)
        .await
        .unwrap()
        .1
}

async fn require(cluster: &Cluster, directory: InodeId, least: u32) {
    let (admin, copies): (AdminClient, _) = (cluster.local().await, Copies { wanted: 3, least });
    admin
        .set_policy(soon(), directory, Some(copies))
        .await
        .unwrap()
        .unwrap();
}

/// Returns a directory that needs all minions.
async fn strict(cluster: &Cluster) -> InodeId {
    needing(cluster, 3).await
}

async fn needing(cluster: &Cluster, least: u32) -> InodeId {
    let dfs = cluster.client().await;
    let directory = mkdir(&dfs, ROOT, "strict").await.unwrap();
    dfs.shutdown(SECOND).await.unwrap();
    require(cluster, directory, least).await;
    // A directory that was just contended yields no write leases.
    let _ = timeout(40 * SECOND, std::future::pending::<()>()).await;
    directory
}

/// Saves a file outside that directory, as an editor does.
async fn save(dfs: &Dfs) {
    put(dfs, ROOT, "new", &vec![1; 3 << 20]).await.unwrap();
    dfs.rename(
        ROOT,
        &name("new"),
        ROOT,
        &name("saved"),
        RenameMode::Replace,
    )
    .await
    .unwrap();
}

#[tokio::test]
async fn writers_without_minions_hold_up_no_other_file_and_obey_a_lower_policy() {
    let mut cluster = Cluster::simulated().await;
    let (top, ours) = (strict(&cluster).await, cluster.client().await);
    cluster.minions.pop().unwrap().stop().await;
    let removed = create(&ours, top, "removed").await;
    removed.write(None, DATA, false).await.unwrap();
    timeout(8 * SECOND, removed.flush()).await.unwrap_err();
    ours.unlink_by(top, &name("removed"), super::removers::remover())
        .await
        .unwrap();
    removed.release();
    ours.sync_all().await.unwrap();

    let mut writers = join_all((0..200).map(|number: u32| {
        let ours = ours.clone();
        tokio::spawn(async move { put(&ours, top, &number.to_string(), DATA).await })
    }));
    timeout(5 * SECOND, &mut writers).await.unwrap_err();
    assert!(ours.dirty_bytes() <= 4 << 20, "{}", ours.dirty_bytes());
    save(&ours).await;
    put(&ours, top, "inline", b"small").await.unwrap();
    require(&cluster, top, 2).await;
    for written in writers.await {
        assert!(content(&ours, written.unwrap().unwrap()).await == DATA);
    }
}

#[tokio::test]
async fn bytes_without_minions_become_late_alone() {
    for is_deferred in [false, true] {
        let mut cluster = Cluster::simulated().await;
        require(&cluster, ROOT, 1).await;
        let (top, ours) = (needing(&cluster, 2).await, writer(&cluster).await);
        let (log, theirs) = (create(&ours, ROOT, "log").await, cluster.client().await);
        let inner = mkdir(&ours, top, "inner").await.unwrap();
        put(&ours, inner, "first", DATA).await.unwrap();
        let file = create(&ours, inner, "file").await;
        ours.sync_all().await.unwrap();
        file.write(None, DATA, false).await.unwrap();
        if is_deferred {
            deferred(file.flush());
        }
        join_all(cluster.minions.drain(1..).map(|minion| minion.stop())).await;
        let stall = async {
            if is_deferred {
                mkdir(&ours, ROOT, "after").await.unwrap();
            } else {
                theirs.getattr(file.inode()).await.unwrap();
            }
        };
        let mut stall = std::pin::pin!(stall);
        while timeout(SECOND / 10, &mut stall).await.is_err() {
            log.write(None, &[1; 5000], false).await.unwrap();
        }
        log.fsync().await.unwrap();
        assert!(ours.holds_unsent(Duration::MAX));
        save(&ours).await;
        require(&cluster, top, 1).await;
        file.fsync().await.unwrap();
        assert!(content(&theirs, file.inode()).await == DATA);
    }
}

#[tokio::test]
async fn a_sync_outlasts_the_close_of_a_file_whose_bytes_are_late() {
    let mut cluster = Cluster::simulated().await;
    let (top, ours) = (strict(&cluster).await, cluster.client().await);
    let (file, theirs) = (create(&ours, top, "file").await, cluster.client().await);
    cluster.minions.pop().unwrap().stop().await;
    file.write(None, DATA, false).await.unwrap();
    let syncing = ours.clone();
    let mut sync = tokio::spawn(async move { syncing.sync_all().await });
    theirs.getattr(file.inode()).await.unwrap();
    file.release();
    timeout(5 * SECOND, &mut sync).await.unwrap_err();
    require(&cluster, top, 2).await;
    sync.await.unwrap().unwrap();
    assert!(content(&theirs, file.inode()).await == DATA);
    assert!(ours.waits(9).is_empty());
}

#[tokio::test]
async fn no_change_queues_behind_a_close_under_a_strict_policy() {
    let mut cluster = Cluster::simulated().await;
    let (top, ours) = (strict(&cluster).await, writer(&cluster).await);
    let other = warm(&ours, "other").await;
    let inner = mkdir(&ours, top, "inner").await.unwrap();
    put(&ours, inner, "first", DATA).await.unwrap();
    let file = create(&ours, inner, "file").await;
    ours.sync_all().await.unwrap();
    file.write(None, DATA, false).await.unwrap();
    let mut close = std::pin::pin!(file.flush());
    assert!(futures::poll!(&mut close).is_pending());
    deferred(put(&ours, other, "later", b"small"));
    cluster.minions.pop().unwrap().stop().await;
    let theirs = cluster.client().await;
    let later = theirs.lookup(other, &name("later")).await.unwrap();
    assert_eq!(content(&theirs, later.inode).await, b"small");
    require(&cluster, top, 2).await;
    close.await.unwrap();
}

#[tokio::test]
async fn each_reply_about_an_open_file_includes_its_stalled_bytes() {
    let mut cluster = Cluster::simulated().await;
    let (top, ours) = (strict(&cluster).await, cluster.client().await);
    let (file, theirs) = (create(&ours, top, "file").await, cluster.client().await);
    ours.link(file.inode(), top, &name("link")).await.unwrap();
    cluster.minions.pop().unwrap().stop().await;
    file.write(None, DATA, false).await.unwrap();
    let written = file.attr();
    theirs.getattr(file.inode()).await.unwrap();
    let got = ours.getattr(file.inode()).await.unwrap();
    let found = ours.lookup(top, &name("file")).await.unwrap();
    let listed = ours.readdir(top, 0, 9, true).await.unwrap().entries;
    for attr in [got, found, listed[0].attr.clone().unwrap(), file.attr()] {
        assert_eq!((attr.size, attr.mtime), (written.size, written.mtime));
    }
    let left = ours.unlink(top, &name("link")).await.unwrap();
    for attr in [left, file.attr()] {
        assert_eq!((attr.size, attr.links), (written.size, 1));
    }
    require(&cluster, top, 2).await;
    assert_eq!(file.write(None, DATA, false).await, Ok(written.size));
    assert!(content(&theirs, file.inode()).await == DATA.repeat(2));
}

#[tokio::test]
async fn late_bytes_retain_their_policy_beside_those_of_another() {
    let mut cluster = Cluster::simulated().await;
    let (top, ours) = (strict(&cluster).await, cluster.client().await);
    let files = [
        create(&ours, top, "a").await,
        create(&ours, ROOT, "b").await,
    ];
    ours.sync_all().await.unwrap();
    let sessions = cluster.sessions().await;
    cluster.minions.pop().unwrap().stop().await;
    for (file, byte) in files.iter().zip(1..) {
        file.write(None, &[byte; 9000], false).await.unwrap();
    }
    cluster.end_sessions(&sessions).await;
    timeout(8 * SECOND, files[0].fsync()).await.unwrap_err();
    require(&cluster, top, 2).await;
    for (file, byte) in files.iter().zip(1..) {
        assert!(content(&ours, file.inode()).await == [byte; 9000]);
    }
}

/// Lets no bytes reach a minion, until the caller clears the flag.
fn fill(cluster: &Tapped) -> Arc<AtomicBool> {
    let is_full = Arc::new(AtomicBool::new(true));
    for minion in &cluster.minions {
        let is_full = is_full.clone();
        minion.on_request(move |call| {
            !is_full.load(SeqCst) || !matches!(call, MinionRequest::Append { .. })
        });
    }
    let refuses = is_full.clone();
    cluster.master.on_reply(move |reply| {
        if let MasterResponse::Change(Ok(logged)) = reply
            && matches!(logged.answer, Changed::Placed { .. })
            && refuses.load(SeqCst)
        {
            *reply = MasterResponse::Change(Err(FsError::NoSpace(String::new())));
        }
        true
    });
    is_full
}

#[tokio::test]
async fn accepted_writes_and_pages_wait_for_full_disks() {
    let cluster = Tapped::simulated().await;
    let ours = cluster.client().await;
    let (written, mapped) = (
        create(&ours, ROOT, "written").await,
        create(&ours, ROOT, "mapped").await,
    );
    mapped
        .allocate(FileRange::of(0, DATA.len() as u64), false, false)
        .await
        .unwrap();
    mapped.record_writes();
    let is_full = fill(&cluster);
    written.write(None, DATA, false).await.unwrap();
    mapped.write_back(0, DATA, false).await.unwrap();
    let full = Err(FsError::NoSpace(String::new()).into());
    assert_eq!(
        [written.fsync().await, mapped.fsync().await],
        [full.clone(), full]
    );
    is_full.store(false, SeqCst);
    ours.sync_all().await.unwrap();
    let theirs = cluster.client().await;
    for file in [written, mapped] {
        assert!(content(&theirs, file.inode()).await == DATA);
    }
}

#[tokio::test]
async fn pages_beyond_a_quota_become_a_conflict_copy_and_spare_other_files() {
    let cluster = Tapped::simulated().await;
    let (ours, admin) = (
        cluster.client().await,
        cluster.cluster.local::<AdminClient>().await,
    );
    let top = mkdir(&ours, ROOT, "top").await.unwrap();
    let limits = Limits {
        inodes: None,
        bytes: Some(100),
    };
    admin.set_quota(soon(), top, limits).await.unwrap().unwrap();
    let (mapped, innocent) = (
        create(&ours, top, "mapped").await,
        create(&ours, ROOT, "innocent").await,
    );
    let size = SetAttr {
        size: Some(DATA.len() as u64),
        ..SetAttr::default()
    };
    mapped.setattr(size).await.unwrap();
    let (label, value) = (Bytes::from("user.label"), Bytes::from("value"));
    ours.setxattr(
        mapped.inode(),
        label.clone(),
        value.clone(),
        XattrMode::Create,
        false,
    )
    .await
    .unwrap();
    mapped.record_writes();
    innocent.write(None, DATA, false).await.unwrap();
    mapped.write_back(0, DATA, false).await.unwrap();
    let synced = mapped.fsync().await;
    assert!(
        matches!(synced, Err(Error::Refused(FsError::QuotaOfBytes { .. }))),
        "{synced:?}"
    );
    innocent.fsync().await.unwrap();

    let theirs = cluster.client().await;
    let conflicts = theirs.lookup(ROOT, &name("dfs-conflicts")).await.unwrap();
    let mut copy = conflicts.inode;
    for _ in ["writer", "top", "mapped"] {
        let entries = theirs.readdir(copy, 0, 9, true).await.unwrap().entries;
        assert_eq!(entries.len(), 1);
        copy = entries[0].attr.as_ref().unwrap().inode;
    }
    assert!(content(&theirs, copy).await == DATA);
    assert_eq!(theirs.getxattr(copy, label).await, Ok(value));
    let alarms = cluster.cluster.status().await.alarms;
    assert!(format!("{alarms:?}").contains("/top/mapped"), "{alarms:?}");
}

#[tokio::test]
async fn files_that_wait_for_space_are_never_hidden_and_outlast_removals() {
    let cluster = Tapped::simulated().await;
    let ours = cluster.writer().await;
    let top = warm(&ours, "top").await;
    let mut files = Vec::new();
    for text in ["closed", "removed", "open"] {
        files.push(create(&ours, top, text).await);
    }
    ours.sync_all().await.unwrap();
    let is_full = fill(&cluster);
    for file in &files {
        deferred(file.write(None, DATA, false));
        deferred(file.flush());
    }
    let new = deferred(put(&ours, top, "new", DATA));
    let (closed, held) = (files[0].inode(), files.pop().unwrap());
    drop(files);

    let full = Err(FsError::NoSpace(String::new()).into());
    assert_eq!(held.fsync().await, full);
    assert_eq!(held.read(0, 1).await.map(drop), full);
    assert_eq!(held.write(None, b"x", false).await.map(drop), full);
    assert_eq!(ours.open(closed, OpenHow::default()).await.map(drop), full);
    assert_eq!(ours.open(new, OpenHow::default()).await.map(drop), full);
    let found = ours.lookup(top, &name("new")).await.unwrap();
    assert_eq!((found.inode, found.size), (new, DATA.len() as u64));
    let listing = ours.readdir(top, 0, 9, true).await.unwrap();
    assert_eq!(listing.entries.len(), 5);
    assert_eq!(mkdir(&ours, top, "new").await.map(drop), full);
    assert_eq!(
        ours.rename(ROOT, &name("top"), ROOT, &name("to"), RenameMode::Replace)
            .await,
        full
    );
    assert_eq!(ours.lookup(ROOT, &name("top")).await.unwrap().inode, top);
    assert_eq!(
        ours.lookup(top, &name("closed")).await.unwrap().size,
        DATA.len() as u64
    );
    for text in ["first", "removed", "open"] {
        ours.unlink(top, &name(text)).await.unwrap();
    }

    is_full.store(false, SeqCst);
    ours.sync_all().await.unwrap();
    assert!(held.read(0, 1 << 20).await.unwrap() == DATA);
    let theirs = cluster.client().await;
    assert_eq!(theirs.getattr(top).await.unwrap().size, 2);
    for inode in [closed, new] {
        assert!(content(&theirs, inode).await == DATA);
    }
}

/// A name with its directory, and the inode, kind, mode, group, links, size and target that `ls -l` shows.
type Row = (
    (InodeId, Name),
    (InodeId, FileKind, u16, u32, u32, u64, Bytes),
);

/// Lists a tree in pages of two, with each directory before its content.
async fn listed(dfs: &Dfs, top: InodeId) -> Vec<Row> {
    let (mut rows, mut directories) = (Vec::new(), vec![(top, 0)]);
    while let Some((directory, after)) = directories.pop() {
        let page = dfs.readdir(directory, after, 2, true).await.unwrap();
        if !page.complete {
            directories.push((directory, page.entries.last().unwrap().cookie));
        }
        for entry in page.entries {
            let attr = dfs.lookup(directory, &entry.name).await.unwrap();
            assert_eq!(Some(attr.inode), entry.attr.map(|attr| attr.inode));
            assert!(dfs.listxattr(attr.inode).await.unwrap().is_empty());
            let (mut size, mut target) = (attr.size, Bytes::new());
            match attr.kind {
                FileKind::Directory => {
                    assert_eq!(dfs.parent(attr.inode).await, Ok(directory));
                    directories.push((attr.inode, 0));
                    size = 0;
                }
                FileKind::Symlink => target = dfs.readlink(attr.inode).await.unwrap(),
                _ => {}
            }
            let facts = (
                attr.inode, attr.kind, attr.mode, attr.gid, attr.links, size, target,
            );
            rows.push(((directory, entry.name), facts));
        }
    }
    rows
}

/// Makes random changes, of which the later ones wait for space. Returns their directory.
async fn stall_tree(ours: &Dfs, is_full: &AtomicBool, rng: &mut SmallRng) -> InodeId {
    is_full.store(false, SeqCst);
    // A failing change waits for the master, so a twin finds those that succeed.
    let (mut twin, mut seeds) = (vec![warm(ours, "twin").await], vec![]);
    for seed in Vec::from_iter((0..60).map(|_| rng.random())) {
        let changed = change(ours, &mut SmallRng::seed_from_u64(seed), &mut twin).await;
        seeds.extend(changed.is_ok().then_some(seed));
    }
    let mut directories = vec![warm(ours, "top").await];
    let stored = rng.random_range(0..=seeds.len() / 2);
    for (at, seed) in seeds.into_iter().enumerate() {
        if at == stored {
            let aside = warm(ours, "aside").await;
            is_full.store(true, SeqCst);
            deferred(put(ours, aside, "stalled", DATA));
        }
        let mut rng = SmallRng::seed_from_u64(seed);
        if change(ours, &mut rng, &mut directories).await.is_err() {
            break;
        }
    }
    directories[0]
}

async fn deliver(ours: &Dfs, is_full: &AtomicBool) {
    is_full.store(false, SeqCst);
    // A call fails with ENOSPC until the next attempt.
    while ours.holds_unsent(Duration::ZERO) {
        let _ = timeout(SECOND, std::future::pending::<()>()).await;
    }
}

#[tokio::test]
async fn a_stalled_tree_is_listed_and_removed_as_it_will_be_delivered() {
    let (mut rng, mut removed_unsent) = (SmallRng::seed_from_u64(1), 0);
    for round in 0..if dfs_tests::long() { 400 } else { 12 } {
        let cluster = Tapped::simulated().await;
        let (ours, is_full) = (cluster.writer().await, fill(&cluster));
        let top = stall_tree(&ours, &is_full, &mut rng).await;
        let mut shown = listed(&ours, top).await;
        if round % 2 == 1 {
            // The removals then travel in a request of their own.
            let inner = &cluster.cluster;
            inner.end_sessions(&inner.sessions().await).await;
            ours.sync_names().await.unwrap_or_default();
        }
        let theirs = cluster.client().await;
        for _ in 0..rng.random_range(0..=shown.len()) {
            let ((parent, old), (inode, kind, ..)) = shown.choose(&mut rng).unwrap().clone();
            let is_empty = shown.iter().all(|((above, _), _)| *above != inode);
            let removed = match kind {
                FileKind::Directory => ours.rmdir(parent, &old).await,
                _ => ours.unlink(parent, &old).await,
            };
            let expected = is_empty.then_some(inode).ok_or(FsError::NotEmpty.into());
            assert_eq!(removed.map(|attr| attr.inode), expected, "round {round}");
            removed_unsent += usize::from(theirs.getattr(inode).await.is_err());
            let count = std::mem::replace(&mut shown, listed(&ours, top).await).len();
            assert_eq!(shown.len(), count - usize::from(is_empty), "round {round}");
        }
        deliver(&ours, &is_full).await;
        let mut delivered = listed(&theirs, top).await;
        delivered.sort_by(|one, other| one.0.cmp(&other.0));
        shown.sort_by(|one, other| one.0.cmp(&other.0));
        assert_eq!(delivered, shown, "round {round}");
        assert!(theirs.lookup(ROOT, &name("dfs-conflicts")).await.is_err());
        theirs.shutdown(SECOND).await.unwrap();
    }
    assert!(removed_unsent > 0);
}

#[tokio::test]
async fn a_removal_of_an_unsent_name_removes_no_newer_work() {
    let cluster = Tapped::simulated().await;
    let (ours, theirs) = (cluster.writer().await, cluster.client().await);
    let top = warm(&ours, "top").await;
    let is_full = fill(&cluster);
    deferred(put(&ours, top, "new", DATA));
    let (new, first) = (name("new"), name("first"));
    deferred(ours.rename(top, &new, top, &first, RenameMode::Replace));
    ours.unlink(top, &first).await.unwrap();
    ours.rmdir(ROOT, &name("top")).await.unwrap();
    let newer = put(&theirs, top, "newer", b"newer").await.unwrap();
    deliver(&ours, &is_full).await;
    for dfs in [&ours, &theirs] {
        assert_eq!(dfs.lookup(ROOT, &name("top")).await.unwrap().inode, top);
        assert_eq!(dfs.lookup(top, &name("newer")).await.unwrap().inode, newer);
        assert_eq!(content(dfs, newer).await, b"newer");
    }
}

#[tokio::test]
async fn a_lock_voids_only_the_saved_changes_of_its_own_file() {
    let mut cluster = Cluster::simulated().await;
    let (ours, disk) = (cluster.client().await, SimulatedDisk::new(1, 1 << 30));
    ours.save_unsent_on(disk.clone(), "saved".into()).await;
    let mut files = Vec::new();
    for text in ["data", "data-wal", "log"] {
        files.push(open(&ours, put(&ours, ROOT, text, b"old").await.unwrap()).await);
    }
    let lock = LockWish {
        owner: 1,
        range: FLOCK_RANGE,
        kind: LockKind::Exclusive,
        pid: 1,
    };
    files[0].lock(lock).await.unwrap();
    ours.sync_all().await.unwrap();
    for file in &files {
        file.write(Some(0), b"new", false).await.unwrap();
    }
    cluster.stop_master().await;
    assert!(matches!(
        ours.shutdown(SECOND).await,
        Err(Error::TimedOut { .. })
    ));
    cluster.start_master().await;
    let next = cluster.client().await;
    next.save_unsent_on(disk, "saved".into()).await;
    for (file, expected) in files.iter().zip([b"old", b"old", b"new"]) {
        assert_eq!(content(&next, file.inode()).await, expected);
    }
}
