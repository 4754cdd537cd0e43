//! Tests that no timeout passes for the answer to a recall or a drain.

use super::{
    behind::{deferred, mkdir, warm},
    bytes, create, name, open, read,
    tapped::Tapped,
    write,
};
use dfs_client::{CacheHolder, Dfs, OpenFile, OpenHow, Settings};
use dfs_proto::{
    attr::SetAttr,
    error::FsError,
    extent::FileRange,
    id::InodeId,
    name::Name,
    service::{AdminClient, MasterRequest, MinionRequest},
    session::Recall,
    timing::Timing,
};
use dfs_tests::wait::{PATIENCE, soon};
use futures::{FutureExt, future::BoxFuture};
use parking_lot::Mutex;
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};
use tokio::time::{Instant, timeout};

const SECOND: Duration = Duration::from_secs(1);

/// A kernel that takes a second to write back each dirty page, and may have a page locked.
#[derive(Debug, Default)]
struct Kernel {
    dirty: Mutex<Vec<(Arc<OpenFile>, u64)>>,
    /// An invalidation waits for a write-back that another one has begun.
    writing: Arc<tokio::sync::Mutex<()>>,
    is_locked: AtomicBool,
    is_truncating: AtomicBool,
    /// Lookups share it, and the invalidation of a name needs it alone.
    directory: Arc<tokio::sync::RwLock<()>>,
    name_recalls: tokio::sync::Notify,
    /// The names that a full invalidation has begun to expire.
    expiring: Mutex<Vec<(InodeId, Name)>>,
    /// The names that the client has dropped from it without a recall.
    dropped: Mutex<Vec<Name>>,
}

impl CacheHolder for Kernel {
    fn forget(&self, recalls: Vec<Recall>, places: Vec<(InodeId, Name)>) -> BoxFuture<'static, ()> {
        let is_expiring = |place| self.expiring.lock().contains(place);
        if recalls.iter().all(|recall| recall.names.is_empty()) && !places.iter().any(is_expiring) {
            return async {}.boxed();
        }
        self.name_recalls.notify_one();
        self.directory.clone().write_owned().map(drop).boxed()
    }

    fn settle(&self, _: InodeId) -> BoxFuture<'static, ()> {
        async {}.boxed()
    }

    fn forget_bytes(&self, _: InodeId, _: FileRange) -> BoxFuture<'static, bool> {
        if self.is_truncating.load(SeqCst) {
            return pass(SECOND / 10).map(|()| false).boxed();
        }
        let page = self.dirty.lock().pop();
        let is_blocked = page.is_some() || self.is_locked.load(SeqCst);
        let writing = self.writing.clone();
        async move {
            let _page = writing.lock().await;
            if is_blocked {
                pass(SECOND).await;
            }
            if let Some((file, at)) = page {
                file.write_back(at, &[1; 4096], false).await.unwrap();
            }
            !is_blocked
        }
        .boxed()
    }

    fn withholds_pages(&self, _: InodeId) -> bool {
        self.is_truncating.load(SeqCst)
    }

    fn forget_all(
        &self,
        _: Vec<InodeId>,
        all: Vec<(InodeId, Vec<Name>)>,
    ) -> BoxFuture<'static, ()> {
        for (parent, names) in all {
            (self.expiring.lock()).extend(names.into_iter().map(|name| (parent, name)));
        }
        async {}.boxed()
    }

    fn expiring_names(&self) -> Vec<(InodeId, Name)> {
        self.expiring.lock().clone()
    }

    fn until_names_expired(&self) -> BoxFuture<'static, ()> {
        self.directory.clone().write_owned().map(drop).boxed()
    }

    fn forget_attributes(&self, _: InodeId) {}

    fn forget_content(&self, _: InodeId) {}

    fn begins_anew(&self, _: InodeId) {}

    fn note_shared(&self, _: InodeId) -> bool {
        true
    }

    fn forget_name(&self, _: InodeId, name: &Name) {
        self.dropped.lock().push(name.clone());
    }
}

async fn pass(time: Duration) {
    let _ = timeout(time, std::future::pending::<()>()).await;
}

async fn connect(cluster: &Tapped, operation_timeout: Duration) -> (Dfs, Arc<Kernel>) {
    let settings = Settings {
        operation_timeout,
        ..cluster.settings()
    };
    let kernel = Arc::new(Kernel::default());
    let dfs = Dfs::connect_for(settings, cluster.cluster.clock.clone(), kernel.clone());
    (dfs.await.unwrap(), kernel)
}

#[tokio::test]
async fn the_kernel_drops_all_names_of_a_directory_in_which_another_client_begins_to_work() {
    let cluster = Tapped::simulated().await;
    let (ours, kernel) = connect(&cluster, 60 * SECOND).await;
    let (theirs, root) = (cluster.client().await, InodeId::ROOT);
    mkdir(&ours, root, "ours").await.unwrap();
    assert!(kernel.dropped.lock().is_empty());
    mkdir(&theirs, root, "theirs").await.unwrap();
    assert!(kernel.dropped.lock().contains(&name("ours")));
}

#[tokio::test]
async fn two_clients_look_up_each_others_files_while_both_owe_an_invalidation() {
    let cluster = Tapped::simulated().await;
    let (third, mut mounts) = (cluster.client().await, Vec::new());
    for own in ["a", "b"] {
        let (dfs, kernel) = connect(&cluster, 60 * SECOND).await;
        let file = create(&dfs, own).await;
        mounts.push((dfs, kernel, file));
    }
    let mut locks = Vec::new();
    for (dfs, kernel, file) in &mounts {
        write(file, 0, &bytes(1, 100)).await;
        dfs.lookup(InodeId::ROOT, &name("new")).await.unwrap_err();
        kernel.name_recalls.notified().now_or_never();
        locks.push(kernel.directory.clone().read_owned().await);
    }
    let change = tokio::spawn(async move { mkdir(&third, InodeId::ROOT, "new").await });
    for (_, kernel, _) in &mounts {
        timeout(PATIENCE, kernel.name_recalls.notified())
            .await
            .unwrap();
    }
    for ((dfs, ..), other) in mounts.iter().zip(["b", "a"]) {
        let found = timeout(PATIENCE, dfs.lookup(InodeId::ROOT, &name(other))).await;
        assert_eq!(found.expect("needs no invalidation").unwrap().size, 100);
    }
    assert!(!change.is_finished(), "it waits for both invalidations");
    drop(locks);
    change.await.unwrap().unwrap();
}

#[tokio::test]
async fn a_directory_that_is_locked_in_a_failover_delays_only_the_changes_of_its_names() {
    let mut cluster = Tapped::simulated().await;
    let (ours, kernel) = connect(&cluster, 60 * SECOND).await;
    let theirs = cluster.client().await;
    let locked = mkdir(&theirs, InodeId::ROOT, "locked").await.unwrap();
    ours.lookup(locked, &name("new")).await.unwrap_err();
    super::behind::put(&theirs, locked, "open", b"bytes")
        .await
        .unwrap();
    let page = ours.readdir(locked, 0, 1, true).await.unwrap();
    let _open = open(&ours, page.entries[0].inode).await;
    let lock = kernel.directory.clone().read_owned().await;
    cluster.cluster.stop_master().await;
    cluster.cluster.start_master().await;
    let since = Instant::now();
    mkdir(&theirs, InodeId::ROOT, "other").await.unwrap();
    assert!(since.elapsed() < SECOND, "{:?}", since.elapsed());
    let change = tokio::spawn(async move { mkdir(&theirs, locked, "new").await });
    let recalled = timeout(PATIENCE, kernel.name_recalls.notified()).await;
    assert!(recalled.is_ok() && !change.is_finished());
    drop(lock);
    change.await.unwrap().unwrap();
}

fn resize(size: u64) -> SetAttr {
    SetAttr {
        size: Some(size),
        ..SetAttr::default()
    }
}

/// Makes a call while the page at `at` is dirty, and then writes back that page.
async fn call_beside_page(
    (dfs, kernel): &(Dfs, Arc<Kernel>),
    file: &Arc<OpenFile>,
    call: &str,
    at: u64,
) {
    file.record_writes();
    file.read_kept(at, 4096).await.unwrap();
    kernel.dirty.lock().push((file.clone(), at));
    kernel.is_truncating.store(call == "resize", SeqCst);
    let range = FileRange::of(40_000, 40_000);
    let how = OpenHow {
        truncate: true,
        ..OpenHow::default()
    };
    let chmod = SetAttr {
        mode: Some(0o600),
        ..SetAttr::default()
    };
    let outcome = match call {
        "resize" => file.setattr(resize(100_000)).await.map(drop),
        "chmod" => file.setattr(chmod).await.map(drop),
        "allocate" => file.allocate(range, false, false).await,
        "punch" => file.punch(range, false, false).await,
        "copy" => file
            .copy_from(file, (20_000, 30_000, 5000), false)
            .await
            .map(drop),
        "empty" => dfs.open(file.inode(), how).await.map(drop),
        _ => file.write(Some(50_000), b"new", false).await.map(drop),
    };
    outcome.expect(call);
    kernel.is_truncating.store(false, SeqCst);
    kernel.forget_bytes(file.inode(), range).await;
}

#[tokio::test]
async fn no_pair_of_changes_beside_dirty_mappings_deadlocks() {
    const CALLS: [&str; 7] = [
        "resize", "chmod", "allocate", "punch", "copy", "empty", "write",
    ];
    let cluster = Tapped::simulated().await;
    let (ours, theirs) = (
        connect(&cluster, 60 * SECOND).await,
        connect(&cluster, 60 * SECOND).await,
    );
    for calls in CALLS
        .into_iter()
        .flat_map(|one| CALLS.map(|other| [one, other]))
    {
        let file = create(&ours.0, &calls.join("-")).await;
        write(&file, 0, &vec![7; 65_536]).await;
        file.fsync().await.unwrap();
        let (other, began) = (open(&theirs.0, file.inode()).await, Instant::now());
        tokio::join!(
            call_beside_page(&ours, &file, calls[0], 0),
            call_beside_page(&theirs, &other, calls[1], 4096),
        );
        assert!(began.elapsed() < 8 * SECOND, "{calls:?}");
        // A recall may still be writing back a page.
        pass(SECOND).await;
        file.fsync().await.unwrap();
        other.fsync().await.unwrap();
        assert!(
            calls.contains(&"empty") || read(&file, 0, 8192).await == [1; 8192],
            "{calls:?}"
        );
    }
}

#[tokio::test]
async fn a_passed_page_neither_regrows_a_file_nor_replaces_a_later_change() {
    let cluster = Tapped::simulated().await;
    let (ours, kernel) = connect(&cluster, 60 * SECOND).await;
    let (slow, slow_kernel) = connect(&cluster, 60 * SECOND).await;
    let theirs = cluster.client().await;
    for (call, expected) in [("write", [2; 100]), ("punch", [0; 100]), ("none", [1; 100])] {
        let other = create(&theirs, call).await;
        write(&other, 0, &vec![7; 65_536]).await;
        other.fsync().await.unwrap();
        let file = open(&ours, other.inode()).await;
        let _reader = open(&slow, other.inode()).await;
        file.record_writes();
        kernel
            .dirty
            .lock()
            .extend([0, 8192].map(|at| (file.clone(), at)));
        kernel.is_truncating.store(true, SeqCst);
        // The third client makes both truncations overlap.
        slow_kernel.is_locked.store(true, SeqCst);
        tokio::join!(
            file.setattr(resize(100)).map(Result::unwrap),
            other.setattr(resize(100)).map(Result::unwrap),
            pass(2 * SECOND).map(|()| slow_kernel.is_locked.store(false, SeqCst)),
        );
        kernel.is_truncating.store(false, SeqCst);
        let range = FileRange::of(0, 100);
        match call {
            "write" => write(&other, 0, &expected).await,
            "punch" => other.punch(range, false, false).await.unwrap(),
            _ => {}
        }
        other.fsync().await.unwrap();
        while !kernel.forget_bytes(file.inode(), range).await {}
        file.fsync().await.unwrap();
        for file in [&file, &other] {
            assert!(read(file, 0, 65_536).await == expected, "{call}");
        }
    }
}

#[tokio::test]
async fn a_page_that_a_truncating_open_overtakes_leaves_no_hole() {
    let cluster = Tapped::simulated().await;
    let (ours, theirs) = (cluster.client().await, cluster.client().await);
    let mapped = create(&ours, "file").await;
    write(&mapped, 0, &vec![7; 65_536]).await;
    mapped.record_writes();
    let how = OpenHow {
        truncate: true,
        kill_privileges: false,
    };
    let rewritten = ours.open(mapped.inode(), how).await.unwrap().file;
    mapped.write_back(8192, &[1; 4096], false).await.unwrap();
    write(&rewritten, 0, b"new").await;
    let seen = open(&theirs, mapped.inode()).await;
    assert!(read(&seen, 0, 65_536).await == *b"new");
}

#[tokio::test]
async fn syncs_of_several_mapped_files_on_two_clients_do_not_deadlock() {
    let cluster = Tapped::simulated().await;
    let third = cluster.client().await;
    let sides = [
        connect(&cluster, 60 * SECOND).await,
        connect(&cluster, 60 * SECOND).await,
    ];
    let mut files = Vec::new();
    for name in ["a", "b", "busy"] {
        let file = create(&third, name).await;
        write(&file, 0, &[7; 8192]).await;
        files.push([
            open(&sides[0].0, file.inode()).await,
            open(&sides[1].0, file.inode()).await,
            file,
        ]);
    }
    let lock = |is_locked| {
        sides
            .iter()
            .for_each(|side| side.1.is_locked.store(is_locked, SeqCst))
    };
    let sync = async |file: usize, side: usize, after: u32| {
        let file = &files[file][side];
        file.record_writes();
        pass(after * SECOND).await;
        file.write_back(side as u64 * 4096, &[1; 4096], false)
            .await
            .unwrap();
        file.fsync().await.unwrap();
    };
    // Both clients are busy with one recall, so they receive those of both files together.
    lock(true);
    let began = Instant::now();
    tokio::join!(
        write(&files[2][2], 0, b"new"),
        sync(0, 0, 1),
        sync(1, 1, 1),
        sync(0, 1, 2),
        sync(1, 0, 2),
        pass(3 * SECOND).map(|()| lock(false)),
    );
    assert!(began.elapsed() < 10 * SECOND);
    for [.., file] in &files[..2] {
        assert!(read(file, 0, 8192).await == [1; 8192]);
    }
}

#[tokio::test]
async fn only_a_recent_rewrite_by_another_client_costs_the_page_cache() {
    let cluster = Tapped::simulated().await;
    let (ours, theirs) = (cluster.client().await, cluster.client().await);
    let file = create(&ours, "file").await;
    let _other = open(&theirs, file.inode()).await;
    write(&file, 0, b"grows").await;
    assert!(!theirs.may_shrink(&file.attr()));
    let attr = file.setattr(resize(1)).await.unwrap();
    assert!(theirs.may_shrink(&attr) && !ours.may_shrink(&attr));
    pass(11 * SECOND).await;
    assert!(!theirs.may_shrink(&attr));
}

#[tokio::test]
async fn a_recall_whose_page_stays_locked_ends_only_with_the_lease() {
    let cluster = Tapped::simulated().await;
    let (ours, kernel) = connect(&cluster, 60 * SECOND).await;
    let (theirs, file) = (cluster.client().await, create(&ours, "file").await);
    let other = open(&theirs, file.inode()).await;
    kernel.is_locked.store(true, SeqCst);
    let began = Instant::now();
    write(&other, 0, b"new").await;
    let waited = began.elapsed();
    assert!(
        waited > 10 * SECOND + Timing::DEFAULT.lease / 2,
        "{waited:?}"
    );
    kernel.is_locked.store(false, SeqCst);
    other.fsync().await.unwrap();
    pass(Timing::DEFAULT.lease).await;
    assert_eq!(read(&file, 0, 10).await, b"new");
}

#[tokio::test]
async fn a_writer_that_makes_progress_is_neither_cut_short_nor_fenced() {
    let cluster = Tapped::simulated().await;
    let (ours, kernel) = connect(&cluster, 60 * SECOND).await;
    let (theirs, _) = connect(&cluster, 600 * SECOND).await;
    let file = create(&ours, "file").await;
    let other = open(&theirs, file.inode()).await;
    let (pages, sessions) = (80, cluster.cluster.sessions().await);
    assert!(pages * SECOND > Timing::DEFAULT.recall_awaited());
    let len = pages * 4096;
    write(&file, 0, &vec![0; len as usize]).await;
    let dirty = (0..pages).map(|page| (file.clone(), u64::from(page) * 4096));
    kernel.dirty.lock().extend(dirty);
    write(&other, 0, &[1]).await;
    assert!(read(&other, 0, len).await == vec![1; len as usize]);
    assert_eq!(cluster.cluster.sessions().await, sessions);
}

#[tokio::test]
async fn the_operation_timeout_does_not_end_the_flush_of_a_recall() {
    let cluster = Tapped::simulated().await;
    let (ours, _) = connect(&cluster, SECOND).await;
    let (theirs, file) = (cluster.client().await, create(&ours, "file").await);
    let other = open(&theirs, file.inode()).await;
    let until = Instant::now() + 2 * SECOND;
    for minion in &cluster.minions {
        minion.on_request(move |request| {
            !matches!(request, MinionRequest::Append { .. }) || Instant::now() > until
        });
    }
    let data = bytes(1, 100_000);
    write(&file, 0, &data).await;
    assert!(read(&other, 0, 100_000).await == data);
}

#[tokio::test]
async fn a_snapshot_and_a_path_fail_while_a_live_session_cannot_send_its_changes() {
    let cluster = Tapped::simulated().await;
    let dfs = cluster.writer().await;
    let top = warm(&dfs, "top").await;
    let is_batch = |request: &MasterRequest| matches!(request, MasterRequest::Batch { .. });
    cluster.master.on_request(move |request| !is_batch(request));
    deferred(mkdir(&dfs, top, "deferred"));
    let admin: AdminClient = cluster.cluster.local().await;
    let (taken, found, root) = tokio::join!(
        admin.take_snapshot(soon()),
        admin.find(soon(), "/top/deferred".into()),
        admin.find(soon(), "/".into()),
    );
    for refused in [taken.unwrap(), found.unwrap().map(drop)] {
        assert!(
            matches!(refused, Err(FsError::Unavailable(_))),
            "{refused:?}"
        );
    }
    root.unwrap().unwrap();
}
