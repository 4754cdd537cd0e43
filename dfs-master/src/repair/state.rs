//! The state of block maintenance, and the rules that keep it from dropping a needed replica.

use super::{
    cold::state::Cold,
    findings::Findings,
    jobs::Jobs,
    replica_plan::{RepairMinion, Wanted},
    survey::Survey,
};
use crate::{
    leader_base::{Leadership, derefs_to_leadership},
    minions::Minions,
    paged,
    sessions::Sessions,
    space::SpaceState,
    standby::StandbyState,
};
use dfs_meta::{
    cold::{Form, form, forms},
    command::{Act, ReplicaNews},
    reader::{BlockRow, BlockState, Reader, ReplicaHealth},
    tables::{rows::StripeRow, txn::Rows},
};
use dfs_proto::{
    error::FsError,
    extent::BLOCK_BYTES_MAX,
    id::{BlockId, MinionId, SessionId},
    minion::Liveness,
    session::BadReplica,
};
use parking_lot::Mutex;
use std::{collections::BTreeSet, sync::Arc, time::Duration};

/// For this long after startup, the master drops no unknown block.
const YOUNG: Duration = Duration::from_secs(10);
/// Rows read in one step.
pub(super) const PAGE: usize = 1024;
/// Maximum steps of one kind in one tick.
pub(super) const STEPS_MAX: usize = 16;

/// The maintenance of blocks under one leadership.
pub struct Repair {
    pub(crate) leadership: Arc<Leadership>,
    pub(crate) sessions: Arc<Sessions>,
    pub(crate) minions: Arc<Minions>,
    pub(crate) standby: Arc<StandbyState>,
    pub(crate) space: Arc<SpaceState>,
    /// Damaged, spared and missing replicas.
    pub replicas: Replicas,
    /// Work assigned to minions. Locked after the roster; no other lock is taken under it.
    pub jobs: Mutex<Jobs>,
    /// Held while copies are ordered.
    pub(super) ordering: tokio::sync::Mutex<()>,
    /// Open blocks marked for early sealing since the last tick.
    pub ending: Mutex<BTreeSet<BlockId>>,
    /// Conversions of cold blocks. No other lock is taken under it.
    pub(crate) cold: Mutex<Cold>,
}

derefs_to_leadership!(Repair);

impl Repair {
    pub(crate) fn new(standby: &Arc<StandbyState>, space: &Arc<SpaceState>) -> Repair {
        Repair {
            leadership: Arc::clone(&space.leadership),
            sessions: Arc::clone(&space.sessions),
            minions: Arc::clone(&space.minions),
            standby: Arc::clone(standby),
            space: Arc::clone(space),
            replicas: Replicas::default(),
            jobs: Mutex::new(Jobs::of(space.ids.epoch())),
            ordering: Default::default(),
            ending: Mutex::default(),
            cold: Mutex::default(),
        }
    }

    /// Returns the inputs of repair planning: the minions' state and the replication targets.
    pub(super) fn planning_inputs(&self) -> (Vec<RepairMinion>, Wanted) {
        let copies = self.minions.copies(None);
        let count = |copies: u32| usize::try_from(copies).unwrap_or(usize::MAX);
        let (now, away) = (self.now(), self.away());
        let roster = self.minions.roster.lock();
        let repair_minion = |(minion, member): (MinionId, &crate::minions::Member)| RepairMinion {
            minion,
            host: member.registration.host.clone(),
            rack: member.registration.rack.clone(),
            liveness: match member.liveness {
                // The minion has not reported since this master started or since it was dead. Drop no
                // other replica on the strength of its unconfirmed ones.
                Liveness::Alive if member.report_wanted => Liveness::Suspect,
                liveness => liveness,
            },
            silence: now.saturating_sub(member.heard),
            has_disk: member.disks.iter().any(|disk| disk.failed.is_none()),
            free: member.largest_free(),
            fill: member.thousandths(member.room() - member.free()),
            used: member.room() - member.free(),
            usable: crate::space::usable(member),
            share: member.thousandths(u64::from(BLOCK_BYTES_MAX)),
            leaves: member.drains,
            is_away: away.contains(&member.registration.host),
        };
        let wanted = Wanted {
            copies: count(copies.wanted),
            least: count(copies.least),
            patience: self.host.settings.repair_after,
            room: u64::from(BLOCK_BYTES_MAX),
        };
        (roster.iter().map(repair_minion).collect(), wanted)
    }

    /// Logs the changes of replicas and shards.
    pub(crate) async fn log_news(
        &self,
        news: Vec<(BlockId, MinionId, ReplicaNews)>,
    ) -> Result<(), FsError> {
        if news.is_empty() {
            return Ok(());
        }
        let files = Vec::from_iter(news.iter().map(|(file, ..)| *file));
        let counts = |what: &ReplicaNews| {
            matches!(
                what,
                ReplicaNews::Sealed { .. } | ReplicaNews::Copied { .. }
            )
        };
        let confirmed = news.iter().filter(|(.., what)| counts(what));
        let confirmed = Vec::from_iter(confirmed.map(|(block, minion, _)| (*block, *minion)));
        self.act(Act::Replicas(news)).await?;
        for (block, minion) in confirmed {
            // While the news was on its way, a survey may have taken the replica for a leftover.
            if self.reader.block(block)?.is_some_and(|row| {
                matches!(row.state, BlockState::Sealed(_))
                    && row.replicas.contains(&(minion, ReplicaHealth::Whole))
            }) {
                self.jobs.lock().orders.spare_replica(minion, block);
            }
        }
        self.replicas.survey.lock().touch(files);
        Ok(())
    }

    /// Withdraws the orders of a minion that has died or started anew, and counts all replicas again.
    pub(crate) fn start_over(&self, minion: MinionId) {
        self.jobs.lock().orders.spare(minion);
        self.replicas.survey.lock().restart();
    }

    /// Whether an unknown block must be spared. That holds in three cases:
    ///
    /// - This master has just started, and may yet learn that a later one replaced it.
    /// - The block's id is from a later epoch.
    /// - The block may belong to the log tail that a recent recovery lost, or to a preserved copy.
    pub fn may_be_lost(&self, block: BlockId) -> bool {
        let young = self.now() < self.since + YOUNG;
        let is_of_a_later_one = block.epoch() > self.ids.epoch();
        young
            || is_of_a_later_one
            || self.recovered.is_some_and(|recovered| {
                let spared = self.host.settings.spare_unknown_for;
                let since = self.host.clock.wall().as_nanos() - recovered.at.as_nanos();
                let is_of_before = block.epoch() < recovered.epoch;
                let is_recent = since < i128::try_from(spared.as_nanos()).unwrap_or(i128::MAX);
                is_of_before && (is_recent || !self.standby.preserved.lock().is_empty())
            })
    }

    /// Whether a block may have gone to other minions in the part of the log that a recent recovery lost.
    pub(super) fn may_have_moved(&self, block: BlockId) -> bool {
        self.recovered.is_some_and(|one| block.epoch() < one.epoch) && self.may_be_lost(block)
    }

    /// The minions that may have got such a block, and have not reported since.
    /// A reported replica counts only after its verification, so that minion is still among them.
    pub(super) fn unreported(&self, block: BlockId) -> Vec<MinionId> {
        if !self.may_have_moved(block) {
            return Vec::new();
        }
        let roster = self.minions.roster.lock();
        let jobs = self.jobs.lock();
        let wanted = roster
            .iter()
            .filter(|(minion, member)| member.report_wanted || jobs.orders.copies(*minion, block));
        wanted.map(|(minion, _)| minion).collect()
    }

    /// Whether a minion is alive, and its copy or shard has no known damage.
    pub(super) fn can_read(&self, file: BlockId, minion: MinionId) -> bool {
        let is_alive = self.minions.roster.lock().is_alive(minion);
        is_alive && !self.replicas.is_damaged(file, minion)
    }

    /// Whether another live minion has reported to this master and holds a whole replica with no
    /// known damage.
    pub fn is_whole_beside(&self, block: BlockId, row: &BlockRow, minion: MinionId) -> bool {
        let (roster, damaged) = (self.minions.roster.lock(), self.replicas.damaged.lock());
        row.replicas.iter().any(|(of, health)| {
            let reported = roster.get(*of).is_some_and(|of| !of.report_wanted);
            let counts = *of != minion && *health == ReplicaHealth::Whole;
            counts && reported && roster.is_alive(*of) && !damaged.contains(&(block, *of))
        })
    }

    /// Requests new block reports from all minions when unknown blocks stop being spared.
    pub(crate) fn review_spared(&self, was_sparing: &mut bool) {
        let spared = self.may_be_lost(BlockId(0));
        if std::mem::replace(was_sparing, spared) && !spared {
            let spared = std::mem::take(&mut *self.replicas.spared.lock());
            if !spared.is_empty() {
                self.minions.roster.lock().want_reports();
            }
        }
    }
}

/// Maximum damaged replicas tracked, and likewise spared ones.
const DAMAGED_MAX: usize = 100_000;

/// The state of replicas that the tables do not record.
#[derive(Default)]
pub struct Replicas {
    /// Replicas that are known to be damaged.
    pub damaged: Mutex<BTreeSet<(BlockId, MinionId)>>,
    /// Replicas spared because the tables may lack changes to their blocks.
    pub spared: Mutex<BTreeSet<(BlockId, MinionId)>>,
    /// The blocks whose copies are in doubt. No other lock is taken under it.
    pub(crate) findings: Mutex<Findings>,
    /// The background scan of replication health.
    pub survey: Mutex<Survey>,
    /// Writerless blocks that cannot be sealed, and fenced sessions with open blocks, as of the
    /// last tick.
    pub unsettled: Mutex<Unsettled>,
}

/// The result of the last scan of open blocks.
#[derive(Clone, Default, Debug)]
pub struct Unsettled {
    /// Blocks without a writer that wait for minions.
    pub waiting: Vec<BlockId>,
    /// Sessions that have ended and whose blocks are still open.
    pub fenced: Vec<SessionId>,
}

impl Replicas {
    /// Records a damaged replica.
    pub fn note_damaged(&self, block: BlockId, minion: MinionId) {
        let mut damaged = self.damaged.lock();
        let is_new = damaged.len() < DAMAGED_MAX && damaged.insert((block, minion));
        drop(damaged);
        self.survey.lock().touch(is_new.then_some(block));
    }

    /// Records that a client could not read a replica.
    pub(crate) fn note_report(&self, bad: BadReplica) {
        let (block, minion, why) = (bad.block, bad.minion, bad.why);
        if bad.damaged {
            tracing::warn!(%block, %minion, "a client read damaged bytes: {why}");
            self.note_damaged(block, minion);
        } else {
            tracing::debug!(%block, %minion, "a client could not read: {why}");
            self.findings.lock().doubt(block);
        }
    }

    /// Whether a replica is known to be damaged.
    pub fn is_damaged(&self, block: BlockId, minion: MinionId) -> bool {
        self.damaged.lock().contains(&(block, minion))
    }

    /// Marks a replica as spared.
    pub fn spare(&self, block: BlockId, minion: MinionId) {
        let mut spared = self.spared.lock();
        if spared.len() < DAMAGED_MAX {
            spared.insert((block, minion));
        }
    }

    /// Whether any replica of the block is spared.
    pub fn is_spared(&self, block: BlockId) -> bool {
        let spared = self.spared.lock();
        let mut of_it = spared.range((block, MinionId(0))..=(block, MinionId(u32::MAX)));
        of_it.next().is_some()
    }
}

impl Repair {
    /// Preloads the forms of blocks or shards.
    pub(crate) async fn preload(&self, blocks: Vec<BlockId>) {
        if !blocks.is_empty() {
            let read =
                move |reader: &Reader| blocks.iter().try_for_each(|block| load(reader, *block));
            paged::preload(&self.reader, read).await;
        }
    }

    /// The next page of all blocks. It may be outdated.
    pub(crate) async fn forms_after(&self, after: BlockId) -> Result<Vec<Form>, FsError> {
        paged::query(&self.reader, move |reader| {
            Ok(forms(&reader.view_tables(), after, PAGE)?)
        })
        .await
    }

    /// Whether any file references a block. The answer may be outdated.
    pub(crate) async fn is_used(&self, block: BlockId) -> Result<bool, FsError> {
        paged::query(&self.reader, move |reader| reader.is_used(block)).await
    }
}

/// Reads the form of a block or shard, and the references that would prevent its deletion.
fn load(reader: &Reader, mut block: BlockId) -> Result<(), FsError> {
    let view = reader.view_tables();
    if let Some((id, _)) = block.as_shard() {
        block = view
            .row::<StripeRow>(id)?
            .map_or(block, |stripe| stripe.outline.block);
    }
    if form(&view, block)?.is_none_or(|form| form.row.state == BlockState::Collecting) {
        reader.is_used(block)?;
    }
    Ok(())
}
