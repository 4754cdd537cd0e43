//! Tests that the write-back of a mapped page changes only the bytes that its program has changed.

use super::{
    create,
    kernel::{PAGE, Program, SECOND, pass},
    open, read,
    tapped::Tapped,
    whole, write,
};
use dfs_client::{Dfs, Error, Settings};
use dfs_proto::{
    attr::SetAttr,
    change::Change,
    error::{BlockError, FsError},
    extent::FileRange,
    id::{BlockId, InodeId},
    service::{MasterRequest, MinionRequest, MinionResponse},
    session::{LockKind, LockWish},
    view::EXTENTS_PER_ANSWER_MAX,
};
use dfs_tests::wait::eventually;
use futures::{FutureExt, future::join_all};
use tokio::time::Instant;

/// Makes a file of `len` bytes with sevens in these ranges, and returns its content too.
async fn make(dfs: &Dfs, name: &str, len: usize, filled: &[(usize, usize)]) -> (InodeId, Vec<u8>) {
    let (file, mut content) = (create(dfs, name).await, vec![0; len]);
    let size = SetAttr {
        size: Some(len as u64),
        ..SetAttr::default()
    };
    file.setattr(size).await.unwrap();
    for &(at, len) in filled {
        content[at..at + len].fill(7);
        write(&file, at as u64, &vec![7; len]).await;
    }
    file.fsync().await.unwrap();
    (file.inode(), content)
}

async fn start<const N: usize>(cluster: &Tapped, inode: InodeId) -> [Program; N] {
    let programs = join_all(
        (0..N).map(|_| Program::with_buffer(cluster, inode, Settings::default().dirty_bytes)),
    )
    .await;
    programs.try_into().ok().unwrap()
}

#[tokio::test]
async fn clients_that_store_to_one_page_lose_no_byte() {
    let mut cluster = Tapped::simulated().await;
    let dfs = cluster.client().await;
    let scattered = Vec::from_iter((0..2 * EXTENTS_PER_ANSWER_MAX).map(|n| (n * 16, 8)));
    for (name, len, filled) in [
        ("inline", 3000, &[(0, 3000)][..]),
        ("small-hole", 3000, &[]),
        ("hole", 4 * PAGE, &[]),
        ("blocks", 4 * PAGE - 9, &[(0, 4 * PAGE - 9)]),
        ("fragmented", 4 * PAGE, &scattered),
    ] {
        let (inode, mut wanted) = make(&dfs, name, len, filled).await;
        let programs: [Program; 3] = start(&cluster, inode).await;
        for (round, event) in (10..).zip(["none", "twice", "chmod", "write", "restart", "none"]) {
            for (rank, program) in programs.iter().enumerate() {
                for at in [rank, len - 1 - rank] {
                    wanted[at] = round;
                    program.store(at, round).await;
                }
                if event == "twice" {
                    // The second write-back takes back one store of the first.
                    program.store(100 + rank, 1).await;
                    program.kernel.write_back(false).await;
                    program.store(100 + rank, wanted[100 + rank]).await;
                }
            }
            let (other, mode) = (open(&dfs, inode).await, Some(0o600));
            match event {
                "chmod" => drop(
                    other
                        .setattr(SetAttr {
                            mode,
                            ..SetAttr::default()
                        })
                        .await
                        .unwrap(),
                ),
                "write" => {
                    wanted[50] = round;
                    write(&other, 50, &[round]).await;
                }
                "restart" => cluster.cluster.restart_master().await,
                _ => {}
            }
            for synced in join_all(programs.iter().map(Program::msync)).await {
                assert_eq!(synced, Ok(()), "{name}, {event}");
            }
            assert!(whole(&dfs, inode).await == wanted, "{name}, {event}");
        }
    }
}

#[tokio::test]
async fn stores_survive_a_succession_beside_other_writers() {
    let cluster = Tapped::simulated().await;
    let dfs = cluster.client().await;
    let mut failed = Vec::new();
    for name in ["reload", "write-lease", "crash"] {
        let (inode, mut wanted) = make(&dfs, name, 2 * PAGE, &[(0, 2 * PAGE)]).await;
        let [mut ours, other] = start(&cluster, inode).await;
        let mut store = async |program: &Program, byte: u8| {
            wanted[usize::from(byte)] = byte;
            program.store(usize::from(byte), byte).await;
        };
        if name == "write-lease" {
            write(&ours.file, 0, &[7]).await;
        }
        store(&ours, 1).await;
        if name == "crash" {
            ours.journal.freeze();
            ours.dfs = None;
        } else {
            ours.hand_over().await;
        }
        store(&other, 2).await;
        // A write that waits for the recalls of two clients does not block their commits.
        let stall = other.kernel.stall.lock().await;
        let third = open(&dfs, inode).await;
        let written = tokio::spawn(async move { write(&third, PAGE as u64, &[7]).await });
        pass(SECOND / 10).await;
        other.commit().await.unwrap();
        let detached = ours.succeed(&cluster).await;
        store(&other, 3).await;
        other.commit().await.unwrap();
        // The second store builds on a page that the successor has written back, but never read.
        for byte in [4, 5] {
            store(&ours, byte).await;
            failed.extend(
                ours.commit()
                    .await
                    .err()
                    .map(|error| format!("{name}: {error}")),
            );
        }
        drop((detached, stall));
        written.await.unwrap();
        if whole(&dfs, inode).await != wanted {
            failed.push(format!("{name}: wrong bytes"));
        }
    }
    assert_eq!(failed, [""; 0]);
}

#[tokio::test]
async fn a_page_that_was_read_during_a_write_does_not_erase_it() {
    let cluster = Tapped::simulated().await;
    let dfs = cluster.client().await;
    let (inode, mut wanted) = make(&dfs, "file", 2 * PAGE, &[(0, 2 * PAGE)]).await;
    let [program] = start(&cluster, inode).await;
    let pending = program.file.waits(100, 2);
    program.store(0, 1).await;
    program.store(200, 1).await;
    write(&program.file, 100, &[2, 2]).await;
    // The mount invalidates such a page before it acknowledges the write.
    program.kernel.write_back(true).await;
    drop(pending);
    program.msync().await.unwrap();
    (wanted[0], wanted[100], wanted[101], wanted[200]) = (1, 2, 2, 1);
    assert!(whole(&dfs, inode).await == wanted);
}

/// A recall omits a locked page of a pending write, which it takes for empty.
#[tokio::test]
async fn a_page_that_a_recall_has_omitted_erases_no_later_byte() {
    let cluster = Tapped::simulated().await;
    let dfs = cluster.client().await;
    let (inode, mut wanted) = make(&dfs, "file", 2 * PAGE, &[(0, 2 * PAGE)]).await;
    let [slow, other] = start(&cluster, inode).await;
    slow.store(0, 1).await;
    let pending = slow.file.waits(100, 1);
    *slow.kernel.is_laundering.lock() = true;
    other.store(200, 3).await;
    other.msync().await.unwrap();
    slow.file.read(0, 1).await.unwrap();
    *slow.kernel.is_laundering.lock() = false;
    drop(pending);
    slow.msync().await.unwrap();
    (wanted[0], wanted[200]) = (1, 3);
    assert!(whole(&dfs, inode).await == wanted);
}

#[tokio::test]
async fn stores_to_different_pages_fetch_no_old_content() {
    let cluster = Tapped::simulated().await;
    let dfs = cluster.client().await;
    let (inode, mut wanted) = make(&dfs, "file", 3 * PAGE, &[(0, 3 * PAGE)]).await;
    let programs: [Program; 3] = start(&cluster, inode).await;
    for (rank, program) in programs.iter().enumerate() {
        wanted[rank * PAGE] = 1;
        program.store(rank * PAGE, 1).await;
    }
    let is_read = |request: &MinionRequest| {
        matches!(
            request,
            MinionRequest::Read { .. } | MinionRequest::ReadRanges { .. }
        )
    };
    let reads = Vec::from_iter(cluster.minions.iter().map(|minion| minion.count(is_read)));
    let total = || reads.iter().map(|count| count()).sum::<u64>();
    for program in &programs {
        program.msync().await.unwrap();
    }
    assert_eq!(total(), 0);
    assert!(whole(&dfs, inode).await == wanted);
    assert!(total() > 0);
}

#[tokio::test]
async fn an_msync_fails_if_a_conflict_needs_old_content_that_is_gone() {
    let cluster = Tapped::simulated().await;
    let dfs = cluster.client().await;
    let (inode, mut wanted) = make(&dfs, "file", 2 * PAGE, &[(0, 2 * PAGE)]).await;
    let programs: [Program; 2] = start(&cluster, inode).await;
    for (rank, program) in programs.iter().enumerate() {
        program.store(1 + rank, 1).await;
    }
    programs[0].store(PAGE, 1).await;
    for minion in &cluster.minions {
        minion.on_reply(|reply| {
            if matches!(reply, MinionResponse::Read(Ok(read)) if read.bytes.clone().joined().starts_with(&[7; PAGE])) {
                *reply = MinionResponse::Read(Err(BlockError::Gone(BlockId(0))));
            }
            true
        });
    }
    // The recall makes both commits cross, and either may come first.
    let synced = [programs[0].msync().await, programs[1].msync().await];
    let winner = usize::from(synced[0].is_err());
    assert!(
        matches!(
            (&synced[winner], &synced[1 - winner]),
            (Ok(()), Err(Error::Refused(FsError::ContentMoved { .. })))
        ),
        "{synced:?}"
    );
    (wanted[1 + winner], wanted[PAGE]) = (1, 1);
    assert!(whole(&dfs, inode).await == wanted);
}

#[tokio::test]
async fn busy_mappings_of_other_clients_do_not_starve_an_msync() {
    let cluster = Tapped::simulated().await;
    let dfs = cluster.client().await;
    let (inode, _) = make(&dfs, "file", 2 * PAGE, &[(0, 2 * PAGE)]).await;
    let [ours, busy @ ..] = start::<3>(&cluster, inode).await;
    let stores = busy.iter().enumerate().map(async |(rank, program)| {
        for byte in (0..=255).cycle() {
            program.store(1 + rank, byte).await;
            pass(SECOND / 1000).await;
        }
    });
    let syncs = async {
        for byte in 10..30 {
            let began = Instant::now();
            ours.store(0, byte).await;
            ours.msync().await.unwrap();
            assert!(began.elapsed() < 5 * SECOND);
        }
    };
    tokio::select! {
        _ = join_all(stores) => unreachable!(),
        () = syncs => {}
    }
    assert_eq!(whole(&dfs, inode).await[0], 29);
}

#[tokio::test]
async fn a_recall_takes_more_pages_than_the_buffer_holds_while_their_commit_waits() {
    let cluster = Tapped::simulated().await;
    let dfs = cluster.client().await;
    let len = 8 << 20;
    let (inode, _) = make(&dfs, "file", len, &[]).await;
    let [other, slow] = start(&cluster, inode).await;
    let ours = Program::with_buffer(&cluster, inode, 1 << 20).await;
    for at in (0..len).step_by(PAGE) {
        ours.store(at, 1).await;
    }
    // Our first commit waits for this client, until the write recalls our pages.
    let stall = slow.kernel.stall.lock().await;
    let written = async {
        pass(SECOND).await;
        write(&other.file, 1, &[2]).await;
    };
    let recalled = async {
        eventually("our pages are dropped", async || {
            ours.kernel
                .pages
                .try_lock()
                .is_ok_and(|pages| pages.is_empty())
        })
        .await;
        drop(stall);
    };
    tokio::join!(ours.msync(), written, recalled).0.unwrap();
    let found = whole(&dfs, inode).await;
    assert!(found[1] == 2 && found.iter().step_by(PAGE).all(|byte| *byte == 1));
}

/// One commit crosses the recall of the other, and so waits for no client. The third client is slower than any timer.
#[tokio::test]
async fn an_msync_or_unlock_ends_only_when_no_client_shows_the_old_page() {
    let cluster = Tapped::simulated().await;
    let dfs = cluster.client().await;
    for call in ["msync", "unlock"] {
        let (inode, _) = make(&dfs, call, 2 * PAGE, &[(0, 2 * PAGE)]).await;
        let programs: [Program; 3] = start(&cluster, inode).await;
        let lock = |rank: usize| LockWish {
            owner: 1,
            range: FileRange::of(rank as u64, 1),
            kind: LockKind::Exclusive,
            pid: 1,
        };
        for (rank, program) in programs.iter().enumerate() {
            program.file.lock(lock(rank)).await.unwrap();
        }
        programs[2].fault(0).await;
        programs[0].store(0, 1).await;
        programs[1].store(1, 1).await;
        let stall = programs[2].kernel.stall.lock().await;
        let end = async |rank: usize| {
            let ours = &programs[rank];
            match call {
                "msync" => ours.msync().await.unwrap(),
                _ => ours.file.unlock(1, lock(rank).range).await.unwrap(),
            }
            for other in programs.iter().rev() {
                assert_eq!(other.load(rank).await, 1, "{call} of client {rank}");
            }
        };
        tokio::join!(end(0), end(1), pass(5 * SECOND).map(|()| drop(stall)));
    }
}

#[tokio::test]
async fn a_buffered_page_hides_no_byte_that_another_client_has_synced() {
    let cluster = Tapped::simulated().await;
    let dfs = cluster.client().await;
    let (inode, _) = make(&dfs, "file", 2 * PAGE, &[(0, 2 * PAGE)]).await;
    let [slow, other] = start(&cluster, inode).await;
    slow.store(0, 1).await;
    // The recall omits this page.
    let pending = slow.file.waits(100, 1);
    *slow.kernel.is_laundering.lock() = true;
    other.store(1, 2).await;
    other.msync().await.unwrap();
    *slow.kernel.is_laundering.lock() = false;
    drop(pending);
    slow.kernel.write_back(true).await;
    assert_eq!(read(&slow.file, 0, 3).await, [1, 2, 7]);
}

#[tokio::test]
async fn buffered_pages_of_two_clients_merge_after_a_failover() {
    let mut cluster = Tapped::simulated().await;
    let dfs = cluster.client().await;
    let (inode, _) = make(&dfs, "file", 2 * PAGE, &[(0, 2 * PAGE)]).await;
    let programs: [Program; 2] = start(&cluster, inode).await;
    for (rank, program) in programs.iter().enumerate() {
        program.store(rank, 1).await;
    }
    cluster.cluster.stop_master().await;
    join_all(programs.iter().map(|one| one.kernel.write_back(false))).await;
    cluster.cluster.start_master().await;
    assert_eq!(
        join_all(programs.iter().map(Program::msync)).await,
        [Ok(()), Ok(())]
    );
    assert_eq!(whole(&dfs, inode).await[..3], [1, 1, 7]);
}

#[tokio::test]
async fn many_small_write_backs_share_their_merge() {
    let cluster = Tapped::simulated().await;
    let dfs = cluster.client().await;
    let (inode, mut wanted) = make(&dfs, "file", 200 * PAGE, &[(0, 200 * PAGE)]).await;
    let [ours, other] = start(&cluster, inode).await;
    // Our first commit waits for this client, while each further page becomes a batch.
    let stall = other.kernel.stall.lock().await;
    let pages = || (0..200 * PAGE).step_by(PAGE);
    for at in pages() {
        other.store(at, 1).await;
        ours.store(at + 1, wanted[at + 1]).await;
        ours.kernel.pages.lock().await.get_mut(&at).unwrap().1 = false;
    }
    // The first page comes twice, and its second version builds on the first.
    for (at, byte) in pages().map(|at| (at + 1, 2)).chain([(1, 7), (2, 3)]) {
        (wanted[at / PAGE * PAGE], wanted[at]) = (1, byte);
        ours.store(at, byte).await;
        ours.kernel.write_back(false).await;
        let file = ours.file.clone();
        tokio::spawn(async move { file.flush().await.unwrap() });
        pass(SECOND / 1000).await;
    }
    let commits = cluster.master.count(|request| {
        matches!(request, MasterRequest::Change { change: Change::Commit { files, .. }, .. } if !files.is_empty())
    });
    drop(stall);
    ours.msync().await.unwrap();
    other.msync().await.unwrap();
    assert!(whole(&dfs, inode).await == wanted);
    assert!(commits() < 20, "{} commits", commits());
}

#[tokio::test]
async fn a_slow_write_back_in_a_failover_is_not_set_aside() {
    let mut cluster = Tapped::simulated().await;
    let dfs = cluster.client().await;
    let (inode, mut wanted) = make(&dfs, "file", 2 * PAGE, &[(0, 2 * PAGE)]).await;
    let [slow, other] = start(&cluster, inode).await;
    slow.store(1, 1).await;
    let stall = slow.kernel.stall.lock().await;
    cluster.cluster.restart_master().await;
    let neighbour = async {
        pass(15 * SECOND).await;
        other.store(2, 2).await;
        other.msync().await.unwrap();
    };
    tokio::join!(neighbour, async {
        pass(25 * SECOND).await;
        drop(stall);
    });
    slow.msync().await.unwrap();
    (wanted[1], wanted[2]) = (1, 2);
    assert!(whole(&dfs, inode).await == wanted);
}

#[tokio::test]
async fn a_compaction_between_the_read_and_the_msync_fails_no_merge() {
    let cluster = Tapped::simulated().await;
    let (dfs, maker) = (cluster.client().await, cluster.client().await);
    // Scattered dead bytes cannot be punched.
    let file = create(&maker, "file").await;
    write(&file, 0, &vec![7; 8 << 20]).await;
    file.fsync().await.unwrap();
    for at in (PAGE as u64..8 << 20).step_by(4 * PAGE) {
        write(&file, at, &[7; 3 * PAGE]).await;
    }
    file.fsync().await.unwrap();
    let (inode, version) = (file.inode(), file.attr().data_version);
    let [early] = start(&cluster, inode).await;
    early.store(1, 1).await;
    drop(file);
    maker.shutdown(10 * SECOND).await.unwrap();
    eventually("a compaction moves the bytes", async || {
        pass(SECOND).await;
        let dfs = cluster.client().await;
        let now = dfs.getattr(inode).await.unwrap().data_version;
        dfs.shutdown(10 * SECOND).await.unwrap();
        now > version
    })
    .await;
    assert!(
        early.kernel.pages.lock().await[&0].1,
        "the page is still dirty"
    );
    // Garbage collection removes the old block meanwhile.
    pass(40 * SECOND).await;
    let [late] = start(&cluster, inode).await;
    late.store(2, 2).await;
    early.msync().await.unwrap();
    late.msync().await.unwrap();
    assert_eq!(read(&*open(&dfs, inode).await, 0, 4).await, [7, 1, 2, 7]);
}
