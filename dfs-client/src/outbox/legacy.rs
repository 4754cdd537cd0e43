//! Reads the unsent changes of commit a0225a8. They have no stamps, so their writer receives them.

use super::entry::{Base, Entry, Places, Unsent};
use bytes::Bytes;
use dfs_proto::{
    change::Change,
    checksum::Crc32c,
    id::{InodeId, SessionId},
    name::Name,
    session::late::{Place, Stamp, Writer},
    time::Timestamp,
};
use serde::Deserialize;
use std::collections::BTreeMap;

/// The first bytes of such a file.
pub(super) const MAGIC: &[u8] = b"dfs-unsent-1\n";

/// An inode as a change found it.
#[derive(Clone, Copy, Deserialize)]
struct Seen {
    inode: InodeId,
    version: u64,
    _truncations: u32,
    _mode: u16,
    uid: u32,
    gid: u32,
    _is_removed: bool,
}

#[derive(Deserialize)]
enum Action {
    Change(Change),
    Write(Vec<(u64, Bytes)>, bool),
}

#[derive(Deserialize)]
struct Saved {
    steps: Vec<(Action, Timestamp, Seen, Option<Seen>)>,
    places: BTreeMap<InodeId, (InodeId, Name)>,
    /// The inode and data version that stand for an original one after a partial replay.
    replayed: BTreeMap<InodeId, (Option<InodeId>, u64, bool)>,
}

/// The entry of a deferred change.
fn entry(change: Change, time: Timestamp, subject: Seen, replaced: Option<Seen>) -> Entry {
    let is_new = matches!(change, Change::Make { .. });
    let found = [subject].into_iter().filter(|_| !is_new).chain(replaced);
    let found = found.map(|seen| Stamp::of_content(seen.inode, Some(seen.version)));
    let mut entry = Entry::new(change, time, subject.inode, found.collect());
    (entry.step.writer, entry.step.is_void) = (Some(owner(subject)), true);
    entry
}

fn owner(Seen { uid, gid, .. }: Seen) -> Writer {
    Writer {
        uid,
        gid,
        reads: true,
    }
}

pub(super) fn decode(body: &[u8]) -> Option<Unsent> {
    let Saved {
        steps,
        places,
        replayed,
    } = postcard::from_bytes(body).ok()?;
    let current = |inode| {
        replayed
            .get(&inode)
            .and_then(|(now, version, _)| Some(((*now)?, *version)))
    };
    let (mut entries, mut writes) = (Vec::new(), BTreeMap::new());
    for (action, time, mut subject, replaced) in steps {
        (subject.inode, subject.version) =
            current(subject.inode).unwrap_or((subject.inode, subject.version));
        match action {
            Action::Change(change) => entries.push(entry(change, time, subject, replaced)),
            Action::Write(segments, kills) => writes
                .entry(subject.inode)
                .or_insert((subject, time, kills, Vec::new()))
                .3
                .extend(segments),
        }
    }
    for (seen, time, kills, segments) in writes.into_values() {
        let base = Base::of(Stamp::of_content(seen.inode, Some(seen.version)));
        entries.extend(
            Base {
                writer: Some(owner(seen)),
                ..base
            }
            .entries(segments, time, kills),
        );
    }
    // The same file always has the same origin, which no session has. It is thus delivered once.
    let origin = SessionId(u64::MAX - u64::from(Crc32c::of(body).0));
    for (entry, number) in entries.iter_mut().zip(1..) {
        (entry.origin, entry.step.number, entry.step.is_void) = (origin, number, true);
    }
    let places = places.into_iter().flat_map(|(inode, (parent, name))| {
        let place = Place {
            parent,
            name,
            permissions: None,
        };
        [
            (current(inode).map_or(inode, |now| now.0), place.clone()),
            (inode, place),
        ]
    });
    Some(Unsent {
        entries,
        places: Places(places.collect()),
    })
}
