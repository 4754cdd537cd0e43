//! Exchanges states with the other masters, twice a second. A new master thus applies to its group,
//! and a changed address is found.

use super::{
    fate::{self, Fate},
    state::{Member, is_wildcard, socket_of},
};
use crate::raft::{ANSWERS_FOR, Contact};
use dfs_host::notify;
use dfs_proto::{
    error::FsError,
    id::FilesystemId,
    service::{ConsensusClient, MemberState},
    wire::{Client, DialError, Greeting, Keyring, ServiceKind, dial_as, within},
};
use futures::future::join_all;
use std::{collections::BTreeSet, net::SocketAddr, sync::Arc, time::Duration};
use tokio::time::sleep;

/// The interval between two exchanges with one address.
const INTERVAL: Duration = Duration::from_millis(500);
/// The pause after a refusal, which the other end logs.
const REFUSED_INTERVAL: Duration = Duration::from_secs(5);
/// The deadline of an exchange.
const TIMEOUT: Duration = Duration::from_secs(2);
/// A master outside the membership is dialed for this long after its last sign.
pub(super) const APPLICANT_TIMEOUT: Duration = Duration::from_secs(10);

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
            let saved = self.admitted.lock().clone().map(|saved| saved.masters);
            all.extend(saved.iter().flatten().map(ToString::to_string));
        }
        all
    }

    /// Exchanges states with one address. Never returns.
    pub(super) async fn keep_in_touch(self: Arc<Self>, address: String) {
        let (peers, mut last) = (&self.host.group.peers, None);
        loop {
            let reply = match peers.link(&address).await {
                Ok(link) => {
                    let exchanging =
                        link.exchange(within(TIMEOUT), Some(self.state()), address.clone());
                    exchanging
                        .await
                        .ok()
                        .map(|reply| reply.map_err(|why| why.to_string()))
                }
                Err(
                    DialError::Unreachable { .. }
                    | DialError::NoSocket { .. }
                    | DialError::TimedOut { .. }
                    | DialError::BackingOff { .. },
                ) => None,
                Err(refused) => Some(Err(refused.to_string())),
            };
            let refusal = reply
                .as_ref()
                .and_then(|reply| reply.as_ref().err().cloned());
            match reply {
                Some(Ok(theirs)) => drop(self.hear(theirs, Contact::Answer(address.clone()))),
                Some(Err(_)) | None => peers.miss(&address),
            }
            // A refusal may be transient, such as that of a restarted master which seems a clone.
            let persists =
                refusal.is_some() && refusal == last.as_ref().map(|(why, _)| String::clone(why));
            let count = if persists {
                last.map_or(0, |(_, count)| count) + 1
            } else {
                0u32
            };
            if let (Some(why), 6) = (&refusal, count) {
                tracing::warn!(address, "another master refuses this one: {why}");
            }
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
    pub fn called(&self, theirs: MemberState, from: &str, dialed: String) -> Result<(), FsError> {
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
        self.hear(theirs, Contact::Call(claimed))
    }

    fn hear(&self, theirs: MemberState, contact: Contact) -> Result<(), FsError> {
        let (group, own) = (&self.host.group, self.state());
        if theirs.process == own.process || theirs.filesystem != own.filesystem {
            return Ok(());
        }
        let admitted = self.admitted.lock().as_ref().map(|saved| saved.index);
        if let Some(fate) = fate::judge(&own, (&group.latest_membership(), admitted), &theirs) {
            self.end_with(fate);
        }
        if theirs.lineage == own.lineage
            && (theirs.member == own.member || !group.peers.note(theirs, contact))
        {
            return Err(FsError::Invalid(
                "its data folder is a copy of a running master's: stop it, and empty the copy"
                    .to_owned(),
            ));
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
