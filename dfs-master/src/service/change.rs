//! The path of a client's change: allocate ids and minions, recall leases, then propose it to the
//! log.

use crate::{
    leader::Leader,
    leader_base::unexpected,
    minions::{Wish, choose},
    sessions::{Footprint, OnFullDisk, ReadLease, Target, Unlocking, footprint},
    space::LAST_BLOCK_BYTES,
    standby::StandbyState,
};
use dfs_meta::{
    command::{Act, Grant, Outcome},
    reader::Wants,
};
use dfs_proto::{
    attr::FileKind,
    block::Copies,
    change::{Change, Changed, Logged, Ticket},
    error::FsError,
    extent::BLOCK_BYTES_MAX,
    id::{InodeId, MinionId, SessionId},
    session::batch::LEASED_IDS_MAX,
};
use tokio_util::sync::CancellationToken;

/// Whether a change completes the reset of its session.
fn is_reset(change: &Change) -> bool {
    matches!(
        change,
        Change::Reset { .. } | Change::ResetPart { until: None, .. }
    )
}

/// The further request that comes with a change.
#[derive(Clone, Copy, Debug)]
pub(super) enum Extra {
    Nothing,
    /// A rename may open this file.
    Open(InodeId),
    /// A create follows the deferred changes up to this number, and asks to defer those of its file.
    After(u64),
}

impl Leader {
    /// Completes and applies a session's change, and returns once its outcome is known. `gone` is
    /// cancelled when the caller can no longer receive the reply.
    pub async fn change(
        &self,
        ticket: Ticket,
        change: Change,
        gone: CancellationToken,
    ) -> Result<Logged<Changed>, FsError> {
        let Change::OpenNamed { parent, name } = change else {
            return self
                .apply_change(ticket, (change, Extra::Nothing), gone)
                .await;
        };
        let opening = Box::pin(async {
            let change = match self.reader.lookup(parent, &name).map(|found| found.answer) {
                // Any change under this ticket fetches the cached reply.
                _ if self.reader.has_answered(ticket)? => Change::Close { inodes: Vec::new() },
                Ok(attr) if attr.kind == FileKind::File => Change::Open {
                    inode: attr.inode,
                    truncate: false,
                    kill_privileges: false,
                },
                other => return other.and(Err(FsError::NotPermitted)),
            };
            self.apply_change(ticket, (change, Extra::Nothing), gone)
                .await
        });
        self.sessions
            .with_name(ticket.session, (parent, name.clone()), opening)
            .await
    }

    /// Like [`Leader::change`], with a further request.
    pub(super) async fn apply_change(
        &self,
        ticket: Ticket,
        (change, extra): (Change, Extra),
        gone: CancellationToken,
    ) -> Result<Logged<Changed>, FsError> {
        let session = ticket.session;
        let footprint = footprint(&change);
        self.admit(ticket, &change, &footprint).await?;
        if let Some(reply) = self.answer_synced(session, &change)? {
            return Ok(reply);
        }
        let _span = self.prepare_span(ticket, &change).await?;
        let _pinned = footprint.read_lease.map(|file| self.sessions.pin([file]));
        let attempt = self.sessions.attempt(session, &change).await?;
        let unlocking = Unlocking::of(session, &change);
        let grant = self.complete(ticket, &change, &footprint, extra).await?;
        let (new, deferring) = created(&grant);
        let opens = match footprint.read_lease {
            Some(inode) => self.lease_opened(session, inode).await?,
            None => false,
        };
        self.follow_inherited_writes(session, &footprint).await?;
        let mut pending = self.sessions.begin_change(session, &footprint, new).await?;
        if let Some(new) = deferring {
            (self.sessions.leases.lock()).claim_new(session, new, self.now());
        }
        let writable = footprint.write_lease_on(new);
        let (closed, ends) = (footprint.closes.to_vec(), footprint.ends_session);
        let (resets, syncs) = (is_reset(&change), StandbyState::must_cover(&change));
        let act = Act::Change {
            ticket,
            change,
            grant,
        };
        let submitted = self.proposer.submit(act).await;
        let proposal = submitted.inspect_err(|_| {
            self.sessions.end_change(&pending, false);
        })?;
        let known = self.sessions.outcome(&mut pending, proposal, &gone).await;
        let (entry, outcome) = known.inspect_err(|_| self.sessions.abandon(&pending))?;
        if ends {
            self.sessions.table.lock().end(session);
        }
        let Outcome::Changed { index, answer } = outcome else {
            self.sessions.end_change(&pending, false);
            return Err(match outcome {
                Outcome::Refused(error) => error,
                other => unexpected(&other),
            });
        };
        unlocking.wake(&mut self.sessions.wait_queues.lock(), answer.as_ref().err());
        // A reply from the reply cache may be stale.
        let fresh = answer.is_ok() && index == entry && !pending.is_disowned;
        let leased = (self.sessions.end_change(&pending, fresh) || opens) && fresh;
        // A contended directory does not deny the lease of its new file.
        let is_own = leased || fresh && new.is_some() && writable == new;
        let writes = match attempt.filter(|_| leased) {
            Some(attempt) => attempt.keeps_locks()?,
            None => self.write_lease(session, writable, deferring, is_own),
        };
        let answer = answer.inspect_err(|error| self.space.note_refusal(error))?;
        // A late duplicate must not end a newer lease.
        if index == entry {
            self.release(session, &closed, resets)?;
            self.sessions.announce(session, &pending);
        }
        if fresh {
            self.space.account_after(session, &answer);
        }
        // The reply cache gives a repeated open the file's present state.
        let is_present = matches!(answer, Changed::Opened(_));
        let index = if is_present { entry } else { index };
        let reply = self.reply(index, leased, writes, answer);
        if syncs {
            self.standby.cover(entry).await;
        }
        reply
    }

    /// Answers a change that only syncs the log, if the log is a group's: all that it has applied is synced (M5).
    fn answer_synced(
        &self,
        session: SessionId,
        change: &Change,
    ) -> Result<Option<Logged<Changed>>, FsError> {
        let answer = match change {
            Change::Sync => Changed::Done,
            Change::Commit { files, synced, .. } if files.is_empty() && synced.is_empty() => {
                Changed::Committed(Vec::new())
            }
            _ => return Ok(None),
        };
        let group = &self.host.group;
        if !group.is_replicated() || self.sessions.check_lapse(session).is_err() {
            return Ok(None);
        }
        self.reply(group.durable(), false, None, answer).map(Some)
    }

    /// Ends the write leases of closed inodes. A reset ends all of them, and the space grants.
    fn release(&self, session: SessionId, closed: &[InodeId], resets: bool) -> Result<(), FsError> {
        if resets {
            self.space.grants.lock().report(session, Vec::new());
            self.sessions
                .table
                .lock()
                .set_checks_replies(session, false);
            self.sessions.note_reset(session)?;
        } else if !closed.is_empty() {
            self.sessions.leases.lock().closed(session, closed);
        }
        Ok(())
    }

    /// Checks and accounts for the space that a change needs.
    async fn admit(
        &self,
        ticket: Ticket,
        change: &Change,
        footprint: &Footprint<'_>,
    ) -> Result<(), FsError> {
        self.standby.check_confirmed(change)?;
        self.check_space(ticket, footprint.on_full_disk)?;
        if footprint.removes
            && let Err(full) = self.space.check_removal()
            && !self.reader.has_answered(ticket)?
        {
            return Err(full);
        }
        self.space.check_border(ticket, change)?;
        if change.renames_unnamed().is_some() {
            self.require_latest_level().await?;
        }
        self.space.account_before(footprint)?;
        match change {
            Change::LeaseIds => self.space.review_deferral(None).await?,
            Change::Make { parent, .. }
            | Change::MakeUnnamed { parent, .. }
            | Change::Rename {
                new_parent: parent, ..
            } => {
                self.space.review_deferral(Some(*parent)).await?;
            }
            _ => {}
        }
        self.space.await_transfer(ticket, change).await
    }

    /// Grants the write lease on a `file` that a change created or emptied, or confirms that on a
    /// new inode for `deferring`. Only a `leased` inode gets one.
    fn write_lease(
        &self,
        session: SessionId,
        file: Option<InodeId>,
        deferring: Option<InodeId>,
        leased: bool,
    ) -> Option<u64> {
        let mut leases = self.sessions.leases.lock();
        match (deferring, leased) {
            (Some(new), true) => leases.claim_or_keep(session, new),
            (None, true) => leases.claim(session, file?),
            (_, false) => {
                leases.closed(session, deferring.as_slice());
                None
            }
        }
    }

    /// Builds the reply to an applied change. A write lease comes with its file's quota.
    fn reply(
        &self,
        index: u64,
        leased: bool,
        writes: Option<u64>,
        answer: Changed,
    ) -> Result<Logged<Changed>, FsError> {
        let file = writes.and(leased_file(&answer));
        Ok(Logged {
            index: self.positions.position(index),
            leased,
            writes,
            quota: file.map_or(Ok(None), |inode| self.space.quota_of(inode))?,
            answer,
        })
    }

    /// Prevents writes buffered under an earlier leader from overwriting newer data.
    async fn follow_inherited_writes(
        &self,
        session: SessionId,
        footprint: &Footprint<'_>,
    ) -> Result<(), FsError> {
        match (footprint.overtakes, footprint.target) {
            (Some(inode), _) => self.sessions.overtake(session, inode).await,
            (None, Target::Commit(files)) => self.sessions.fence_if_overtaken(session, files).await,
            (None, _) => Ok(()),
        }
    }

    /// Adds the leader's decisions to a change: new inode ids, the placement of its block, or its
    /// exemption from a quota.
    async fn complete(
        &self,
        ticket: Ticket,
        change: &Change,
        footprint: &Footprint<'_>,
        extra: Extra,
    ) -> Result<Grant, FsError> {
        if let Target::New { directory } = footprint.target {
            let inode = InodeId(self.new_inodes(1).await?.start);
            return Ok(match change {
                Change::Make { parent, .. } if let Extra::After(after) = extra => {
                    Grant::Following {
                        inode,
                        deferring: self.may_defer_in(ticket.session, *parent)?,
                        after,
                    }
                }
                Change::Make { parent, .. }
                    if directory && self.may_defer_in(ticket.session, *parent)? =>
                {
                    Grant::Deferring(inode)
                }
                _ => Grant::Inode(inode),
            });
        }
        Ok(match change {
            _ if change.leaves_whiteout() => Grant::Inode(InodeId(self.new_inodes(1).await?.start)),
            Change::Rename { .. } if let Extra::Open(file) = extra => Grant::Open(file),
            Change::LeaseIds => Grant::Ids(self.new_inodes(LEASED_IDS_MAX).await?),
            // A retry already has its block, even if placement would now fail.
            Change::Allocate { .. } if self.reader.has_answered(ticket)? => Grant::Nothing,
            Change::Allocate {
                inode,
                policy,
                avoid,
                near,
            } => {
                self.minions.await_registrations().await;
                let mut grant = self.place((*inode, *policy), avoid, *near)?;
                if let Grant::Block { replicas, .. } = &mut grant {
                    self.sessions
                        .remotes
                        .lock()
                        .order_chain(ticket.session, replicas, *near);
                }
                grant
            }
            Change::Commit { files, .. } if self.space.is_exempt_refill(files)? => Grant::Refill,
            _ => Grant::Nothing,
        })
    }

    fn check_space(&self, ticket: Ticket, on_full_disk: OnFullDisk) -> Result<(), FsError> {
        if !self.space.reserve.lock().read_only() {
            return Ok(());
        }
        let refused = match on_full_disk {
            OnFullDisk::Refused => true,
            OnFullDisk::NeedsGrant => !self.space.grants.lock().holds(ticket.session),
            OnFullDisk::Accepted => false,
        };
        // A retry of a change applied before the disk filled still gets its reply.
        match refused && !self.reader.has_answered(ticket)? {
            false => Ok(()),
            true => Err(FsError::NoSpace(
                "the disk of the master is full; delete something, or make space on it".to_owned(),
            )),
        }
    }

    /// Tries to grant a read lease on a file that the session opens.
    async fn lease_opened(&self, session: SessionId, inode: InodeId) -> Result<bool, FsError> {
        if !self.sessions.has_confirmed(session) {
            self.sessions.share(session, &[inode]).await;
            return Ok(false);
        }
        self.sessions.wait_for_inherited_writes(inode).await?;
        self.sessions.share(session, &[inode]).await;
        Ok(self.sessions.grant_read_leases(session, [inode], None) == ReadLease::Granted)
    }

    fn place(
        &self,
        (inode, client_policy): (InodeId, Option<Copies>),
        avoid: &[MinionId],
        near: Option<MinionId>,
    ) -> Result<Grant, FsError> {
        let block = self.ids.block();
        // The client also fills the block with other files under the policy that it sent.
        let policy = match self.reader.getattr(inode) {
            // The creation of the file may be deferred.
            Err(FsError::Stale(_)) => client_policy,
            found => found?.answer.policy,
        };
        let (known, asked) = (
            self.minions.copies(policy),
            self.minions.copies(client_policy),
        );
        let copies = Copies {
            wanted: known.wanted.max(asked.wanted),
            least: known.least.max(asked.least),
        };
        let candidates = self.minions.candidates();
        let room = u64::from(BLOCK_BYTES_MAX);
        let wish = Wish {
            copies,
            avoid,
            near,
            room,
            turn: block.0,
        };
        let chosen = match choose(&candidates, &wish) {
            // Granted writes and overwrites go into the headroom.
            Err(FsError::NoSpace(_)) => choose(
                &candidates,
                &Wish {
                    room: LAST_BLOCK_BYTES,
                    ..wish
                },
            ),
            chosen => chosen,
        };
        chosen.map(|replicas| Grant::Block {
            block,
            replicas,
            copies,
            wants: Wants::of(policy).and(Wants::of(client_policy)),
        })
    }
}

/// The inode that a change creates, and the same if its session may defer changes of it.
fn created(grant: &Grant) -> (Option<InodeId>, Option<InodeId>) {
    match *grant {
        Grant::Inode(inode) => (Some(inode), None),
        Grant::Deferring(inode) => (Some(inode), Some(inode)),
        Grant::Following {
            inode, deferring, ..
        } => (Some(inode), deferring.then_some(inode)),
        _ => (None, None),
    }
}

/// The file whose write lease comes with an answer.
fn leased_file(answer: &Changed) -> Option<InodeId> {
    match answer {
        Changed::Made { attr, .. } | Changed::Attr(attr) => Some(attr.inode),
        Changed::Opened(view) => Some(view.attr.inode),
        _ => None,
    }
}
