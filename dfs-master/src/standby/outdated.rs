//! Detects a master that was replaced, rolled back or rebuilt from an old source, and stops it.
//!
//! The evidence is a standby copy with entries that this log lacks. A minion presents its copy when it polls.
//! The master also asks, at its start and while a minion is silent, because the minions of a replaced master
//! poll another address.
//!
//! A minion could lie about its copy, so a secured master adds a *receipt* to each reply: an HMAC of its epoch and
//! its log's synced end. The master stops only if the minion's receipt shows it to be outdated (T11).

use super::state::StandbyState;
use crate::{folder::Outdated, raft::Kinship};
use dfs_proto::{
    change::Change,
    error::FsError,
    id::{FilesystemId, MinionId},
    log::{Kept, LogEnd, LogReceipt, StandbyFile},
    minion::{Liveness, Registration},
    service::MinionClient,
    wire::{Address, Client, DialError, Greeting, Keyring, ServiceKind, dial_as, within},
};
use dfs_trust::{Authority, IdentityId, Principal, Role};
use futures::future::join_all;
use std::{
    net::SocketAddr,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

/// Time for a minion to describe its copy. An unreachable minion delays a start by this much.
const PATIENCE: Duration = Duration::from_secs(1);
/// Interval between inquiries of silent minions.
const INQUIRY_INTERVAL: Duration = Duration::from_secs(2);

/// The evidence with which a standby minion can stop this master.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Proof {
    /// The claim suffices: the caller is local, or the file system is open.
    Claim,
    /// A receipt must confirm the claim (T11).
    Receipt,
}

/// Stops this master if a minion's copy proves it outdated. An unproven claim is refused, unless
/// the copy is one that the master preserves anyway.
pub(super) fn check(
    standby: &StandbyState,
    minion: MinionId,
    have: &Kept,
    (proof, receipt): (Proof, Option<LogReceipt>),
) -> Result<(), FsError> {
    let Some(claimed) = claim_of(standby, have)? else {
        return Ok(());
    };
    let how = match proof {
        Proof::Claim => Some(claimed),
        Proof::Receipt => proven(standby, receipt)?,
    };
    match how {
        Some(how) => Err(stop(standby, minion, how)),
        None if is_preserved(standby, have) => Ok(()),
        None => Err(unproven(minion)),
    }
}

/// Whether a copy could recover entries that the last recovery omitted. Only the administrator
/// discards such a copy (N12).
pub(super) fn is_preserved(standby: &StandbyState, have: &Kept) -> bool {
    have.snapshot > 0 && is_omitted(standby, &have.log_end())
}

fn predates_recovery(standby: &StandbyState, reached: &LogEnd) -> bool {
    let recovered = standby.recovered;
    recovered.is_some_and(|recovered| reached.epoch < recovered.epoch)
}

fn is_omitted(standby: &StandbyState, reached: &LogEnd) -> bool {
    predates_recovery(standby, reached)
        && reached.index > standby.discarded
        && !standby.positions.continues(reached.epoch, reached.index)
}

fn claim_of(standby: &StandbyState, have: &Kept) -> Result<Option<Outdated>, FsError> {
    let reached = have.log_end();
    // No recovery could have used an incomplete copy.
    match have.snapshot == 0 && predates_recovery(standby, &reached) {
        true => Ok(None),
        false => outdated_by(standby, &reached),
    }
}

/// How this master is outdated, if a log once reached this synced position.
fn outdated_by(standby: &StandbyState, reached: &LogEnd) -> Result<Option<Outdated>, FsError> {
    if reached.epoch > standby.ids.epoch() {
        return Ok(Some(Outdated::Replaced(reached.epoch)));
    }
    let is_behind = match predates_recovery(standby, reached) {
        // A master that has outgrown the copy continues: a return to the copy would lose more.
        true => is_omitted(standby, reached) && reached.index > standby.reader.applied(),
        // The copy may be of the log of another member, which was the only voter before this one.
        false
            if standby.host.group.is_shared()
                && reached.index < standby.host.group.membership().index =>
        {
            false
        }
        false => {
            let kinship = standby.host.group.kinship(reached);
            kinship.map_err(|error| FsError::Unavailable(error.to_string()))? == Kinship::Stranger
        }
    };
    Ok(is_behind.then_some(Outdated::RolledBack))
}

/// How a genuine receipt shows this master to be outdated, if it does.
fn proven(
    standby: &StandbyState,
    receipt: Option<LogReceipt>,
) -> Result<Option<Outdated>, FsError> {
    match (standby.trust.authority(), receipt) {
        (Some(authority), Some(LogReceipt { reached, proof }))
            if authority.accepts(&proof, &reached.encode()) =>
        {
            outdated_by(standby, &reached)
        }
        _ => Ok(None),
    }
}

/// The refusal leaves the minion's copy as it is, in case the claim is true.
fn unproven(minion: MinionId) -> FsError {
    FsError::Denied(format!(
        "minion {minion} claims a later log than this master's, without a receipt. If the master \
         was set back or replaced, stop it; otherwise revoke the minion"
    ))
}

/// Stops this master for good, and returns the error for the minion.
fn stop(standby: &StandbyState, minion: MinionId, how: Outdated) -> FsError {
    let why = match how {
        Outdated::Replaced(_) => "a later master has replaced this one",
        Outdated::RolledBack | Outdated::Removed => {
            tracing::error!(%minion, "a standby copy is ahead of this master's log: the log was rolled back");
            "this master has lost a part of its log"
        }
    };
    standby.outdated.send_replace(Some(how));
    FsError::Unavailable(why.to_owned())
}

/// Asks all minions whether this master is outdated, before it serves.
pub async fn inquire_at_start(standby: &StandbyState) -> Option<Outdated> {
    let all = {
        let roster = standby.minions.roster.lock();
        let all = roster.iter();
        all.map(|(minion, member)| (minion, member.registration.clone()))
            .collect()
    };
    inquire(standby, all).await;
    *standby.outdated.borrow()
}

/// Keeps asking the silent minions of other machines, which may follow a later master.
pub async fn inquire_of_silent(standby: Arc<StandbyState>) {
    let mut interval = tokio::time::interval(INQUIRY_INTERVAL);
    interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        interval.tick().await;
        let silent = {
            let roster = standby.minions.roster.lock();
            let silent = roster.iter().filter(|(_, member)| {
                member.liveness != Liveness::Alive && standby.host.is_remote(&member.registration)
            });
            silent
                .map(|(minion, member)| (minion, member.registration.clone()))
                .collect()
        };
        inquire(&standby, silent).await;
        summon_silent(&standby).await;
    }
}

async fn inquire(standby: &StandbyState, minions: Vec<(MinionId, Registration)>) {
    let authority = standby.trust.authority();
    let is_secured = standby.trust.is_secured();
    if minions.is_empty()
        || standby.host.group.has_several_voters()
        || is_secured && authority.is_none()
    {
        return;
    }
    let keyring = &keyring_of(authority.as_deref());
    let asking = minions.iter().map(|(minion, registration)| async move {
        let said = Testimony::of(registration, standby.host.filesystem, keyring, PATIENCE).await?;
        if claim_of(standby, &said.kept).ok()?.is_some() {
            let evidence = match is_secured {
                true => (Proof::Receipt, said.receipt(PATIENCE).await),
                false => (Proof::Claim, None),
            };
            return check(standby, *minion, &said.kept, evidence).ok();
        }
        // A minion that followed the previous start shows that no other master has taken over.
        if said.kept.epoch == standby.ids.epoch() - 1 && standby.host.is_remote(registration) {
            standby.confirmed.store(true, Ordering::Relaxed);
        }
        Some(())
    });
    join_all(asking).await;
}

/// Sends the silent minions the address of a lone master, which may have moved.
async fn summon_silent(standby: &StandbyState) -> Option<()> {
    let roster = standby.minions.roster.lock().clone();
    let silent: Vec<_> = roster
        .iter()
        .map(|(_, member)| member)
        .filter(|member| member.liveness != Liveness::Alive)
        .collect();
    // A restored master takes no minions until its identities are confirmed: it may be a drill.
    if silent.is_empty()
        || standby.host.group.has_several_voters()
        || standby.outdated.borrow().is_some()
        || !standby.trust.alarms().is_empty()
    {
        return None;
    }
    let keyring = keyring_of(Some(&*standby.trust.authority()?));
    let port = standby
        .trust
        .secrets
        .ports
        .lock()
        .iter()
        .find_map(|at| at.rsplit(':').next()?.parse().ok())?;
    let calls = silent.iter().map(|member| {
        summon(
            &member.registration,
            standby.host.filesystem,
            &keyring,
            (port, PATIENCE),
        )
    });
    join_all(calls).await;
    Some(())
}

impl StandbyState {
    /// Whether the cluster has minions on other machines, and none has confirmed this master since
    /// its start. They may follow a later master that this one cannot reach or verify.
    pub(crate) fn is_unconfirmed(&self) -> bool {
        if self.confirmed.load(Ordering::Relaxed) || self.host.group.has_several_voters() {
            return false;
        }
        let roster = self.minions.roster.lock();
        let members = roster.iter().map(|(_, member)| member);
        let mut remote = members
            .filter(|member| self.host.is_remote(&member.registration))
            .peekable();
        let is_confirmed = remote.peek().is_none() || remote.any(|member| member.heartbeats > 0);
        if is_confirmed {
            self.confirmed.store(true, Ordering::Relaxed);
        }
        !is_confirmed
    }

    /// Makes the client of an unconfirmed master retry a change, unless a reader needs it (N13).
    pub(crate) fn check_confirmed(&self, change: &Change) -> Result<(), FsError> {
        let is_for_reading = matches!(
            change,
            Change::Open {
                truncate: false,
                ..
            } | Change::Close { .. }
                | Change::Access { .. }
                | Change::Lock { .. }
                | Change::Locks { .. }
                | Change::Unlock { .. }
                | Change::LeaseIds
                | Change::Outbox(_)
                | Change::Reset { .. }
                | Change::ResetPart { .. }
                | Change::EndSession
        );
        match is_for_reading || !self.is_unconfirmed() {
            true => Ok(()),
            false => Err(FsError::Unavailable(
                "the master waits for a minion of another machine, and may have been replaced"
                    .to_owned(),
            )),
        }
    }
}

/// A minion's description of its standby copy.
pub struct Testimony {
    /// The minion's address.
    pub at: Address,
    /// The copy's position.
    pub kept: Kept,
    client: MinionClient,
}

/// Credentials with which minions hand out their standby copies; they are never saved.
pub fn keyring_of(authority: Option<&Authority>) -> Keyring {
    // No leader has epoch 0, so this number belongs to no identity.
    let master = Principal {
        id: IdentityId::of(0, 1),
        role: Role::Master,
    };
    let credentials = authority.map(|authority| authority.credentials(master));
    credentials.map(Keyring::of).unwrap_or_default()
}

/// Links to a minion. Returns `None` if it is silent, and fails if it runs but cannot be asked.
async fn dial(
    minion: &Registration,
    filesystem: FilesystemId,
    keyring: &Keyring,
    patience: Duration,
) -> Result<Option<(Address, MinionClient)>, DialError> {
    let Some(Ok(at)) = minion.addresses.first().map(|text| text.parse()) else {
        return Ok(None);
    };
    let greeting = Greeting {
        service: ServiceKind::Minion,
        filesystem: Some(filesystem),
    };
    match dial_as(keyring, &at, &greeting, patience).await {
        Err(error) if error.is_other_release() => Err(error),
        dialed => Ok(dialed
            .ok()
            .map(|dialed| (at, MinionClient::over(dialed.link)))),
    }
}

/// The lineage below which a minion ignores masters (M4); `None` if it does not say.
///
/// Fails for a minion of another release, which may have a newer standby copy than any that answers.
pub async fn lineage_of(
    minion: &Registration,
    filesystem: FilesystemId,
    keyring: &Keyring,
    patience: Duration,
) -> Result<Option<u64>, DialError> {
    let Some((_, client)) = dial(minion, filesystem, keyring, patience).await? else {
        return Ok(None);
    };
    Ok(client
        .lineage(within(patience))
        .await
        .ok()
        .and_then(Result::ok))
}

impl Testimony {
    /// Asks one minion. Returns `None` if it has no intact copy or is silent for `patience`.
    pub async fn of(
        minion: &Registration,
        filesystem: FilesystemId,
        keyring: &Keyring,
        patience: Duration,
    ) -> Option<Testimony> {
        let asking = async {
            let (at, client) = dial(minion, filesystem, keyring, patience).await.ok()??;
            let copy = client.standby(within(patience)).await.ok()?.ok()??;
            let is_intact = copy.filesystem == filesystem && copy.damage.is_none();
            is_intact.then_some(Testimony {
                at,
                kept: copy.kept,
                client,
            })
        };
        tokio::time::timeout(patience, asking).await.ok()?
    }

    /// Fetches the receipt that came with the copy, without verifying it.
    pub async fn receipt(&self, patience: Duration) -> Option<LogReceipt> {
        let read = self
            .client
            .read_standby(within(patience), StandbyFile::Receipt, 0);
        LogReceipt::decode(&read.await.ok()?.ok()?.0)
    }
}

/// Sends a silent minion the address from which this master reaches it, with the master's port.
async fn summon(
    minion: &Registration,
    filesystem: FilesystemId,
    keyring: &Keyring,
    (port, patience): (u16, Duration),
) -> Option<()> {
    let greeting = Greeting {
        service: ServiceKind::Minion,
        filesystem: Some(filesystem),
    };
    let link = dial_as(
        keyring,
        &minion.addresses.first()?.parse().ok()?,
        &greeting,
        patience,
    )
    .await
    .ok()?
    .link;
    let own = SocketAddr::new(link.local_ip()?.to_canonical(), port).to_string();
    MinionClient::over(link)
        .summon(within(patience), own)
        .await
        .ok()?
        .ok()
}
