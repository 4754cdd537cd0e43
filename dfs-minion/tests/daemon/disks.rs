//! Tests a minion with two disks, one of which is removed, swapped or reattached.

use crate::common::{Known, Master, TIMEOUT, append_of, connect, content, send};
use dfs_host::{
    clock::SystemClock,
    disk::{self, Disk, SimulatedDisk},
};
use dfs_minion::{
    daemon::{DataDisk, Running, start, start_on_disks},
    settings::Settings,
};
use dfs_proto::{
    block::Capability,
    error::BlockError,
    id::{BlockId, MinionId},
    minion::{Order, Task},
    service::{Look, MinionClient},
    wire::within,
};
use std::{collections::BTreeSet, fs, path::PathBuf, sync::Arc};
use tokio_util::sync::CancellationToken;

const MINION: MinionId = MinionId(1);
const BYTES: u32 = 300_000;

struct Bench {
    folder: tempfile::TempDir,
    name: String,
    master: Master,
    address: String,
    all: CancellationToken,
}

impl Bench {
    async fn new(name: &str) -> Bench {
        let all = CancellationToken::new();
        let master = Master::default();
        let address = format!("memory:{name}-master");
        master.start(&address, all.clone()).await;
        let folder = tempfile::tempdir().expect("a folder");
        for disk in ["a", "b"] {
            fs::create_dir(folder.path().join(disk)).expect("made");
        }
        Bench {
            folder,
            name: name.to_owned(),
            master,
            address,
            all,
        }
    }

    fn disk(&self, which: &str) -> PathBuf {
        self.folder.path().join(which)
    }

    /// The blocks whose files are on a disk.
    fn blocks_on(&self, which: &str) -> BTreeSet<BlockId> {
        let files = fs::read_dir(self.disk(which).join("blocks")).expect("a folder");
        let names = files.map(|file| file.expect("read").file_name().into_string().expect("text"));
        let ids = names.map(|name| BlockId(u64::from_str_radix(&name, 16).expect("a block")));
        ids.collect()
    }

    async fn start(&self) -> (Running, CancellationToken, MinionClient) {
        let disks = vec![self.disk("a"), self.disk("b")];
        let mut settings = Settings::local(disks, vec![self.address.clone()]);
        settings.listen = format!("memory:{}", self.name);
        let stop = self.all.child_token();
        self.master.known.lock().heartbeats.clear();
        let running = start(settings, Arc::new(SystemClock), stop.clone()).await;
        let running = running.expect("starts");
        self.master
            .until("a heartbeat", |known| {
                known.heartbeats.contains_key(&MINION)
            })
            .await;
        let client = connect(&running.addresses[0]).await;
        (running, stop, client)
    }

    /// Writes blocks until both disks have some.
    async fn fill(&self, client: &MinionClient) -> u64 {
        for block in 1..100 {
            write(client, BlockId(block)).await.expect("written");
            let both = !self.blocks_on("a").is_empty() && !self.blocks_on("b").is_empty();
            if both && block >= 6 {
                return block;
            }
        }
        panic!("all blocks are on one disk");
    }
}

async fn write(client: &MinionClient, block: BlockId) -> Result<(), BlockError> {
    let append = append_of(block, 0, content(block, 0, BYTES), 60_000, &[]);
    send(client, append).await.map(drop)
}

async fn read(client: &MinionClient, block: BlockId) -> Result<(), BlockError> {
    let asked = client.read(within(TIMEOUT), Capability::default(), block, 0, BYTES);
    let read = asked.await.expect("the link holds")?;
    assert_eq!(read.bytes.joined(), content(block, 0, BYTES));
    Ok(())
}

/// Asserts that both a read and a verification of `block` report its failed disk.
async fn assert_disk_failed(client: &MinionClient, block: BlockId) {
    assert_eq!(
        read(client, block).await,
        Err(BlockError::DiskFailed(block))
    );
    let look = Look {
        read: true,
        hurry: true,
    };
    let looked = client.look(within(TIMEOUT), Capability::default(), block, look);
    let looked = looked.await.expect("the link holds");
    assert_eq!(looked, Err(BlockError::DiskFailed(block)));
}

fn failed(known: &Known, path: &str) -> Option<String> {
    let heartbeat = known.heartbeats.get(&MINION)?;
    let mut disks = heartbeat.disks.iter();
    disks.find(|disk| disk.path.ends_with(path))?.failed.clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_disk_is_reported_lost_and_the_other_still_serves() {
    let bench = Bench::new("pulled").await;
    let (running, stop, client) = bench.start().await;
    let last = bench.fill(&client).await;
    let (gone, kept) = (bench.blocks_on("a"), bench.blocks_on("b"));
    fs::rename(bench.disk("a"), bench.disk("away")).expect("pulled out");
    bench
        .master
        .until("it is noticed", |known| failed(known, "/a").is_some())
        .await;
    {
        let known = bench.master.known.lock();
        let why = failed(&known, "/a").expect("noticed");
        // Either the marker check or the free space check may fail first.
        assert!(
            why.contains("marker") || why.contains("free space"),
            "{why}"
        );
        assert_eq!(failed(&known, "/b"), None);
    }
    let lost = |known: &Known| known.lost.iter().copied().collect::<BTreeSet<_>>() == gone;
    bench
        .master
        .until("its blocks are reported lost", lost)
        .await;
    for block in &gone {
        assert_disk_failed(&client, *block).await;
    }
    for block in &kept {
        assert_eq!(read(&client, *block).await, Ok(()));
    }
    for block in last + 1..last + 4 {
        write(&client, BlockId(block))
            .await
            .expect("the other disk takes it");
        assert_eq!(read(&client, BlockId(block)).await, Ok(()));
    }

    // The minion reports the loss again after a new registration.
    {
        let mut known = bench.master.known.lock();
        known.lost.clear();
        known.forget = true;
    }
    bench
        .master
        .until("its blocks are reported lost again", lost)
        .await;
    bench.master.known.lock().want_report = true;
    let reported = |known: &Known| known.reported.contains_key(&MINION);
    bench.master.until("a report", reported).await;
    {
        let known = bench.master.known.lock();
        let named = known.reported[&MINION].iter().map(|replica| replica.block);
        let named: BTreeSet<BlockId> = named.collect();
        assert!(named.is_disjoint(&gone) && named.is_superset(&kept));
    }

    // After reattachment and a restart, the disk serves all its blocks.
    stop.cancel();
    running.ended.await.expect("no panic").expect("stops well");
    fs::rename(bench.disk("away"), bench.disk("a")).expect("put back");
    let (_running, _stop, client) = bench.start().await;
    for block in gone.iter().chain(&kept) {
        assert_eq!(read(&client, *block).await, Ok(()));
    }
    let known = bench.master.known.lock();
    assert_eq!(failed(&known, "/a"), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn orders_for_blocks_on_a_failed_disk_finish() {
    let bench = Bench::new("orders").await;
    let (_running, _stop, client) = bench.start().await;
    bench.fill(&client).await;
    let gone: Vec<BlockId> = bench.blocks_on("a").into_iter().collect();
    let kept: Vec<BlockId> = bench.blocks_on("b").into_iter().collect();
    fs::rename(bench.disk("a"), bench.disk("away")).expect("pulled out");
    bench
        .master
        .until("it is noticed", |known| failed(known, "/a").is_some())
        .await;
    let seal = Task::Seal { length: BYTES };
    for (number, task) in (1..).zip([seal, Task::Measure]) {
        let ended = bench.master.order(MINION, number, gone[0], task).await;
        // The failed disk may still hold the block, so the result is an error rather than absence.
        let why = ended.outcome.expect_err("the replica's state is unknown");
        assert!(why.contains("out of service"), "{why}");
    }
    // A block on the failed disk does not prevent other drops in the same batch.
    let order = |number, block| {
        let task = Task::Drop { placement: 1 };
        (
            MINION,
            Order {
                term: 1,
                number,
                block,
                task,
                capability: Default::default(),
            },
        )
    };
    let orders = [order(10, gone[0]), order(11, kept[0])];
    bench.master.known.lock().orders.extend(orders);
    let ended = |known: &Known| known.finished.iter().filter(|one| one.number >= 10).count() == 2;
    bench.master.until("both are dropped", ended).await;
    let known = bench.master.known.lock();
    for one in known.finished.iter().filter(|one| one.number >= 10) {
        assert_eq!(one.outcome, Ok(None));
    }
    assert!(!bench.blocks_on("b").contains(&kept[0]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_swapped_disk_is_detected() {
    let bench = Bench::new("swapped").await;
    let (_running, _stop, _client) = bench.start().await;
    let marker = bench.disk("a").join("marker");
    // Replace the marker atomically, because the minion may read it at any time.
    let copy = bench.disk("a").join("copy");
    fs::copy(bench.disk("b").join("marker"), &copy).expect("copied");
    fs::rename(&copy, &marker).expect("put in its place");
    bench
        .master
        .until("it is noticed", |known| failed(known, "/a").is_some())
        .await;
    let known = bench.master.known.lock();
    let why = failed(&known, "/a").expect("noticed");
    assert!(why.contains("another disk"), "{why}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_minion_starts_without_a_missing_disk_and_stores_nothing_in_its_place() {
    let bench = Bench::new("missing").await;
    let (mut running, mut stop, client) = bench.start().await;
    let mut next = bench.fill(&client).await + 1;
    let (gone, kept) = (bench.blocks_on("a"), bench.blocks_on("b"));
    let (place, away) = (bench.disk("a"), bench.disk("away"));
    let marker = fs::read(bench.disk("b").join("marker")).expect("is written");
    for case in ["is empty", "is damaged", "cannot use the folder"] {
        stop.cancel();
        running.ended.await.expect("no panic").expect("stops well");
        match case {
            "is empty" => fs::rename(&place, &away),
            // The minion has not created the missing folder.
            "is damaged" => {
                fs::create_dir(&place).and_then(|()| fs::write(place.join("marker"), "rot"))
            }
            _ => fs::remove_dir_all(&place).and_then(|()| fs::write(&place, "")),
        }
        .expect("prepared");
        let client;
        (running, stop, client) = bench.start().await;
        let why = failed(&bench.master.known.lock(), "/a").expect("out of service");
        assert!(why.contains(case), "{why}");
        write(&client, BlockId(next)).await.expect("written");
        for block in kept.iter().chain([&BlockId(next)]) {
            assert_eq!(read(&client, *block).await, Ok(()));
        }
        next += 1;
        assert!(!place.join("blocks").exists(), "{case}");
        assert_eq!(
            fs::read(bench.disk("b").join("marker")).expect("stays"),
            marker
        );
    }
    stop.cancel();
    running.ended.await.expect("no panic").expect("stops well");
    fs::remove_file(&place).expect("removed");
    fs::rename(&away, &place).expect("put back");
    let (_running, _stop, client) = bench.start().await;
    for block in &gone {
        assert_eq!(read(&client, *block).await, Ok(()));
    }
}

#[tokio::test]
async fn a_full_fast_disk_passes_its_oldest_blocks_to_a_slow_one() {
    let bench = Bench::new("classes").await;
    let (ssd, hard) = (
        SimulatedDisk::new(1, 1 << 30),
        SimulatedDisk::new(2, 9 << 30),
    );
    disk::replace(&*hard, "class", "class.new", &[b"slow"]).expect("has space");
    let mut settings = Settings::local(Vec::new(), vec![bench.address.clone()]);
    // The reserve counts as used, so the fast disk is 200 kB below three quarters.
    settings.reserve = Some(dfs_minion::settings::Reserve::Bytes((768 << 20) - 200_000));
    settings.listen = "memory:classes".into();
    let disks = [("ssd", &ssd), ("hard", &hard)].map(|(path, disk)| DataDisk {
        path: path.into(),
        disk: disk.clone(),
    });
    let running = start_on_disks(
        settings,
        disks.into(),
        Arc::new(SystemClock),
        1,
        bench.all.clone(),
    );
    let client = connect(&running.await.expect("starts").addresses[0]).await;
    let blocks = |known: &Known| {
        Some(Vec::from_iter(
            known
                .heartbeats
                .get(&MINION)?
                .disks
                .iter()
                .map(|disk| disk.blocks),
        ))
    };
    bench
        .master
        .until("a heartbeat", |known| blocks(known).is_some())
        .await;
    for block in [1, 2].map(BlockId) {
        write(&client, block).await.expect("written");
    }
    assert_eq!(hard.list("blocks").expect("a folder"), [""; 0]);
    bench
        .master
        .order(MINION, 1, BlockId(1), Task::Seal { length: BYTES })
        .await;
    let has_moved = |_: &Known| ssd.list("blocks").expect("a folder") == ["0000000000000002"];
    bench
        .master
        .until("the move of the sealed block", has_moved)
        .await;
    for block in [1, 2].map(BlockId) {
        read(&client, block).await.expect("is served");
    }
    bench.all.cancel();
}
