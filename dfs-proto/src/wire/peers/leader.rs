//! Decides from the masters' answers which one to follow (M4). Pure.
//!
//! A process that has never seen a group dials its configured addresses. Afterwards it dials only
//! the master that announced the highest lineage and epoch. While no leader answers directly,
//! it also asks through the other masters (M18).

use super::remembered::Remembered;
use crate::{id::FilesystemId, log::SignedMark};
use crate::{service::Located, wire::transport::Address};
use std::collections::BTreeSet;
use tokio_util::sync::CancellationToken;

/// The master that serves.
struct Announced {
    lineage: u64,
    epoch: u64,
    address: Address,
    /// Whether the last poll of that address was answered with this epoch.
    answers: bool,
}

/// One process's knowledge of the masters.
pub(super) struct Knowledge {
    pub(super) configured: Vec<Address>,
    /// The latest membership, once there has been a group.
    pub(super) group: Option<Remembered>,
    leader: Option<Announced>,
    /// An address to which a lone master may have moved.
    pub(super) hint: Option<Address>,
    /// The configured addresses whose first poll has not ended.
    untried: BTreeSet<Address>,
    /// The masters whose last poll has failed.
    missed: BTreeSet<Address>,
    /// Cancelled when another leader of the group is announced.
    pub(super) superseded: CancellationToken,
}

impl Knowledge {
    pub(super) fn new(configured: Vec<Address>, group: Option<Remembered>) -> Knowledge {
        Knowledge {
            untried: configured.iter().cloned().collect(),
            configured,
            group,
            leader: None,
            hint: None,
            missed: BTreeSet::new(),
            superseded: CancellationToken::new(),
        }
    }

    /// The knowledge of a process that polls no master.
    pub(super) fn fixed(configured: Vec<Address>) -> Knowledge {
        let mut fixed = Knowledge::new(configured, None);
        fixed.untried.clear();
        fixed
    }

    /// The addresses to poll.
    pub(super) fn polled(&self) -> BTreeSet<Address> {
        let learned = self.group.iter().flat_map(|group| &group.masters);
        let is_direct = self
            .leader
            .as_ref()
            .is_some_and(|one| one.answers && !one.address.is_relayed());
        let needs_relay = !is_direct && learned.clone().any(|at| self.missed.contains(at));
        let relays = learned.clone().filter(|at| {
            needs_relay && !self.missed.contains(*at) && !matches!(at, Address::Unix(_))
        });
        let direct = self
            .configured
            .iter()
            .chain(learned)
            .chain(&self.hint)
            .cloned();
        direct.chain(relays.map(Address::relayed)).collect()
    }

    /// The latest mark.
    pub(super) fn seen(&self) -> Option<(FilesystemId, SignedMark)> {
        self.group
            .as_ref()
            .and_then(|group| Some((group.filesystem, group.mark?)))
    }

    /// Records a mark, if it continues the latest one.
    pub(super) fn witness(&mut self, new: SignedMark) {
        if let Some(group) = &mut self.group
            && group
                .mark
                .is_none_or(|old| old.mark < new.mark && !old.mark.contradicts(&new.mark))
        {
            group.mark = Some(new);
        }
    }

    /// The addresses to dial for requests; `None` while the polls have not decided that.
    pub(super) fn target(&self) -> Option<&[Address]> {
        match (&self.group, &self.leader) {
            // The next master at a silent leader's address may be one from the past (M16).
            (Some(group), leader) => leader
                .as_ref()
                .filter(|one| one.answers || group.mark.is_none())
                .map(|one| std::slice::from_ref(&one.address)),
            (None, None) if !self.untried.is_empty() => None,
            (None, _) => Some(&self.configured),
        }
    }

    /// Records a failed poll.
    pub(super) fn miss(&mut self, address: &Address) {
        self.untried.remove(address);
        self.missed.insert(address.clone());
        self.doubt(address);
        self.doubt(&address.relayed());
    }

    fn doubt(&mut self, address: &Address) {
        if let Some(leader) = self.leader.as_mut().filter(|one| one.address == *address) {
            leader.answers = false;
        }
    }

    /// Records an answer. Returns false if it comes from an outdated master.
    pub(super) fn hear(&mut self, address: &Address, located: &Located) -> bool {
        self.untried.remove(address);
        self.missed.remove(address);
        if located.epoch.is_none() {
            self.doubt(address);
        }
        let version = (located.lineage, located.index);
        let known = self.group.as_ref();
        if known.is_some_and(|known| {
            known.filesystem != located.filesystem || version < (known.lineage, known.index)
        }) {
            return false;
        }
        let is_hinted = self.hint.as_ref() == Some(address);
        let latest = self
            .leader
            .as_ref()
            .map_or((0, 0), |one| (one.lineage, one.epoch));
        if is_hinted
            && located
                .epoch
                .is_none_or(|epoch| (located.lineage, epoch) < latest)
        {
            return false;
        }
        if known.is_some() || located.addresses.len() > 1 || is_hinted {
            self.learn(located, address.first_hop());
        }
        if is_hinted {
            self.hint = None;
            self.leader.iter_mut().for_each(|old| old.answers = false);
        }
        let Some(epoch) = located.epoch else {
            return true;
        };
        let (lineage, is_group) = (located.lineage, self.group.is_some());
        if let Some(old) = self.leader.as_mut().filter(|_| is_group) {
            let order = (lineage, epoch).cmp(&(old.lineage, old.epoch));
            old.answers |= old.address == *address && order.is_eq();
            // Of a master's addresses, the earlier one is preferred.
            let rank = |at: &Address| {
                located
                    .addresses
                    .iter()
                    .position(|one| *one == at.to_string())
            };
            let is_shorter = old.address.is_relayed() && !address.is_relayed()
                || rank(address).is_some_and(|new| Some(new) < rank(&old.address));
            if order.is_lt() || order.is_eq() && old.answers && !is_shorter {
                return true;
            }
            std::mem::take(&mut self.superseded).cancel();
        }
        self.leader = Some(Announced {
            lineage,
            epoch,
            address: address.clone(),
            answers: true,
        });
        true
    }

    fn learn(&mut self, located: &Located, from: &Address) {
        let mut masters: Vec<Address> =
            located.addresses.iter().flat_map(|at| at.parse()).collect();
        let mark = self
            .seen()
            .map(|(_, signed)| signed)
            .filter(|signed| signed.mark.lineage == located.lineage);
        // A master that has just started does not know the further addresses of the others.
        if let Some(known) = &self.group
            && (known.lineage, known.index) == (located.lineage, located.index)
            && masters.len() > 1
        {
            masters.retain(|at| !known.masters.contains(at));
            masters = [&known.masters[..], &masters].concat();
        }
        // A restored master names no address, and is found at one of the earlier ones.
        if let Some(earlier) = self.group.take().filter(|_| masters.is_empty()) {
            masters = earlier.masters;
        }
        if located.addresses.len() <= 1
            && !self.configured.contains(from)
            && !masters.contains(from)
        {
            masters = vec![from.clone()];
        }
        self.group = Some(Remembered {
            filesystem: located.filesystem,
            lineage: located.lineage,
            index: located.index,
            masters,
            origins: self.configured.clone(),
            mark,
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(name: &str) -> Address {
        Address::Memory(name.to_owned())
    }

    fn said(lineage: u64, index: u64, members: &str, epoch: Option<u64>) -> Located {
        Located {
            filesystem: FilesystemId(1),
            lineage,
            index,
            addresses: members
                .chars()
                .map(|name| format!("memory:{name}"))
                .collect(),
            epoch,
        }
    }

    #[test]
    fn a_lone_master_supersedes_no_link_even_when_it_grows_to_a_group() {
        let mut knowledge = Knowledge::new(vec![at("a")], None);
        assert_eq!(knowledge.target(), None);
        let links = knowledge.superseded.clone();
        for located in [
            said(0, 1, "", Some(7)),
            said(0, 1, "", Some(2)),
            said(0, 9, "abc", Some(2)),
        ] {
            knowledge.hear(&at("a"), &located);
            assert_eq!(knowledge.target(), Some(&[at("a")][..]));
        }
        assert!(!links.is_cancelled());
        assert_eq!(knowledge.polled().len(), 3);
    }

    #[test]
    fn a_later_leader_supersedes_the_links_and_an_earlier_one_is_ignored() {
        let mut knowledge = Knowledge::new(vec![at("a")], None);
        knowledge.hear(&at("a"), &said(0, 9, "abc", Some(2)));
        let links = knowledge.superseded.clone();
        knowledge.hear(&at("b"), &said(0, 9, "abc", Some(3)));
        assert!(links.is_cancelled());
        knowledge.hear(&at("a"), &said(0, 9, "abc", Some(2)));
        assert_eq!(knowledge.target(), Some(&[at("b")][..]));
        assert!(!knowledge.superseded.is_cancelled());
    }

    #[test]
    fn neither_a_set_back_master_nor_the_majority_before_a_recovery_is_followed() {
        let mut knowledge = Knowledge::new(vec![at("a")], None);
        knowledge.hear(&at("c"), &said(0, 9, "abc", Some(2)));
        assert!(!knowledge.hear(&at("a"), &said(0, 1, "", Some(50))));
        assert!(knowledge.hear(&at("c"), &said(70_000, 12, "c", Some(70_001))));
        let mut restarted = Knowledge::new(vec![at("a")], knowledge.group.clone());
        assert!(!restarted.hear(&at("a"), &said(0, 40, "abc", Some(90_000))));
        assert_eq!(restarted.target(), None);
    }

    #[test]
    fn m18_a_relay_is_used_only_while_the_leader_is_out_of_reach() {
        let mut knowledge = Knowledge::new(vec![at("a")], None);
        let (leads, relay) = (said(0, 9, "abc", Some(2)), at("b").relayed());
        knowledge.hear(&at("a"), &leads);
        knowledge.miss(&at("c"));
        assert_eq!(knowledge.polled().len(), 3);
        knowledge.miss(&at("a"));
        assert_eq!(
            knowledge.polled(),
            [at("a"), at("b"), at("c"), relay.clone()].into()
        );
        knowledge.hear(&relay, &leads);
        assert_eq!(knowledge.target(), Some(&[relay][..]));
        knowledge.hear(&at("a"), &leads);
        assert_eq!(
            (knowledge.target(), knowledge.polled().len()),
            (Some(&[at("a")][..]), 3)
        );
    }

    #[test]
    fn a_leader_with_a_new_address_is_followed_once_the_old_one_fails() {
        let mut knowledge = Knowledge::new(vec![at("a")], None);
        knowledge.hear(&at("a"), &said(0, 9, "abc", Some(2)));
        knowledge.hear(&at("d"), &said(0, 10, "dbc", Some(2)));
        assert_eq!(knowledge.target(), Some(&[at("a")][..]));
        knowledge.miss(&at("a"));
        knowledge.hear(&at("d"), &said(0, 10, "dbc", Some(2)));
        assert_eq!(knowledge.target(), Some(&[at("d")][..]));
    }

    #[test]
    fn further_addresses_last_as_long_as_the_membership_and_yield_to_the_first() {
        let mut knowledge = Knowledge::new(vec![at("A")], None);
        knowledge.hear(&at("B"), &said(0, 9, "abcABC", Some(2)));
        knowledge.hear(&at("A"), &said(0, 9, "abcA", None));
        assert_eq!(knowledge.polled().len(), 6);
        for from in ["b", "B"] {
            knowledge.hear(&at(from), &said(0, 9, "abcABC", Some(2)));
            assert_eq!(knowledge.target(), Some(&[at("b")][..]));
        }
        knowledge.hear(&at("b"), &said(0, 10, "abdAB", Some(2)));
        assert!(!knowledge.polled().contains(&at("C")));
    }
}
