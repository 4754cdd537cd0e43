//! Tests that a standby minion stops an outdated master, and only with a receipt (T11).

use super::fake::FakeMinion;
use crate::trust::world::{World, soon, until};
use dfs_proto::{
    error::FsError,
    log::{Kept, LogEnd, LogReceipt, StandbyReply, record::Spot},
    service::AdminClient,
};
use dfs_trust::{Authority, Role};
use std::fs;

/// Polls as a standby minion until the master sends a receipt.
async fn first_receipt(liar: &FakeMinion) -> LogReceipt {
    let mut genuine = None;
    until("the log arrives", async || {
        liar.heartbeat(|_| ()).await.unwrap();
        if let Ok(StandbyReply::Log { receipt, .. }) = liar.keep(None, None).await {
            genuine = receipt;
        }
        genuine.is_some()
    })
    .await;
    genuine.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_claim_without_a_matching_receipt_does_not_stop_the_master() {
    let world = World::secured(0).await;
    let liar = FakeMinion::start(&world).await;
    let genuine = first_receipt(&liar).await;
    let LogEnd {
        epoch,
        end,
        chain,
        index,
    } = genuine.reached;
    let truth = Kept {
        epoch,
        end,
        chain,
        index,
        ..Kept::default()
    };
    let far = Spot {
        segment: u32::MAX,
        offset: u32::MAX,
    };
    let lies = [
        Kept {
            epoch: epoch + 1,
            ..truth
        },
        Kept {
            chain: !chain,
            ..truth
        },
        Kept { end: far, ..truth },
        Kept {
            end: Spot::default(),
            index: u64::MAX,
            ..truth
        },
    ];
    let other = Authority::generate(world.filesystem.0);
    for lie in lies {
        let reached = lie.log_end();
        let altered = LogReceipt { reached, ..genuine };
        let forged = LogReceipt {
            reached,
            proof: other.receipt(&reached.encode()),
        };
        for receipt in [None, Some(genuine), Some(altered), Some(forged)] {
            world.member(Role::Client).await;
            let reply = liar.keep(Some(lie), receipt).await;
            assert!(
                matches!(reply, Err(FsError::Denied(_))),
                "{lie:?}: {reply:?}"
            );
        }
    }
    let huge = Kept {
        snapshot_bytes: u64::MAX,
        log_bytes: u64::MAX,
        ..truth
    };
    liar.keep(Some(huge), None).await.unwrap();
    let admin: AdminClient = world.local().await;
    let status = admin.fleet(soon()).await.unwrap().unwrap();
    assert!(
        status
            .notes
            .iter()
            .any(|alarm| alarm.what.contains("refused")),
        "{status:?}"
    );
    assert!(world.leader().standby.outdated.borrow().is_none());
}

/// Returns the master to its folder of `starts` starts ago, and returns the reason of its stop. The
/// minion restarts too, so the receipt comes from its disk.
async fn go_back(starts: usize) -> String {
    let mut world = World::secured(1).await;
    world.stop_master().await;
    let old = world.copy(&world.data);
    world.start_master().await;
    for _ in 1..starts {
        world.restart_master().await;
    }
    world.member(Role::Client).await;
    let minion = world.minions.remove(0);
    let (member, data) = (minion.member.clone(), minion.data.clone());
    let applied = world.leader().reader.applied();
    until("the minion has a receipt", async || {
        let stored = fs::read(data.join("keepsake/receipt")).unwrap_or_default();
        LogReceipt::decode(&stored).is_some_and(|receipt| receipt.reached.index >= applied)
    })
    .await;
    minion.stop().await;
    world.stop_master().await;
    world.data = old;
    world.start_master().await;
    let _minion = world.start_minion(member, data).await;
    world.master_failure().await.to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_receipt_stops_a_master_that_was_set_back_or_replaced() {
    let (same_epoch, earlier_epoch) = tokio::join!(go_back(1), go_back(2));
    assert!(same_epoch.contains("set back"), "{same_epoch}");
    assert!(earlier_epoch.contains("replaced"), "{earlier_epoch}");
}
