//! Tests a store's start from its lists, its choice among several disks, and moves between them.

use super::{
    Depth, Destination, Drive, Store, Work,
    block::file_name,
    holes::holes_tests::{BLOCK, PIECE, PIECES, runtime, sealed},
    world::{FILESYSTEM, SESSION, World, open_all, open_store, pieces_of},
};
use crate::pace::Pace;
use dfs_host::{
    clock::ManualClock,
    disk::{self, Crash, Disk, Fault, SimulatedDisk},
};
use dfs_proto::{
    error::BlockError,
    id::{BlockId, DiskId},
    service::GivenUp,
};
use futures::FutureExt;
use std::{sync::Arc, time::Duration};
use tokio::time::advance;

const LENGTH: u32 = PIECE * PIECES;
const GIB: u64 = 1 << 30;

fn disk_of(class: &str, bytes: u64) -> Arc<SimulatedDisk> {
    let disk = SimulatedDisk::new(1, bytes);
    disk::replace(&*disk, "class", "class.new", &[class.as_bytes()]).unwrap();
    disk
}

fn on(disks: &[Arc<SimulatedDisk>]) -> World {
    let mut world = World::new(1);
    world.store = open_all(&Vec::from_iter(disks), Duration::from_secs(1));
    world
}

fn counts(store: &Store) -> Vec<usize> {
    store
        .drives()
        .iter()
        .map(|drive| store.blocks_on(drive).len())
        .collect()
}

async fn write(world: &World, blocks: std::ops::Range<u64>, seals: bool) {
    for block in blocks.map(BlockId) {
        world.append(block, 0, &[10], false).await.unwrap();
        if seals {
            world.store.seal(block, 10).await.unwrap();
        }
    }
}

#[test]
fn a_start_opens_no_sealed_block_and_the_first_read_checks_it() {
    runtime().block_on(async {
        let world = sealed(1).await;
        let before = world
            .store
            .punch(BLOCK, 3, vec![(0, PIECE * 5)])
            .await
            .unwrap();
        // Any look at these files would find the damage.
        let disk = world.disk.crashed(Crash::Kill);
        disk.flip(&file_name(BLOCK), 9, 1).unwrap();
        let store = open_store(&disk);
        assert_eq!(store.replicas(), [before]);
        assert_eq!(
            store.drives()[0].space.held(),
            world.store.drives()[0].space.held()
        );
        assert_eq!(
            store.read(BLOCK, 0, 10, None).await,
            Err(BlockError::Gone(BLOCK))
        );
        assert_eq!(store.take_changed(9), [BLOCK]);
        assert!(
            open_store(&disk).replicas()[0].damaged,
            "it has left the list"
        );
    });
}

#[test]
fn a_block_that_the_list_lacks_is_examined_once() {
    runtime().block_on(async {
        let losses: [fn(&SimulatedDisk); 2] = [
            |disk| disk.remove("sealed").unwrap(),
            |disk| (0..2).for_each(|record| drop(disk.flip("sealed", record * 24 + 9, 1))),
        ];
        for lose in losses {
            let world = sealed(2).await;
            lose(&world.disk);
            assert_eq!(open_store(&world.disk).replicas(), world.store.replicas());
            world.disk.flip(&file_name(BLOCK), 9, 1).unwrap();
            assert_eq!(open_store(&world.disk).replicas(), world.store.replicas());
        }
    });
}

/// An earlier build changes block files, and leaves the list alone.
#[test]
fn the_file_decides_where_the_list_is_outdated() {
    runtime().block_on(async {
        let (world, other) = (sealed(3).await, World::new(4));
        other.append(BLOCK, 0, &[PIECE], true).await.unwrap();
        let shorter = other.store.seal(BLOCK, PIECE).await.unwrap();
        let mut bytes = vec![0; 2 * PIECE as usize];
        let got = other
            .disk
            .open(&file_name(BLOCK))
            .unwrap()
            .read_at(&mut bytes, 0)
            .unwrap();
        disk::replace(
            &*world.disk,
            &file_name(BLOCK),
            "blocks/new",
            &[&bytes[..got]],
        )
        .unwrap();
        let store = open_store(&world.disk);
        assert_eq!(
            store.look(BLOCK, Depth::Bytes).await.unwrap().replica,
            shorter
        );
        assert_eq!(store.take_changed(9), [BLOCK]);
        assert_eq!(
            open_store(&world.disk).drives()[0].space.held(),
            other.store.drives()[0].space.held()
        );
        world.disk.remove(&file_name(BLOCK)).unwrap();
        assert_eq!(open_store(&world.disk).replicas(), []);
    });
}

#[test]
fn the_list_stays_small_while_blocks_come_and_go() {
    runtime().block_on(async {
        let world = sealed(5).await;
        for block in 100..200 {
            write(&world, block..block + 1, true).await;
            world.store.drop_blocks(&[BlockId(block)]).await.unwrap();
        }
        assert!(world.disk.open("sealed").unwrap().len().unwrap() < 20 * 24);
        world.disk.flip(&file_name(BLOCK), 9, 1).unwrap();
        assert_eq!(open_store(&world.disk).replicas(), world.store.replicas());
    });
}

#[tokio::test(start_paused = true)]
async fn a_slow_disk_joins_later_and_none_of_its_blocks_is_called_absent() {
    let (quick, slow) = (sealed(6).await, World::new(7));
    let late = BlockId(5);
    slow.append(late, 0, &[10], true).await.unwrap();
    slow.disk.hold_syncs(true);
    let drive = |(id, world): (u64, &World)| {
        Arc::new(
            Drive::new(
                DiskId(id),
                id.to_string(),
                world.disk.clone(),
                2,
                Some(crate::settings::Reserve::Bytes(0)),
            )
            .unwrap(),
        )
    };
    let (drives, clock) = (
        Vec::from([(1, &quick), (2, &slow)].map(drive)),
        Arc::new(ManualClock::new()),
    );
    let store = Store::start(drives, Some(FILESYSTEM), (clock, Pace::default()))
        .await
        .unwrap();
    while store.drives()[0].health.is_starting() {
        tokio::task::yield_now().await;
    }
    store.read(BLOCK, 0, 10, None).await.unwrap();
    let read = || store.if_known(store.read(late, 0, 10, None));
    assert!(matches!(read().await, Err(BlockError::Unavailable(_))));
    let (pieces, bytes) = pieces_of(late, 10, &[10]);
    assert!(store.accept(late, SESSION, &pieces, &bytes, false).is_err());
    slow.disk.hold_syncs(false);
    while store.is_starting() {
        tokio::task::yield_now().await;
    }
    read().await.unwrap();
}

#[test]
fn streams_spread_over_the_disks_and_the_disks_fill_together() {
    runtime().block_on(async {
        let world = on(&[10, 10, 10, 30].map(|gib| disk_of("slow", gib * GIB)));
        write(&world, 1..61, true).await;
        assert_eq!(counts(&world.store), [10, 10, 10, 30]);
        write(&world, 61..69, false).await;
        assert_eq!(counts(&world.store), [12, 12, 12, 32]);
    });
}

#[test]
fn a_class_or_a_crawling_disk_changes_the_choice_but_causes_no_lack_of_space() {
    runtime().block_on(async {
        let world = on(&[
            disk_of(" Fast\r\n", GIB),
            disk_of("slow", 9 * GIB),
            disk_of("slow", 9 * GIB),
        ]);
        let (store, drives) = (&world.store, world.store.drives());
        write(&world, 1..5, true).await;
        let copy = store.begin_copy((BLOCK, 10), SESSION, Destination::Slow);
        assert!(!copy.unwrap().0.drive.is_fast());
        drives[0].space.note_full();
        drives[1].health.set_crawling(true);
        write(&world, 5..8, true).await;
        assert_eq!(counts(store), [4, 0, 3]);
        drives[2].space.note_full();
        write(&world, 8..9, true).await;
        drives[1].space.note_full();
        drives[0].measure();
        let begin = |destination| {
            store
                .begin_copy((BLOCK, 10), SESSION, destination)
                .map(drop)
        };
        assert_eq!(begin(Destination::OnlySlow), Err(BlockError::Full));
        assert_eq!(begin(Destination::Slow), Ok(()));
    });
}

#[test]
fn a_probe_readmits_a_disk_that_has_recovered() {
    let world = on(&[disk_of("slow", GIB), disk_of("slow", GIB)]);
    let drives = world.store.drives();
    drives[0].health.set_crawling(true);
    drives[0].probe();
    assert!(
        drives[0]
            .speed
            .reading(tokio::time::Instant::now())
            .is_some()
    );
    world.store.judge_speeds();
    assert!(!drives[0].health.crawls() && drives[0].disk.open("probe").is_err());
}

#[tokio::test(start_paused = true)]
async fn viewers_wake_a_slow_disk_once_an_hour_and_find_its_hang() {
    let (disk, minute) = (disk_of("slow", GIB), Duration::from_secs(60));
    let drive = Arc::new(Drive::new(DiskId(1), String::new(), disk.clone(), 1, None).unwrap());
    let trial = |wakes| Box::pin(Arc::clone(&drive).try_write(wakes));
    let mut woken = Vec::new();
    for minutes in 1..180 {
        advance(minute).await;
        // Only a sync reaches the device. It fails, which a trial ignores.
        disk.fail_after(0, Fault::SyncError);
        trial(false).await;
        if disk.sync_folder("").is_ok() {
            woken.push(minutes);
        }
    }
    assert_eq!(woken, [60, 120]);

    advance(minute).await;
    disk.hold_syncs(true);
    assert!(trial(false).now_or_never().is_none());
    advance(minute / 3).await;
    let spinning_up = drive.health.longest_write();
    advance(minute / 3).await;
    let hanging = drive.health.longest_write();
    disk.hold_syncs(false);
    assert_eq!(
        (spinning_up, hanging),
        (Some(Duration::ZERO), Some(minute / 6))
    );

    trial(false).await;
    advance(minute * 60).await;
    disk.hold_syncs(true);
    assert!(
        [false, true]
            .iter()
            .all(|wakes| trial(*wakes).now_or_never().is_none())
    );
    advance(minute / 6).await;
    let hanging = drive.health.longest_write();
    disk.hold_syncs(false);
    assert_eq!(hanging, Some(minute / 6), "status allows for no spin-up");
}

#[test]
fn a_power_cut_at_any_step_of_a_move_loses_nothing() {
    runtime().block_on(async {
        let mut ends = [0, 0];
        for (seed, call, victim) in (0..240).map(|n| (n, n / 2 % 60, usize::from(n % 2 == 1))) {
            let mut world = sealed(seed).await;
            let disks = [world.disk.clone(), disk_of("slow", GIB)];
            world.store = on(&disks).store;
            disks[victim].fail_after(call, Fault::PowerCut);
            let (store, (pieces, bytes)) =
                (&world.store, pieces_of(BLOCK, 0, &[PIECE; PIECES as usize]));
            let _: Result<(), BlockError> = async {
                let (copy, _) =
                    store.begin_copy((BLOCK, LENGTH), SESSION, Destination::OnlySlow)?;
                store
                    .append_to_copy(&copy, SESSION, &pieces, &bytes)
                    .await?;
                store
                    .place_copy(&copy, LENGTH, GivenUp::default(), Work::Move)
                    .await
            }
            .await;
            let disks = disks.map(|disk| disk.crashed(Crash::Power));
            world.store = on(&disks).store;
            world.check_bytes(BLOCK, &world.expected[&BLOCK]).await;
            let files = disks.map(|disk| disk.list("blocks").unwrap().len());
            assert_eq!(files[0] + files[1], 1, "seed {seed}");
            ends[files[1]] += 1;
        }
        assert!(ends[0] > 10 && ends[1] > 10, "{ends:?}");
    });
}

#[tokio::test(start_paused = true)]
async fn a_start_may_take_long_but_not_hang() {
    let drive = &on(&[disk_of("slow", GIB)]).store.drives()[0];
    drive.health.set_starting(true);
    for second in 0..400 {
        if second < 300 {
            drive.health.note_start_step();
        }
        drive.threads.submit(|| {}).unwrap();
        advance(Duration::from_secs(1)).await;
        drive.watch();
        assert_eq!(drive.failed().is_some(), second >= 359, "{second}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_only_ssd_is_judged_beside_the_hard_disks_but_not_the_reverse() {
    for (classes, crawls) in [(["fast", "slow"], true), (["slow", "fast"], false)] {
        let world = on(&classes.map(|class| disk_of(class, GIB)));
        let (drives, now) = (world.store.drives(), tokio::time::Instant::now());
        drives[0].speed.begin(now);
        drives[1].speed.timed(1, || {});
        advance(Duration::from_secs(6)).await;
        world.store.judge_speeds();
        assert_eq!(drives[0].health.crawls(), crawls);
    }
}
