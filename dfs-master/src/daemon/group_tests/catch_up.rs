//! Members that fall behind, and their return.

use super::{Master, change, group, until};
use crate::{leader::Leader, members};
use bytes::Bytes;
use dfs_host::{disk::Disk, report::kind};
use dfs_proto::{
    log::record::{Place, Vote},
    payload::Payload,
    service::{Envelope, MemberState, StreamPart},
};
use std::sync::Arc;

fn leave_free(master: &Master, bytes: u64) {
    let space = master.disk.space().unwrap();
    master.disk.set_capacity(space.total - space.free + bytes);
}

async fn until_alarm(leader: &Leader, words: &str) {
    until(words, || {
        let mut alarms = leader.member.alarms(&leader.trust).into_iter();
        alarms.find(|one| one.label.kind == kind::MASTER_BEHIND && one.what.contains(words))
    })
    .await;
}

async fn until_whole(leader: &Leader) {
    until("three that keep up", || {
        (leader.member.status().keeping_up() == 3).then_some(())
    })
    .await;
}

#[tokio::test]
async fn m19_a_voter_that_is_behind_neither_counts_nor_takes_over() {
    let (masters, leader) = group("m19").await;
    let (slow, peers) = (masters[2].services().member.id(), &leader.host.group.peers);
    masters[2].disk.hold_syncs(true);
    let committed = change(&leader, 2).await;
    until_alarm(&leader, "behind; one more loss stops").await;
    assert_eq!(leader.member.status().voters(), (3, 3));
    let refused = members::hand_over(&leader, slow).await.unwrap_err();
    assert!(refused.to_string().contains("behind"), "{refused}");
    masters[2].disk.hold_syncs(false);
    until_whole(&leader).await;
    let unapplied = MemberState {
        applied: committed - 1,
        ..masters[2].services().member.state()
    };
    assert!(peers.behind(&unapplied, u64::MAX).is_some());
    members::hand_over(&leader, slow).await.unwrap();
}

#[tokio::test]
async fn a_handover_waits_for_the_first_answer_of_its_successor() {
    let (masters, leader) = group("unheard").await;
    let successor = &masters[2];
    leader.host.group.peers.miss(&successor.address);
    let handed = members::hand_over(&leader, successor.services().member.id()).await;
    assert_eq!(handed, Ok(()));
}

/// Restarts the third master, which then needs an image and has no room for it.
async fn await_an_image(masters: &mut [Master], leader: &Arc<Leader>) {
    let log = &leader.host.group;
    // Until its next report, a member's first image still retains the log for a minute.
    let joined = log.applied();
    until("the reports", || {
        let peers = log.peers.all();
        peers
            .values()
            .all(|peer| peer.state.applied >= joined)
            .then_some(())
    })
    .await;
    masters[2].cut_power().await;
    // That is too little for the log of an absent member.
    leave_free(&masters[0], 3 * u64::from(leader.host.settings.log_segment));
    let missed = change(leader, 2).await;
    leader.checkpoint().await.unwrap();
    until("the purge", || (log.purged() >= missed).then_some(())).await;
    masters[2].disk.set_capacity(0);
    masters[2].start(&[]).await;
    until_alarm(leader, "too little for an image").await;
}

/// Lets the image begin, but not end.
fn stall_the_image(receiver: &Master) {
    receiver.disk.hold_syncs(true);
    leave_free(receiver, 1 << 30);
}

#[tokio::test]
async fn m20_a_group_without_a_leader_names_the_image_that_it_awaits() {
    let (mut masters, leader) = group("awaited").await;
    await_an_image(&mut masters, &leader).await;
    masters[1].cut_power().await;
    masters[0].cut_power().await;
    masters[0].start(&[]).await;
    let (elected, third) = (&masters[0].services().member, &masters[2].services().member);
    until("its first offer", || {
        let why = elected.host.group.peers.behind(&third.state(), 0);
        why.filter(|why| why.contains("too little for an image"))
    })
    .await;
    stall_the_image(&masters[2]);
    until("the finding", || {
        let mut all = elected.findings().into_iter();
        all.find(|one| one.what.contains("of an image"))
    })
    .await;
    masters[2].disk.hold_syncs(false);
}

#[tokio::test]
async fn m20_the_log_outlasts_an_image_and_the_status_follows_it() {
    let (mut masters, leader) = group("m20").await;
    let log = &leader.host.group;
    await_an_image(&mut masters, &leader).await;
    stall_the_image(&masters[2]);
    until_alarm(&leader, "has received").await;
    let later = change(&leader, 3).await;
    leader.checkpoint().await.unwrap();
    assert!(log.purged() < later);
    masters[2].disk.hold_syncs(false);
    until_whole(&leader).await;
    until("the next purge", || (log.purged() >= later).then_some(())).await;
}

#[tokio::test]
async fn m20_an_image_continues_after_lost_replies() {
    let (masters, leader) = group("repeat").await;
    leader.checkpoint().await.unwrap();
    let (sender, receiver) = (
        &leader.host.group.peers,
        &masters[1].services().member.host.group,
    );
    let mut image = Vec::new();
    leader.reader.image().unwrap().write_to(&mut image).unwrap();
    let (image, node) = (Bytes::from(image), sender.member);
    // The terms stay ahead of the elections that they cause.
    for (term, (from, to, is_accepted)) in (1000..).step_by(1000).zip([
        (0, 50, true),
        (0, 20, true),
        (60, 70, false),
        (20, image.len(), true),
        (image.len(), image.len(), true),
        (image.len(), image.len(), true),
    ]) {
        let vote = Vote {
            term,
            node,
            committed: true,
        };
        let envelope = Envelope {
            lineage: 0,
            from: node,
            process: sender.process,
            to: receiver.peers.member,
            vote,
            acknowledged: 0,
        };
        let part = StreamPart {
            stream: u64::MAX,
            offset: from as u64,
            bytes: Payload(image.slice(from..to)),
            is_last: from == to,
        };
        let reply = receiver
            .receive_image(
                envelope,
                Place {
                    term: 1,
                    node,
                    index: 2,
                },
                part,
            )
            .await;
        assert_eq!(reply == Ok(vote), is_accepted, "{from}: {reply:?}");
    }
}

#[tokio::test]
async fn m19_a_follower_declines_entries_for_which_no_segment_fits() {
    let (masters, _leader) = group("segment").await;
    let log = &masters[2].services().member.host.group;
    leave_free(&masters[2], 900 << 10);
    assert!(log.spares_log(50, 4 << 20));
    leave_free(&masters[2], 1 << 30);
    until("the consent", || {
        (!log.spares_log(50, 4 << 20)).then_some(())
    })
    .await;
}

#[tokio::test]
async fn m19_a_trial_finds_a_disk_that_hangs_in_an_idle_group() {
    let (masters, leader) = group("trial").await;
    until_whole(&leader).await;
    masters[2].disk.hold_syncs(true);
    leader.member.try_disks(std::time::Duration::ZERO).await;
    assert!(leader.member.status().keeping_up() < 3);
}
