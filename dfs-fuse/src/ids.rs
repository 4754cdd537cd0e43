//! The ids that `map_user` and `map_group` swap. A swap is its own inverse, so it serves both directions.
//!
//! A process serves one mount, so the map is a global.

use bytes::Bytes;
use dfs_host::procfs::status_field;
use dfs_proto::{attr::Attr, checksum::Crc32c, service::User};
use std::{collections::BTreeMap, sync::OnceLock};

// Tags of ACL entries, from linux/posix_acl.h.
const USER: u8 = 0x02;
const GROUP: u8 = 0x08;

static MAP: OnceLock<IdMap> = OnceLock::new();

/// The partner of each swapped id, by its tag.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct IdMap(BTreeMap<(u8, u32), u32>);

impl IdMap {
    /// Adds the swap of an option. Returns `None` for a malformed one, root, and an id with two partners.
    pub(crate) fn add(&mut self, option: &str) -> Option<()> {
        let (tag, pair) = match option.split_once('=')? {
            ("map_user", pair) => (USER, pair),
            ("map_group", pair) => (GROUP, pair),
            _ => return None,
        };
        let id = |text: &str| text.parse().ok().filter(|id| (1..u32::MAX).contains(id));
        let (here, there) = pair.split_once(':')?;
        let (here, there) = (id(here)?, id(there)?);
        let mut fits = |from, to| *self.0.entry((tag, from)).or_insert(to) == to;
        (fits(here, there) && fits(there, here)).then_some(())
    }

    /// A checksum of 30 bits for the journal; zero without swaps.
    pub(crate) fn digest(&self) -> u64 {
        let words = self
            .0
            .iter()
            .flat_map(|(&(tag, from), &to)| [tag.into(), from, to]);
        let bytes = Vec::from_iter(words.flat_map(u32::to_le_bytes));
        u64::from(Crc32c::of(&bytes).0 >> 2)
    }

    /// Makes this the map of the process.
    pub(crate) fn install(&self) {
        if !self.0.is_empty() {
            MAP.get_or_init(|| self.clone());
        }
    }
}

pub(crate) fn are_mapped() -> bool {
    MAP.get().is_some()
}

fn swap(tag: u8, id: u32) -> u32 {
    *MAP.get()
        .and_then(|map| map.0.get(&(tag, id)))
        .unwrap_or(&id)
}

pub(crate) fn user(id: u32) -> u32 {
    swap(USER, id)
}

pub(crate) fn group(id: u32) -> u32 {
    swap(GROUP, id)
}

pub(crate) fn swap_owner(attr: &mut Attr) {
    (attr.uid, attr.gid) = (user(attr.uid), group(attr.gid));
}

pub(crate) fn credentials(of: &User) -> User {
    User {
        uid: user(of.uid),
        gid: group(of.gid),
        groups: of.groups.iter().copied().map(group).collect(),
    }
}

/// The cluster's ids of the groups in proc_pid_status(5).
pub(crate) fn groups_in(status: &str) -> Vec<u32> {
    let listed = status_field(status, "Groups").split_whitespace();
    listed.flat_map(str::parse).map(group).collect()
}

/// Swaps the ids of an ACL, and restores the order of its entries.
pub(crate) fn acl(value: &[u8]) -> Bytes {
    let mut value = value.to_vec();
    if let Some(list) = value.get_mut(4..).filter(|_| are_mapped()) {
        let (entries, _) = list.as_chunks_mut::<8>();
        for [tag, _, _, _, id @ ..] in entries.iter_mut() {
            *id = swap(*tag, u32::from_le_bytes(*id)).to_le_bytes();
        }
        entries.sort_by_key(|&[tag, _, _, _, id @ ..]| (tag, u32::from_le_bytes(id)));
    }
    value.into()
}
