//! Computes how many file bytes the minions can store. A shared file system counts once, and each replica
//! needs its own minion.
//!
//! The last 64 MiB of each file system are headroom. It absorbs block headers and late heartbeats,
//! and lets programs replace data on a full cluster, since every overwrite takes new space first.

use crate::minions::{Member, Roster};
use dfs_proto::{
    block::Copies,
    minion::{DiskState, Liveness},
};
use std::collections::BTreeMap;

/// Free bytes that a disk needs for a new block when too few disks have space for a whole one.
pub const LAST_BLOCK_BYTES: u64 = 8 << 20;

/// The kind of a write, which decides how much of the headroom it may use.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Tier {
    /// Adds data.
    Growth,
    /// Overwrites stored bytes, or takes the place of a file that the session just deleted.
    Overwrite,
    /// Refills a truncated file. The old content is gone, so this tier runs out last.
    Refill,
}

impl Tier {
    /// Bytes of each file system that writes of this tier leave free.
    fn headroom(self) -> u64 {
        match self {
            Tier::Growth => 64 << 20,
            Tier::Overwrite => 40 << 20,
            Tier::Refill => 16 << 20,
        }
    }
}

/// The bytes that a minion's block files may reach before new data is refused.
pub fn usable(member: &Member) -> u64 {
    let headroom = Tier::Growth.headroom() * member.working_disks() as u64;
    member.room().saturating_sub(headroom)
}

/// Total and free file bytes with this many copies.
pub fn total_and_free(roster: &Roster, copies: u32) -> (u64, u64) {
    let members = staying(roster);
    let free = shares(&members, Tier::Growth);
    let total = members.iter().zip(&free);
    let total = total.map(|(member, free)| free.saturating_add(member.room() - member.free()));
    let total: Vec<u64> = total.collect();
    (logical_bytes(&total, copies), logical_bytes(&free, copies))
}

/// Total and free file bytes for `df`. As in [`writable`], full minions cost copies before space.
pub fn shown_space(roster: &Roster, copies: Copies) -> (u64, u64) {
    let mut most = total_and_free(roster, copies.wanted);
    for fewer in copies.least..copies.wanted {
        let scaled = |bytes| bytes / u64::from(copies.wanted) * u64::from(fewer);
        let (total, free) = total_and_free(roster, fewer);
        most = (most.0.max(scaled(total)), most.1.max(scaled(free)));
    }
    // After the loss of a minion's last disk, the same files take fewer copies.
    let members = staying(roster).into_iter();
    let storing = members
        .map(|member| u32::from(member.working_disks() > 0))
        .sum();
    if (copies.least..copies.wanted).contains(&storing) {
        let (total, free) = total_and_free(roster, storing);
        most.0 = most.0.max(most.1 + total.saturating_sub(free));
    }
    most
}

/// File bytes that writes of a tier may take, with fewer copies where some minions are full.
/// Unlimited while there are too few minions: placement then makes writers wait for them.
pub fn writable(roster: &Roster, copies: Copies, tier: Tier) -> u64 {
    let least = copies.least.max(1) as usize;
    let mut members = staying(roster);
    if members.len() < least {
        return u64::MAX;
    }
    let lives = |member: &&Member| member.liveness != Liveness::Dead;
    if members.iter().copied().filter(lives).count() >= least {
        members.retain(lives);
    }
    let free = shares(&members, tier);
    // Blocks get all wanted copies while space lasts, so fewer copies do not stretch the space.
    let with = |n| logical_bytes(&free, n) / u64::from(copies.wanted.max(1)) * u64::from(n);
    (copies.least..=copies.wanted).map(with).max().unwrap_or(0)
}

fn staying(roster: &Roster) -> Vec<&Member> {
    let members = roster.iter().map(|(_, member)| member);
    members.filter(|member| !member.drains).collect()
}

/// Free bytes of each minion. Data folders on one file system share its free space evenly.
fn shares(members: &[&Member], tier: Tier) -> Vec<u64> {
    let volume = |member: &Member, disk: &DiskState| match member.heartbeats {
        0 if member.liveness != Liveness::Alive => likely_volume(members, member, disk),
        _ => member.volumes.get(&disk.disk).copied(),
    };
    let mut folders: BTreeMap<u64, u64> = BTreeMap::new();
    for member in members {
        for volume in disks(member).filter_map(|disk| volume(member, disk)) {
            *folders.entry(volume).or_default() += 1;
        }
    }
    let sum = |member: &&Member| {
        let share = |disk: &DiskState| {
            let sharers = volume(member, disk).map_or(1, |volume| folders[&volume]);
            disk.bytes_free.saturating_sub(tier.headroom()) / sharers
        };
        disks(member).map(share).fold(0, u64::saturating_add)
    };
    members.iter().map(sum).collect()
}

/// Only heartbeats name file systems, and a minion that was lost before this leader began has sent none.
/// Its disk is taken for that of another minion on its host, if both have the same size.
fn likely_volume(members: &[&Member], lost: &Member, disk: &DiskState) -> Option<u64> {
    let is_beside = |other: &&&Member| other.registration.host == lost.registration.host;
    members.iter().filter(is_beside).find_map(|other| {
        let twin = disks(other).find(|twin| twin.bytes_total == disk.bytes_total)?;
        other.volumes.get(&twin.disk).copied()
    })
}

fn disks(member: &Member) -> impl Iterator<Item = &DiskState> {
    member.disks.iter().filter(|disk| disk.failed.is_none())
}

/// Returns the bytes that can be stored `copies` times on distinct minions with `rooms` bytes free.
/// This is the largest `b` with `sum(min(room, b)) >= copies * b`.
fn logical_bytes(rooms: &[u64], copies: u32) -> u64 {
    let copies = u64::from(copies.max(1));
    let mut rooms = rooms.to_vec();
    rooms.sort_unstable_by(|a, b| b.cmp(a));
    // Each count of minions with at least b bytes free yields an upper bound on b.
    let mut rest: u128 = rooms.iter().map(|room| u128::from(*room)).sum();
    let mut best = 0;
    for (above, room) in (0..copies).zip(rooms.iter().chain(std::iter::repeat(&0))) {
        // The `above` largest minions contribute b each, and the rest all their space.
        let share = rest / u128::from(copies - above);
        let b = u64::try_from(share).unwrap_or(u64::MAX);
        best = if above == 0 { b } else { best.min(b) };
        rest -= u128::from(*room);
    }
    best
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn oracle(rooms: &[u64], copies: u32) -> u64 {
        let fits = |b: u64| rooms.iter().map(|r| *r.min(&b)).sum::<u64>() >= u64::from(copies) * b;
        (0..=rooms.iter().sum::<u64>())
            .rev()
            .find(|b| fits(*b))
            .expect("0 fits")
    }

    proptest! {
        #[test]
        fn logical_bytes_matches_its_definition(rooms in prop::collection::vec(0u64..40, 0..6), copies in 1u32..5) {
            prop_assert_eq!(logical_bytes(&rooms, copies), oracle(&rooms, copies));
        }
    }
}
