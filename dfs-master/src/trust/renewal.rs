//! Replaces the authority while the file system runs, also on the other masters (M13).
//!
//! 1. The master saves a new CA and secret. The previous CA still counts.
//! 2. Each identity calls `renew`, saves a certificate for its recorded key, and reports that.
//! 3. After the last report the previous CA ends, and the next `renew` removes it everywhere.
//!
//! Reports live in memory. A restarted master finds both CAs in its folder, and collects them again.

use super::{
    init,
    secrets::{TRANSFER_TIMEOUT, current},
    state::TrustState,
    tokens::Tokens,
};
use dfs_meta::{
    identity::TrustChange,
    tables::{rows::RenewalRow, txn::Rows},
};
use dfs_proto::{
    error::FsError,
    service::{Actor, IdentityState, RENEWAL_POLL, Renewal, RenewalStep, Unrenewed},
    wire::within,
};
use dfs_trust::{
    Authority, Certificates, Credentials, Generation, Holding, IdentityId, KeyHash, Principal, Role,
};
use futures::future::join_all;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::time::{sleep, timeout};

/// The longest wait for the reports of linked identities.
const REPORTS_TIMEOUT: Duration = Duration::from_secs(5);

/// Performs an administrator's step.
pub(crate) async fn advance(
    trust: &TrustState,
    actor: Actor,
    step: RenewalStep,
) -> Result<Renewal, FsError> {
    let trust = &trust;
    let _changing = trust.changing.lock().await;
    let present = trust.require_authority()?;
    let begins = match step {
        RenewalStep::Begin => !present.has_previous(),
        RenewalStep::Force => true,
        RenewalStep::Finish | RenewalStep::Query => false,
    };
    if begins {
        begin(trust, &actor, present.renewed(), step == RenewalStep::Force).await?;
    }
    let authority = trust.require_authority()?;
    if step != RenewalStep::Query {
        await_reports(trust, &authority).await;
    }
    let unrenewed = unrenewed(trust, &authority);
    let ends = unrenewed.is_empty() || matches!(step, RenewalStep::Force | RenewalStep::Finish);
    if ends && authority.has_previous() {
        finish(trust, actor, &authority, unrenewed.len()).await?;
    }
    Ok(Renewal {
        authority: authority.generation(),
        begun: begins,
        previous_counts: !ends,
        unrenewed,
    })
}

/// Records an identity's credentials, and returns whether the renewal awaits no further report.
pub(crate) fn report(
    trust: &TrustState,
    principal: Principal,
    holding: &Holding,
) -> Result<bool, FsError> {
    let authority = trust.require_authority()?;
    if !authority.has_previous() {
        return Ok(false);
    }
    is_renewable(trust, principal, holding)?;
    trust.renewed.send_modify(|reports| {
        reports.insert(principal.id, holding.signer);
    });
    Ok(unrenewed(trust, &authority).is_empty())
}

/// Returns new certificates if the caller's are outdated, now or after one wait for a change.
pub(crate) async fn renew(
    trust: &TrustState,
    principal: Principal,
    holding: &Holding,
    wait: bool,
) -> Result<Option<Certificates>, FsError> {
    let offer = || -> Result<_, FsError> {
        // The authority is read first: a master is revoked before its successor's authority exists.
        let authority = trust.require_authority()?;
        let due = is_renewable(trust, principal, holding)? && !authority.is_current(holding);
        Ok(due.then(|| authority.certify(principal, &holding.key)))
    };
    let changed = trust.secrets.keyring.changed();
    match offer()? {
        None if wait => {
            timeout(RENEWAL_POLL, changed).await.ok();
            offer()
        }
        offered => Ok(offered),
    }
}

/// Only recorded keys are certified again. The identity of an external issuer has none.
fn is_renewable(
    trust: &TrustState,
    principal: Principal,
    holding: &Holding,
) -> Result<bool, FsError> {
    let row = trust.identity(principal.id);
    let row = row.filter(|row| row.state == IdentityState::Active && row.role == principal.role);
    match row.map(|row| row.key) {
        Some(None) => Ok(false),
        Some(Some(key)) if key == holding.key.hash() => Ok(true),
        _ => Err(FsError::Invalid(format!(
            "the key is not the recorded key of {principal}"
        ))),
    }
}

/// The identities that still depend on the previous CA.
fn unrenewed(trust: &TrustState, authority: &Authority) -> Vec<Unrenewed> {
    let reports = trust.renewed.borrow().clone();
    let (mut rows, masters) = (trust.identities(), other_masters(trust));
    // An admin identity that joined with a master is certified from that master's authority by `dfs`.
    let own = trust.secrets.keyring.principal().map(|own| own.id);
    let of_masters = rows
        .iter()
        .filter(|(id, _)| masters.contains(id) || Some(*id) == own);
    let joins: Vec<_> = of_masters
        .map(|(_, row)| (row.machine.clone(), row.joined))
        .collect();
    rows.retain(|(id, row)| {
        let runs = match row.role {
            Role::Master => masters.contains(id),
            Role::Admin => !joins.contains(&(row.machine.clone(), row.joined)),
            Role::Minion | Role::Client => true,
        };
        let counts = row.state != IdentityState::Revoked && runs;
        authority.has_previous() && counts && reports.get(id) != Some(&authority.generation())
    });
    let described = rows.into_iter().map(|(id, row)| Unrenewed {
        principal: Principal { id, role: row.role },
        external: row.key.is_none(),
        machine: row.machine,
    });
    described.collect()
}

async fn await_reports(trust: &TrustState, authority: &Authority) {
    let mut reports = trust.renewed.subscribe();
    let is_linked = |one: &Unrenewed| {
        let identity = one.principal.id;
        !one.external && (trust.links(identity) > 0 || reported(trust).contains_key(&identity))
    };
    let reported = async {
        while unrenewed(trust, authority).iter().any(is_linked) {
            reports.changed().await.expect("the leader is borrowed");
        }
    };
    timeout(REPORTS_TIMEOUT, reported).await.ok();
}

/// A stolen authority lay beside a master's key, which could ask for a new certificate. In that
/// case the tokens that a thief may hold end, and so do the identities of masters that are gone.
/// A lone master also gets a new identity; the members of a group keep their keys.
async fn begin(
    trust: &TrustState,
    actor: &Actor,
    next: Authority,
    stolen: bool,
) -> Result<(), FsError> {
    let own = own_credentials(trust);
    let (own_id, others) = (own.principal().id, other_masters(trust));
    let mut gone: Vec<_> = trust.identities().iter().map(|(id, _)| *id).collect();
    gone.retain(|id| is_master(trust, *id) && trust.is_valid(*id) && !others.contains(id));
    if stolen {
        *trust.tokens.lock() = Tokens::default();
    }
    if trust.host.group.is_replicated() {
        gone.retain(|id| stolen && *id != own_id);
        if !gone.is_empty() {
            trust
                .change_trust(actor.clone(), TrustChange::Revoke(gone))
                .await?;
        }
        offer(trust, &next).await?;
        init::record_authority(trust, &next).await?;
        trust.secrets.follow(&trust.host).await?;
    } else {
        let machine = trust.identity(own_id).map(|row| row.machine);
        let credentials = match stolen {
            true => init::enrol(trust, &next, &machine.unwrap_or_default(), gone).await?,
            false => current(own, &next)?,
        };
        trust.secrets.switch(next.clone(), credentials)?;
        init::record_authority(trust, &next).await?;
    }
    let detail = format!("new authority {}", next.generation());
    trust.record(actor.clone(), "renew", detail).await
}

async fn finish(
    trust: &TrustState,
    actor: Actor,
    authority: &Authority,
    left: usize,
) -> Result<(), FsError> {
    let detail = format!("the previous authority has ended; identities left behind: {left}");
    if trust.host.group.is_shared() {
        require_switched(trust, authority)?;
        let change = TrustChange::EndPrevious(authority.key_hash(), detail);
        trust.change_trust(actor, change).await?;
        return trust.secrets.follow(&trust.host).await;
    }
    trust
        .secrets
        .switch_with_own_key(authority.without_previous())?;
    trust.record(actor, "renew", detail).await
}

/// Records the CAs that the other masters use, and ends the previous one after the last report.
pub(crate) async fn note_masters(trust: &TrustState) -> Result<(), FsError> {
    let Some(authority) = trust
        .authority()
        .filter(|authority| authority.has_previous())
    else {
        return Ok(());
    };
    let is_news = trust.renewed.send_if_modified(|reports| {
        let reported = reported(trust).into_iter();
        let reported = reported.filter_map(|(identity, ca)| Some((identity, ca?)));
        reported
            .filter(|(identity, ca)| reports.insert(*identity, *ca) != Some(*ca))
            .count()
            > 0
    });
    // A step in progress waits for these reports itself.
    if is_news && unrenewed(trust, &authority).is_empty() && trust.changing.try_lock().is_ok() {
        advance(trust, Actor::Master, RenewalStep::Query).await?;
    }
    Ok(())
}

/// Completes the renewal that an earlier leader began when it revoked a master.
pub(crate) async fn complete_forced(trust: &TrustState) -> Result<(), FsError> {
    if distrusted(trust)?.is_none() {
        return Ok(());
    }
    // The renewal waits only for linked identities.
    sleep(REPORTS_TIMEOUT).await;
    let step = match distrusted(trust)? {
        None => return Ok(()),
        Some(key) if key == trust.require_authority()?.key_hash() => RenewalStep::Force,
        Some(_) => RenewalStep::Finish,
    };
    advance(trust, Actor::Master, step).await.map(drop)
}

fn own_credentials(trust: &TrustState) -> Credentials {
    let own = trust.secrets.keyring.credentials();
    Credentials::clone(&own.expect("installed together with the authority"))
}

/// Whether the identity is a master's, and has therefore held the authority.
pub(crate) fn is_master(trust: &TrustState, identity: IdentityId) -> bool {
    let row = trust.identity(identity);
    row.is_some_and(|row| row.role == Role::Master)
}

/// The identities of the other members, and of the spares that answer.
fn other_masters(trust: &TrustState) -> BTreeSet<IdentityId> {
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
fn require_switched(trust: &TrustState, authority: &Authority) -> Result<(), FsError> {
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
fn distrusted(trust: &TrustState) -> Result<Option<KeyHash>, FsError> {
    let row = trust.reader.view_tables().row::<RenewalRow>(())?;
    Ok(row.and_then(|row| row.distrusted))
}
