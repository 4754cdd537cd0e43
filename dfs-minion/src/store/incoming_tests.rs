//! Tests that incoming copies replace damaged replicas atomically.

use super::{
    Block, Depth, Destination, Work,
    block::file_name,
    holes::holes_tests::{BLOCK, PIECE, PIECES, runtime, sealed},
    world::{SESSION, World, open_all, open_store, pieces_of},
};
use dfs_host::disk::{Crash, Disk, Fault, SimulatedDisk};
use dfs_proto::{error::BlockError, service::GivenUp};
use std::{sync::Arc, time::Duration};

const LENGTH: u32 = PIECE * PIECES;
const LATER: Duration = Duration::from_secs(1);

/// The ranges that the sources have punched: the first five pieces.
fn given_up() -> GivenUp {
    GivenUp {
        count: 3,
        ranges: vec![(0, PIECE * 5)],
    }
}

/// A replica with a flipped bit in its tenth piece.
async fn damaged(seed: u64) -> World {
    let world = sealed(seed).await;
    let at = u64::from(PIECE) * 10 + 1000;
    world.disk.flip(&file_name(BLOCK), at, 1).expect("there");
    let looked = world
        .store
        .look(BLOCK, Depth::Paced(Work::Scrub))
        .await
        .expect("there");
    assert!(looked.replica.damaged);
    world
}

fn begin(world: &World) -> Result<Arc<Block>, BlockError> {
    let begun = world
        .store
        .begin_copy((BLOCK, LENGTH), SESSION, Destination::Slow);
    begun.map(|(copy, _)| copy)
}

/// Writes and installs a copy with the given holes, as a copy order does.
async fn copy(world: &World, given_up: GivenUp) -> Result<(), BlockError> {
    let store = &world.store;
    let copy = begin(world)?;
    let (pieces, bytes) = pieces_of(BLOCK, 0, &[PIECE; PIECES as usize]);
    let (first, rest) = pieces.split_at(7);
    let at = 7 * PIECE as usize;
    for (pieces, bytes) in [(first, bytes.slice(..at)), (rest, bytes.slice(at..))] {
        store.append_to_copy(&copy, SESSION, pieces, &bytes).await?;
    }
    store
        .place_copy(&copy, LENGTH, given_up, Work::Repair)
        .await
}

#[test]
fn a_copy_replaces_a_damaged_replica_once_complete() {
    runtime().block_on(async {
        let world = damaged(1).await;
        let used = world.store.drives()[0].space.held();
        let begun = begin(&world).expect("free space");
        let there = world.store.replica(BLOCK).expect("still there");
        assert!(there.damaged && there.length == LENGTH);
        world.read(BLOCK, 0, PIECE).await.expect("whole here");
        drop(begun);
        world.store.discard_copy(BLOCK).await.expect("nothing yet");
        copy(&world, GivenUp::default()).await.expect("copied");
        let there = world.store.replica(BLOCK).expect("there");
        assert!(there.sealed && !there.damaged && there.length == LENGTH);
        world.check_bytes(BLOCK, &world.expected[&BLOCK]).await;
        assert_eq!(world.store.drives()[0].space.held(), used);
        assert_eq!(world.disk.list("blocks").expect("there").len(), 1);

        copy(&world, given_up()).await.expect("copied");
        assert_eq!(world.store.replica(BLOCK).expect("there").punched, 3);
        let gone = world.store.read(BLOCK, 0, 10, None).await;
        assert_eq!(gone, Err(BlockError::Gone(BLOCK)));
        assert!(world.store.drives()[0].space.held().0 < used.0 - u64::from(PIECE * 4));
    });
}

#[test]
fn a_dropped_copy_is_never_installed() {
    runtime().block_on(async {
        let world = damaged(2).await;
        let begun = begin(&world).expect("free space");
        let (pieces, bytes) = pieces_of(BLOCK, 0, &[PIECE]);
        let store = &world.store;
        let append = || store.append_to_copy(&begun, SESSION, &pieces, &bytes);
        append().await.expect("free space");
        store.drop_blocks(&[BLOCK]).await.expect("dropped");
        assert_eq!(append().await, Err(BlockError::NotHere(BLOCK)));
        let placed = store
            .place_copy(&begun, PIECE, GivenUp::default(), Work::Repair)
            .await;
        assert_eq!(placed, Err(BlockError::NotHere(BLOCK)));
        assert_eq!(store.replica(BLOCK), None);
        assert_eq!(world.disk.list("blocks").expect("there"), [""; 0]);
        assert_eq!(store.drives()[0].space.held(), (0, 0));
    });
}

#[test]
fn a_newer_order_cancels_a_pending_drop() {
    runtime().block_on(async {
        let world = sealed(8).await;
        let store = &world.store;
        let drop_by =
            |number| store.drop_those(&[BLOCK], move |block| block.note_order((1, number)));
        let there = store.block(BLOCK).expect("there");
        assert!(there.note_order((1, 3)), "a later seal order");
        drop_by(2).await.expect("skipped");
        world.check_bytes(BLOCK, &world.expected[&BLOCK]).await;
        drop_by(4).await.expect("dropped");
        assert_eq!(store.replica(BLOCK), None);
    });
}

#[test]
fn a_copy_on_another_disk_supersedes_the_replica_on_a_failed_disk() {
    runtime().block_on(async {
        let mut world = damaged(3).await;
        let other = SimulatedDisk::new(4, 64 << 20);
        world.store = open_all(&[&world.disk, &other], LATER);
        world.store.drives()[0].fail("it was pulled out");
        assert_eq!(world.store.replica(BLOCK), None);
        copy(&world, GivenUp::default()).await.expect("copied");
        world.check_bytes(BLOCK, &world.expected[&BLOCK]).await;
        // The failed disk returns with its old replica.
        for _ in 0..2 {
            world.store = open_all(&[&world.disk, &other], LATER);
            world.check_bytes(BLOCK, &world.expected[&BLOCK]).await;
            assert_eq!(world.store.replicas().len(), 1);
            assert_eq!(world.disk.list("blocks").expect("there"), [""; 0]);
        }
    });
}

/// An open replica of 12 of the pieces.
async fn short(seed: u64) -> World {
    let world = World::new(seed);
    let lens = [PIECE; 12];
    world
        .append(BLOCK, 0, &lens, true)
        .await
        .expect("free space");
    world
}

#[test]
fn a_power_cut_during_a_copy_leaves_the_old_or_the_new_replica() {
    runtime().block_on(async {
        let (mut before, mut after) = (0, 0);
        for seed in 0..4 {
            for call in 3..27 {
                let is_short = seed % 2 == 1;
                let mut world = match is_short {
                    true => short(seed * 100 + call).await,
                    false => damaged(seed * 100 + call).await,
                };
                world.disk.fail_after(call, Fault::PowerCut);
                let copied = copy(&world, given_up()).await;
                world.disk.crash(Crash::Power);
                world.store = open_store(&world.disk);
                let there = world
                    .store
                    .look(BLOCK, Depth::Paced(Work::Scrub))
                    .await
                    .expect("there");
                let there = there.replica;
                let is_new = there.sealed && !there.damaged && there.length == LENGTH;
                assert!(copied.is_err() || is_new, "{there:?} after {call}");
                if is_new {
                    after += 1;
                    // Placeholder zeros for punched ranges are never read as data.
                    let gone = world.store.read(BLOCK, 0, 10, None).await;
                    assert_eq!(gone, Err(BlockError::Gone(BLOCK)), "after {call}");
                } else {
                    before += 1;
                    let length = if is_short { PIECE * 12 } else { LENGTH };
                    let is_old = there.length == length && there.damaged != is_short;
                    assert!(is_old && there.sealed != is_short, "{there:?} after {call}");
                }
                let names = world.disk.list("blocks").expect("there");
                let is_known = |name: &String| !name.contains("coming");
                assert!(names.iter().all(is_known), "{names:?}");
                copy(&world, given_up()).await.expect("another attempt");
            }
        }
        assert!(before > 20 && after > 20, "{before} {after}");
    });
}

#[test]
fn a_copy_uses_another_disk_if_the_original_disk_is_full() {
    runtime().block_on(async {
        let mut world = damaged(5).await;
        world.store.drives()[0].measure();
        let free = world.disk.space().expect("known").free;
        for (more, fits) in [(0, true), (1, false)] {
            let length = u32::try_from(free + more).expect("small");
            assert_eq!(world.store.drives()[0].has_room_beside(length.into()), fits);
        }
        world.store.drives()[0].space.note_full();
        let begun = begin(&world);
        assert_eq!(begun.map(|_| ()), Err(BlockError::Full));

        let other = SimulatedDisk::new(6, 64 << 20);
        world.store = open_all(&[&world.disk, &other], LATER);
        world.store.drives()[0].space.note_full();
        copy(&world, given_up()).await.expect("copied");
        let gone = world.store.read(BLOCK, 0, 10, None).await;
        assert_eq!(gone, Err(BlockError::Gone(BLOCK)));
        assert_eq!(world.disk.list("blocks").expect("there"), [""; 0]);
        assert_eq!(world.store.drives()[0].space.held(), (0, 0));
        let there = world
            .store
            .look(BLOCK, Depth::Paced(Work::Scrub))
            .await
            .expect("there");
        assert!(there.replica.sealed && !there.replica.damaged);
    });
}
