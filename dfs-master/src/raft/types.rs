//! The openraft type configuration, and conversions between its types and the log's.

use super::log::Stored;
use bytes::Bytes;
use dfs_meta::command::{Command, Outcome, Position};
use dfs_proto::{
    log::record::{Kind, Place, Vote as StoredVote},
    service::{MemberRecord, Membership as Roll},
};
use openraft::{
    ChangeMembers, EntryPayload, LogId, Membership, RaftTypeConfig, StoredMembership,
    impls::{BasicNode, BoxedErrorSource, InlineBatch, TokioRuntime, leader_id_adv::LeaderId},
    raft::responder::Responder,
};
use serde::{Deserialize, Serialize};
use std::{fmt, io, sync::Arc};

/// The commands of one entry.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Packet {
    /// The commands, in order.
    pub(super) commands: Arc<Vec<Command>>,
}

impl fmt::Display for Packet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} commands", self.commands.len())
    }
}

/// The outcomes of one entry's commands. They never leave the process.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Applied {
    #[serde(skip)]
    pub(super) outcomes: Vec<Outcome>,
}

/// A responder that runs its callback directly in the applier.
pub(super) struct Answer<T>(pub(super) Box<dyn FnOnce(T) + Send>);

impl<T: Send + 'static> Responder<TypeConfig, T> for Answer<T> {
    fn on_complete(self, result: T) {
        (self.0)(result);
    }
}

/// The type configuration for openraft.
#[derive(Debug, Clone, Copy, Default, Eq, PartialEq, Ord, PartialOrd)]
pub(super) struct TypeConfig;

impl RaftTypeConfig for TypeConfig {
    type D = Packet;
    type R = Applied;
    type NodeId = u32;
    type Node = BasicNode;
    type Term = u64;
    type LeaderId = LeaderId<u64, u32>;
    type Vote = Vote;
    type Membership = Members;
    type MembershipEdit = ChangeMembers<u32, BasicNode>;
    type Payload = EntryPayload<Packet, Members>;
    type Entry = Entry;
    type AsyncRuntime = TokioRuntime;
    type Responder<T>
        = Answer<T>
    where
        T: Send + 'static;
    type Batch<T>
        = InlineBatch<T>
    where
        T: Send + 'static;
    type ErrorSource = BoxedErrorSource;
}

pub(super) type EntryId = LogId<LeaderId<u64, u32>>;
pub(super) type Entry = openraft::Entry<LeaderId<u64, u32>, EntryPayload<Packet, Members>>;
pub(super) type Members = Membership<u32, BasicNode>;
pub(super) type StoredMembers = StoredMembership<LeaderId<u64, u32>, Members>;
pub(super) type Vote = openraft::impls::Vote<LeaderId<u64, u32>>;

/// Converts openraft's 0-based index to the log's 1-based index, where 0 means no entry.
pub(super) fn our_index(raft_index: u64) -> u64 {
    raft_index + 1
}

/// Converts a log entry's id to openraft's.
pub(super) fn entry_id(place: Place) -> EntryId {
    LogId {
        leader_id: LeaderId {
            term: place.term,
            node_id: place.node,
        },
        index: place.index - 1,
    }
}

pub(super) fn place(id: &EntryId) -> Place {
    Place {
        term: id.leader_id.term,
        node: id.leader_id.node_id,
        index: our_index(id.index),
    }
}

pub(super) fn raft_vote(vote: StoredVote) -> Vote {
    Vote {
        leader_id: LeaderId {
            term: vote.term,
            node_id: vote.node,
        },
        committed: vote.committed,
    }
}

pub(super) fn stored_vote(vote: &Vote) -> StoredVote {
    StoredVote {
        term: vote.leader_id.term,
        node: vote.leader_id.node_id,
        committed: vote.committed,
    }
}

/// Stores a member's record in the one text field of the released membership format.
pub(super) fn member_of(record: &MemberRecord) -> BasicNode {
    BasicNode::new(serde_json::to_string(record).expect("plain data serialises"))
}

/// Decodes the result of [`member_of`]. A master that was always alone has an empty text.
pub(super) fn record_of(member: &BasicNode) -> MemberRecord {
    serde_json::from_str(&member.addr).unwrap_or_default()
}

pub(super) fn membership_of(members: &StoredMembers) -> Roll {
    let all = members.membership().nodes();
    Roll {
        index: members.log_id().map_or(0, |id| our_index(id.index)),
        members: all.map(|(id, member)| (*id, record_of(member))).collect(),
        voters: members.membership().voter_ids().collect(),
    }
}

/// Encodes an entry for the log.
pub(super) fn stored(entry: &Entry) -> io::Result<Stored> {
    let (kind, payload) = match &entry.payload {
        EntryPayload::Blank => (Kind::Blank, Vec::new()),
        EntryPayload::Normal(packet) => (Kind::Commands, encode(&*packet.commands)?),
        EntryPayload::Membership(members) => (Kind::Membership, encode(members)?),
    };
    Ok(Stored {
        kind,
        place: place(&entry.log_id),
        payload,
    })
}

/// Decodes an entry from the log.
pub(super) fn entry(stored: &Stored) -> io::Result<Entry> {
    let payload = match stored.kind {
        Kind::Commands => EntryPayload::Normal(Packet {
            commands: Arc::new(decode(&stored.payload)?),
        }),
        Kind::Membership => EntryPayload::Membership(decode(&stored.payload)?),
        Kind::Blank | Kind::Truncate | Kind::Mark => EntryPayload::Blank,
    };
    Ok(Entry {
        log_id: entry_id(stored.place),
        payload,
    })
}

/// Raft state stored with the tables, from which the log resumes.
#[derive(Serialize, Deserialize)]
struct Mark {
    term: u64,
    node: u32,
    membership: Option<(Place, Vec<u8>)>,
}

/// The position after an entry was applied.
pub(super) fn position(at: Place, membership: Option<&(Place, Vec<u8>)>) -> io::Result<Position> {
    let mark = Mark {
        term: at.term,
        node: at.node,
        membership: membership.cloned(),
    };
    Ok(Position {
        index: at.index,
        mark: Bytes::from(encode(&mark)?),
    })
}

/// Entry and membership of a position; `None` before the first entry.
pub(super) type Known = Option<(Place, Option<(Place, Vec<u8>)>)>;

/// Decodes the result of [`position`].
pub(super) fn known(position: &Position) -> io::Result<Known> {
    if position.index == 0 {
        return Ok(None);
    }
    let mark: Mark = decode(&position.mark)?;
    let members = mark.membership.as_ref().map(|(place, _)| place);
    if members.is_some_and(|place| !place.is_possible()) {
        return Err(io::Error::other(
            "the membership in the tables has an invalid entry id",
        ));
    }
    let at = Place {
        term: mark.term,
        node: mark.node,
        index: position.index,
    };
    Ok(Some((at, mark.membership)))
}

/// Decodes a membership into openraft's type.
pub(super) fn stored_members(membership: Option<&(Place, Vec<u8>)>) -> io::Result<StoredMembers> {
    match membership {
        None => Ok(StoredMembers::default()),
        Some((at, bytes)) => Ok(StoredMembers::new(
            Some(entry_id(*at)),
            decode::<Members>(bytes)?,
        )),
    }
}

pub(super) fn encode<T: Serialize + ?Sized>(value: &T) -> io::Result<Vec<u8>> {
    postcard::to_stdvec(value).map_err(io::Error::other)
}

pub(super) fn decode<T: for<'a> Deserialize<'a>>(bytes: &[u8]) -> io::Result<T> {
    let whole = postcard::take_from_bytes(bytes).ok();
    let whole = whole.and_then(|(value, rest)| rest.is_empty().then_some(value));
    whole.ok_or_else(|| io::Error::other("a log entry cannot be decoded"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A membership is the only type of openraft whose own encoding reaches logs, tables and messages.
    #[test]
    fn memberships_entries_and_votes_have_their_released_bytes() {
        let joint = b"\x02\x01\x01\x02\x01\xac\x02\x03\x01\x00\x07\x01b\xac\x02\x01c";
        let at = Place {
            term: 5,
            node: 300,
            index: 9,
        };
        let record = Stored {
            kind: Kind::Membership,
            place: at,
            payload: joint.to_vec(),
        };
        let decoded = entry(&record).unwrap();
        let texts = [(1, ""), (7, "b"), (300, "c")].map(|(id, text)| (id, BasicNode::new(text)));
        let members = Members::new(
            vec![[1].into(), [1, 300].into()],
            std::collections::BTreeMap::from(texts),
        )
        .unwrap();
        assert!(matches!(&decoded.payload, EntryPayload::Membership(found) if *found == members));
        assert_eq!(
            (decoded.log_id.index, stored(&decoded).unwrap()),
            (8, record)
        );
        let mark = position(at, Some(&(at, joint.to_vec()))).unwrap().mark;
        assert_eq!(
            mark,
            [&b"\x05\xac\x02\x01\x05\xac\x02\x09\x11"[..], joint].concat()
        );
        let vote = Vote::new_committed(5, 300);
        assert_eq!(encode(&stored_vote(&vote)).unwrap(), b"\x05\xac\x02\x01");
        // Released members order votes by term, then by member, and then by commitment.
        assert!(
            [
                Vote::new_committed(5, 7),
                Vote::new(5, 300),
                vote,
                Vote::new(6, 1)
            ]
            .is_sorted()
        );
    }
}
