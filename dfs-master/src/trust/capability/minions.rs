//! The secrets in replies to a minion: its block keys, and capabilities for its orders.

use super::{Permit, Signer};
use crate::trust::state::TrustState;
use dfs_proto::{
    id::MinionId,
    minion::{BlockAccess, Order, Task},
    service::ControlResponse as Reply,
};
use dfs_trust::IdentityId;

/// Adds keys, revocations and capabilities to a reply for the minion with this identity.
/// `heartbeat` holds a heartbeat's sender and the version of the revocations that it enforces.
pub(crate) fn equip(
    trust: &TrustState,
    identity: IdentityId,
    heartbeat: Option<(MinionId, u64)>,
    reply: &mut Reply,
) {
    let Some(mut signer) = Signer::new(trust, identity) else {
        return;
    };
    match (reply, heartbeat) {
        (Reply::Register(Ok(registered)), _) => {
            registered.access = Some(access(trust, &signer, None))
        }
        (Reply::Heartbeat(Ok(answer)), Some((minion, enforced))) => {
            trust.confirm_revocations(minion, enforced);
            answer.access = Some(access(trust, &signer, Some(enforced)));
            sign_orders(&mut signer, minion, &mut answer.orders);
        }
        (Reply::Stripe(Ok(Some(plan))), _) => {
            for source in &mut plan.sources {
                let shard = plan.outline.stripe.shard(source.index);
                source.capability = signer.sign(Permit::Read(None), shard, &[source.minion]);
            }
        }
        (Reply::BlockSources(Ok(Some(sources))), _) => {
            let minions = Vec::from_iter(sources.minions.iter().map(|(minion, _)| *minion));
            sources.capability = signer.sign(Permit::Read(None), sources.block, &minions);
        }
        _ => {}
    }
}

fn access(trust: &TrustState, signer: &Signer<'_>, enforced: Option<u64>) -> BlockAccess {
    let (revocations, revoked) = trust.revocations();
    BlockAccess {
        keys: signer.block_keys(),
        revocations,
        revoked: (enforced != Some(revocations)).then_some(revoked),
    }
}

/// Adds capabilities to the orders that make `minion` call other minions.
fn sign_orders(signer: &mut Signer<'_>, minion: MinionId, orders: &mut [Order]) {
    for order in orders {
        let (permit, head, peers) = match &order.task {
            Task::Copy { sources, .. } => (Permit::Read(None), None, sources),
            Task::Compaction { session, chain, .. } => {
                (Permit::Write(*session), Some(minion), chain)
            }
            Task::Seal { .. } | Task::Measure | Task::Drop { .. } | Task::Punch { .. } => continue,
            // The plan of the stripe has their capabilities.
            Task::Encode(..) | Task::Verify(_) | Task::Rebuild { .. } | Task::Describe => continue,
        };
        let peers = peers.iter().map(|(peer, _)| *peer);
        let minions: Vec<MinionId> = head.into_iter().chain(peers).collect();
        order.capability = signer.sign(permit, order.block, &minions);
    }
}
