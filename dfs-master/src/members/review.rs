//! The leader's changes of the group: it admits, promotes and removes masters, and hands over.

use super::{
    plan::{self, Standing},
    state::{FORMAT_LEVEL, Member, is_wildcard},
};
use crate::{
    folder::{self, Home, MemberMark},
    leader_base::{Host, Leadership},
    raft::{ANSWERS_FOR, MemberChange, Peer, Replication, STALL, Term, disk_fault, is_stalled},
    space::SpaceState,
};
use dfs_host::threads;
use dfs_meta::command::Act;
use dfs_proto::{
    error::FsError,
    service::{MemberRecord, MemberState},
    timing::REPLACEMENT_DELAY,
};
use dfs_trust::IdentityId;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::{
    sync::MutexGuard,
    time::{Instant, sleep, timeout},
};

/// The interval between two reviews.
const INTERVAL: Duration = Duration::from_millis(250);
/// A leader with a hanging disk hands over only to disks that have been this many times faster.
const FASTER: u32 = 4;
/// A leader with a full disk hands over after this time, in which the others report theirs.
const FULL_FOR: Duration = Duration::from_millis(1500);
/// A witness leads for this long, so that the commands that wait for an election see its end.
const WITNESS_TERM: Duration = Duration::from_secs(3);

fn unavailable(error: impl std::fmt::Display) -> FsError {
    FsError::Unavailable(error.to_string())
}

pub(super) fn is_healthy(state: &MemberState) -> bool {
    disk_fault(state).is_none()
}

/// Reviews the group until the future is dropped.
pub async fn review(member: &Member, space: &SpaceState) {
    let (host, term) = (&member.host, &space.term);
    let (mut had_space, mut applied) = (member.now(), host.group.applied());
    let elected = member.now();
    loop {
        let news = host.group.peers.news.notified();
        let (now, is_full) = (member.now(), space.reserve.lock().is_full());
        member.is_full.store(is_full, Ordering::Relaxed);
        if host.group.is_replicated() {
            *member.room.lock() = space.room().ok();
        }
        had_space = if is_full { had_space } else { now };
        let successor = match now > had_space + FULL_FOR {
            true => successor(host, term),
            false => faster_successor(host, term),
        };
        if let Some(successor) = successor {
            tracing::warn!("the disk of this master is full or hangs: handing over");
            return term.resign(successor);
        }
        if now > elected + WITNESS_TERM
            && let Some(successor) = relief_of_witness(space)
        {
            tracing::info!("this master is a witness: handing over to a machine with a minion");
            return term.resign(successor);
        }
        // A revocation holds the lock while it waits for the log, whose disk may hang.
        let Ok(_changing) = timeout(INTERVAL, term.changing.lock()).await else {
            continue;
        };
        let caught_up = std::mem::replace(&mut applied, host.group.applied());
        match step(member, space, caught_up).await {
            Ok(true) => continue,
            Ok(false) => term.relax_if_alone(),
            Err(error) => tracing::info!("a change of the masters will be retried: {error}"),
        }
        drop(_changing);
        let _ = timeout(INTERVAL, news).await;
    }
}

/// Makes the next change, if there is one. A ready learner has the entry `caught_up`.
async fn step(member: &Member, leadership: &Leadership, caught_up: u64) -> Result<bool, FsError> {
    let (term, replication) = (&leadership.term, leadership.term.replication());
    let membership = &replication.membership;
    let change = match (replication.is_committed, replication.is_joint) {
        (false, _) => None,
        (true, true) => Some(MemberChange::Finish),
        (true, false) => plan::next(
            membership,
            &standings(member, &replication, caught_up, &leadership.away()),
        ),
    };
    begin_history(leadership).await?;
    let Some(change) = change else {
        return Ok(false);
    };
    if membership.members.len() == 1 {
        share(leadership).await?;
    }
    term.change(membership.index, change.clone())
        .await
        .map_err(unavailable)?;
    match change {
        MemberChange::Record(id, record) => {
            tracing::info!(
                member = id,
                record.machine,
                record.address,
                "master recorded"
            );
        }
        MemberChange::Voters(voters) => tracing::info!(?voters, "the voters have changed"),
        MemberChange::Remove(id) => tracing::info!(member = id, "a replaced master was removed"),
        MemberChange::Finish => {}
    }
    Ok(true)
}

/// Logs the first chapter of a group (M16).
async fn begin_history(leadership: &Leadership) -> Result<(), FsError> {
    let group = &leadership.host.group;
    if group.peers.history.lock().has_begun() || !group.is_replicated() {
        return Ok(());
    }
    let (after, process) = (group.applied(), group.peers.process);
    leadership.act(Act::BeginChapter { after, process }).await?;
    Ok(())
}

/// Prepares a lone master's folder for other members.
async fn share(leadership: &Leadership) -> Result<(), FsError> {
    let host = &leadership.host;
    // A restarted member knows only its checkpoint until a leader exists.
    leadership.checkpoint().await?;
    host.group.share().await.map_err(unavailable)?;
    let (disk, peers) = (Arc::clone(&host.disk), &host.group.peers);
    let home = Home {
        filesystem: host.filesystem,
        made: true,
        member: Some(MemberMark {
            id: peers.member,
            lineage: peers.lineage(),
        }),
    };
    let marking = threads::blocking(move || folder::write(&*disk, home));
    marking.await.map_err(unavailable)?.map_err(unavailable)
}

fn standings(
    member: &Member,
    replication: &Replication,
    caught_up: u64,
    away: &BTreeSet<String>,
) -> BTreeMap<u32, Standing> {
    let (peers, now) = (member.host.group.peers.all(), member.now());
    let members = &replication.membership.members;
    let is_applicant = |peer: &Peer| {
        let state = &peer.state;
        let is_revoked = state
            .record
            .identity
            .is_some_and(|id| member.is_revoked(id));
        !state.was_admitted
            && state.format_level >= FORMAT_LEVEL
            && !is_revoked
            && member.original_of(state).is_none()
    };
    let applicants = peers
        .iter()
        .filter(|(_, peer)| is_applicant(peer))
        .map(|(id, _)| id);
    // The leader itself may be the successor at an address.
    let own = members.get(&member.id()).map(|record| &*record.address);
    let is_taken = |at| own == Some(at) || peers.values().any(|other| other.answers_at(at, now));
    let standing = |id: &u32| {
        let (peer, recorded) = (
            peers.get(id),
            members.get(id).map(|record| &*record.address),
        );
        if let Some((peer, address)) =
            peer.and_then(|peer| Some((peer, peer.address(recorded, now)?)))
        {
            let record = MemberRecord {
                address: address.to_owned(),
                ..peer.state.record.clone()
            };
            let has_log = replication
                .matched
                .get(id)
                .is_some_and(|matched| *matched >= caught_up);
            // A voter must be able to lead.
            let has_authority =
                peer.state.authority.is_some() == member.secrets.authority().is_some();
            let keeps_up = has_log && behind(&member.host, replication, &peer.state).is_none();
            let is_ready = keeps_up && has_authority && is_healthy(&peer.state);
            return Standing::Answers { record, is_ready };
        }
        let answered = peer
            .and_then(|peer| peer.answered_at)
            .unwrap_or(member.host.started);
        match recorded {
            Some(at) if is_taken(at) => Standing::Superseded,
            _ if members
                .get(id)
                .is_some_and(|record| away.contains(&record.machine)) =>
            {
                Standing::Silent
            }
            _ if now >= answered + REPLACEMENT_DELAY => Standing::Lost,
            _ => Standing::Silent,
        }
    };
    let mut all: BTreeMap<_, _> = members
        .keys()
        .chain(applicants)
        .map(|id| (*id, standing(id)))
        .collect();
    let record = own_record(member, members.get(&member.id()));
    all.insert(
        member.id(),
        Standing::Answers {
            record,
            is_ready: true,
        },
    );
    all
}

/// This master's record, with an address at which the others have reached it.
fn own_record(member: &Member, recorded: Option<&MemberRecord>) -> MemberRecord {
    let (own, now) = (member.state().record, member.now());
    let recorded = recorded
        .map(|record| &record.address)
        .filter(|at| !at.is_empty());
    let mut dialed = member.dialed.lock().clone();
    dialed.retain(|_, at| now < *at + ANSWERS_FOR);
    let stated = Some(&own.address).filter(|at| !is_wildcard(at));
    let mut known = [stated, recorded].into_iter().flatten();
    let working = known
        .find(|at| dialed.contains_key(*at))
        .or(dialed.keys().next());
    let address = working.or(recorded).unwrap_or(&own.address).clone();
    MemberRecord { address, ..own }
}

/// Says why a member does not keep up (M19).
fn behind(host: &Host, replication: &Replication, state: &MemberState) -> Option<String> {
    let matched = replication.matched.get(&state.member).copied();
    host.group.peers.behind(state, matched.unwrap_or(0))
}

/// The healthy voter with the longest log, among the others that keep up.
pub fn successor(host: &Host, term: &Term) -> Option<u32> {
    let replication = term.replication();
    let candidates = host
        .group
        .peers
        .answering(Clone::clone)
        .into_iter()
        .filter(|state| {
            replication.membership.voters.contains(&state.member)
                && is_healthy(state)
                && behind(host, &replication, state).is_none()
        });
    candidates
        .map(|state| state.member)
        .max_by_key(|id| replication.matched.get(id))
}

/// The successor of a witness: the third master beside the two machines that have all minions.
fn relief_of_witness(space: &SpaceState) -> Option<u32> {
    let (host, membership) = (&space.host, space.term.replication().membership);
    let machine = |id: &u32| Some(membership.members.get(id)?.machine.clone());
    let others = (membership.voters.iter()).filter(|id| **id != host.group.peers.member);
    let others = BTreeSet::from_iter(others.filter_map(machine));
    let minions = space.reader.minions().ok().filter(|_| others.len() == 2)?;
    let storing = BTreeSet::from_iter(minions.into_iter().map(|(_, row)| row.registration.host));
    let successor = successor(host, &space.term).filter(|_| storing == others)?;
    // A slow disk would hand over again, and a machine that is away is about to stop.
    let (peers, name) = (&host.group.peers, machine(&successor)?);
    let is_fast = peers.all().get(&successor)?.slowest_sync(peers.now()) < STALL;
    (is_fast && !storing.contains(&host.name) && !space.away().contains(&name)).then_some(successor)
}

/// The successor of a leader whose disk hangs, if a majority has much faster disks (M15). Disks that
/// are as busy would need many seconds for the election, and then serve no better.
fn faster_successor(host: &Host, term: &Term) -> Option<u32> {
    let own = Some(host.group.sync_time()).filter(|own| *own >= STALL)?;
    let (replication, peers) = (term.replication(), &host.group.peers);
    let (mut faster, now) = (peers.all(), peers.now());
    faster.retain(|id, peer| {
        let may_lead = replication.membership.voters.contains(id) && peer.answers(now);
        may_lead && !is_stalled(&peer.state) && peer.slowest_sync(now) * FASTER <= own
    });
    // An election needs a sync on a majority of the disks.
    let has_majority = faster.len() >= replication.membership.majority();
    faster.retain(|_, peer| {
        has_majority && !peer.state.is_full && behind(host, &replication, &peer.state).is_none()
    });
    faster
        .into_keys()
        .max_by_key(|id| replication.matched.get(id))
}

/// Ends this leadership in favour of a voter that keeps up.
pub async fn hand_over(leadership: &Leadership, successor: u32) -> Result<(), FsError> {
    let (host, term) = (&leadership.host, &leadership.term);
    let refuse = |why: &str| Err(FsError::Invalid(why.to_owned()));
    if successor == host.group.peers.member {
        return Ok(());
    }
    if !host.group.membership().voters.contains(&successor) {
        return refuse("only a voter can lead; `dfs master list` shows the roles");
    }
    // A master that has just joined may not have answered yet, and the last state of one that has just
    // caught up is outdated.
    let until = Instant::now() + ANSWERS_FOR;
    loop {
        let states = host.group.peers.answering(Clone::clone);
        let why = match states.iter().find(|state| state.member == successor) {
            Some(state) => match behind(host, &term.replication(), state) {
                Some(why) => format!("that master {why}; try again once it has caught up"),
                None => break,
            },
            None => "that master does not answer".to_owned(),
        };
        if Instant::now() > until {
            return refuse(&why);
        }
        sleep(INTERVAL).await;
    }
    term.resign(successor);
    Ok(())
}

/// Removes a member other than the leader. Repeating the call completes an interrupted one.
pub async fn remove(leadership: &Leadership, id: u32) -> Result<(), FsError> {
    let _changing = leadership.term.changing.lock().await;
    remove_held(leadership, id).await
}

/// Removes the members with these identities. The leader admits no master until the guard is dropped:
/// a removed one that has not yet learned of its admission still applies.
pub async fn expel<'a>(
    leadership: &'a Leadership,
    identities: &[IdentityId],
) -> Result<MutexGuard<'a, ()>, FsError> {
    let changing = leadership.term.changing.lock().await;
    for (id, record) in leadership.term.replication().membership.members {
        if record.identity.is_some_and(|own| identities.contains(&own)) {
            remove_held(leadership, id).await?;
        }
    }
    Ok(changing)
}

async fn remove_held(leadership: &Leadership, id: u32) -> Result<(), FsError> {
    let (group, term) = (&leadership.host.group, &leadership.term);
    let refuse = |why: &str| Err(FsError::Invalid(why.to_owned()));
    if id == group.peers.member {
        return refuse("the leader cannot be removed: first choose another with `dfs master lead`");
    }
    loop {
        let Replication {
            mut membership,
            is_joint,
            ..
        } = term.replication();
        let change = if is_joint {
            MemberChange::Finish
        } else if membership.voters.remove(&id) {
            let votes = group
                .peers
                .answering(|state| membership.voters.contains(&state.member));
            if votes.iter().filter(|votes| **votes).count() + 1 < membership.majority() {
                return refuse("too few of the other masters answer; start or remove those first");
            }
            MemberChange::Voters(membership.voters)
        } else if membership.members.contains_key(&id) {
            MemberChange::Remove(id)
        } else {
            return Ok(());
        };
        tracing::info!(member = id, ?change, "removing a master");
        term.change(membership.index, change)
            .await
            .map_err(unavailable)?;
    }
}
