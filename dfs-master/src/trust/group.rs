//! The steps of a renewal of the authority that concern the other masters (M13).

use super::{secrets::TRANSFER_TIMEOUT, state::TrustState};
use dfs_meta::{
    identity::TrustChange,
    tables::{rows::RenewalRow, txn::Rows},
};
use dfs_proto::{error::FsError, service::Actor, wire::within};
use dfs_trust::{Authority, Generation, IdentityId, KeyHash};
use futures::future::join_all;
use std::collections::{BTreeMap, BTreeSet};

/// The identities of the other members, and of the spares that answer.
pub(super) fn other_masters(trust: &TrustState) -> BTreeSet<IdentityId> {
    let group = &trust.host.group;
    let members = group
        .membership()
        .members
        .into_values()
        .map(|record| record.identity);
    let all = members.chain(group.peers.answering(|state| state.record.identity));
    let own = trust.secrets.keyring.principal().map(|own| own.id);
    all.flatten()
        .filter(|identity| Some(*identity) != own)
        .collect()
}

/// The CA of each master that answers.
pub(super) fn reported(trust: &TrustState) -> BTreeMap<IdentityId, Option<Generation>> {
    let peers = &trust.host.group.peers;
    let reports = peers.answering(|state| Some((state.record.identity?, state.authority)));
    reports.into_iter().flatten().collect()
}

fn require_majority(trust: &TrustState, others: Vec<u32>) -> Result<(), FsError> {
    let membership = trust.host.group.membership();
    let voters = others.iter().filter(|id| membership.voters.contains(id));
    match voters.count() + 1 >= membership.majority() {
        true => Ok(()),
        false => Err(FsError::Unavailable(
            "too few masters have the new authority; see `dfs status`, and repeat the command"
                .to_owned(),
        )),
    }
}

/// Stores the next authority on a majority of the masters, and on no revoked one (T9).
pub(super) async fn offer(trust: &TrustState, next: &Authority) -> Result<(), FsError> {
    trust.secrets.store_offer(next)?;
    let (peers, membership) = (&trust.host.group.peers, trust.host.group.membership());
    let others = membership
        .members
        .iter()
        .filter(|(id, _)| **id != peers.member)
        .filter(|(_, record)| record.identity.is_none_or(|id| trust.is_valid(id)));
    let offers = others.map(|(id, record)| async move {
        let link = peers
            .link(&peers.address(*id, &record.address))
            .await
            .ok()?;
        let stored = link
            .offer_authority(within(TRANSFER_TIMEOUT), next.export())
            .await;
        stored.ok()?.ok().map(|()| *id)
    });
    require_majority(
        trust,
        join_all(offers).await.into_iter().flatten().collect(),
    )
}

/// Fails unless a majority uses this authority. The others cannot connect once the previous CA ends.
pub(super) fn require_switched(trust: &TrustState, authority: &Authority) -> Result<(), FsError> {
    let (peers, wanted) = (&trust.host.group.peers, Some(authority.generation()));
    let switched = peers.answering(|state| (state.authority == wanted).then_some(state.member));
    require_majority(trust, switched.into_iter().flatten().collect())
}

/// Logs that the CA must be replaced, so that a later leader completes the renewal.
pub(crate) async fn distrust(trust: &TrustState, actor: Actor) -> Result<(), FsError> {
    let key = trust.require_authority()?.key_hash();
    trust.change_trust(actor, TrustChange::Distrust(key)).await
}

/// The CA of [`distrust`], until it has ended.
pub(super) fn distrusted(trust: &TrustState) -> Result<Option<KeyHash>, FsError> {
    let row = trust.reader.view_tables().row::<RenewalRow>(())?;
    Ok(row.and_then(|row| row.distrusted))
}
