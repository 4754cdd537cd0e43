//! The service with which any process asks any master for the leader and the group.

use crate::members::{Member, Watching};
use dfs_proto::{
    error::FsError,
    service::{GroupStatus, Located, Locator},
};
use dfs_proto::{
    log::SignedMark,
    service::{Findings, Outlook, Question},
    wire::Accepted,
};
use dfs_trust::IdentityId;
use std::{net::SocketAddr, sync::OnceLock};
use std::{sync::Arc, time::Duration};
use tarpc::context::Context;
use tokio::time::{Instant, sleep_until};

/// A long poll is answered this long before its deadline.
const MARGIN: Duration = Duration::from_secs(1);

/// The leader sends a new mark after this time.
const MARK_DELAY: Duration = Duration::from_millis(500);

/// The service of one link.
#[derive(Clone)]
pub struct LocatorService {
    member: Arc<Member>,
    identity: Option<IdentityId>,
    /// The caller, for an alarm.
    witness: Arc<str>,
    /// Counts the caller's identity as a watcher, from its first poll until the link ends.
    watching: Arc<OnceLock<Watching>>,
}

impl LocatorService {
    /// The service for a new link.
    pub fn of(member: Arc<Member>, accepted: &Accepted) -> LocatorService {
        let machine = accepted
            .from
            .parse()
            .map_or(member.host.name.clone(), |at: SocketAddr| {
                at.ip().to_canonical().to_string()
            });
        LocatorService {
            identity: accepted.caller.principal().map(|caller| caller.id),
            witness: format!("a mount or minion on {machine}").into(),
            watching: Arc::default(),
            member,
        }
    }

    /// Waits until there is news for a caller that has `known` and `seen`.
    async fn poll(
        &self,
        context: Context,
        known: Option<Located>,
        seen: Option<SignedMark>,
        is_relayed: bool,
    ) -> (Located, Option<SignedMark>) {
        let (member, host, began) = (&self.member, &self.member.host, Instant::now());
        if let Some(identity) = self.identity {
            self.watching
                .get_or_init(|| member.watch(identity, is_relayed));
            if !is_relayed {
                member.polled.lock().insert(identity, member.now());
            }
        }
        let (mut serving, mut memberships) = (member.trust.subscribe(), host.group.memberships());
        let until = began + dfs_proto::wire::time_left(&context).saturating_sub(MARGIN);
        loop {
            let is_present = seen.is_none_or(|seen| member.covers(&seen, &self.witness))
                && host.group.may_lead();
            let membership = memberships.borrow_and_update().clone();
            let epoch = serving
                .borrow_and_update()
                .as_ref()
                .map(|trust| trust.ids.epoch())
                .filter(|_| is_present);
            let mut addresses = membership.addresses();
            // Callers take several addresses for a group.
            if addresses.len() > 1 {
                let members = membership.members.keys();
                addresses.extend(members.flat_map(|id| member.further_addresses(*id)));
            }
            let located = Located {
                filesystem: host.filesystem,
                lineage: host.group.peers.lineage(),
                index: membership.index,
                addresses,
                epoch,
            };
            let (now, mark) = (Instant::now(), epoch.and_then(|_| member.mark()));
            let is_later = mark
                .zip(seen)
                .is_some_and(|(own, seen)| own.mark > seen.mark);
            if known.as_ref() != Some(&located)
                || now >= until
                || is_later && now >= began + MARK_DELAY
            {
                return (located, mark);
            }
            tokio::select! {
                () = sleep_until(mark.map_or(until, |_| until.min(now + MARK_DELAY))) => {}
                _ = serving.changed() => {}
                _ = memberships.changed() => {}
            }
        }
    }
}

impl Locator for LocatorService {
    async fn retired_leader(self, _: Context) {}

    async fn watch(self, context: Context, question: Question) -> Outlook {
        let Question {
            known,
            seen,
            is_relayed,
            padding,
        } = question;
        let seen = seen
            .filter(|(of, _)| *of == self.member.host.filesystem)
            .map(|(_, seen)| seen);
        let (located, mark) = self.poll(context, known, seen, is_relayed).await;
        Outlook {
            located,
            mark,
            padding,
        }
    }

    async fn findings(self, _: Context) -> Findings {
        let host = &self.member.host;
        let lineage = host
            .group
            .peers
            .history
            .lock()
            .recovery
            .as_ref()
            .map(|(lineage, _)| *lineage);
        Findings {
            lineage,
            newer: Some(self.member.newest()).filter(|newest| *newest != host.name),
            is_set_back: self.member.rollback().is_some()
                || host.group.appended() == 0 && !self.member.has_leader(),
            alarms: self.member.findings(),
        }
    }

    async fn masters(self, _: Context) -> Result<GroupStatus, FsError> {
        Ok(self.member.status())
    }
}
