//! The roster of registered minions, with their disks. The age of its heartbeat makes a minion alive, suspect
//! or dead.

use super::placement::Candidate;
use dfs_proto::{
    id::{DiskId, MinionId},
    minion::{DiskNote, DiskState, DrainObstacle, Liveness, MinionEntry, Registration},
    time::Timestamp,
};
use std::{collections::BTreeMap, net::IpAddr, sync::Weak, time::Duration};

/// The roster entry of a minion.
#[derive(Clone, Debug)]
pub struct Member {
    /// The minion's latest registration.
    pub registration: Registration,
    /// The count of its registrations.
    pub incarnation: u64,
    /// The time of its last heartbeat or report.
    pub heard: Duration,
    /// The time of its registration, or of this master's start.
    pub since: Duration,
    /// Its disks, as of its last heartbeat.
    pub disks: Vec<DiskState>,
    /// The local file system of each disk, where known.
    pub volumes: BTreeMap<DiskId, u64>,
    /// How far its scrub is behind schedule, in milliseconds, as of its last heartbeat.
    pub scrub_late_ms: u64,
    /// Its liveness, as last evaluated.
    pub liveness: Liveness,
    /// The minion must send a full report.
    pub report_wanted: bool,
    /// It may have lost replicas that the tables still list, because a heartbeat carries only a page.
    pub owes_losses: bool,
    /// The minion is draining: it gets no new blocks, and its replicas move to other minions.
    pub drains: bool,
    /// Heartbeats that this master has received since the registration.
    pub heartbeats: u64,
    /// The link of the last heartbeat, alive while it is open. `None` if the entry is from the tables.
    pub link: Option<Weak<()>>,
    /// The first address that the minion has stated, and the IP address of that link.
    pub origin: (String, Option<IpAddr>),
    /// The age of its process at the time `since`, unless its build is earlier.
    pub age: Option<Duration>,
    /// The disks that it empties, each with the reason why it waits.
    pub disk_drains: BTreeMap<DiskId, Option<DrainObstacle>>,
    /// The class and speed of each disk, unless its build is earlier.
    pub disk_notes: BTreeMap<DiskId, DiskNote>,
    /// The start of each disk's last complete scrub.
    pub scrubs: BTreeMap<DiskId, Timestamp>,
}

impl Member {
    /// Whether the minion may still run: it is alive, and has not closed its link.
    pub fn runs(&self) -> bool {
        self.liveness == Liveness::Alive
            && self
                .link
                .as_ref()
                .is_none_or(|link| link.strong_count() > 0)
    }

    /// Whether it runs, and has reported its blocks to this leader.
    pub fn serves(&self) -> bool {
        self.runs() && !self.report_wanted
    }

    /// Free bytes on all working disks.
    pub fn free(&self) -> u64 {
        self.disks
            .iter()
            .filter(|d| d.failed.is_none())
            .map(|d| d.bytes_free)
            .sum()
    }

    /// The largest free space on one working disk. A block cannot span disks.
    pub fn largest_free(&self) -> u64 {
        let working = self.disks.iter().filter(|d| d.failed.is_none());
        working.map(|d| d.bytes_free).max().unwrap_or(0)
    }

    /// Whether it has a disk that is starting, and none that can take a block yet.
    fn is_starting(&self) -> bool {
        let working = self.disks.iter().filter(|d| d.failed.is_none());
        let mut notes = working
            .filter_map(|d| self.disk_notes.get(&d.disk))
            .peekable();
        notes.peek().is_some() && notes.all(|note| note.is_starting)
    }

    /// The number of working disks.
    pub fn working_disks(&self) -> usize {
        self.disks.iter().filter(|d| d.failed.is_none()).count()
    }

    /// Converts `bytes` to thousandths of the minion's capacity, capped at 1000.
    pub fn thousandths(&self, bytes: u64) -> u32 {
        let part = u128::from(bytes) * 1000 / u128::from(self.room().max(1));
        u32::try_from(part.min(1000)).expect("small")
    }

    /// The capacity of the working disks: used plus free bytes.
    pub fn room(&self) -> u64 {
        let working = self.disks.iter().filter(|d| d.failed.is_none());
        working
            .map(|d| d.bytes_free.saturating_add(d.bytes_used))
            .sum()
    }
}

/// All minions.
#[derive(Clone, Debug, Default)]
pub struct Roster {
    members: BTreeMap<MinionId, Member>,
}

impl Roster {
    /// Adds a minion that has registered, or that the tables list at startup.
    pub fn register(
        &mut self,
        minion: MinionId,
        registration: Registration,
        incarnation: u64,
        now: Duration,
    ) {
        let disks = registration.disks.clone();
        let member = Member {
            registration,
            incarnation,
            heard: now,
            since: now,
            disks,
            volumes: BTreeMap::new(),
            scrub_late_ms: 0,
            liveness: Liveness::Alive,
            report_wanted: true,
            owes_losses: true,
            heartbeats: 0,
            link: None,
            origin: Default::default(),
            age: None,
            disk_drains: BTreeMap::new(),
            disk_notes: BTreeMap::new(),
            scrubs: BTreeMap::new(),
            drains: self.get(minion).is_some_and(|known| known.drains),
        };
        self.members.insert(minion, member);
    }

    /// Starts or stops draining a minion.
    pub fn drain(&mut self, minion: MinionId, drains: bool) {
        if let Some(member) = self.members.get_mut(&minion) {
            member.drains = drains;
        }
    }

    /// Removes a minion from the roster.
    pub fn remove(&mut self, minion: MinionId) {
        self.members.remove(&minion);
    }

    /// Whether a minion is being drained.
    pub fn drains(&self, minion: MinionId) -> bool {
        self.get(minion).is_some_and(|member| member.drains)
    }

    /// The number of minions that are not draining.
    pub fn staying(&self) -> usize {
        let stay = self.members.values().filter(|member| !member.drains);
        stay.count()
    }

    /// Requests a full report from every minion.
    pub fn want_reports(&mut self) {
        self.members
            .values_mut()
            .for_each(|member| member.report_wanted = true);
    }

    /// Records a heartbeat, and returns whether the minion was suspect or dead before. Returns
    /// `None` if `incarnation` is not current.
    pub fn heartbeat(
        &mut self,
        minion: MinionId,
        incarnation: u64,
        disks: Vec<DiskState>,
        now: Duration,
    ) -> Option<bool> {
        let failed = |all: &[DiskState]| all.iter().filter(|one| one.failed.is_some()).count();
        let member = self.current(minion, incarnation)?;
        member.heard = now;
        member.owes_losses |= failed(&disks) > failed(&member.disks);
        member.disks = disks;
        for disk in &mut member.disks {
            if member.disk_drains.contains_key(&disk.disk) {
                disk.bytes_free = 0;
            }
        }
        member.heartbeats += 1;
        let back = member.liveness != Liveness::Alive;
        // Its blocks may have changed without it while it was dead.
        member.report_wanted |= member.liveness == Liveness::Dead;
        member.liveness = Liveness::Alive;
        Some(back)
    }

    /// Counts a report as a sign of life, because a reporting minion sends no heartbeats. Only a
    /// heartbeat revives a dead minion. Returns `false` if `incarnation` is not current.
    pub fn reports(&mut self, minion: MinionId, incarnation: u64, now: Duration) -> bool {
        let Some(member) = self.current(minion, incarnation) else {
            return false;
        };
        if member.liveness != Liveness::Dead {
            member.heard = now;
        }
        true
    }

    /// Returns the minion's entry if `incarnation` is current.
    pub fn current(&mut self, minion: MinionId, incarnation: u64) -> Option<&mut Member> {
        self.members
            .get_mut(&minion)
            .filter(|member| member.incarnation == incarnation)
    }

    /// Returns the minion's entry.
    pub fn get(&self, minion: MinionId) -> Option<&Member> {
        self.members.get(&minion)
    }

    /// Re-evaluates the liveness of all minions, and returns the changes.
    pub fn judge(
        &mut self,
        patience: &LivenessTimeouts,
        now: Duration,
    ) -> Vec<(MinionId, Liveness)> {
        let mut changed = Vec::new();
        for (minion, member) in &mut self.members {
            let liveness = patience.judge(now.saturating_sub(member.heard));
            if liveness != member.liveness {
                member.liveness = liveness;
                changed.push((*minion, liveness));
            }
        }
        changed
    }

    /// Discounts a master stall of length `late` from every minion's heartbeat age.
    pub fn discount_stall(&mut self, late: Duration, now: Duration) {
        for member in self.members.values_mut() {
            member.heard = (member.heard + late).min(now);
        }
    }

    /// Whether a minion is alive, as opposed to suspect or dead.
    pub fn is_alive(&self, minion: MinionId) -> bool {
        self.liveness(minion) == Liveness::Alive
    }

    /// Returns a minion's liveness. An unknown minion counts as dead.
    pub fn liveness(&self, minion: MinionId) -> Liveness {
        self.members
            .get(&minion)
            .map_or(Liveness::Dead, |member| member.liveness)
    }

    /// Iterates over the minions in id order.
    pub fn iter(&self) -> impl Iterator<Item = (MinionId, &Member)> {
        self.members
            .iter()
            .map(|(minion, member)| (*minion, member))
    }

    /// The number of minions.
    pub fn len(&self) -> usize {
        self.members.len()
    }

    /// Whether the roster is empty.
    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// Returns the entries that are sent to clients.
    pub fn entries(
        &self,
        owner: impl Fn(MinionId) -> Option<dfs_trust::IdentityId>,
    ) -> Vec<MinionEntry> {
        let entry = |(minion, member): (MinionId, &Member)| MinionEntry {
            minion,
            identity: owner(minion),
            addresses: member.registration.addresses.clone(),
            host: member.registration.host.clone(),
            liveness: member.liveness,
        };
        self.iter().map(entry).collect()
    }

    /// The notes on the working disks, each with its minion and path.
    pub fn disk_notes(&self) -> Vec<(MinionId, String, DiskNote)> {
        let mut all = Vec::new();
        for (minion, member) in self.iter() {
            let working = member.disks.iter().filter(|disk| disk.failed.is_none());
            all.extend(working.filter_map(|disk| {
                Some((
                    minion,
                    disk.path.clone(),
                    *member.disk_notes.get(&disk.disk)?,
                ))
            }));
        }
        all
    }

    /// Replaces the times of a minion's last scrubs.
    pub fn note_scrubs(&mut self, minion: MinionId, disks: Vec<(DiskId, Timestamp)>) {
        if let Some(member) = self.members.get_mut(&minion) {
            member.scrubs = disks.into_iter().collect();
        }
    }

    /// The start of each disk's last complete scrub, with its minion and path.
    pub fn scrubs(&self) -> Vec<(MinionId, String, Timestamp)> {
        let mut all = Vec::new();
        for (minion, member) in self.iter() {
            let scrub = |disk: &DiskState| {
                Some((minion, disk.path.clone(), *member.scrubs.get(&disk.disk)?))
            };
            all.extend(member.disks.iter().filter_map(scrub));
        }
        all
    }

    /// Returns the placement candidates: all minions that are not draining.
    pub fn candidates(&self) -> Vec<Candidate> {
        let candidate = |(minion, member): (MinionId, &Member)| Candidate {
            minion,
            host: member.registration.host.clone(),
            rack: member.registration.rack.clone(),
            free: member.largest_free(),
            weight: member.free(),
            liveness: match member.liveness {
                Liveness::Alive if member.is_starting() => Liveness::Suspect,
                liveness => liveness,
            },
        };
        let stay = self.iter().filter(|(_, member)| !member.drains);
        stay.map(candidate).collect()
    }
}

/// The heartbeat interval and the timeouts that count from a minion's last heartbeat.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LivenessTimeouts {
    /// The interval between heartbeats.
    pub heartbeat: Duration,
    /// After this time a minion gets no new blocks, and readers prefer other replicas.
    pub suspect: Duration,
    /// After this time the minion's replicas count as lost.
    pub dead: Duration,
    /// After this time its blocks are re-replicated. Blocks with one copy left wait only for
    /// `dead`.
    pub repair: Duration,
}

impl Default for LivenessTimeouts {
    fn default() -> LivenessTimeouts {
        LivenessTimeouts {
            heartbeat: Duration::from_secs(1),
            suspect: Duration::from_secs(3),
            dead: Duration::from_secs(30),
            repair: Duration::from_secs(60),
        }
    }
}

impl LivenessTimeouts {
    /// Returns the liveness of a minion whose last heartbeat is `silence` old.
    pub fn judge(&self, silence: Duration) -> Liveness {
        match silence {
            long if long >= self.dead => Liveness::Dead,
            late if late >= self.suspect => Liveness::Suspect,
            _ => Liveness::Alive,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn registration() -> Registration {
        Registration {
            filesystem: None,
            minion: None,
            addresses: vec!["memory:m".to_owned()],
            host: "h".to_owned(),
            rack: String::new(),
            build: String::new(),
            disks: Vec::new(),
        }
    }

    #[test]
    fn a_silent_minion_becomes_suspect_then_dead_until_a_heartbeat() {
        let at = Duration::from_secs;
        let mut roster = Roster::default();
        let patience = LivenessTimeouts::default();
        roster.register(MinionId(1), registration(), 4, at(100));
        assert!(roster.judge(&patience, at(102)).is_empty());
        assert_eq!(
            roster.judge(&patience, at(103)),
            [(MinionId(1), Liveness::Suspect)]
        );
        assert_eq!(
            roster.judge(&patience, at(130)),
            [(MinionId(1), Liveness::Dead)]
        );
        assert_eq!(roster.heartbeat(MinionId(1), 3, Vec::new(), at(131)), None);
        assert_eq!(
            roster.heartbeat(MinionId(1), 4, Vec::new(), at(131)),
            Some(true)
        );
        assert_eq!(
            roster.heartbeat(MinionId(1), 4, Vec::new(), at(132)),
            Some(false)
        );
        roster.discount_stall(at(20), at(152));
        assert!(roster.judge(&patience, at(152)).is_empty());
    }

    #[test]
    fn liveness_changes_exactly_at_the_timeouts() {
        let after = |ms| LivenessTimeouts::default().judge(Duration::from_millis(ms));
        assert_eq!(after(0), Liveness::Alive);
        assert_eq!(after(2_999), Liveness::Alive);
        assert_eq!(after(3_000), Liveness::Suspect);
        assert_eq!(after(29_999), Liveness::Suspect);
        assert_eq!(after(30_000), Liveness::Dead);
    }
}
