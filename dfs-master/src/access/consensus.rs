//! Admits other masters to the `Consensus` service, and dispatches their calls.
//!
//! Any master of this file system's CA is admitted unless it is known as revoked: a member that was
//! off may not know its leader's identity yet.

use crate::{members::Member, raft::Staged};
use dfs_proto::{
    error::FsError,
    log::record::{Place, Vote},
    service::{AppendReply, Campaign, Consensus, Envelope, MemberState, StreamPart, VoteReply},
    wire::{Caller, REVOKED},
};
use dfs_proto::{payload::Payload, service::PeerReport};
use dfs_trust::{Authority, Generation, Role, Secret};
use std::sync::Arc;
use tarpc::context::Context;

/// Decides whether a caller may act as a master.
pub(crate) fn admit_master(member: &Member, caller: Caller) -> Result<(), String> {
    match caller {
        Caller::Local { .. } => Ok(()),
        Caller::Open if member.secrets.settings.insecure => Ok(()),
        Caller::Certified {
            principal,
            external: false,
            ..
        } if principal.role == Role::Master => match member.is_revoked(principal.id) {
            true => Err(format!("{principal} {REVOKED}")),
            false => Ok(()),
        },
        Caller::Open => Err("masters use plain TCP only with the setting `insecure`".to_owned()),
        Caller::Certified { .. } | Caller::Anonymous => {
            Err("this needs a master's identity, from `dfs invite master`".to_owned())
        }
    }
}

/// The service of one link.
#[derive(Clone)]
pub(crate) struct ConsensusService {
    pub(crate) member: Arc<Member>,
    pub(crate) caller: Caller,
    /// The caller's address.
    pub(crate) from: Arc<str>,
    pub(crate) staged: Arc<Staged>,
}

impl ConsensusService {
    /// The caller may have been revoked since its handshake.
    fn check(&self) -> Result<(), FsError> {
        admit_master(&self.member, self.caller).map_err(FsError::Denied)
    }

    fn called(
        &self,
        mut theirs: MemberState,
        peer_report: PeerReport,
        dialed: String,
    ) -> Result<(), FsError> {
        if let Caller::Certified { principal, .. } = self.caller {
            theirs.record.identity = Some(principal.id);
        }
        self.member
            .called((theirs, peer_report), &self.from, dialed)
    }

    /// Fails unless the caller is the member that this one follows.
    fn require_leader(&self) -> Result<(), FsError> {
        let group = &self.member.host.group;
        let mut members = group.latest_membership().members;
        let leader = group
            .leader()
            .and_then(|leader| members.remove(&leader)?.identity);
        match leader.is_some() && leader == self.caller.principal().map(|caller| caller.id) {
            true => self.check(),
            false => Err(FsError::Unavailable(
                "the caller is not this master's leader".to_owned(),
            )),
        }
    }
}

impl Consensus for ConsensusService {
    async fn heartbeat(
        self,
        _: Context,
        envelope: Envelope,
        previous: Option<Place>,
        commit: Option<Place>,
    ) -> Result<AppendReply, FsError> {
        self.check()?;
        self.member
            .host
            .group
            .heartbeat(envelope, previous, commit)
            .await
    }

    async fn append(
        self,
        _: Context,
        envelope: Envelope,
        previous: Option<Place>,
        commit: Option<Place>,
        entries: StreamPart,
    ) -> Result<Option<AppendReply>, FsError> {
        self.check()?;
        let group = &self.member.host.group;
        group
            .append(envelope, (previous, commit), &self.staged, entries)
            .await
    }

    async fn vote(
        self,
        _: Context,
        envelope: Envelope,
        last: Option<Place>,
        campaign: Campaign,
    ) -> Result<VoteReply, FsError> {
        self.check()?;
        self.member.host.group.vote(envelope, last, campaign).await
    }

    async fn hand_over(
        self,
        _: Context,
        envelope: Envelope,
        successor: u32,
        last: Option<Place>,
    ) -> Result<(), FsError> {
        self.check()?;
        self.member
            .host
            .group
            .take_over(envelope, successor, last)
            .await
    }

    async fn image(
        self,
        _: Context,
        envelope: Envelope,
        last: Place,
        part: StreamPart,
    ) -> Result<Vote, FsError> {
        self.check()?;
        self.member
            .host
            .group
            .receive_image(envelope, last, part)
            .await
    }

    async fn exchange(
        self,
        _: Context,
        _: Option<MemberState>,
        _: String,
    ) -> Result<MemberState, FsError> {
        self.check()?;
        *self.member.awaited_at.lock() = Some(self.member.now());
        Ok(self.member.state())
    }

    async fn confer(
        self,
        _: Context,
        theirs: MemberState,
        peer_report: PeerReport,
        dialed: String,
        _padding: Payload,
    ) -> Result<(MemberState, PeerReport), FsError> {
        self.check()?;
        self.called(theirs, peer_report, dialed)?;
        // The reply stays small, so that a failure shows the direction in which large packets are lost.
        let own = MemberState {
            digests: Default::default(),
            ..self.member.state()
        };
        Ok((own, self.member.peer_report()))
    }

    async fn further_addresses(self, _: Context) -> Result<Vec<String>, FsError> {
        self.check()?;
        Ok(self.member.further_addresses(self.member.id()))
    }

    async fn leaderless(self, _: Context) -> Result<Option<std::time::Duration>, FsError> {
        self.check()?;
        Ok(self.member.leaderless.lock().take())
    }

    async fn shortage(self, _: Context) -> Result<Option<u64>, FsError> {
        self.check()?;
        Ok(self.member.room.lock().and_then(|room| room.shortage()))
    }

    async fn room(self, _: Context) -> Result<(u64, u64), FsError> {
        self.check()?;
        let room = *self.member.room.lock();
        room.map(|room| (room.used(), room.bytes()))
            .ok_or_else(|| FsError::Unavailable("the disk is not measured yet".to_owned()))
    }

    async fn try_write(self, _: Context) -> Result<(), FsError> {
        self.check()?;
        self.member.host.group.try_write().await;
        Ok(())
    }

    async fn authority(self, _: Context, wanted: Generation) -> Result<Secret<String>, FsError> {
        let serving = self.member.trust.borrow().clone();
        match (serving, self.caller) {
            (Some(trust), Caller::Certified { .. }) => {
                self.check()?;
                // Only the leader's tables surely have every revocation, and the recorded key.
                let service = dfs_proto::wire::ServiceKind::Consensus;
                trust
                    .admit(self.caller, service, "", None)
                    .map_err(FsError::Denied)?;
                trust.term.confirm().await;
            }
            _ => self.require_leader()?,
        }
        let found = self
            .member
            .secrets
            .find(wanted)
            .map(|authority| authority.export());
        found.ok_or_else(|| FsError::Unavailable(format!("this master lacks authority {wanted}")))
    }

    async fn offer_authority(self, _: Context, authority: Secret<String>) -> Result<(), FsError> {
        self.require_leader()?;
        let authority =
            Authority::parse(&authority).map_err(|why| FsError::Invalid(why.to_string()))?;
        self.member.secrets.store_offer(&authority)
    }
}
