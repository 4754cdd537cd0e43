//! Exchanges states with the other masters, twice a second. A new master thus applies to its group,
//! and a changed address is found.

use super::state::{self, Fate, Member, is_wildcard, millis, socket_of};
use crate::raft::{ANSWERS_FOR, Contact};
use dfs_host::notify;
use dfs_proto::{
    error::FsError,
    id::FilesystemId,
    service::{ConsensusClient, Holder, LinkFault, MemberState, PeerReport},
    wire::{Client, DialError, Greeting, Keyring, Padding, ServiceKind, dial_as, within},
};
use futures::future::join_all;
use std::{
    collections::BTreeSet,
    net::SocketAddr,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::time::sleep;

/// The interval between two exchanges with one address.
const INTERVAL: Duration = Duration::from_millis(500);
/// The pause after a refusal, which the other end logs.
const REFUSED_INTERVAL: Duration = Duration::from_secs(5);
/// The deadline of an exchange.
const TIMEOUT: Duration = Duration::from_secs(2);
/// A master outside the membership is dialed for this long after its last sign.
pub(super) const APPLICANT_TIMEOUT: Duration = Duration::from_secs(10);

/// The reply to a clone, or to a master that has just restarted.
const CLONE_REFUSAL: &str =
    "its data folder is a copy of a running master's: stop it, and empty the copy";

/// The reply of the original itself. Its text is part of the protocol: a master that is_previous has no other form.
const ORIGINAL_REFUSAL: &str =
    "its data folder is a copy of this master's: stop it, and empty the copy";

type Report = (MemberState, PeerReport);

/// Why an exchange has failed.
enum Failed {
    Unreachable,
    /// The link was open, but no reply arrived in time.
    Unanswered,
    Refused(String),
}

impl Member {
    /// The addresses to exchange states with.
    pub(super) fn contacts(&self) -> BTreeSet<String> {
        let (group, now) = (&self.host.group, self.now());
        let mut own = group.latest_membership();
        own.members.remove(&self.id());
        let mut all = BTreeSet::from_iter(own.addresses());
        for peer in group
            .peers
            .all()
            .into_values()
            .filter(|peer| now < peer.heard + APPLICANT_TIMEOUT)
        {
            all.extend(peer.address(None, now).map(str::to_owned));
            all.extend(peer.claimed);
            all.extend(Some(peer.state.record.address).filter(|at| !is_wildcard(at)));
            let mut theirs = peer.state.membership;
            theirs.members.remove(&self.id());
            if theirs.index > own.index {
                all.extend(theirs.addresses());
            }
        }
        if !self.has_leader() && group.is_shared() {
            all.extend(self.host.settings.join.iter().cloned());
            let saved = self.admitted.lock().clone().or_else(|| self.found.clone());
            let saved = saved.map(|saved| saved.masters);
            all.extend(saved.iter().flatten().map(ToString::to_string));
        }
        all
    }

    async fn exchange(&self, address: &str, padding: &mut Padding) -> Result<Report, Failed> {
        let link = match self.host.group.peers.link(address).await {
            Ok(link) => link,
            Err(
                DialError::Unreachable { .. }
                | DialError::NoSocket { .. }
                | DialError::TimedOut { .. },
            ) => return Err(Failed::Unreachable),
            Err(error @ DialError::BackingOff { .. }) if !error.is_refusal() => {
                return Err(Failed::Unreachable);
            }
            Err(refused) => {
                self.read_notices(address).await;
                return Err(Failed::Refused(match refused {
                    DialError::BackingOff { last, .. } => last.to_string(),
                    refused => refused.to_string(),
                }));
            }
        };
        let (context, mut own, dialed) = (within(TIMEOUT), self.state(), address.to_owned());
        let padding = padding.due();
        own.digests.retain(|_, _| !padding.0.is_empty());
        let reply = link
            .confer(context, own, self.peer_report(), dialed, padding)
            .await;
        match reply {
            Ok(reply) => reply.map_err(|why| Failed::Refused(why.to_string())),
            Err(tarpc::client::RpcError::DeadlineExceeded) => Err(Failed::Unanswered),
            Err(_) => Err(Failed::Unreachable),
        }
    }

    /// Fetches a master's further addresses. Returns its process, for which they stay valid.
    async fn fetch_addresses(&self, address: &str, (id, process): (u32, u64)) -> Option<u64> {
        let link = self.host.group.peers.link(address).await.ok()?;
        let further = link.further_addresses(within(TIMEOUT)).await;
        self.further.lock().insert(id, further.ok()?.ok()?);
        Some(process)
    }

    /// Records a failed exchange, and returns the reason of a refusal.
    fn note_failure(&self, address: &str, failed: Failed) -> Option<String> {
        self.host.group.peers.miss(address);
        let mut faults = self.faults.lock();
        let since = faults.remove(address).map(|(_, since)| since);
        let fault = match failed {
            Failed::Refused(why) => return Some(why),
            // After a failure the link is new, so its handshake has just succeeded.
            Failed::Unanswered if since.is_some() => LinkFault::DropsLarge,
            Failed::Unanswered | Failed::Unreachable => LinkFault::Silent,
        };
        faults.insert(address.to_owned(), (fault, since.unwrap_or(self.now())));
        None
    }

    /// Records that this master is a clone, if its original answers at the recorded address (M8).
    fn note_refusal(&self, address: &str, why: &str) {
        let own = self
            .host
            .group
            .latest_membership()
            .members
            .remove(&self.id());
        if why.ends_with(ORIGINAL_REFUSAL) && own.is_some_and(|own| own.address == address) {
            self.host.group.peers.is_copy.store(true, Ordering::Relaxed);
        }
    }

    /// Exchanges states with one address. Never returns.
    pub(super) async fn keep_in_touch(self: Arc<Self>, address: String) {
        let (mut padding, mut last, mut synced) = (Padding::default(), None, 0);
        let mut fetched = None;
        loop {
            let appended = self.host.group.appended();
            let refusal = match self.exchange(&address, &mut padding).await {
                Ok(theirs) => {
                    self.faults.lock().remove(&address);
                    // Entries that do not arrive may need larger packets than the usual padding.
                    if std::mem::replace(&mut synced, theirs.0.synced) == synced
                        && synced < appended
                        && theirs.0.was_admitted
                    {
                        padding = Padding::default();
                    }
                    let (id, process) = (theirs.0.member, theirs.0.process);
                    let heard = self.hear(theirs, Contact::Answer(address.clone()));
                    if heard.is_ok() && fetched != Some(process) {
                        fetched = self.fetch_addresses(&address, (id, process)).await;
                    }
                    None
                }
                Err(failed) => {
                    padding = Padding::default();
                    self.note_failure(&address, failed)
                }
            };
            // A refusal may be transient, such as that of a restarted master which seems a clone.
            let persists =
                refusal.is_some() && refusal == last.as_ref().map(|(why, _)| String::clone(why));
            let count = if persists {
                last.map_or(0, |(_, count)| count) + 1
            } else {
                0u32
            };
            if let (Some(why), 6) = (&refusal, count) {
                tracing::warn!(
                    address,
                    "the exchange with another master is refused: {why}"
                );
            }
            refusal
                .iter()
                .for_each(|why| self.note_refusal(&address, why));
            last = refusal.map(|why| (why, count));
            sleep(if count >= 6 {
                REFUSED_INTERVAL
            } else {
                INTERVAL
            })
            .await;
        }
    }

    /// Records the state of a master that calls `from` an address, and has `dialed` this one.
    pub fn called(
        &self,
        (theirs, peer_report): Report,
        from: &str,
        dialed: String,
    ) -> Result<(), FsError> {
        let stated = &theirs.record.address;
        let claimed = match (socket_of(stated), socket_of(from)) {
            (Some(stated), Some(from)) if stated.ip().is_unspecified() => {
                SocketAddr::new(from.ip().to_canonical(), stated.port()).to_string()
            }
            _ => stated.clone(),
        };
        if theirs.process != self.host.group.peers.process {
            let (now, mut all) = (self.now(), self.dialed.lock());
            all.retain(|_, at| now < *at + ANSWERS_FOR);
            all.insert(dialed, now);
        }
        self.hear((theirs, peer_report), Contact::Call(claimed))
    }

    fn hear(&self, (theirs, peer_report): Report, contact: Contact) -> Result<(), FsError> {
        let (group, own) = (&self.host.group, self.state());
        if theirs.process == own.process || theirs.filesystem != own.filesystem {
            return Ok(());
        }
        let is_kept = peer_report.is_kept;
        let (peers, latest) = (&group.peers, group.latest_membership());
        if theirs.lineage == own.lineage {
            let recorded = latest
                .members
                .get(&theirs.member)
                .map(|record| &*record.address);
            if !peers.note((theirs.clone(), peer_report.clone()), contact, recorded) {
                let why = if theirs.member == own.member {
                    ORIGINAL_REFUSAL
                } else {
                    CLONE_REFUSAL
                };
                return Err(FsError::Invalid(why.to_owned()));
            }
            let PeerReport { mark, fork, .. } = peer_report;
            if let Some(mark) = mark {
                self.compare(mark, Holder::Master(theirs.record.machine.clone()));
            }
            if let Some(holder) = fork {
                peers.history.lock().note_fork(holder);
            }
            // The membership of another history says nothing about this master.
            if !peers.shares_history(theirs.member, theirs.process) && latest.members.len() > 1 {
                return Ok(());
            }
            peers.note_progress(&theirs, own.applied);
        }
        let admitted = self.admitted.lock().as_ref().map(|saved| saved.index);
        match state::judge(&own, (&latest, admitted), &theirs) {
            Some(Fate::Replaced(_))
                if is_kept
                    || self.rollback().is_some() && peers.history.lock().recovery.is_none() =>
            {
                self.end_with(Fate::Yield(
                    "the state of another master was kept",
                    theirs.membership.addresses(),
                ))
            }
            // Only the kept master says that it was kept, and its spare may answer first.
            Some(Fate::Replaced(_))
                if !theirs.membership.voters.contains(&theirs.member)
                    && own.up_ms < millis(ANSWERS_FOR) => {}
            Some(fate) => self.end_with(fate),
            None => {}
        }
        Ok(())
    }

    /// Makes the daemon stop.
    pub(super) fn end_with(&self, fate: Fate) {
        self.fate.send_if_modified(|known| {
            let is_first = known.is_none();
            known.get_or_insert(fate);
            is_first
        });
    }
}

/// Waits until a master at these addresses, or one that they name, serves as the leader.
pub async fn await_leader(
    mut addresses: BTreeSet<String>,
    filesystem: Option<FilesystemId>,
    keyring: &Keyring,
) -> MemberState {
    let greeting = &Greeting {
        service: ServiceKind::Consensus,
        filesystem,
    };
    let ask =
        async |address: String| -> Result<MemberState, Box<dyn std::error::Error + Send + Sync>> {
            let dialed = dial_as(keyring, &address.parse()?, greeting, TIMEOUT / 2).await?;
            let link = ConsensusClient::over(dialed.link);
            Ok(link.exchange(within(TIMEOUT), None, address).await??)
        };
    for round in 0u64.. {
        let mut errors = Vec::new();
        for reply in join_all(addresses.iter().cloned().map(&ask)).await {
            match reply {
                Ok(state) if state.epoch.is_some() => return state,
                Ok(state) => addresses.extend(state.membership.addresses()),
                Err(error) => errors.push(error.to_string()),
            }
        }
        // The first rounds may meet an election. Afterwards a boot must not wait for this master.
        if round % 120 == 6 {
            let errors = errors.join("; ");
            tracing::warn!("this master has no log of its own, and waits for a leader: {errors}");
            notify::ready();
        }
        sleep(INTERVAL).await;
    }
    unreachable!("the loop is infinite")
}
