//! Implements openraft's state machine on the tables.

use super::{
    shared::Shared,
    types::{
        Applied, EntryId, Members, StoredMembers, TypeConfig, encode, entry_id, known,
        membership_of, our_index, place, position, stored_members,
    },
};
use crate::paged;
use dfs_host::{paging, task, threads};
use dfs_meta::{
    apply::{Machine, Prepared},
    command::{Command, Position},
    reader::{Image, Reader},
};
use dfs_meta::{
    command::Act,
    tables::{rows::ChaptersRow, txn::Rows},
};
use dfs_proto::log::record::Place;
use futures::{Stream, StreamExt};
use openraft::{
    EntryPayload, RaftSnapshotBuilder, Snapshot, SnapshotMeta,
    impls::leader_id_adv::LeaderId,
    storage::{EntryResponder, RaftStateMachine},
};
use std::{io, sync::Arc};
use tokio_util::sync::DropGuard;

/// The members of a group compare the changes of this many entries at a time.
const DIGEST_ENTRIES: u64 = 64;
/// Maximum digests retained.
const DIGESTS_MAX: usize = 128;
/// The applied entries that a leader caches for its slower follower. Older ones cost a change of thread.
const RETAINED_ENTRIES: u64 = 8;
/// The entries of a backlog whose rows are read at once.
const AHEAD_ENTRIES: u64 = 16;

/// An image of the tables with its position.
pub(super) type TakenImage = Snapshot<LeaderId<u64, u32>, Members, Image>;
type Meta = SnapshotMeta<LeaderId<u64, u32>, Members>;

/// The state machine of one Raft instance.
pub(super) struct Tables {
    shared: Arc<Shared>,
    applied: Option<Place>,
    membership: Option<(Place, Vec<u8>)>,
    /// The last entry whose rows were requested ahead.
    requested: u64,
    /// Signals that this applier has ended, which `Raft::shutdown` does not wait for.
    _alive: DropGuard,
}

impl Tables {
    /// Resumes from the machine's applied position.
    pub(super) fn of(shared: Arc<Shared>, alive: DropGuard) -> io::Result<Tables> {
        let at = shared.machine.lock().position();
        let (applied, membership) = known(&at)?.unzip();
        shared.applied.lock().index = at.index;
        let tables = Tables {
            shared,
            applied,
            membership: membership.flatten(),
            requested: 0,
            _alive: alive,
        };
        tables.publish_membership()?;
        tables.publish_chapters()?;
        Ok(tables)
    }

    fn publish_membership(&self) -> io::Result<()> {
        let members = stored_members(self.membership.as_ref())?;
        self.shared.membership.send_replace(membership_of(&members));
        Ok(())
    }

    fn publish_chapters(&self) -> io::Result<()> {
        let row = self.shared.reader.view_tables().row::<ChaptersRow>(());
        self.shared.peers.history.lock().chapters =
            row.map_err(io::Error::other)?.unwrap_or_default().0;
        Ok(())
    }

    /// Requests the rows of the entries after `index`. The leader has read them for many sessions at
    /// once, so a follower that reads one at a time would fall behind.
    fn read_ahead(&mut self, index: u64) {
        let with_batches = paged::rehearses_batches(&self.shared.reader);
        let is_batch = |command: &Command| matches!(command.act, Act::Batch(..));
        for (entry, _) in &*self.shared.recent.lock() {
            let ahead = our_index(entry.log_id.index);
            if ahead > index + AHEAD_ENTRIES {
                break;
            }
            if let EntryPayload::Normal(packet) = &entry.payload
                && ahead > index.max(self.requested)
                && (with_batches || !packet.commands.iter().all(is_batch))
            {
                self.requested = ahead;
                let (reader, commands) = (self.shared.reader.clone(), Arc::clone(&packet.commands));
                let read = move |reader: &Reader| {
                    if reader.applied() < ahead {
                        // The applier reports any error.
                        let _ = reader.rehearse(&commands);
                    }
                };
                task::spawn(async move { paged::aside(&reader, read).await });
            }
        }
    }

    /// Records an applied entry, and drops the cached entries that the files can supply, except for the
    /// last `retained` ones.
    fn advance(&self, machine: &mut Machine, index: u64, commands: &[Command], retained: u64) {
        let mut applied = self.shared.applied.lock();
        applied.index = index;
        if let Some(last) = commands.last() {
            applied.commands = (index.max(applied.commands.0), last.now);
        }
        if index.is_multiple_of(DIGEST_ENTRIES) && self.shared.is_replicated() {
            let digest = machine.take_digest();
            // A master that was alone in between has not taken each digest.
            let follows = std::mem::replace(&mut applied.digested, index) + DIGEST_ENTRIES == index;
            applied
                .digests
                .extend(digest.filter(|_| follows).map(|digest| (index, digest)));
            if applied.digests.len() > DIGESTS_MAX {
                applied.digests.pop_first();
            }
        }
        drop(applied);
        let written = self.shared.journal.written().unwrap_or(index);
        let upto = written.min(index.saturating_sub(retained));
        let mut recent = self.shared.recent.lock();
        while recent
            .pop_front_if(|(entry, _)| our_index(entry.log_id.index) <= upto)
            .is_some()
        {}
    }
}

/// Computes the effects of an entry. Unlike a query, this never queues behind other reads.
async fn prepare(
    reader: &Reader,
    to: Position,
    commands: &Arc<Vec<Command>>,
) -> io::Result<Prepared> {
    if let Some(prepared) = paged::if_cached(|| reader.prepare(to.clone(), commands)) {
        return Ok(prepared);
    }
    let (reader, commands) = (reader.clone(), Arc::clone(commands));
    paged::timed(threads::blocking(move || reader.prepare(to, &commands))).await
}

fn image(reader: &Reader) -> io::Result<TakenImage> {
    let snapshot = reader.image().map_err(io::Error::other)?;
    let meta = meta_of(&snapshot.position())?;
    Ok(Snapshot { meta, snapshot })
}

fn meta_of(at: &Position) -> io::Result<Meta> {
    let (applied, membership) = known(at)?.unzip();
    Ok(SnapshotMeta {
        last_log_id: applied.map(entry_id),
        last_membership: stored_members(membership.flatten().as_ref())?,
    })
}

impl RaftStateMachine<TypeConfig> for Tables {
    type SnapshotData = Image;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> Result<(Option<EntryId>, StoredMembers), io::Error> {
        Ok((
            self.applied.map(entry_id),
            stored_members(self.membership.as_ref())?,
        ))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + Send,
    {
        while let Some(next) = entries.next().await {
            let (entry, responder) = next?;
            let at = place(&entry.log_id);
            if let EntryPayload::Membership(members) = &entry.payload {
                self.membership = Some((at, encode(members)?));
            }
            let commands = match &entry.payload {
                EntryPayload::Normal(packet) => Arc::clone(&packet.commands),
                EntryPayload::Blank | EntryPayload::Membership(_) => Arc::default(),
            };
            let to = position(at, self.membership.as_ref())?;
            if self.shared.reader.is_overfull() {
                // Wait off the runtime, so that read-only requests are still received and served.
                let reader = self.shared.reader.clone();
                threads::blocking(move || reader.await_checkpoint()).await?;
            }
            if responder.is_none() && paging::is_active() {
                self.read_ahead(at.index);
            }
            let prepared = prepare(&self.shared.reader, to, &commands).await?;
            if matches!(entry.payload, EntryPayload::Membership(_)) {
                self.publish_membership()?;
            }
            let outcomes = {
                let mut machine = self.shared.machine.lock();
                // A master that cannot apply its log must not continue.
                let outcomes = machine.publish(prepared).map_err(|damage| {
                    self.shared.journal.fail(&damage.to_string());
                    io::Error::other(damage)
                })?;
                let replicates = responder.is_some() && self.shared.is_replicated();
                self.advance(
                    &mut machine,
                    at.index,
                    &commands,
                    if replicates { RETAINED_ENTRIES } else { 0 },
                );
                outcomes
            };
            self.applied = Some(at);
            if commands
                .iter()
                .any(|one| matches!(one.act, Act::BeginChapter { .. }))
            {
                self.publish_chapters()?;
            }
            // A lone master may lose applied entries in a power cut.
            if !commands.is_empty() && self.shared.is_replicated() {
                self.shared.peers.history.lock().advance(at.index);
            }
            if let Some(responder) = responder {
                responder.send(Applied { outcomes });
            }
            // A long backlog must not delay heartbeats.
            tokio::task::coop::consume_budget().await;
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        Builder {
            reader: self.shared.reader.clone(),
        }
    }

    async fn install_snapshot(&mut self, _meta: &Meta, _rows: Image) -> Result<(), io::Error> {
        Err(io::Error::other(
            "images are installed between two Raft instances (G2)",
        ))
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<TakenImage>, io::Error> {
        if self.shared.reader.checkpointed().index == 0 {
            return Ok(None);
        }
        image(&self.shared.reader).map(Some)
    }
}

/// Provides snapshots. A checkpoint already is one, so there is nothing to build.
pub(super) struct Builder {
    reader: Reader,
}

impl RaftSnapshotBuilder<TypeConfig> for Builder {
    type SnapshotData = Image;

    async fn build_snapshot(&mut self) -> Result<TakenImage, io::Error> {
        image(&self.reader)
    }
}
