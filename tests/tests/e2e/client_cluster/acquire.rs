//! Tests acquisitions: write-behind and read-ahead in trees that exist already.

use super::{
    Cluster,
    behind::{content, deferred, mkdir, put, writer},
    bytes, name,
    tapped::Tapped,
};
use dfs_client::{Dfs, Error, OpenHow};
use dfs_host::threads;
use dfs_proto::{
    attr::{AclKind, SetAttr},
    change::{Change, RenameMode, XattrMode},
    error::FsError,
    id::{BlockId, InodeId},
    service::{AdminClient, MasterRequest, MasterResponse, MinionRequest},
    view::Limits,
};
use dfs_tests::wait::{eventually, soon};
use futures::FutureExt;
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

const PATIENCE: Duration = Duration::from_secs(60);

/// Has another client make and sync directories of files. Returns each file with its place.
async fn old_tree(
    cluster: &Cluster,
    directories: u64,
    files: u64,
) -> Vec<(InodeId, String, InodeId)> {
    let (maker, mut made) = (writer(cluster).await, Vec::new());
    let top = mkdir(&maker, InodeId::ROOT, "top").await.unwrap();
    for directory in 0..directories {
        let directory = mkdir(&maker, top, &directory.to_string()).await.unwrap();
        for text in (0..files).map(|file| file.to_string()) {
            let file = put(&maker, directory, &text, &bytes(made.len() as u64, 5000)).await;
            made.push((directory, text, file.unwrap()));
        }
    }
    let last = super::open(&maker, made.last().unwrap().2).await;
    last.fsync().await.unwrap();
    maker.shutdown(PATIENCE).await.unwrap();
    let admin: AdminClient = cluster.local().await;
    eventually("the blocks are sealed", async || {
        let blocks = admin.blocks(soon(), BlockId(0), 1000).await.unwrap();
        blocks.unwrap().iter().all(|block| block.sealed.is_some())
    })
    .await;
    made
}

fn mode(mode: u16) -> SetAttr {
    SetAttr {
        mode: Some(mode),
        ..SetAttr::default()
    }
}

/// Sets an inode's mode until that is deferred, and leaves the window empty.
pub(super) async fn until_acquired(dfs: &Dfs, inode: InodeId) {
    let set = mode(dfs.getattr(inode).await.unwrap().mode);
    let acquired = async {
        loop {
            let mut change = Box::pin(dfs.setattr(inode, set.clone()));
            if (&mut change).now_or_never().is_some() {
                return dfs.sync_names().await.unwrap();
            }
            change.await.unwrap();
            // The master leases no inode that another client has just used.
            if threads::simulated().is_some() {
                sleep(Duration::from_millis(50)).await;
            }
        }
    };
    timeout(PATIENCE, acquired).await.expect("no write lease");
}

pub(super) async fn until_all_are_closed(cluster: &Cluster) {
    let closed = async {
        while cluster
            .status()
            .await
            .sessions
            .iter()
            .any(|session| session.open_inodes > 0)
        {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(PATIENCE, closed).await.expect("inodes stay open");
}

#[tokio::test]
async fn an_old_tree_is_changed_without_a_request_for_each_file_and_then_returned() {
    let tapped = Tapped::simulated().await;
    let (files, ours) = (
        old_tree(&tapped.cluster, 100, 4).await,
        tapped.writer().await,
    );
    let requests = tapped.master.count(|request| {
        !matches!(
            request,
            MasterRequest::Batch { .. } | MasterRequest::Events { .. }
        )
    });
    for (directory, text, file) in &files {
        ours.lookup(*directory, &name(text)).await.unwrap();
        ours.setattr(*file, mode(0o600)).await.unwrap();
    }
    assert!(requests() < 200, "{} requests for 800 calls", requests());
    until_all_are_closed(&tapped.cluster).await;
    let theirs = tapped.client().await;
    for (_, _, file) in files {
        assert_eq!(theirs.getattr(file).await.unwrap().mode, 0o600);
    }
}

#[tokio::test]
async fn files_that_are_rewritten_in_place_need_no_lookup_each() {
    let tapped = Tapped::simulated().await;
    let files = old_tree(&tapped.cluster, 100, 4).await;
    let ours = tapped.writer().await;
    let lookups = tapped
        .master
        .count(|request| matches!(request, MasterRequest::Lookup { .. }));
    let how = OpenHow {
        truncate: true,
        ..OpenHow::default()
    };
    for (directory, text, file) in &files {
        ours.lookup(*directory, &name(text)).await.unwrap();
        let handle = ours.open(*file, how).await.unwrap().file;
        super::write(&handle, 0, text.as_bytes()).await;
        handle.flush().await.unwrap();
    }
    assert!(lookups() < 100, "{} lookups for 400 files", lookups());
    let theirs = tapped.client().await;
    for (_, text, file) in files {
        assert_eq!(content(&theirs, file).await, text.as_bytes());
    }
}

#[tokio::test]
async fn a_listing_gives_the_parent_of_each_subdirectory_until_it_moves() {
    let tapped = Tapped::simulated().await;
    let directory = old_tree(&tapped.cluster, 1, 1).await[0].0;
    let (ours, theirs) = (tapped.client().await, tapped.client().await);
    let top = ours.lookup(InodeId::ROOT, &name("top")).await.unwrap();
    ours.readdir(top.inode, 0, 10, true).await.unwrap();
    let asked = tapped
        .master
        .count(|request| matches!(request, MasterRequest::Parent { .. }));
    assert_eq!((ours.parent(directory).await, asked()), (Ok(top.inode), 0));
    let text = name("0");
    let moved = theirs.rename(top.inode, &text, InodeId::ROOT, &text, RenameMode::Replace);
    moved.await.unwrap();
    assert_eq!(ours.parent(directory).await, Ok(InodeId::ROOT));
}

#[tokio::test]
async fn a_reader_of_many_files_prefetches_them_and_a_reader_of_one_does_not() {
    let tapped = Tapped::simulated().await;
    let (files, ours) = (
        old_tree(&tapped.cluster, 10, 40).await,
        tapped.client().await,
    );
    let opens = tapped.master.count(|request| {
        matches!(
            request,
            MasterRequest::Acquire { .. }
                | MasterRequest::Change {
                    change: Change::Open { .. },
                    ..
                }
        )
    });
    let reads = Vec::from_iter(
        tapped
            .minions
            .iter()
            .map(|one| one.count(|request| matches!(request, MinionRequest::Read { .. }))),
    );
    for (seed, (directory, text, file)) in (0..).zip(&files) {
        ours.lookup(*directory, &name(text)).await.unwrap();
        assert!(content(&ours, *file).await == bytes(seed, 5000));
        if seed == 0 {
            assert_eq!(tapped.cluster.status().await.sessions[0].open_inodes, 1);
        }
    }
    let reads: u64 = reads.iter().map(|count| count()).sum();
    assert!(
        opens() < 100 && reads < 200,
        "{} opens, {reads} reads",
        opens()
    );
}

#[tokio::test]
async fn a_visitor_sees_each_deferred_change_and_write_behind_resumes_after_it() {
    let cluster = Cluster::simulated().await;
    let files = old_tree(&cluster, 1, 2).await;
    let (ours, theirs) = (writer(&cluster).await, cluster.client().await);
    for (directory, text, file) in files {
        theirs.lookup(directory, &name(&text)).await.unwrap();
        until_acquired(&ours, directory).await;
        ours.lookup(directory, &name(&text)).await.unwrap();
        until_acquired(&ours, file).await;
        deferred(ours.unlink(directory, &name(&text)));
        assert_eq!(
            theirs.lookup(directory, &name(&text)).await,
            Err(FsError::NotFound.into())
        );
    }
}

#[tokio::test]
async fn a_deferred_replacement_is_synced_before_it_takes_the_name() {
    let tapped = Tapped::simulated().await;
    let (directory, text, _) = old_tree(&tapped.cluster, 1, 1).await.remove(0);
    let (ours, large) = (tapped.writer().await, bytes(1, 3 << 19));
    put(&ours, directory, "first", &[1; 5000]).await.unwrap();
    until_acquired(&ours, directory).await;
    tapped
        .master
        .on_reply(|reply| !matches!(reply, MasterResponse::Batch(Err(_))));
    let direct = tapped.master.count(|request| match request {
        MasterRequest::Change {
            change: Change::Commit { files, .. },
            ..
        } => !files.is_empty(),
        MasterRequest::Change { change, .. } => matches!(change, Change::Rename { .. }),
        _ => false,
    });
    let new = put(&ours, directory, "new", &large).await.unwrap();
    ours.rename(
        directory,
        &name("new"),
        directory,
        &name(&text),
        RenameMode::Replace,
    )
    .await
    .unwrap();
    let theirs = tapped.client().await;
    assert_eq!(
        theirs.lookup(directory, &name(&text)).await.unwrap().inode,
        new
    );
    assert_eq!((direct(), tapped.unsynced(new).await), (0, Vec::new()));
    assert!(super::whole(&theirs, new).await == large);
}

#[tokio::test]
async fn an_acl_that_equals_a_mode_is_deferred() {
    let cluster = Cluster::simulated().await;
    let (directory, ..) = old_tree(&cluster, 1, 1).await.remove(0);
    let (ours, theirs) = (writer(&cluster).await, cluster.client().await);
    until_acquired(&ours, directory).await;
    let entries =
        [(1, 7), (4, 5), (0x20, 1)].map(|(tag, rights)| [tag, 0, rights, 0, 255, 255, 255, 255]);
    let acl = [&[2, 0, 0, 0], entries.as_flattened()].concat();
    deferred(ours.setxattr(
        directory,
        AclKind::Access.name().into(),
        acl.into(),
        XattrMode::Any,
        false,
    ));
    deferred(ours.removexattr(directory, AclKind::Default.name().into()));
    let attr = theirs.getattr(directory).await.unwrap();
    assert_eq!((attr.mode, attr.xattrs), (0o2751, 0));
}

#[tokio::test]
async fn the_close_of_a_truncated_old_file_waits_for_the_master() {
    let cluster = Cluster::simulated().await;
    let (directory, text, file) = old_tree(&cluster, 1, 1).await.remove(0);
    let ours = writer(&cluster).await;
    ours.lookup(directory, &name(&text)).await.unwrap();
    until_acquired(&ours, file).await;
    let how = OpenHow {
        truncate: true,
        ..OpenHow::default()
    };
    let handle = ours.open(file, how).await.unwrap().file;
    handle.write(Some(0), b"new", false).await.unwrap();
    assert_eq!(handle.try_flush(), None);
}

#[tokio::test]
async fn an_acquisition_whose_reply_is_lost_leaves_nothing_open() {
    let tapped = Tapped::simulated().await;
    let (directory, ..) = old_tree(&tapped.cluster, 1, 5).await.remove(0);
    let (ours, is_lost) = (tapped.client().await, Arc::new(AtomicBool::new(false)));
    ours.enable_write_behind();
    let noted = is_lost.clone();
    tapped.master.on_reply(move |reply| {
        if matches!(reply, MasterResponse::Acquire(Ok(all)) if all.answer.len() == 6)
            && !noted.swap(true, Ordering::SeqCst)
        {
            *reply = MasterResponse::Acquire(Err(FsError::Unavailable("lost".to_owned())));
        }
        true
    });
    for _ in (0..1000).take_while(|_| !is_lost.load(Ordering::SeqCst)) {
        ours.setattr(directory, mode(0o700)).await.unwrap();
    }
    assert!(is_lost.load(Ordering::SeqCst));
    until_all_are_closed(&tapped.cluster).await;
}

#[tokio::test]
async fn deferred_creates_stop_exactly_at_a_quota() {
    let cluster = Cluster::simulated().await;
    let (directory, ..) = old_tree(&cluster, 1, 1).await.remove(0);
    let (ours, admin) = (writer(&cluster).await, cluster.local::<AdminClient>().await);
    let limits = Limits {
        inodes: Some(2100),
        bytes: None,
    };
    admin
        .set_quota(soon(), directory, limits)
        .await
        .unwrap()
        .unwrap();
    until_acquired(&ours, directory).await;
    for number in 2..2100 {
        mkdir(&ours, directory, &number.to_string()).await.unwrap();
    }
    let refused = mkdir(&ours, directory, "more").await;
    assert!(
        matches!(refused, Err(Error::Refused(FsError::QuotaOfInodes { .. }))),
        "{refused:?}"
    );
}

#[tokio::test]
async fn a_quota_reserves_inodes_only_for_the_mounts_that_write_below_it() {
    let cluster = Cluster::simulated().await;
    let homes = old_tree(&cluster, 2, 1).await;
    let (ann, bob) = (writer(&cluster).await, writer(&cluster).await);
    let admin = cluster.local::<AdminClient>().await;
    // Each quota has the margin for one mount.
    let limits = Limits {
        inodes: Some(2100),
        bytes: None,
    };
    for (home, ..) in &homes {
        let set = admin.set_quota(soon(), *home, limits).await;
        set.unwrap().unwrap();
    }
    until_acquired(&ann, homes[0].0).await;
    until_acquired(&bob, homes[1].0).await;
    // An idle mount gives way.
    sleep(PATIENCE).await;
    until_acquired(&bob, homes[0].0).await;
}

#[tokio::test]
async fn creates_in_a_long_old_directory_soon_need_no_lookup() {
    let cluster = Cluster::simulated().await;
    let (directory, ..) = old_tree(&cluster, 1, 300).await.remove(0);
    let ours = writer(&cluster).await;
    until_acquired(&ours, directory).await;
    for text in ["a", "b"] {
        ours.lookup(directory, &name(text)).await.unwrap_err();
    }
    deferred(mkdir(&ours, directory, "c"));
    assert_eq!(
        mkdir(&ours, directory, "299").await,
        Err(FsError::Exists.into())
    );
}

#[tokio::test]
async fn late_changes_repeat_no_step_of_a_batch_whose_reply_was_lost() {
    for is_trace_erased in [false, true] {
        let tapped = Tapped::simulated().await;
        let (directory, text, file) = old_tree(&tapped.cluster, 1, 1).await.remove(0);
        let (ours, first, second) = (tapped.writer().await, name(&text), name("second"));
        ours.lookup(directory, &first).await.unwrap();
        ours.link(file, directory, &second).await.unwrap();
        until_acquired(&ours, file).await;
        let applied = CancellationToken::new();
        let noted = applied.clone();
        tapped.master.on_reply(move |reply| {
            matches!(reply, MasterResponse::Batch(_))
                .then(|| noted.cancel())
                .is_none()
        });
        deferred(ours.unlink(directory, &first));
        deferred(ours.rename(directory, &second, directory, &first, RenameMode::Replace));
        applied.cancelled().await;
        // The delivery needs a new link.
        let no_delivery = tapped.master.gate.write().await;
        tapped
            .cluster
            .end_sessions(&tapped.cluster.sessions().await)
            .await;
        let theirs = tapped.cluster.client().await;
        if is_trace_erased {
            theirs.setattr(directory, mode(0o700)).await.unwrap();
            theirs.setattr(file, mode(0o600)).await.unwrap();
        }
        drop(no_delivery);
        ours.sync_names().await.unwrap();
        assert_eq!(theirs.lookup(directory, &first).await.unwrap().inode, file);
    }
}
