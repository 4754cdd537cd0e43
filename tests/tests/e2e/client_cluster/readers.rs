//! Tests readers of data sets: opens without the log, the bytes that they fetch, and their pages in a failover.

use super::{
    acquire::until_all_are_closed,
    behind::{mkdir, put, writer},
    bytes,
    kernel::{Program, SECOND, pass},
    name, open, read, rename,
    tapped::Tapped,
    write,
};
use dfs_client::Dfs;
use dfs_proto::{
    change::Change,
    id::{BlockId, InodeId},
    service::{AdminClient, MasterRequest, MinionRequest},
    session::{FLOCK_RANGE, LockKind, LockWish},
};
use dfs_tests::wait::soon;
use rand::{SeedableRng, rngs::SmallRng, seq::SliceRandom};
use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::SeqCst},
};

const ROOT: InodeId = InodeId::ROOT;
const LEN: u32 = 100_000;

fn sample(seed: u64) -> Vec<u8> {
    bytes(seed, LEN as usize)
}

/// Has another client store samples, which it names by their seeds. It leaves no lease and no open block.
async fn store(tapped: &Tapped, directory: InodeId, seeds: std::ops::Range<u64>) -> InodeId {
    let (maker, mut last) = (writer(&tapped.cluster).await, directory);
    for seed in seeds {
        last = put(&maker, directory, &seed.to_string(), &sample(seed))
            .await
            .unwrap();
    }
    maker.sync_all().await.unwrap();
    maker.shutdown(60 * SECOND).await.unwrap();
    pass(10 * SECOND).await;
    last
}

fn is_logged(request: &MasterRequest) -> bool {
    matches!(
        request,
        MasterRequest::Acquire { .. }
            | MasterRequest::Hold { .. }
            | MasterRequest::Change {
                change: Change::Open { .. } | Change::Close { .. },
                ..
            }
    )
}

/// Counts the bytes that clients request from each minion.
fn fetched(tapped: &Tapped) -> impl Fn() -> Vec<u64> + use<> {
    let counts = Vec::from_iter(tapped.minions.iter().map(|minion| {
        let count = Arc::new(AtomicU64::new(0));
        let counted = count.clone();
        minion.on_request(move |request| {
            let bytes = match request {
                MinionRequest::Read { start, end, .. } => *end - *start,
                MinionRequest::ReadRanges { ranges, .. } => {
                    ranges.iter().map(|(start, end)| end - start).sum()
                }
                _ => 0,
            };
            counted.fetch_add(bytes.into(), SeqCst);
            true
        });
        count
    }));
    move || counts.iter().map(|count| count.load(SeqCst)).collect()
}

#[tokio::test]
async fn any_order_of_files_logs_nothing_and_fetches_only_what_it_reads() {
    let tapped = Tapped::simulated().await;
    let top = mkdir(&tapped.client().await, ROOT, "top").await.unwrap();
    store(&tapped, top, 0..400).await;
    let mut shuffled = Vec::from_iter(0..400);
    shuffled.shuffle(&mut SmallRng::seed_from_u64(1));
    shuffled.truncate(200);
    let every = |step| Vec::from_iter((0..400).step_by(step));
    for order in [every(1), every(2), every(5), shuffled] {
        let dfs = tapped.client().await;
        let (logged, fetched) = (tapped.master.count(is_logged), fetched(&tapped));
        let views = (tapped.master).count(|request| matches!(request, MasterRequest::View { .. }));
        for seed in &order {
            let found = dfs.lookup(top, &name(&format!("{seed}"))).await.unwrap();
            let file = dfs.open_to_read(found.inode).await.unwrap().file;
            assert!(read(&file, 0, LEN).await == sample(*seed));
        }
        pass(400 * SECOND).await;
        let percent = fetched().iter().sum::<u64>() * 100 / (order.len() as u64 * u64::from(LEN));
        assert!(order.len() < 400 || views() < 60, "{} views", views());
        let found = (logged(), percent);
        assert!(matches!(found, (0, 100..=110)), "{found:?} for {order:?}");
    }
}

#[tokio::test]
async fn a_reader_of_footers_prefetches_no_beginnings() {
    let tapped = Tapped::simulated().await;
    let (maker, dfs) = (writer(&tapped.cluster).await, tapped.client().await);
    let names = Vec::from_iter((0..30).map(|number| format!("{number}")));
    for text in &names {
        put(&maker, ROOT, text, &bytes(1, 1 << 19)).await.unwrap();
    }
    maker.shutdown(60 * SECOND).await.unwrap();
    let fetched = fetched(&tapped);
    for text in &names {
        let found = dfs.lookup(ROOT, &name(text)).await.unwrap();
        let file = dfs.open_to_read(found.inode).await.unwrap().file;
        read(&file, found.size - 100, 100).await;
    }
    assert_eq!(fetched().iter().sum::<u64>(), 30 * 100);
}

#[tokio::test]
async fn opens_that_last_are_logged_together() {
    let tapped = Tapped::simulated().await;
    store(&tapped, ROOT, 0..50).await;
    let (dfs, logged, mut files) = (
        tapped.client().await,
        tapped.master.count(is_logged),
        Vec::new(),
    );
    for seed in 0..50 {
        let found = dfs.lookup(ROOT, &name(&seed.to_string())).await.unwrap();
        files.push(dfs.open_to_read(found.inode).await.unwrap());
    }
    pass(2 * SECOND).await;
    let sessions = tapped.cluster.status().await.sessions;
    assert_eq!((logged(), sessions[0].open_inodes), (1, 50));
    drop(files);
    until_all_are_closed(&tapped.cluster).await;
}

#[tokio::test]
async fn a_writer_that_leaves_costs_other_clients_no_cache() {
    let tapped = Tapped::simulated().await;
    let dfs = tapped.client().await;
    let [top, other] = [
        mkdir(&dfs, ROOT, "top").await,
        mkdir(&dfs, ROOT, "other").await,
    ]
    .map(Result::unwrap);
    store(&tapped, other, 0..1).await;
    let admin: AdminClient = tapped.cluster.local().await;
    let blocks = admin.blocks(soon(), BlockId(0), 10).await.unwrap().unwrap();
    assert!(blocks[0].sealed.is_some() && dfs.try_getattr(top).is_some());
}

#[tokio::test]
async fn a_stream_reads_equally_from_all_replicas() {
    let tapped = Tapped::simulated().await;
    let (maker, content) = (writer(&tapped.cluster).await, bytes(1, 24 << 20));
    let inode = put(&maker, ROOT, "image", &content).await.unwrap();
    maker.shutdown(60 * SECOND).await.unwrap();
    let (dfs, fetched) = (tapped.client().await, fetched(&tapped));
    let file = dfs.open_to_read(inode).await.unwrap().file;
    for (at, part) in (0..).step_by(1 << 20).zip(content.chunks(1 << 20)) {
        assert!(read(&file, at, 1 << 20).await == part);
    }
    assert_eq!(fetched(), [8 << 20; 3]);
}

/// Drops all requests of the tapped clients to the master, until the result is dropped.
fn cut_off(tapped: &Tapped) -> Arc<()> {
    let cut = Arc::new(());
    let seen = Arc::downgrade(&cut);
    tapped.master.on_request(move |_| seen.strong_count() == 0);
    cut
}

async fn remove(dfs: &Dfs, seed: u64) {
    dfs.unlink(ROOT, &name(&seed.to_string())).await.unwrap();
}

#[tokio::test]
async fn a_removed_file_stays_readable_although_its_open_was_not_logged() {
    let mut tapped = Tapped::simulated().await;
    let events = [
        "other",
        "deferred",
        "own",
        "replaced",
        "failover",
        "reload",
        "crash",
        "own after a crash",
    ];
    for (seed, event) in (0..).step_by(2).zip(events) {
        let inode = store(&tapped, ROOT, seed..seed + 2).await;
        let (seed, theirs) = (seed + 1, tapped.client().await);
        let logged = tapped.master.count(is_logged);
        let mut ours = Program::reader(&tapped, inode).await;
        assert_eq!(logged(), 0, "{event}");
        let own = || ours.dfs.as_ref().unwrap();
        match event {
            "own" => remove(own(), seed).await,
            "replaced" => rename(own(), &(seed - 1).to_string(), &seed.to_string()).await,
            "own after a crash" => {
                ours.journal.freeze();
                ours.dfs = None;
                let detached = ours.succeed(&tapped).await;
                remove(ours.dfs.as_ref().unwrap(), seed).await;
                drop(detached);
            }
            "reload" | "crash" => {
                if event == "reload" {
                    ours.hand_over().await;
                } else {
                    ours.journal.freeze();
                    ours.dfs = None;
                }
                let succession = async {
                    pass(SECOND / 10).await;
                    drop(ours.succeed(&tapped).await);
                };
                tokio::join!(remove(&theirs, seed), succession);
            }
            _ => {
                if event == "failover" {
                    tapped.cluster.restart_master().await;
                } else if event == "deferred" {
                    theirs.enable_write_behind();
                    super::acquire::until_acquired(&theirs, ROOT).await;
                }
                remove(&theirs, seed).await;
            }
        }
        pass(400 * SECOND).await;
        assert!(read(&ours.file, 0, LEN).await == sample(seed), "{event}");
        ours.file.release();
        theirs.shutdown(60 * SECOND).await.unwrap();
        until_all_are_closed(&tapped.cluster).await;
        ours.dfs
            .take()
            .unwrap()
            .shutdown(60 * SECOND)
            .await
            .unwrap();
    }
}

#[tokio::test]
async fn a_reader_that_is_cut_off_gets_an_error_only_if_its_open_was_young() {
    let tapped = Tapped::simulated().await;
    for (seed, age) in [(0, SECOND / 10), (1, 2 * SECOND)] {
        let inode = store(&tapped, ROOT, seed..seed + 1).await;
        let (ours, theirs) = (
            Program::reader(&tapped, inode).await,
            tapped.cluster.client().await,
        );
        pass(age).await;
        let cut = cut_off(&tapped);
        remove(&theirs, seed).await;
        // Other files take the space meanwhile.
        store(&tapped, ROOT, 10 * (seed + 1)..10 * (seed + 2)).await;
        drop(cut);
        pass(400 * SECOND).await;
        let found = ours.file.read(0, LEN).await.ok();
        assert!(
            found == (age > SECOND).then(|| sample(seed).into()),
            "{age:?}"
        );
    }
}

#[tokio::test]
async fn a_lock_or_a_write_logs_the_open_first() {
    let tapped = Tapped::simulated().await;
    let wish = LockWish {
        owner: 1,
        range: FLOCK_RANGE,
        kind: LockKind::Exclusive,
        pid: 1,
    };
    for seed in 0..2 {
        let inode = store(&tapped, ROOT, seed..seed + 1).await;
        let (ours, theirs) = (Program::reader(&tapped, inode).await, tapped.client().await);
        let other = open(&theirs, inode).await;
        if seed == 0 {
            ours.file.lock(wish).await.unwrap();
            other.lock(wish).await.unwrap_err();
        } else {
            write(&ours.file, 0, b"new").await;
            assert_eq!(read(&other, 0, 3).await, b"new");
        }
    }
}

#[tokio::test]
async fn a_failover_drops_only_the_pages_of_changed_files_and_misses_no_later_write() {
    let mut tapped = Tapped::simulated().await;
    for (seed, is_changed) in [(0, false), (1, true), (2, false)] {
        let inode = store(&tapped, ROOT, seed..seed + 1).await;
        let (ours, theirs) = (
            Program::reader(&tapped, inode).await,
            tapped.cluster.client().await,
        );
        let has_page = async || !ours.kernel.pages.lock().await.is_empty();
        ours.fault(0).await;
        // The first open is not logged yet.
        pass(SECOND * u32::try_from(seed).unwrap()).await;
        let cut = is_changed.then(|| cut_off(&tapped));
        let other = open(&theirs, inode).await;
        if is_changed {
            write(&other, 0, b"new").await;
            other.fsync().await.unwrap();
        }
        tapped.cluster.restart_master().await;
        drop(cut);
        pass(30 * SECOND).await;
        assert_eq!(has_page().await, !is_changed);
        write(&other, 0, b"newer").await;
        assert!(!has_page().await);
    }
}
