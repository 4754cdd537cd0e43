//! Diagnoses blocked reads and writes of a file from its layout, its quotas and the cluster status.
//! Pure.

use crate::shared::{
    rules::is_reached,
    text::{count, printable, span},
};
use dfs_host::settings::show_bytes;
use dfs_proto::{
    block::{BlockPlace, Copies},
    cold::StripeShape,
    extent::BLOCK_BYTES_MAX,
    id::{BlockId, MinionId},
    minion::Liveness,
    service::{MinionStatus, QuotaStatus, Status},
    view::Layout,
};
use std::collections::{BTreeMap, BTreeSet};

/// Bytes that a minion must have free for a new block.
const FREE_MIN: u64 = BLOCK_BYTES_MAX as u64;

/// The inputs of a diagnosis.
pub(super) struct Facts<'a> {
    status: &'a Status,
    /// The file's effective replication target.
    copies: Copies,
    /// By number of live replicas: the file's bytes, and the unresponsive minions that hold them
    /// too.
    by_copies: BTreeMap<usize, (u64, BTreeSet<MinionId>)>,
    /// By shape: the bytes in stripes, and their holders.
    coded: BTreeMap<StripeShape, (u64, BTreeSet<MinionId>)>,
    /// Bytes in unsealed blocks.
    open: u64,
    full: Vec<String>,
}

impl<'a> Facts<'a> {
    /// Starts a diagnosis of a file under `policy`.
    pub(super) fn of(status: &'a Status, policy: Option<Copies>) -> Facts<'a> {
        let stay = status.minions.iter().filter(|one| !one.drains).count();
        let usual = Copies {
            wanted: status.copies,
            least: status.copies_min,
        };
        Facts {
            status,
            copies: policy.map_or(usual, |policy| policy.on(stay)),
            by_copies: BTreeMap::new(),
            coded: BTreeMap::new(),
            open: 0,
            full: Vec::new(),
        }
    }

    /// Adds a quota that the file counts against.
    pub(super) fn quota(&mut self, quota: &QuotaStatus) {
        let path = printable(&quota.path);
        if is_reached(quota.limits.bytes, quota.bytes) {
            self.full.push(format!("bytes of {path}"));
        }
        if is_reached(quota.limits.inodes, quota.inodes) {
            self.full.push(format!("inodes of {path}"));
        }
    }

    /// Adds one page of the file's layout.
    pub(super) fn layout(&mut self, layout: &Layout) {
        let blocks = layout.blocks.iter().map(|place| (place.block, place));
        let blocks: BTreeMap<BlockId, &BlockPlace> = blocks.collect();
        for extent in &layout.extents {
            let Some(place) = blocks.get(&extent.block) else {
                continue;
            };
            let len = u64::from(extent.len);
            let (alive, others): (Vec<MinionId>, Vec<MinionId>) =
                place.replicas.iter().partition(|id| self.is_alive(**id));
            let copies = place
                .shape()
                .map_or(alive.len(), |shape| shape.as_copies(alive.len()));
            if let Some(shape) = place.shape() {
                let coded = self.coded.entry(shape).or_default();
                coded.0 += len;
                coded.1.extend(&place.replicas);
            }
            let known = self.by_copies.entry(copies).or_default();
            known.0 += len;
            known.1.extend(others);
            if place.sealed.is_none() {
                self.open += len;
            }
        }
    }

    fn minion(&self, id: MinionId) -> Option<&'a MinionStatus> {
        self.status.minions.iter().find(|one| one.minion == id)
    }

    fn is_alive(&self, id: MinionId) -> bool {
        let minion = self.minion(id);
        minion.is_some_and(|one| one.liveness == Liveness::Alive)
    }

    /// `3 (desk, silent for 40.0 s)`, joined by commas.
    fn named(&self, minions: &BTreeSet<MinionId>) -> String {
        let one = |id: &MinionId| match self.minion(*id) {
            Some(one) => format!(
                "{id} ({}, silent for {})",
                one.host,
                span(one.heartbeat_age_ms)
            ),
            None => format!("{id} (removed)"),
        };
        let all: Vec<String> = minions.iter().map(one).collect();
        all.join(", ")
    }

    /// Returns the findings. `nothing_waits` means that the caller has found no other obstacle.
    pub(super) fn sentences(&self, nothing_waits: bool) -> Vec<String> {
        let mut said = self.reads();
        said.extend(self.writes());
        said.extend(
            self.status
                .alarms
                .iter()
                .map(|alarm| format!("alarm: {} {}", alarm.what, alarm.remedy)),
        );
        if said.is_empty() && nothing_waits {
            said.push("nothing is blocked: it can be read and written".to_owned());
        }
        for (shape, (bytes, holders)) in &self.coded {
            let holders = Vec::from_iter(holders.iter().map(MinionId::to_string)).join(", ");
            said.push(format!(
                "{} of it are coded {shape} on minions {holders}: a read needs {} of each block's shards, and each further one counts as a replica",
                show_bytes(*bytes),
                shape.data
            ));
        }
        if self.open > 0 {
            said.push(format!(
                "{} of it are in blocks that a mount still writes to",
                show_bytes(self.open)
            ));
        }
        said
    }

    fn reads(&self) -> Vec<String> {
        let wanted = usize::try_from(self.copies.wanted).unwrap_or(usize::MAX);
        let mut said = Vec::new();
        for (copies, (bytes, others)) in self.by_copies.range(..wanted) {
            let bytes = show_bytes(*bytes);
            let silent = self.named(others);
            said.push(match (copies, others.is_empty()) {
                (0, true) => format!("{bytes} of it cannot be read: no minion has them any more"),
                (0, false) => format!(
                    "{bytes} of it cannot be read now: all replicas are on unresponsive minions; start \
                     one of these again: {silent}"
                ),
                (copies, true) => format!(
                    "{bytes} of it have {} of {wanted}; repair is due: {}",
                    count(*copies as u64, "good replica"),
                    self.repairs(*copies, others)
                ),
                (copies, false) => format!(
                    "{bytes} of it have {} of {wanted}; silent: {silent}; {}",
                    count(*copies as u64, "good replica"),
                    self.repairs(*copies, others)
                ),
            });
        }
        said
    }

    /// The outlook for a block with this many good replicas, and further ones on `silent` minions.
    fn repairs(&self, copies: usize, silent: &BTreeSet<MinionId>) -> String {
        let usable = self
            .status
            .minions
            .iter()
            .filter(|one| !one.drains && one.liveness == Liveness::Alive && has_space(one));
        let repairs = &self.status.repairs;
        match (repairs.under_way, repairs.wanting) {
            (0, 0) => {
                let why = match (silent.is_empty(), usable.count() > copies) {
                    (false, _) => {
                        "repair waits until a silent minion returns or counts as lost (`--repair-after`)"
                    }
                    (true, false) => "repair needs another live minion with free space",
                    (true, true) => "the master has yet to schedule it",
                };
                format!("nothing is copied yet: {why}")
            }
            (under_way, wanting) => format!(
                "in the whole file system {} to be copied, {under_way} under way{}",
                match wanting {
                    1 => "1 block is".to_owned(),
                    many => format!("{many} blocks are"),
                },
                match repairs.left_ms {
                    None => String::new(),
                    Some(left) => format!(", about {} left", span(left)),
                }
            ),
        }
    }

    fn writes(&self) -> Vec<String> {
        let stay = || self.status.minions.iter().filter(|one| !one.drains);
        let alive = || stay().filter(|one| one.liveness == Liveness::Alive);
        let least = usize::try_from(self.copies.least).unwrap_or(usize::MAX);
        let mut said = Vec::new();
        if alive().count() < least {
            said.push(format!(
                "writes wait: a new block needs {least} minions, and {} of {} are alive; start more",
                alive().count(),
                stay().count()
            ));
        } else if alive().filter(has_space).count() < least {
            said.push(format!(
                "writes are refused (ENOSPC): a new block needs {least} minions with {} free, and {} \
                 have that; delete something, or add minions",
                show_bytes(FREE_MIN),
                alive().filter(has_space).count()
            ));
        }
        if !self.full.is_empty() {
            let which = self.full.join(", ");
            said.push(format!(
                "it cannot grow (EDQUOT): quota reached for {which}; delete something, or raise it \
                 with `dfs quota set`"
            ));
        }
        said
    }
}

fn has_space(minion: &&MinionStatus) -> bool {
    let mut disks = minion.disks.iter().filter(|disk| disk.failed.is_none());
    disks.any(|disk| disk.bytes_free >= FREE_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shared::status::health_tests::cluster;
    use dfs_proto::{
        block::Capability, extent::Extent, id::InodeId, service::RepairProgress, view::Limits,
    };

    fn layout(blocks: &[(u64, &[u32], bool)]) -> Layout {
        let extent = |n: u64| Extent {
            file_offset: n << 20,
            len: 1 << 20,
            block: BlockId(n),
            block_offset: 0,
        };
        let place = |(n, on, sealed): &(u64, &[u32], bool)| BlockPlace {
            block: BlockId(*n),
            replicas: on.iter().copied().map(MinionId).collect(),
            sealed: sealed.then_some(1 << 20),
            placement: 1,
            capability: Capability::default(),
        };
        Layout {
            extents: blocks.iter().map(|(n, ..)| extent(*n)).collect(),
            blocks: blocks.iter().map(place).collect(),
            from: 0,
            until: u64::MAX,
        }
    }

    fn said(status: &Status, blocks: &[(u64, &[u32], bool)]) -> String {
        let mut facts = Facts::of(status, None);
        facts.layout(&layout(blocks));
        facts.sentences(true).join("\n")
    }

    #[test]
    fn a_healthy_file_is_not_blocked() {
        let status = cluster();
        let well = "nothing is blocked: it can be read and written";
        assert_eq!(said(&status, &[(1, &[1, 2, 3], true)]), well);
        let open = said(&status, &[(1, &[1, 2, 3], true), (2, &[1, 2, 3], false)]);
        assert_eq!(
            open,
            format!("{well}\n1.00 MiB of it are in blocks that a mount still writes to")
        );
    }

    #[test]
    fn unresponsive_minions_are_named() {
        let mut status = cluster();
        status.minions[2].liveness = Liveness::Dead;
        status.minions[2].heartbeat_age_ms = 40_000;
        let text = said(&status, &[(1, &[1, 2, 3], true), (2, &[3], true)]);
        for part in [
            "1.00 MiB of it cannot be read now: all replicas are on unresponsive minions; \
             start one of these again: 3 (host3, silent for 40.0 s)",
            "1.00 MiB of it have 2 good replicas of 3; silent: 3 (host3, silent for 40.0 s); nothing is \
             copied yet",
        ] {
            assert!(text.contains(part), "{part:?} in\n{text}");
        }
        status.repairs = RepairProgress {
            wanting: 7,
            under_way: 2,
            ..RepairProgress::default()
        };
        let text = said(&status, &[(1, &[1, 2], true)]);
        assert!(text.contains(
            "repair is due: in the whole file system 7 blocks are to be copied, 2 under way"
        ));
    }

    #[test]
    fn a_due_repair_blames_only_a_cause_that_exists() {
        let (mut status, blocks) = (cluster(), [(1, &[1, 2][..], true)]);
        assert!(said(&status, &blocks).contains("has yet to schedule it"));
        status.minions[2].drains = true;
        assert!(said(&status, &blocks).contains("needs another live minion"));
    }

    #[test]
    fn blocked_writes_are_explained() {
        let mut status = cluster();
        status.minions[1].drains = true;
        status.minions[2].liveness = Liveness::Suspect;
        let text = said(&status, &[]);
        assert!(
            text.contains("a new block needs 2 minions, and 1 of 2 are alive"),
            "{text}"
        );
        let mut status = cluster();
        for minion in &mut status.minions[..2] {
            minion.disks[0].bytes_free = 1 << 20;
        }
        let text = said(&status, &[]);
        assert!(
            text.contains("needs 2 minions with 64.0 MiB free, and 1 have that"),
            "{text}"
        );
    }

    #[test]
    fn a_full_quota_is_named() {
        let status = cluster();
        let mut facts = Facts::of(&status, None);
        facts.quota(&QuotaStatus {
            directory: InodeId(4),
            path: b"/home/ann".as_slice().into(),
            limits: Limits {
                bytes: Some(10),
                inodes: Some(9),
            },
            bytes: 10,
            inodes: 8,
            counting: false,
        });
        assert_eq!(
            facts.sentences(true),
            [
                "it cannot grow (EDQUOT): quota reached for bytes of /home/ann; delete something, or raise it with `dfs quota set`"
            ]
        );
    }
}
