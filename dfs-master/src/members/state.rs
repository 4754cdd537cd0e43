//! One master's process, whether it leads or not: the state that it reports, its marks of the history (M16),
//! and its reasons to stop.

use crate::{
    folder,
    leader_base::Host,
    space::Room,
    trust::{Secrets, TrustState},
};
use dfs_host::threads;
use dfs_proto::{
    log::{Mark, SignedMark},
    service::{
        Holder, IdentityState, LinkFault, MemberRecord, MemberState, Membership, PeerReport,
    },
    wire::{self, Remembered},
};
use dfs_trust::IdentityId;
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::{sync::watch, time::sleep};

/// The level of the log commands that this build applies. A build that adds a command, or changes
/// the effect of one, raises it, and uses the change only once all members report that level (M10).
pub(super) const FORMAT_LEVEL: u32 = dfs_meta::tables::level::Level::LATEST.0;

/// A mount or minion of a group polls each master several times within this time.
pub(super) const POLLS_WITHIN: Duration = Duration::from_secs(8);

/// A master's process.
pub struct Member {
    /// Its identity, settings, disk and log.
    pub host: Host,
    /// Its authority and credentials.
    pub secrets: Arc<Secrets>,
    /// Its leadership, while it serves.
    pub trust: watch::Sender<Option<Arc<TrustState>>>,
    /// Set when another master shows that this one must stop.
    pub fate: watch::Sender<Option<Fate>>,
    /// Whether this process has led before, and may have renewed leases.
    pub has_led: AtomicBool,
    /// Its address if it has no TCP port.
    local_address: String,
    /// The latest committed membership that names this member, as it is saved.
    pub(super) admitted: Mutex<Option<Remembered>>,
    /// The addresses at which other masters have reached it, each with the latest time.
    pub(super) dialed: Mutex<BTreeMap<String, Duration>>,
    /// The addresses that each other master advertises after its first.
    pub(super) further: Mutex<BTreeMap<u32, Vec<String>>>,
    /// The masters that the tables show as revoked.
    pub(super) revoked: Mutex<BTreeSet<IdentityId>>,
    pub(super) is_full: AtomicBool,
    /// The room that new rows may take.
    pub(crate) room: Mutex<Option<Room>>,
    /// That of the followers which deserve an alarm, while this master leads.
    pub(super) shortages: Mutex<BTreeMap<u32, u64>>,
    /// The open `Locator` links of each identity, and the time of the first.
    pub(super) watchers: Mutex<BTreeMap<IdentityId, (usize, Duration)>>,
    /// The same for links through another master.
    pub(super) relayed: Mutex<BTreeMap<IdentityId, (usize, Duration)>>,
    /// The addresses at which exchanges fail, each with the time of the first failure.
    pub(super) faults: Mutex<BTreeMap<String, (LinkFault, Duration)>>,
    /// The saved group at the start. A master that rejoins applies at its addresses.
    pub(super) found: Option<Remembered>,

    /// See [`PeerReport::is_kept`].
    pub(super) is_kept: AtomicBool,
    /// The time of the last direct poll of each identity.
    pub polled: Mutex<BTreeMap<IdentityId, Duration>>,
    /// The last time at which a master served.
    pub(super) led_at: Mutex<Duration>,
    /// The length of the time without a leader before the present one, unless that time began with the start.
    pub leaderless: Mutex<Option<Duration>>,
    /// The last time at which a master without a log asked for a leader.
    pub awaited_at: Mutex<Option<Duration>>,
    /// Held while the file `masters` is written.
    pub(super) saving: Arc<tokio::sync::Mutex<()>>,
}

/// Counts one link of a watcher, until it is dropped.
pub struct Watching(Arc<Member>, IdentityId, bool);

impl Drop for Watching {
    fn drop(&mut self) {
        self.0
            .watchers_of(self.2)
            .lock()
            .retain(|identity, (links, _)| {
                *links -= usize::from(*identity == self.1);
                *links > 0
            });
    }
}

pub(super) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// The address, if it is an IP address with a port.
pub(super) fn socket_of(address: &str) -> Option<SocketAddr> {
    address.parse().ok()
}

pub(super) fn is_wildcard(address: &str) -> bool {
    socket_of(address).is_some_and(|at| at.ip().is_unspecified())
}

impl Member {
    /// Reads the saved membership. `local_address` is that of the first listener.
    pub fn new(host: Host, secrets: Arc<Secrets>, local_address: String) -> Member {
        let found = folder::group(&*host.disk);
        let admitted = found.clone().filter(|saved| saved.index > 0);
        if let Some(saved) = admitted.as_ref().and_then(|saved| saved.mark) {
            host.group.peers.history.lock().resume(saved.mark);
        }
        secrets
            .notices
            .peers
            .get_or_init(|| Arc::clone(&host.group.peers));
        Member {
            is_kept: host
                .disk
                .list("")
                .is_ok_and(|names| names.iter().any(|name| name == folder::KEPT))
                .into(),
            polled: Mutex::default(),
            led_at: Mutex::new(host.clock.monotonic()),
            leaderless: Mutex::default(),
            host,
            secrets,
            trust: watch::Sender::new(None),
            fate: watch::Sender::new(None),
            has_led: AtomicBool::new(false),
            local_address,
            admitted: Mutex::new(admitted),
            found,

            dialed: Mutex::default(),
            further: Mutex::default(),
            revoked: Mutex::default(),
            is_full: AtomicBool::new(false),
            room: Mutex::default(),
            shortages: Mutex::default(),
            watchers: Mutex::default(),
            relayed: Mutex::default(),
            faults: Mutex::default(),
            awaited_at: Mutex::default(),
            saving: Arc::default(),
        }
    }

    /// The monotonic time.
    pub fn now(&self) -> Duration {
        self.host.clock.monotonic()
    }

    /// This member's id.
    pub fn id(&self) -> u32 {
        self.host.group.peers.member
    }

    /// Whether the tables show this master identity as revoked.
    pub fn is_revoked(&self, identity: IdentityId) -> bool {
        // The upkeep's copy lags behind a leader's own revocations.
        let leading = self.trust.borrow().clone();
        let row = leading.and_then(|trust| trust.identity(identity));
        row.is_some_and(|row| row.state == IdentityState::Revoked)
            || self.revoked.lock().contains(&identity)
    }

    /// Records that an identity asks this master for the leader.
    pub fn watch(self: &Arc<Self>, identity: IdentityId, is_relayed: bool) -> Watching {
        self.watchers_of(is_relayed)
            .lock()
            .entry(identity)
            .or_insert((0, self.now()))
            .0 += 1;
        Watching(Arc::clone(self), identity, is_relayed)
    }

    fn watchers_of(&self, is_relayed: bool) -> &Mutex<BTreeMap<IdentityId, (usize, Duration)>> {
        if is_relayed {
            &self.relayed
        } else {
            &self.watchers
        }
    }

    /// The address by this master's settings, which may have a wildcard host.
    fn stated_address(&self) -> String {
        let ports = self.secrets.ports.lock();
        let is_loopback = |at: &&String| socket_of(at).is_some_and(|at| at.ip().is_loopback());
        let advertised = self.host.settings.advertise.first();
        let stated = advertised.or_else(|| ports.iter().min_by_key(is_loopback));
        stated.unwrap_or(&self.local_address).clone()
    }

    /// The addresses that a member advertises after its first, as far as this master knows.
    pub fn further_addresses(&self, id: u32) -> Vec<String> {
        match id == self.id() {
            true => self
                .host
                .settings
                .advertise
                .iter()
                .skip(1)
                .cloned()
                .collect(),
            false => self.further.lock().get(&id).cloned().unwrap_or_default(),
        }
    }

    /// The state for other masters. Reads no table, so it also works while an image is installed.
    pub fn state(&self) -> MemberState {
        let (host, group) = (&self.host, &self.host.group);
        MemberState {
            filesystem: host.filesystem,
            lineage: group.peers.lineage(),
            member: self.id(),
            process: group.peers.process,
            pid: std::process::id(),
            record: MemberRecord {
                address: self.stated_address(),
                machine: host.name.clone(),
                identity: self.secrets.keyring.principal().map(|own| own.id),
            },
            build: host.build.clone(),
            format_level: FORMAT_LEVEL,
            now: host.clock.wall(),
            up_ms: millis(self.now().saturating_sub(host.started)),
            settings: host.common.clone(),
            epoch: self.trust.borrow().as_ref().map(|trust| trust.ids.epoch()),
            membership: group.membership(),
            was_admitted: self.admitted.lock().is_some(),
            applied: group.applied(),
            synced: group.own_synced(),
            sync_us: u64::try_from(group.sync_time().as_micros()).unwrap_or(u64::MAX),
            is_full: self.is_full.load(Ordering::Relaxed),
            volume: host.disk.volume(),
            authority: self.secrets.authority().map(|own| own.generation()),
            page: host.metrics.page.get().cloned(),
            watchers: self.direct_watchers(),
            digests: group.digests(),
        }
    }

    /// The identities whose polls arrive. A broken link stays open for much longer.
    fn direct_watchers(&self) -> BTreeSet<IdentityId> {
        let (now, mut polled) = (self.now(), self.polled.lock());
        polled.retain(|_, at| now < *at + POLLS_WITHIN);
        polled
            .keys()
            .copied()
            .filter(|id| {
                self.watchers.lock().contains_key(id) && !self.relayed.lock().contains_key(id)
            })
            .collect()
    }

    /// The report for other masters.
    pub fn peer_report(&self) -> PeerReport {
        let (group, now) = (&self.host.group, self.now());
        let (peers, members) = (group.peers.all(), group.latest_membership().members);
        let silent = members.iter().filter(|(id, _)| {
            **id != self.id() && !peers.get(*id).is_some_and(|peer| peer.answers(now))
        });
        let broken = silent
            .filter_map(|(id, record)| {
                let (fault, since) = *self.faults.lock().get(&record.address)?;
                Some((*id, (fault, millis(now.saturating_sub(since)))))
            })
            .collect();
        let (compared, history) = (
            peers.values().map(|peer| peer.state.process).collect(),
            group.peers.history.lock(),
        );
        // An image of a lone master has no say in a later group.
        let fork = history.fork().filter(|_| members.len() > 1).cloned();
        PeerReport {
            mark: history.mark(),
            fork,
            compared,
            broken,
            is_clone: group.peers.is_copy.load(Ordering::Relaxed),
            is_kept: self.is_kept.load(Ordering::Relaxed),
        }
    }

    /// The running member whose identity a master outside the group has too (M8).
    pub(super) fn original_of(&self, state: &MemberState) -> Option<u32> {
        let (group, identity) = (&self.host.group, state.record.identity?);
        let (members, mut running) = (
            group.membership().members,
            group.peers.answering(|state| state.member),
        );
        running.push(self.id());
        let original = running.into_iter().find(|id| {
            members
                .get(id)
                .is_some_and(|record| record.identity == Some(identity))
        });
        original.filter(|_| !members.contains_key(&state.member))
    }

    /// The leader's address, if this master follows and reaches it.
    pub fn onward(&self) -> Option<String> {
        let (group, leader) = (&self.host.group, self.host.group.leader()?);
        let record = group.latest_membership().members.remove(&leader)?;
        let answers = group
            .peers
            .answering(|state| state.member)
            .contains(&leader);
        answers.then(|| group.peers.address(leader, &record.address))
    }

    /// Whether this master or one that answers serves as the leader.
    pub fn has_leader(&self) -> bool {
        let serving = self
            .host
            .group
            .peers
            .answering(|state| state.epoch.is_some());
        self.trust.borrow().is_some() || serving.contains(&true)
    }
}

/// The interval between two checks of the membership.
const INTERVAL: Duration = Duration::from_millis(250);
/// The mark is saved at one of this many checks.
const CHECKS_PER_MARK: u64 = 4;
/// Time for a master to send its notices.
const NOTICES_TIMEOUT: Duration = Duration::from_secs(1);

impl Member {
    /// This master's latest mark.
    pub fn mark(&self) -> Option<SignedMark> {
        let mark = self.host.group.peers.history.lock().mark()?;
        Some(mark.signed(self.secrets.authority().as_deref()))
    }

    /// Takes a genuine mark as evidence.
    pub(super) fn compare(&self, mark: Mark, holder: Holder) {
        self.host
            .group
            .peers
            .history
            .lock()
            .compare(mark, holder, &self.host.name);
    }

    /// Whether this master's log has the mark of a mount or minion. Only a genuine mark stops it.
    pub fn covers(&self, seen: &SignedMark, witness: &str) -> bool {
        let (group, last) = (&self.host.group, self.host.group.appended());
        let is_genuine = match self.secrets.authority() {
            Some(authority) => seen.is_by(&authority),
            None => self.secrets.keyring.principal().is_none(),
        };
        if is_genuine {
            self.compare(seen.mark, Holder::Witness(witness.to_owned()));
        }
        group.peers.history.lock().covers(&seen.mark, last)
    }

    /// Reads the notices of a master that refuses this one.
    pub(super) async fn read_notices(&self, address: &str) -> Option<()> {
        let authority = self.secrets.authority()?;
        let posted = wire::notices(&address.parse().ok()?, NOTICES_TIMEOUT).await?;
        let mark = posted
            .iter()
            .filter(|one| one.is_by(&authority))
            .map(|one| one.mark)
            .max()?;
        match mark.lineage > self.host.group.peers.lineage() {
            true => self.end_with(Fate::Replaced(mark.lineage)),
            false => self.compare(mark, Holder::Master(address.to_owned())),
        }
        Some(())
    }

    /// Saves memberships and marks. Never returns.
    pub(super) async fn keep_saving(&self) {
        let mut has_failed = false;
        for check in 0u64.. {
            if let Err(error) = self.save(check % CHECKS_PER_MARK == 0).await
                && !std::mem::replace(&mut has_failed, true)
            {
                tracing::info!("the file `masters` cannot be written: {error}");
            }
            sleep(INTERVAL).await;
        }
    }

    /// Saves the latest committed membership that names this member. A new mark alone is saved only if
    /// it `is_due`. Waits for an earlier save, even a cancelled one.
    pub async fn save(&self, is_due: bool) -> io::Result<()> {
        let saving = Arc::clone(&self.saving).lock_owned().await;
        let (group, saved) = (&self.host.group, self.admitted.lock().clone());
        let (index, mark) = (saved.as_ref().map_or(0, |saved| saved.index), self.mark());
        let theirs = group.peers.all().into_values().map(|peer| peer.state);
        let theirs = theirs.filter(|state| group.peers.shares_history(state.member, state.process));
        let all = theirs
            .map(|state| state.membership)
            .chain([group.membership()]);
        let later = all.filter(|one| {
            group.is_shared() && one.index > index && one.members.contains_key(&self.id())
        });
        let next = match (later.max_by_key(|one| one.index), saved) {
            (Some(latest), _) => Remembered {
                filesystem: self.host.filesystem,
                lineage: group.peers.lineage(),
                index: latest.index,
                masters: latest
                    .addresses()
                    .iter()
                    .flat_map(|at| at.parse())
                    .collect(),
                origins: Vec::new(),
                mark,
            },
            (None, Some(saved)) if is_due && saved.mark != mark => Remembered { mark, ..saved },
            (None, _) => return Ok(()),
        };
        *self.admitted.lock() = Some(next.clone());
        // A master with an emptied data folder finds the second copy, and creates no new file system.
        let is_copied = next.index > index && self.secrets.keyring.principal().is_some();
        let identity = is_copied.then(|| self.secrets.settings.folders.identity.clone());
        let disk = Arc::clone(&self.host.disk);
        let is_whole = group.has_several_voters() && self.is_kept.swap(false, Ordering::Relaxed);
        threads::blocking(move || {
            let _saving = saving;
            if is_whole {
                dfs_host::disk::remove_if_there(&*disk, folder::KEPT)?;
            }
            let beside_key = identity.map_or(Ok(()), |folder| next.save(&folder));
            folder::save_group(&*disk, &next).and(beside_key)
        })
        .await?
    }
}

/// The reason why a master cannot continue with its log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Fate {
    /// A committed membership no longer names it.
    Removed,
    /// A recovery at this epoch has replaced its group.
    Replaced(u64),
    /// It must fetch everything again from the masters at these addresses, as a new member (M8).
    Rejoin(&'static str, Vec<String>),
    /// Like `Rejoin`, but its stores may have changes that the group lacks, and are set aside.
    Yield(&'static str, Vec<String>),
}

/// Judges by one other master. `latest` is the last membership in this master's log, and `admitted`
/// the index of a committed one that named it.
pub(super) fn judge(
    own: &MemberState,
    (latest, admitted): (&Membership, Option<u64>),
    other: &MemberState,
) -> Option<Fate> {
    let theirs = &other.membership;
    let rejoin = |why| Some(Fate::Rejoin(why, theirs.addresses()));
    // A later log of this master has another member id.
    let is_named = theirs
        .members
        .values()
        .any(|record| match own.record.identity {
            Some(_) => record.identity == own.record.identity,
            None => latest
                .members
                .get(&own.member)
                .is_some_and(|own| !own.address.is_empty() && own.address == record.address),
        });
    if other.lineage > own.lineage {
        return match own.synced {
            0 => rejoin("the file system was recovered"),
            _ if is_named && theirs.voters.len() > 1 => Some(Fate::Yield(
                "its data folder predates a recovery",
                theirs.addresses(),
            )),
            _ => Some(Fate::Replaced(other.lineage)),
        };
    }
    if other.lineage < own.lineage {
        return None;
    }
    // The only voter has every committed entry.
    if latest.voters.iter().eq([&own.member]) && theirs.index > latest.index {
        return rejoin("its data folder was set back to an earlier state");
    }
    let is_later = admitted.is_some_and(|admitted| theirs.index > admitted);
    match is_later && !theirs.members.contains_key(&own.member) {
        true if is_named => rejoin("a later log of this master has replaced its log"),
        is_absent => is_absent.then_some(Fate::Removed),
    }
}

/// Whether two masters have changed their tables differently with the same entries.
pub(super) fn differ(one: &MemberState, other: &MemberState) -> bool {
    let mut digests = one.digests.iter();
    digests.any(|(index, digest)| {
        other
            .digests
            .get(index)
            .is_some_and(|theirs| theirs != digest)
    })
}

/// Whether a majority of the voters agree on a digest that differs from this master's.
pub(super) fn is_outvoted(own: &MemberState, others: &[&MemberState]) -> bool {
    let voters = || {
        others
            .iter()
            .filter(|one| own.membership.voters.contains(&one.member))
    };
    own.digests.iter().any(|(index, digest)| {
        let theirs = || voters().filter_map(|one| one.digests.get(index));
        let is_common =
            |one: &u32| theirs().filter(|other| *other == one).count() >= own.membership.majority();
        theirs().any(|one| one != digest && is_common(one))
    })
}
