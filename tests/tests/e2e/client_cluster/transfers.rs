//! Counts the bytes that readers fetch, and the blocks that a writer fills at once.

use super::{bytes, create, name, open, read, tapped::Tapped, whole, write};
use dfs_proto::{id::InodeId, service::MinionRequest};
use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::Arc, time::Duration};

#[tokio::test]
async fn a_reader_of_headers_fetches_little_more() {
    let (tapped, photo) = (Tapped::simulated().await, bytes(1, 1 << 20));
    let (ours, fetched) = (tapped.client().await, Arc::new(Mutex::new(0)));
    for number in 0..30 {
        let file = create(&ours, &number.to_string()).await;
        write(&file, 0, &photo).await;
        file.fsync().await.unwrap();
    }
    ours.shutdown(Duration::from_secs(10)).await.unwrap();
    for minion in &tapped.minions {
        let fetched = fetched.clone();
        minion.on_request(move |request| {
            *fetched.lock() += match request {
                MinionRequest::Read { start, end, .. } => *end - *start,
                MinionRequest::ReadRanges { ranges, .. } => {
                    ranges.iter().map(|(start, end)| end - start).sum()
                }
                _ => 0,
            };
            true
        });
    }
    let theirs = tapped.client().await;
    for number in 0..30 {
        let found = theirs
            .lookup(InodeId::ROOT, &name(&number.to_string()))
            .await;
        let file = open(&theirs, found.unwrap().inode).await;
        assert_eq!(read(&file, 0, 4096).await, photo[..4096]);
    }
    assert_eq!(*fetched.lock(), (1 << 20) + 29 * 4096);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 8)]
async fn a_large_machine_fills_four_blocks_of_one_file_in_turns() {
    let (tapped, data) = (Tapped::start().await, bytes(2, 104 << 20));
    let blocks = Arc::new(Mutex::new(BTreeMap::new()));
    for minion in &tapped.minions {
        let blocks = blocks.clone();
        minion.on_request(move |request| {
            if let MinionRequest::Append { append } = request {
                blocks
                    .lock()
                    .insert(append.pieces[0].file_offset >> 20, append.block);
            }
            true
        });
    }
    let ours = tapped.client().await;
    let file = create(&ours, "large").await;
    for (mib, part) in (0..).zip(data.chunks(1 << 20)) {
        write(&file, mib << 20, part).await;
    }
    file.fsync().await.unwrap();
    let turns = [68, 76, 84, 92].map(|mib| (blocks.lock()[&mib], mib));
    assert_eq!(BTreeMap::from(turns).len(), 4, "{turns:?}");
    assert!(whole(&tapped.client().await, file.inode()).await == data);
}
