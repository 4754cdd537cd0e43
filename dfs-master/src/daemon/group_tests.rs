//! The guards around openraft, each with three masters on simulated disks.

mod catch_up;

use super::{Services, Stores, start_on};
use crate::{config::Settings, leader::Leader, raft::Replication, space::is_full_alone};
use dfs_host::{
    clock::SystemClock,
    disk::{Crash, Disk, SimulatedDisk},
};
use dfs_meta::{
    apply::Storage,
    command::{Act, SnapshotChange},
    tables::txn::MemoryTables,
};
use dfs_proto::{
    error::FsError,
    log::record::{Place, Vote},
    service::{Envelope, Retention},
};
use futures::FutureExt;
use std::{sync::Arc, time::Duration};
use tokio::{
    runtime::{Builder, Runtime},
    time::{interval, timeout},
};
use tokio_util::sync::CancellationToken;

const PATIENCE: Duration = Duration::from_secs(60);

/// A master, whose runtime stands for its process.
struct Master {
    address: String,
    disk: Arc<SimulatedDisk>,
    tables: Arc<MemoryTables>,
    process: Option<(Runtime, Arc<Services>)>,
}

impl Master {
    async fn start(&mut self, join: &[String]) {
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let mut settings = Settings::local("/".into(), vec![self.address.clone()]);
        settings.join = join.to_vec();
        let stores = Stores {
            disk: self.disk.clone(),
            tables: Storage::Memory(self.tables.clone()),
        };
        let started = runtime.spawn(start_on(
            settings,
            stores,
            Arc::new(SystemClock),
            CancellationToken::new(),
        ));
        self.process = Some((runtime, started.await.unwrap().unwrap().1));
    }

    async fn cut_power(&mut self) {
        let (runtime, _) = self.process.take().unwrap();
        let after = self.disk.crashed(Crash::PowerAtWorst);
        std::mem::replace(&mut self.disk, after).hold_syncs(false);
        tokio::task::spawn_blocking(move || runtime.shutdown_timeout(PATIENCE))
            .await
            .unwrap();
    }

    fn services(&self) -> &Services {
        &self.process.as_ref().unwrap().1
    }
}

impl Drop for Master {
    fn drop(&mut self) {
        self.disk.hold_syncs(false);
        if let Some((runtime, _)) = self.process.take() {
            runtime.shutdown_background();
        }
    }
}

async fn until<T>(what: &str, mut ask: impl FnMut() -> Option<T>) -> T {
    let mut poll = interval(Duration::from_millis(5));
    let asking = async {
        loop {
            poll.tick().await;
            if let Some(answer) = ask() {
                return answer;
            }
        }
    };
    timeout(PATIENCE, asking).await.expect(what)
}

async fn leader(masters: &[Master]) -> Arc<Leader> {
    let running = || masters.iter().filter(|one| one.process.is_some());
    until("a leader", || {
        running().find_map(|one| one.services().leader())
    })
    .await
}

/// Logs a change, and returns an index that includes it.
async fn change(leader: &Leader, minutes: u32) -> u64 {
    let retain = SnapshotChange::Retain(Retention::of(minutes.try_into().unwrap(), 1, 1));
    leader.snapshots.change_snapshots(retain).await.unwrap();
    leader.host.group.applied()
}

/// Three voters with the leader first. The others have received an image, because the log was purged.
async fn group(name: &str) -> ([Master; 3], Arc<Leader>) {
    let mut masters = [1, 2, 3].map(|number| Master {
        address: format!("memory:{name}-{number}"),
        disk: SimulatedDisk::new(number, 1 << 30),
        tables: Arc::default(),
        process: None,
    });
    masters[0].start(&[]).await;
    let first = leader(&masters).await;
    change(&first, 1).await;
    first.host.group.checkpoint().await.unwrap();
    let join = [masters[0].address.clone()];
    masters[1].start(&join).await;
    masters[2].start(&join).await;
    let is_voter = |one: &Master| one.services().member.host.group.membership().voters.len() == 3;
    until("three voters", || {
        masters.iter().all(is_voter).then_some(())
    })
    .await;
    let leader = leader(&masters).await;
    // A joint membership still depends on the first master.
    let is_final = |now: &Replication| now.is_committed && !now.is_joint;
    let last = until("the final membership", || {
        Some(leader.term.replication()).filter(is_final)
    })
    .await;
    let has_it = |one: &Master| one.services().member.host.group.applied() >= last.membership.index;
    until("its arrival", || masters.iter().all(has_it).then_some(())).await;
    masters.sort_by_key(|one| one.services().member.id() != leader.member.id());
    (masters, leader)
}

/// A master that takes itself for the only voter discards its log when it meets the others.
#[tokio::test]
async fn a_restarted_founder_knows_its_group_between_two_instances() {
    let (mut masters, _) = group("founder").await;
    masters.sort_by(|one, other| one.address.cmp(&other.address));
    let founder = masters[0].services().member.host.group.clone();
    until("its sync", || {
        (founder.own_synced() >= founder.membership().index).then_some(())
    })
    .await;
    for master in &mut masters {
        master.cut_power().await;
    }
    masters[0].start(&[]).await;
    let group = &masters[0].services().member.host.group;
    group.stop().await.unwrap();
    assert_eq!(group.membership().voters.len(), 1, "the checkpoint is old");
    assert_eq!(group.latest_membership().voters.len(), 3);
}

#[tokio::test]
async fn a_leader_that_lost_its_unsynced_entries_does_not_resume_its_term() {
    let (mut masters, first) = group("g1").await;
    masters[0].disk.hold_syncs(true);
    let committed = change(&first, 2).await;
    assert!(first.host.group.own_synced() < committed);
    masters[0].cut_power().await;
    masters[0].start(&[]).await;
    let second = leader(&masters).await;
    assert_ne!(second.member.id(), first.member.id());
    assert!(second.host.group.applied() > committed);
}

#[tokio::test]
async fn g2_an_acknowledged_image_survives_a_power_cut() {
    let (mut masters, first) = group("g2").await;
    let committed = change(&first, 2).await;
    for master in &mut masters {
        master.cut_power().await;
    }
    masters[1].start(&[]).await;
    masters[2].start(&[]).await;
    assert!(change(&*leader(&masters).await, 3).await > committed);
}

#[tokio::test]
async fn g3_reads_are_confirmed_while_the_followers_wait_for_their_disks() {
    let (masters, leader) = group("g3").await;
    masters[1..]
        .iter()
        .for_each(|one| one.disk.hold_syncs(true));
    let mut changing = Box::pin(change(&leader, 2));
    assert!((&mut changing).now_or_never().is_none());
    for _ in 0..100 {
        timeout(PATIENCE, leader.term.confirm()).await.unwrap();
    }
    assert!(
        (&mut changing).now_or_never().is_none(),
        "M5: no follower has synced"
    );
    masters[1].disk.hold_syncs(false);
    changing.await;
}

#[tokio::test]
async fn g4_a_leader_without_a_majority_confirms_no_read_and_resigns() {
    let (mut masters, leader) = group("g4").await;
    masters[1].cut_power().await;
    masters[2].cut_power().await;
    let resigned = async {
        tokio::select! {
            () = leader.term.confirm() => false,
            () = leader.term.ended.cancelled() => true,
        }
    };
    assert!(timeout(PATIENCE, resigned).await.unwrap());
}

#[tokio::test]
async fn g6_a_commit_of_a_later_leader_than_the_vote_is_rejected() {
    let (masters, leader) = group("g6").await;
    let (sender, receiver) = (
        &leader.host.group.peers,
        &masters[1].services().member.host.group,
    );
    let (term, node) = (1_000, sender.member);
    let envelope = Envelope {
        lineage: sender.lineage(),
        from: sender.member,
        process: sender.process,
        to: receiver.peers.member,
        vote: Vote {
            term,
            node,
            committed: true,
        },
        acknowledged: 0,
    };
    let commit = Place {
        term: term + 1,
        node,
        index: 5,
    };
    let answer = receiver.heartbeat(envelope, None, Some(commit)).await;
    assert!(
        matches!(&answer, Err(FsError::Invalid(why)) if why.contains("vote")),
        "{answer:?}"
    );
    let stranger = Envelope { to: 0, ..envelope };
    assert!(matches!(
        receiver.heartbeat(stranger, None, None).await,
        Err(FsError::Invalid(_))
    ));
}

#[tokio::test]
async fn g8_a_member_with_a_new_address_counts_for_commits() {
    let (mut masters, _) = group("g8").await;
    masters[2].cut_power().await;
    masters[2].address = "memory:g8-moved".to_owned();
    masters[2].start(&[]).await;
    let (moved, group) = (
        &masters[2].address,
        &masters[0].services().member.host.group,
    );
    until("the new address", || {
        group.membership().addresses().contains(moved).then_some(())
    })
    .await;
    masters[1].cut_power().await;
    change(&*leader(&masters).await, 2).await;
}

#[tokio::test]
async fn g9_masters_with_full_disks_elect_a_leader() {
    let (mut masters, first) = group("g9").await;
    for master in &masters[1..] {
        let space = master.disk.space().unwrap();
        master.disk.set_capacity(space.total - space.free);
    }
    masters[0].cut_power().await;
    assert_ne!(leader(&masters).await.member.id(), first.member.id());
}

#[tokio::test]
async fn only_a_full_majority_is_a_reason_to_expire_snapshots() {
    let (masters, first) = group("squeeze").await;
    let fill = |master: &Master| {
        let space = master.disk.space().unwrap();
        master.disk.set_capacity(space.total - space.free);
    };
    let is_spared = || is_full_alone(&first.space).unwrap();
    assert!(!is_spared());
    fill(&masters[0]);
    assert!(is_spared());
    masters[1..].iter().for_each(fill);
    until("a full majority", || (!is_spared()).then_some(())).await;
}

#[tokio::test]
async fn m2_changes_apply_in_order_across_a_silence_of_the_majority() {
    let (masters, leader) = group("m2").await;
    let before = change(&leader, 2).await;
    // Each follower's only thread blocks until its sender is dropped.
    let frozen = [1, 2].map(|at| {
        let (sender, thawed) = std::sync::mpsc::sync_channel::<()>(0);
        let runtime = &masters[at].process.as_ref().unwrap().0;
        runtime.spawn(async move { thawed.recv() });
        sender
    });
    let mut pace = interval(Duration::from_millis(100));
    let mut changing = Vec::new();
    for minutes in 3..12 {
        pace.tick().await;
        let retain = SnapshotChange::Retain(Retention::of(minutes, 1, 1));
        let act = Act::Snapshots(retain);
        changing.push(leader.snapshots.proposer.submit(act).await.unwrap());
    }
    drop(frozen);
    let mut indexes = vec![before];
    for one in changing {
        // A busy machine may lengthen the silence until the leader resigns. Later changes then fail too.
        indexes.push(one.outcome().await.map_or(u64::MAX, |done| done.0));
    }
    assert!(indexes.is_sorted(), "{indexes:?}");
    assert!(indexes[9] < u64::MAX || leader.term.ended.is_cancelled());
}

#[tokio::test]
async fn a_leader_whose_disk_hangs_hands_over() {
    let (masters, first) = group("hang").await;
    masters[0].disk.hold_syncs(true);
    let committed = change(&first, 2).await;
    assert!(change(&*leader(&masters[1..]).await, 3).await > committed);
}

#[tokio::test]
async fn m15_a_leader_hands_over_only_to_much_faster_disks() {
    let (masters, first) = group("m15").await;
    masters.iter().for_each(|one| one.disk.hold_syncs(true));
    let group = &first.host.group;
    let releasing = async {
        until("slow syncs of both followers", || {
            let slow = group.peers.answering(|state| state.sync_us > 2_000_000);
            (slow == [true, true]).then_some(())
        })
        .await;
        for follower in &masters[1..] {
            follower.disk.hold_syncs(false);
        }
    };
    tokio::join!(change(&first, 2), releasing);
    let ended = timeout(PATIENCE, first.term.ended.cancelled()).await;
    ended.expect("a disk that still hangs loses the lead");
    let waited = group.sync_time();
    assert!(waited > Duration::from_secs(5), "{waited:?}");
}

#[tokio::test]
async fn a_deposed_leader_drops_its_uncommitted_entries_and_keeps_its_successors() {
    let (mut masters, first) = group("deposed").await;
    masters[1].cut_power().await;
    masters[2].cut_power().await;
    let retain = SnapshotChange::Retain(Retention::of(2, 1, 1));
    let orphan = first.snapshots.change_snapshots(retain);
    let _ = first.term.ended.run_until_cancelled(orphan).await;
    masters[0].cut_power().await;
    masters[1].start(&[]).await;
    masters[2].start(&[]).await;
    let replacing = change(&*leader(&masters).await, 3).await;
    masters[0].start(&[]).await;
    let has_it = || masters[0].services().member.host.group.applied() >= replacing;
    until("the successor's entry", || has_it().then_some(())).await;
    // Only the deposed leader and one other have the next change.
    masters[2].cut_power().await;
    let committed = change(&*leader(&masters).await, 4).await;
    masters[0].cut_power().await;
    masters[1].cut_power().await;
    masters[0].start(&[]).await;
    masters[2].start(&[]).await;
    let last = leader(&masters).await;
    assert_eq!(last.member.id(), first.member.id());
    assert!(last.host.group.applied() > committed);
}
