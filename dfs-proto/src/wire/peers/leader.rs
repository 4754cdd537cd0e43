//! Decides from the masters' answers which one to follow (M4). Pure.
//!
//! A process that has never seen a group dials its configured addresses. Afterwards it dials only
//! the master that announced the highest lineage and epoch.

use super::remembered::Remembered;
use crate::{service::Located, wire::transport::Address};
use std::collections::BTreeSet;
use tokio_util::sync::CancellationToken;

/// The master that serves.
struct Announced {
    lineage: u64,
    epoch: u64,
    address: Address,
    /// Whether the last poll of that address was answered.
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
        self.configured
            .iter()
            .chain(learned)
            .chain(&self.hint)
            .cloned()
            .collect()
    }

    /// The addresses to dial for requests; `None` while the polls have not decided that.
    pub(super) fn target(&self) -> Option<&[Address]> {
        match (&self.group, &self.leader) {
            (Some(_), leader) => leader
                .as_ref()
                .map(|one| std::slice::from_ref(&one.address)),
            (None, None) if !self.untried.is_empty() => None,
            (None, _) => Some(&self.configured),
        }
    }

    /// Records a failed poll.
    pub(super) fn miss(&mut self, address: &Address) {
        self.untried.remove(address);
        if let Some(leader) = self.leader.as_mut().filter(|one| one.address == *address) {
            leader.answers = false;
        }
    }

    /// Records an answer. Returns false if it comes from an outdated master.
    pub(super) fn hear(&mut self, address: &Address, located: &Located) -> bool {
        self.untried.remove(address);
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
            self.learn(located, address);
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
            old.answers |= old.address == *address;
            if order.is_lt() || order.is_eq() && old.answers {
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
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::FilesystemId;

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
    fn a_leader_with_a_new_address_is_followed_once_the_old_one_fails() {
        let mut knowledge = Knowledge::new(vec![at("a")], None);
        knowledge.hear(&at("a"), &said(0, 9, "abc", Some(2)));
        knowledge.hear(&at("d"), &said(0, 10, "dbc", Some(2)));
        assert_eq!(knowledge.target(), Some(&[at("a")][..]));
        knowledge.miss(&at("a"));
        knowledge.hear(&at("d"), &said(0, 10, "dbc", Some(2)));
        assert_eq!(knowledge.target(), Some(&[at("d")][..]));
    }
}
