//! Tests writes while minions answer pings, but lose appends.

use super::{bytes, create, tapped::Tapped, write};
use dfs_client::Dfs;
use dfs_proto::service::MinionRequest;
use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};
use tokio::time::{Instant, interval};

const NONE: usize = usize::MAX;

/// Writes and syncs once a second. Asserts that only one write pauses, and returns that pause.
async fn only_pause(dfs: &Dfs, name: &str, seconds: u64) -> Duration {
    let (file, data) = (create(dfs, name).await, bytes(1, 100_000));
    let (mut pace, mut pauses) = (interval(Duration::from_secs(1)), Vec::new());
    for number in 0..seconds {
        pace.tick().await;
        let began = Instant::now();
        write(&file, number * 100_000, &data).await;
        file.fsync().await.unwrap();
        pauses.push(began.elapsed());
    }
    pauses.retain(|pause| *pause > Duration::from_millis(1500));
    assert!(pauses.len() <= 1, "{name}: {pauses:?}");
    pauses.pop().unwrap_or_default()
}

#[tokio::test]
async fn a_minion_that_loses_appends_pauses_a_writer_once() {
    let cluster = Tapped::simulated().await;
    let (dfs, faulty) = (cluster.client().await, Arc::new(AtomicUsize::new(NONE)));
    let is_append = |request: &MinionRequest| matches!(request, MinionRequest::Append { .. });
    for (at, minion) in cluster.minions.iter().enumerate() {
        let faulty = faulty.clone();
        minion.on_request(move |request| !is_append(request) || faulty.load(SeqCst) != at);
    }
    // The fault moves on while its last minion is still ejected.
    for at in 0..3 {
        faulty.store(at, SeqCst);
        assert!(only_pause(&dfs, &at.to_string(), 30).await < Duration::from_secs(4));
    }
    faulty.store(NONE, SeqCst);
    let appends = cluster.minions[2].count(is_append);
    assert_eq!(only_pause(&dfs, "repaired", 30).await, Duration::ZERO);
    assert!(appends() > 0, "the minion is readmitted");
}

#[tokio::test]
async fn a_head_that_cannot_forward_is_replaced() {
    let cluster = Tapped::simulated().await;
    // The sender of an append is the minion that has received it last, unless it is new.
    let seen = Arc::new(parking_lot::Mutex::new((
        None,
        std::collections::HashMap::new(),
    )));
    let dropped = Arc::new(AtomicUsize::new(0));
    for (at, minion) in cluster.minions.iter().enumerate() {
        let (seen, dropped) = (seen.clone(), dropped.clone());
        minion.on_request(move |request| {
            let MinionRequest::Append { append } = request else {
                return true;
            };
            let (first_head, holders) = &mut *seen.lock();
            let sender = holders.insert((append.block, append.pieces[0].block_offset), at);
            let is_dropped = sender == Some(*first_head.get_or_insert(at));
            dropped.fetch_add(is_dropped.into(), SeqCst);
            !is_dropped
        });
    }
    let pause = only_pause(&cluster.client().await, "file", 4).await;
    assert!(dropped.load(SeqCst) > 0, "no append has met the fault");
    assert!(pause < Duration::from_secs(5), "{pause:?}");
}
