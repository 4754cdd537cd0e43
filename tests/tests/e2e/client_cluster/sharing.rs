//! Counts the requests of work that several clients share, and of synced writes.

use super::{
    behind::{content, mkdir, put},
    bytes, create, name, open,
    tapped::Tapped,
    whole, write,
};
use dfs_client::Dfs;
use dfs_proto::{
    change::{Change, RenameMode},
    error::FsError,
    id::InodeId,
    service::{MasterRequest, MasterResponse, MinionRequest},
    session::{FLOCK_RANGE, LockKind, LockWish},
    timing::Timing,
};
use dfs_tests::wait::eventually;
use rand::{SeedableRng, rngs::SmallRng, seq::SliceRandom};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Outlasts the second for which a lease counts as in use.
const IDLE: Duration = Duration::from_millis(1200);

/// Returns a function that gives the number of requests for a kind of change from now on.
macro_rules! changes {
    ($tapped:expr, $kind:pat) => {
        $tapped
            .master
            .count(|request| matches!(request, MasterRequest::Change { change: $kind, .. }))
    };
}

/// Writes 400 files into 8 directories, and lets them become idle. The writer retains them.
async fn tree(dfs: &Dfs) -> Vec<(InodeId, String)> {
    let (top, mut files) = (mkdir(dfs, InodeId::ROOT, "top").await.unwrap(), Vec::new());
    for directory in 0..8 {
        let directory = mkdir(dfs, top, &directory.to_string()).await.unwrap();
        for text in (0..50).map(|file| file.to_string()) {
            put(dfs, directory, &text, text.as_bytes()).await.unwrap();
            files.push((directory, text));
        }
    }
    sleep(IDLE).await;
    files
}

async fn read_all(dfs: &Dfs, files: &[(InodeId, String)], suffix: &str) {
    for (directory, text) in files {
        let file = dfs.lookup(*directory, &name(text)).await.unwrap().inode;
        assert_eq!(content(dfs, file).await, [text, suffix].concat().as_bytes());
    }
}

#[tokio::test]
async fn files_that_other_clients_retain_are_read_and_replaced_in_bulk() {
    let tapped = Tapped::simulated().await;
    let (ours, theirs) = (tapped.writer().await, tapped.writer().await);
    let files = tree(&ours).await;
    let requests = tapped.master.count(|request| {
        !matches!(
            request,
            MasterRequest::Batch { .. } | MasterRequest::Events { .. }
        )
    });
    read_all(&theirs, &files, "").await;
    assert!(
        requests() < 100,
        "{} requests to read 400 files",
        requests()
    );
    sleep(IDLE).await;
    let renames = changes!(tapped, Change::Rename { .. });
    for (directory, text) in &files {
        let (new, old) = (name("new"), name(text));
        ours.lookup(*directory, &old).await.unwrap();
        put(&ours, *directory, "new", format!("{text}!").as_bytes())
            .await
            .unwrap();
        let renamed = ours.rename(*directory, &new, *directory, &old, RenameMode::Replace);
        renamed.await.unwrap();
    }
    assert!(renames() < 60, "{} of 400 renames wait", renames());
    read_all(&theirs, &files, "!").await;
}

#[tokio::test]
async fn a_lone_writer_resumes_soon_after_each_visit() {
    let tapped = Tapped::simulated().await;
    let (ours, theirs) = (tapped.writer().await, tapped.client().await);
    let directory = mkdir(&ours, InodeId::ROOT, "copy").await.unwrap();
    let makes = changes!(tapped, Change::Make { .. });
    for number in 0..500 {
        let text = number.to_string();
        ours.lookup(directory, &name(&text)).await.unwrap_err();
        put(&ours, directory, &text, b"x").await.unwrap();
        if number % 100 == 0 {
            let listing = theirs.readdir(directory, 0, u32::MAX, true).await.unwrap();
            assert_eq!(listing.entries.len(), number + 1);
        }
    }
    assert!(makes() <= 5 * 20, "{} files wait after 5 visits", makes());
}

#[tokio::test]
async fn a_new_file_in_a_contended_directory_needs_no_claim() {
    let tapped = Tapped::simulated().await;
    let clients = [tapped.client().await, tapped.client().await];
    let claims = tapped
        .master
        .count(|request| matches!(request, MasterRequest::Claim { .. }));
    for (number, dfs) in clients.iter().cycle().take(40).enumerate() {
        let text = number.to_string();
        let file = put(dfs, InodeId::ROOT, &text, text.as_bytes())
            .await
            .unwrap();
        assert_eq!(
            content(&clients[1 - number % 2], file).await,
            text.as_bytes()
        );
    }
    assert!(
        clients[1].try_getattr(InodeId::ROOT).is_none(),
        "the directory is hot"
    );
    assert_eq!(claims(), 0);
}

#[tokio::test]
async fn files_that_are_locked_and_written_in_turns_stay_open_briefly() {
    let tapped = Tapped::simulated().await;
    let clients = [tapped.client().await, tapped.client().await];
    let lock = create(&clients[0], "lock").await.inode();
    let counter = put(&clients[0], InodeId::ROOT, "counter", &[0])
        .await
        .unwrap();
    let opens = changes!(tapped, Change::Open { .. });
    // Another holder prevents the delegation of the locks.
    let third = tapped.client().await;
    let holder = open(&third, lock).await;
    let wish = |range| LockWish {
        owner: 1,
        range,
        kind: LockKind::Exclusive,
        pid: 1,
    };
    holder
        .lock(wish(dfs_proto::extent::FileRange::of(0, 1)))
        .await
        .unwrap();
    for (count, dfs) in (0..20).zip(clients.iter().cycle()) {
        let locked = open(dfs, lock).await;
        locked.lock(wish(FLOCK_RANGE)).await.unwrap();
        let file = open(dfs, counter).await;
        assert_eq!(file.read(0, 1).await.unwrap()[..], [count]);
        write(&file, 0, &[count + 1]).await;
        file.flush().await.unwrap();
        drop((file, locked));
        sleep(Duration::from_millis(200)).await;
    }
    assert_eq!(opens(), 3, "each client opens each file once");
    let closes = changes!(tapped, Change::Close { .. });
    eventually("both clients close", async || closes() >= 2).await;
}

#[tokio::test]
async fn a_query_beyond_the_lease_waits_for_the_leaders_confirmation() {
    let tapped = Tapped::simulated().await;
    let dfs = tapped.client().await;
    let confirms = tapped
        .master
        .count(|request| matches!(request, MasterRequest::Confirm { .. }));
    let is_hidden = |number: u32| {
        let (dfs, name) = (dfs.clone(), name(&number.to_string()));
        async move {
            timeout(Duration::from_secs(2), dfs.lookup(InodeId::ROOT, &name))
                .await
                .is_err()
        }
    };
    assert!(!is_hidden(0).await);
    // A deposed leader still answers queries, but it neither renews nor confirms.
    tapped.master.on_reply(|reply| {
        !matches!(
            reply,
            MasterResponse::Events(_) | MasterResponse::Confirm(_)
        )
    });
    assert!(!is_hidden(1).await && confirms() <= 1);
    sleep(Timing::DEFAULT.lease).await;
    assert!(is_hidden(2).await);
}

#[tokio::test]
async fn the_fsync_of_a_small_new_file_is_one_batch_with_synced_blocks() {
    let tapped = Tapped::simulated().await;
    let dfs = tapped.writer().await;
    let directory = mkdir(&dfs, InodeId::ROOT, "mail").await.unwrap();
    put(&dfs, directory, "first", &bytes(0, 9000))
        .await
        .unwrap();
    dfs.sync_names().await.unwrap();
    let batches = tapped
        .master
        .count(|request| matches!(request, MasterRequest::Batch { .. }));
    let commits = tapped.master.count(|request| {
        matches!(request, MasterRequest::Change { change: Change::Commit { files, .. }, .. } if !files.is_empty())
    });
    for number in 0..20 {
        let text = name(&number.to_string());
        let (attr, file) = dfs
            .create(directory, &text, 0o644, super::CALLER)
            .await
            .unwrap();
        write(&file, 0, &bytes(number, 9000)).await;
        file.fsync().await.unwrap();
        assert_eq!(tapped.unsynced(attr.inode).await, []);
    }
    assert_eq!((batches(), commits()), (20, 0));
}

#[tokio::test]
async fn only_the_first_large_overwrite_of_synced_data_is_refused() {
    let tapped = Tapped::simulated().await;
    let dfs = tapped.client().await;
    let (file, refusals) = (
        create(&dfs, "table").await,
        std::sync::Arc::new(parking_lot::Mutex::new(0)),
    );
    let counted = refusals.clone();
    tapped.master.on_reply(move |reply| {
        *counted.lock() += u32::from(matches!(
            reply,
            MasterResponse::Change(Err(FsError::SyncFirst(_)))
        ));
        true
    });
    for seed in 0..6 {
        write(&file, 0, &bytes(seed, 1 << 20)).await;
        file.fsync().await.unwrap();
    }
    assert!(*refusals.lock() <= 1, "{refusals:?}");
    assert!(whole(&tapped.client().await, file.inode()).await == bytes(5, 1 << 20));
}

/// Overwrites half of a file's 1,024 pages in random order, and returns its content.
async fn aged(dfs: &Dfs) -> (InodeId, Vec<u8>) {
    let (file, mut data) = (create(dfs, "image").await, bytes(0, 4 << 20));
    file.write(Some(0), &data, false).await.unwrap();
    let mut pages = Vec::from_iter(0..1024);
    pages.shuffle(&mut SmallRng::seed_from_u64(1));
    for few in pages[..512].chunks(16) {
        file.fsync().await.unwrap();
        for page in few {
            let new = bytes(*page as u64 + 1, 4096);
            write(&file, *page as u64 * 4096, &new).await;
            data[page * 4096..][..4096].copy_from_slice(&new);
        }
    }
    file.fsync().await.unwrap();
    (file.inode(), data)
}

#[tokio::test]
async fn scattered_pages_share_requests_and_are_read_singly_after_a_refusal() {
    let tapped = Tapped::simulated().await;
    let (inode, data) = aged(&tapped.client().await).await;
    let is_read = |request: &MinionRequest| {
        matches!(
            request,
            MinionRequest::Read { .. } | MinionRequest::ReadRanges { .. }
        )
    };
    let reads = Vec::from_iter(tapped.minions.iter().map(|one| one.count(is_read)));
    assert!(whole(&tapped.client().await, inode).await == data);
    let reads: u64 = reads.iter().map(|count| count()).sum();
    assert!(reads <= 4 * 16, "{reads} requests for 4 MiB");
    for minion in &tapped.minions {
        minion.on_request(|request| {
            if let MinionRequest::ReadRanges { ranges, .. } = request {
                ranges.push((0, u32::MAX));
            }
            true
        });
    }
    assert!(whole(&tapped.client().await, inode).await == data);
}
