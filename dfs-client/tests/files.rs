//! Tests client reads and writes against an in-memory cluster, with and without faults.

#![expect(
    clippy::unwrap_used,
    clippy::too_many_lines,
    reason = "a test may panic, and its oracle is one long match"
)]

mod cluster;
mod locks;
mod names;

use cluster::{CALLER, Cluster};
use dfs_client::{Dfs, Error, OpenFile, OpenHow};
use dfs_proto::{
    attr::SetAttr,
    change::RenameMode,
    error::FsError,
    id::{InodeId, MinionId},
    name::Name,
};
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use std::{
    collections::HashMap,
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};
use tokio::{sync::Notify, time::timeout};

fn name(text: &str) -> Name {
    Name::new(text.as_bytes()).unwrap()
}

async fn create(dfs: &Dfs, text: &str) -> Arc<OpenFile> {
    let name = name(text);
    let made = dfs.create(InodeId::ROOT, &name, 0o644, CALLER);
    made.await.unwrap().1
}

fn bytes(seed: u64, len: usize) -> Vec<u8> {
    let mut rng = SmallRng::seed_from_u64(seed);
    (0..len).map(|_| rng.random()).collect()
}

async fn write(file: &OpenFile, offset: u64, data: &[u8]) {
    if let Some(done) = file.try_write(Some(offset), data, false) {
        done.unwrap();
    } else {
        file.write(Some(offset), data, false).await.unwrap();
    }
}

async fn read(file: &OpenFile, offset: u64, len: u32) -> Vec<u8> {
    match file.try_read(offset, len) {
        Some(bytes) => bytes.unwrap().to_vec(),
        None => file.read(offset, len).await.unwrap().to_vec(),
    }
}

async fn whole(dfs: &Dfs, inode: InodeId) -> Vec<u8> {
    let opened = dfs.open(inode, OpenHow::default()).await.unwrap();
    let mut all = Vec::new();
    while all.len() < usize::try_from(opened.attr.size).unwrap() {
        let part = read(&opened.file, all.len() as u64, 128 << 10).await;
        assert!(!part.is_empty(), "short at {}", all.len());
        all.extend(part);
    }
    all
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_small_file_costs_two_changes() {
    let cluster = Cluster::start().await;
    let dfs = cluster.client().await;
    let before = cluster.world.lock().changes;
    let file = create(&dfs, "a").await;
    write(&file, 0, b"hello").await;
    assert_eq!(read(&file, 0, 100).await, b"hello");
    assert_eq!(dfs.getattr(file.inode()).await.unwrap().size, 5);
    file.flush().await.unwrap();
    assert!(matches!(file.try_flush(), Some(Ok(()))));
    assert_eq!(cluster.world.lock().changes - before, 2);
    assert_eq!(read(&file, 1, 100).await, b"ello");
    let other = cluster.client().await;
    assert_eq!(whole(&other, file.inode()).await, b"hello");
    dfs.shutdown(Duration::from_secs(5)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_file_comes_back() {
    let cluster = Cluster::start().await;
    let dfs = cluster.client().await;
    let file = create(&dfs, "large").await;
    let data = bytes(1, 90 << 20);
    for (i, part) in data.chunks(1 << 20).enumerate() {
        write(&file, (i as u64) << 20, part).await;
    }
    file.fsync().await.unwrap();
    assert!(whole(&dfs, file.inode()).await == data);
    let other = cluster.client().await;
    assert!(whole(&other, file.inode()).await == data);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn growing_beyond_inline_keeps_the_first_bytes() {
    let cluster = Cluster::start().await;
    let dfs = cluster.client().await;
    let file = create(&dfs, "log").await;
    let data = bytes(2, 20_000);
    for (i, part) in data.chunks(1000).enumerate() {
        write(&file, i as u64 * 1000, part).await;
        file.flush().await.unwrap();
    }
    let other = cluster.client().await;
    assert!(whole(&other, file.inode()).await == data);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_synced_writes_share_syncs_and_commits() {
    let cluster = Cluster::start().await;
    let dfs = cluster.client().await;
    let file = create(&dfs, "database").await;
    let commits = cluster.world.lock().commits;
    let tasks = (0..16u64).map(|writer| {
        let file = file.clone();
        tokio::spawn(async move {
            for i in 0..50u64 {
                let at = (writer * 50 + i) * 4096;
                write(&file, at, &[u8::try_from(writer).unwrap(); 4096]).await;
                file.fsync().await.unwrap();
            }
        })
    });
    for task in tasks.collect::<Vec<_>>() {
        task.await.unwrap();
    }
    let commits = cluster.world.lock().commits - commits;
    assert!(commits < 400, "{commits} commits for 800 synced writes");
    let other = cluster.client().await;
    let all = whole(&other, file.inode()).await;
    for (i, page) in all.chunks(4096).enumerate() {
        assert!(page.iter().all(|b| usize::from(*b) == i / 50));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rename_over_a_file_syncs_first() {
    let cluster = Cluster::start().await;
    let dfs = cluster.client().await;
    for (i, text) in ["new", "old", "new", "new"].into_iter().enumerate() {
        let file = create(&dfs, text).await;
        write(&file, 0, &bytes(i as u64, 100_000)).await;
        file.flush().await.unwrap();
        drop(file);
        if text == "new" {
            let (from, to) = (name("new"), name("old"));
            let root = InodeId::ROOT;
            dfs.rename(root, &from, root, &to, RenameMode::Replace)
                .await
                .unwrap();
        } else {
            dfs.unlink(InodeId::ROOT, &name("old")).await.unwrap();
            let file = create(&dfs, "old").await;
            write(&file, 0, b"x").await;
        }
        if i == 0 {
            dfs.unlink(InodeId::ROOT, &name("old")).await.unwrap();
        }
    }
    let attr = dfs.lookup(InodeId::ROOT, &name("old")).await.unwrap();
    assert!(whole(&dfs, attr.inode).await == bytes(3, 100_000));
}

/// Concurrent changes share a log index, and their replies arrive in any order.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn appends_during_renames_overwrite_nothing() {
    let cluster = Cluster::start().await;
    cluster.world.lock().packed = 16;
    let dfs = cluster.client().await;
    let file = create(&dfs, "log").await;
    let names = [name("log"), name("log.1")];
    let mut written = Vec::new();
    for i in 0..500 {
        let record = bytes(i, 300);
        file.write(None, &record, false).await.unwrap();
        written.extend(record);
        let (from, to) = (
            &names[usize::from(i % 2 == 1)],
            &names[usize::from(i % 2 == 0)],
        );
        let renamed = dfs.rename(InodeId::ROOT, from, InodeId::ROOT, to, RenameMode::Replace);
        let (flushed, renamed) = tokio::join!(file.flush(), renamed);
        flushed.and(renamed).unwrap();
    }
    assert!(whole(&cluster.client().await, file.inode()).await == written);
}

/// A read completes even if the file's data version changes after every view.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fragmented_file_is_readable_under_continuous_writes() {
    let cluster = Cluster::start().await;
    let dfs = cluster.client().await;
    let file = create(&dfs, "log").await;
    for piece in 0..40 {
        write(&file, piece * 8192, &[b'x'; 4096]).await;
        file.flush().await.unwrap();
    }
    let reader = cluster.client().await;
    let opened = reader.open(file.inode(), OpenHow::default()).await.unwrap();
    cluster.world.lock().restless = true;
    let end = opened.file.read(30 * 8192, 80 << 10);
    let end = timeout(Duration::from_secs(10), end).await;
    let end = end.expect("is answered").unwrap();
    assert_eq!(end.len(), 9 * 8192 + 4096);
    assert!(
        end.chunks(4096)
            .step_by(2)
            .all(|piece| piece == [b'x'; 4096])
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hundred_files_agree_with_vectors() {
    let cluster = Cluster::start().await;
    let dfs = cluster.client().await;
    let mut rng = SmallRng::seed_from_u64(7);
    let mut files: Vec<(Arc<OpenFile>, Vec<u8>)> = Vec::new();
    for i in 0..100 {
        files.push((create(&dfs, &format!("f{i}")).await, Vec::new()));
    }
    for step in 0..4000u64 {
        let pick = rng.random_range(0..files.len());
        let (file, model) = &mut files[pick];
        let size = model.len();
        match rng.random_range(0..100) {
            0..45 => {
                let at = rng.random_range(0..=size + 3000);
                let n = match rng.random_range(0..10) {
                    0 => rng.random_range(1..200_000),
                    1..5 => rng.random_range(1..20_000),
                    _ => rng.random_range(1..500),
                };
                let data = bytes(step, n);
                write(file, at as u64, &data).await;
                model.resize(size.max(at + n), 0);
                model[at..at + n].copy_from_slice(&data);
            }
            45..55 => {
                let to = rng.random_range(0..size + 2000);
                let set = SetAttr {
                    size: Some(to as u64),
                    ..SetAttr::default()
                };
                let attr = dfs.setattr(file.inode(), set).await.unwrap();
                assert_eq!(attr.size, to as u64);
                model.resize(to, 0);
            }
            55..65 => file.flush().await.unwrap(),
            65..70 => file.fsync().await.unwrap(),
            70..90 => {
                let at = rng.random_range(0..=size);
                let n = rng.random_range(1..50_000);
                let expected = &model[at..size.min(at + n)];
                let got = read(file, at as u64, u32::try_from(n).unwrap()).await;
                assert!(got == expected, "step {step}: {at}+{n} of {size}");
            }
            90..95 => {
                let attr = dfs.getattr(file.inode()).await.unwrap();
                assert_eq!(attr.size, size as u64);
            }
            _ => {
                file.flush().await.unwrap();
                let inode = file.inode();
                *file = dfs.open(inode, OpenHow::default()).await.unwrap().file;
            }
        }
    }
    let other = cluster.client().await;
    for (file, model) in &files {
        file.flush().await.unwrap();
        assert!(whole(&other, file.inode()).await == *model);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_tiny_stretches_come_back() {
    let cluster = Cluster::start().await;
    let dfs = cluster.client().await;
    let file = create(&dfs, "lines").await;
    // Write the odd ten-byte ranges, then the even ones, so that each is a separate piece.
    let data = bytes(9, 30_000);
    for odd in [1, 0] {
        for (i, line) in data.chunks(10).enumerate().filter(|(i, _)| i % 2 == odd) {
            write(&file, i as u64 * 10, line).await;
        }
        file.flush().await.unwrap();
    }
    let other = cluster.client().await;
    assert!(whole(&other, file.inode()).await == data);
}

async fn longest_pause(file: &OpenFile, data: &[u8], mut meanwhile: impl FnMut(usize)) -> Duration {
    let mut longest = Duration::ZERO;
    for (i, part) in data.chunks(256 << 10).enumerate() {
        meanwhile(i);
        let began = now();
        write(file, (i as u64) << 18, part).await;
        longest = longest.max(began.elapsed());
    }
    let began = now();
    file.fsync().await.unwrap();
    longest.max(began.elapsed())
}

#[expect(clippy::disallowed_methods, reason = "a stop watch of a test")]
fn now() -> Instant {
    Instant::now()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_minion_killed_under_a_writer_and_a_reader() {
    let cluster = Cluster::start().await;
    let dfs = cluster.client().await;
    let file = create(&dfs, "large").await;
    let data = bytes(3, 40 << 20);
    let pause = longest_pause(&file, &data, |i| {
        if i == 60 {
            cluster.kill(1);
        }
    });
    let pause = pause.await;
    assert!(pause < Duration::from_secs(2), "{pause:?}");
    let other = cluster.client().await;
    assert!(whole(&other, file.inode()).await == data);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shutdown_fails_only_if_its_own_flush_drops_data() {
    let cluster = Cluster::start().await;
    cluster.world.lock().full = [1, 2, 3].map(MinionId).to_vec();
    let is_full = |outcome| matches!(outcome, Err(Error::Refused(FsError::NoSpace(_))));
    let deadline = Duration::from_secs(20);

    let dfs = cluster.client().await;
    let file = create(&dfs, "dirty").await;
    write(&file, 0, &bytes(1, 100_000)).await;
    assert!(is_full(dfs.shutdown(deadline).await));

    let dfs = cluster.client().await;
    let file = create(&dfs, "reported").await;
    write(&file, 0, &bytes(2, 100_000)).await;
    assert!(is_full(file.flush().await));
    dfs.shutdown(deadline).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_minion_causes_no_extra_blocks() {
    let cluster = Cluster::start().await;
    cluster.world.lock().full.push(MinionId(3));
    let dfs = cluster.client().await;
    let file = create(&dfs, "file").await;
    for i in 0..20 {
        write(&file, i << 16, &bytes(i, 1 << 16)).await;
        file.fsync().await.unwrap();
    }
    let blocks = cluster.world.lock().blocks_made();
    assert_eq!(blocks, 1, "the block with the short chain is reused");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_minion_frozen_under_a_writer_and_a_reader() {
    for frozen in 0..3 {
        let cluster = Cluster::start().await;
        let dfs = cluster.client().await;
        let file = create(&dfs, "large").await;
        let data = bytes(4, 20 << 20);
        let pause = longest_pause(&file, &data, |i| {
            if i == 30 {
                cluster.minions[frozen].frozen.send_replace(true);
            }
        });
        let pause = pause.await;
        assert!(pause < Duration::from_secs(6), "{pause:?}");
        let other = cluster.client().await;
        let began = now();
        assert!(whole(&other, file.inode()).await == data);
        assert!(began.elapsed() < Duration::from_secs(6));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupt_replicas_are_skipped_and_reported() {
    let cluster = Cluster::start().await;
    let dfs = cluster.client().await;
    let file = create(&dfs, "precious").await;
    let data = bytes(5, 3 << 20);
    write(&file, 0, &data).await;
    file.fsync().await.unwrap();
    cluster.minions[0].rots.store(true, Ordering::Relaxed);
    cluster.minions[1].rots.store(true, Ordering::Relaxed);
    for _ in 0..3 {
        let other = cluster.client().await;
        assert!(whole(&other, file.inode()).await == data);
    }
    tokio::time::sleep(Duration::from_millis(200)).await;
    assert!(cluster.world.lock().bad.iter().any(|b| b.damaged));
    cluster.minions[2].rots.store(true, Ordering::Relaxed);
    let other = cluster.client().await;
    let opened = other.open(file.inode(), OpenHow::default()).await.unwrap();
    assert!(opened.file.read(0, 4096).await.is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_of_the_master_goes_unnoticed_and_nothing_acts_twice() {
    let mut cluster = Cluster::start().await;
    let dfs = cluster.client().await;
    let work = {
        let dfs = dfs.clone();
        tokio::spawn(async move {
            let mut made = HashMap::new();
            for i in 0..300u64 {
                let file = create(&dfs, &format!("file{i}")).await;
                write(&file, 0, &bytes(i, 6000)).await;
                file.flush().await.unwrap();
                made.insert(i, file.inode());
            }
            made
        })
    };
    for _ in 0..5 {
        tokio::time::sleep(Duration::from_millis(50)).await;
        // The master applies changes without replying, then stops.
        cluster.world.lock().mute = true;
        tokio::time::sleep(Duration::from_millis(20)).await;
        cluster.stop_master().await;
        cluster.world.lock().mute = false;
        cluster.start_master().await;
    }
    let made = work.await.unwrap();
    assert!(cluster.world.lock().repeats > 0);
    for (i, inode) in made {
        assert!(whole(&dfs, inode).await == bytes(i, 6000));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_session_fails_only_dirty_files() {
    let cluster = Cluster::start().await;
    let dfs = cluster.client().await;
    let clean = create(&dfs, "clean").await;
    write(&clean, 0, b"clean").await;
    clean.fsync().await.unwrap();
    let dirty = create(&dfs, "dirty").await;
    write(&dirty, 0, b"dirty").await;
    cluster.world.lock().end_all_sessions();
    assert!(dirty.flush().await.is_err());
    assert!(dirty.flush().await.is_err());
    assert_eq!(read(&clean, 0, 10).await, b"clean");
    let after = create(&dfs, "after").await;
    write(&after, 0, b"after").await;
    after.fsync().await.unwrap();
    write(&clean, 5, b" again").await;
    clean.fsync().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unsynced_truncation_of_a_lost_session_fails_one_fsync() {
    let cluster = Cluster::start().await;
    let dfs = cluster.client().await;
    let file = create(&dfs, "file").await;
    write(&file, 0, b"synced").await;
    file.fsync().await.unwrap();
    let set = SetAttr {
        size: Some(0),
        ..SetAttr::default()
    };
    dfs.setattr(file.inode(), set).await.unwrap();
    cluster.world.lock().end_all_sessions();
    assert_eq!(dfs.sync_names().await, Err(Error::SessionLost));
    let unsynced = Err(Error::PerhapsUnsynced(file.inode()));
    assert_eq!(file.fsync().await, unsynced);
    file.fsync().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unsynced_commits_of_a_lost_session_fail_one_fsync() {
    let cluster = Cluster::start().await;
    let dfs = cluster.client().await;
    let mut files = Vec::new();
    for (i, len) in [100, 100_000].into_iter().enumerate() {
        let file = create(&dfs, &format!("f{i}")).await;
        write(&file, 0, &bytes(i as u64, len)).await;
        file.flush().await.unwrap();
        files.push(file);
    }
    cluster.world.lock().end_all_sessions();
    // The first change after the session's end fails. All open files then move to the new session.
    let (name, root) = (name("after"), InodeId::ROOT);
    let met = dfs.create(root, &name, 0o644, CALLER).await;
    assert_eq!(met.map(|_| ()), Err(Error::SessionLost));
    for (i, file) in files.iter().enumerate() {
        write(file, 0, b"x").await;
        let unsynced = Err(Error::PerhapsUnsynced(file.inode()));
        // A child process may close the file and ignore the error, so fsync must report it too.
        assert_eq!(file.flush().await, unsynced, "file {i}");
        assert_eq!(file.fsync().await, unsynced, "file {i}");
        file.fsync().await.unwrap();
        file.flush().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fsync_covers_writes_during_invalidation_of_a_lost_session() {
    let cluster = Cluster::start().await;
    let forgets = Arc::new(Notify::new());
    let dfs = cluster.client_for(forgets.clone()).await;
    let before = create(&dfs, "before").await;
    cluster.world.lock().end_all_sessions();
    assert!(dfs.sync_names().await.is_err());
    let file = create(&dfs, "after").await;
    write(&file, 0, &bytes(1, 3 << 20)).await;
    file.flush().await.unwrap();
    forgets.notify_one();
    // This write completes only after the file has moved to the new session.
    write(&before, 0, b"x").await;
    file.fsync().await.unwrap();
    let waiting = cluster.world.lock().unsynced_of(file.inode());
    assert_eq!(waiting, []);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fsync_covers_writes_of_other_clients() {
    let cluster = Cluster::start().await;
    let (here, there) = (cluster.client().await, cluster.client().await);
    let file = create(&there, "file").await;
    for round in 0..5 {
        write(&file, 0, &bytes(round, 100_000)).await;
        file.flush().await.unwrap();
        let opened = here.open(file.inode(), OpenHow::default()).await.unwrap();
        opened.file.fsync().await.unwrap();
        let waiting = cluster.world.lock().unsynced_of(file.inode());
        assert_eq!(waiting, [], "round {round}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fsync_does_not_wait_for_later_writes_of_other_clients() {
    let cluster = Cluster::start().await;
    let (here, there) = (cluster.client().await, cluster.client().await);
    let file = create(&there, "file").await;
    write(&file, 0, &bytes(1, 1 << 20)).await;
    file.flush().await.unwrap();
    let opened = here.open(file.inode(), OpenHow::default()).await.unwrap();
    let writing = tokio::spawn(async move {
        for at in 1.. {
            write(&file, at << 20, &bytes(at, 1 << 20)).await;
            file.flush().await.unwrap();
        }
    });
    let synced = timeout(Duration::from_secs(20), opened.file.fsync());
    synced.await.expect("in time").unwrap();
    assert!(!writing.is_finished());
    writing.abort();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_everything_down_the_root_still_answers() {
    let mut cluster = Cluster::start().await;
    let dfs = cluster.client().await;
    cluster.stop_master().await;
    for minion in 0..3 {
        cluster.kill(minion);
    }
    tokio::time::sleep(Duration::from_millis(1100)).await;
    let began = now();
    dfs.getattr(InodeId::ROOT).await.unwrap();
    dfs.statfs(InodeId::ROOT).await.unwrap();
    assert!(began.elapsed() < Duration::from_millis(1500));
}
