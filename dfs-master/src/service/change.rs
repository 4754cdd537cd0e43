//! The path of a client's change: allocate ids and minions, recall leases, then propose it to the
//! log.

mod recall;

use super::locks::Unlocking;
use crate::{
    cluster::{LAST_BLOCK_BYTES, Wish, choose},
    engine::{
        command::{Act, Grant, Outcome},
        leader::{Leader, unexpected},
        reader::Wants,
    },
    lease::ReadLease,
};
use dfs_proto::{
    attr::SetAttr,
    block::Copies,
    change::{Change, Changed, Logged, Make, RangeMode, Ticket},
    error::FsError,
    extent::BLOCK_BYTES_MAX,
    id::{InodeId, MinionId, SessionId},
};
use tokio_util::sync::CancellationToken;

impl Leader {
    /// Completes and applies a session's change, and returns once its outcome is known. `gone` is
    /// cancelled when the caller can no longer receive the reply.
    pub async fn change(
        &self,
        ticket: Ticket,
        change: Change,
        gone: CancellationToken,
    ) -> Result<Logged<Changed>, FsError> {
        self.check_space(ticket, &change)?;
        self.account_before(ticket, &change).await?;
        let session = ticket.session;
        let attempt = self.attempt(session, &change).await?;
        let unlocking = Unlocking::of(session, &change);
        let grant = self.complete(ticket, &change).await?;
        let ends = matches!(change, Change::EndSession);
        let made = made(&change, &grant);
        let opens = match &change {
            Change::Open { inode, .. } | Change::Lock { inode, .. } => {
                self.lend_opened(session, *inode).await?
            }
            _ => false,
        };
        self.order_after_inherited_writes(session, &change).await?;
        let alone = left_alone(&change, made);
        let closed = closed(&change);
        let mut pending = self.begin_change(session, &change, made).await?;
        let act = Act::Change {
            ticket,
            change,
            grant,
        };
        let submitted = self.proposer.submit(act).await;
        let proposal = submitted.inspect_err(|_| {
            self.end_change(&pending, false);
        })?;
        let known = self.outcome(&mut pending, proposal, &gone).await;
        let (entry, outcome) = known.inspect_err(|_| self.abandon(&pending))?;
        if ends {
            self.sessions.table.lock().end(session);
        }
        let Outcome::Changed { index, answer } = outcome else {
            self.end_change(&pending, false);
            return Err(match outcome {
                Outcome::Refused(error) => error,
                other => unexpected(&other),
            });
        };
        unlocking.wake(&mut self.sessions.wait_queues.lock(), answer.as_ref().err());
        // A reply from the reply cache may be stale.
        let fresh = answer.is_ok() && index == entry && !pending.is_disowned;
        let kept = self.end_change(&pending, fresh) || opens;
        let leased = kept && fresh;
        let writes = match (leased, attempt) {
            (false, _) => None,
            (true, Some(attempt)) => attempt.keeps_locks()?,
            (true, None) => {
                alone.and_then(|inode| self.sessions.leases.lock().claim(session, inode))
            }
        };
        if !closed.is_empty() {
            self.sessions.leases.lock().closed(session, &closed);
        }
        let answer = answer?;
        if fresh {
            self.account_after(session, &answer);
        }
        Ok(Logged {
            index: self.positions.position(index),
            leased,
            writes,
            quota: writes
                .and(leased_file(&answer))
                .map_or(Ok(None), |inode| self.quota_of(inode))?,
            answer,
        })
    }

    /// Prevents writes buffered under an earlier leader from overwriting newer data.
    async fn order_after_inherited_writes(
        &self,
        session: SessionId,
        change: &Change,
    ) -> Result<(), FsError> {
        match change {
            Change::Lock { inode, .. }
            | Change::Open {
                inode,
                truncate: true,
                ..
            }
            | Change::SetAttr {
                inode,
                set: SetAttr { size: Some(_), .. },
            }
            | Change::Fallocate { inode, .. }
            | Change::CloneRange { inode, .. } => self.overtake(session, *inode).await,
            Change::Commit { files, .. } => self.fence_if_overtaken(session, files).await,
            _ => Ok(()),
        }
    }

    /// Chooses the ids and minions that a change needs.
    async fn complete(&self, ticket: Ticket, change: &Change) -> Result<Grant, FsError> {
        Ok(match change {
            Change::Make { .. } | Change::MakeUnnamed { .. } => {
                Grant::Inode(self.new_inode().await?)
            }
            // A retry already has its block, even if placement would now fail.
            Change::Allocate { .. } if self.reader.has_answered(ticket)? => Grant::Nothing,
            Change::Allocate {
                inode,
                policy,
                avoid,
                near,
            } => self.place((*inode, *policy), avoid, *near)?,
            Change::Commit { files, .. } if self.is_exempt_refill(files)? => Grant::Refill,
            _ => Grant::Nothing,
        })
    }

    fn check_space(&self, ticket: Ticket, change: &Change) -> Result<(), FsError> {
        let full = self.space.reserve.lock().read_only() && !frees_space(change);
        // Writes that were accepted under a grant must still be stored.
        let stores = matches!(change, Change::Allocate { .. } | Change::Commit { .. });
        let full = full && !(stores && self.space.grants.lock().holds(ticket.session));
        // A retry of a change applied before the disk filled still gets its reply.
        match full && !self.reader.has_answered(ticket)? {
            false => Ok(()),
            true => Err(FsError::ReadOnly(
                "the disk of the master is full; delete something, or make space on it".to_owned(),
            )),
        }
    }

    /// Tries to grant a read lease on a file that the session opens.
    async fn lend_opened(&self, session: SessionId, inode: InodeId) -> Result<bool, FsError> {
        if !self.sessions.has_confirmed(session) {
            return Ok(false);
        }
        self.wait_for_inherited_writes(inode).await?;
        self.share(session, &[inode]).await;
        Ok(self.grant_read_leases(session, [inode], None) == ReadLease::Granted)
    }

    fn place(
        &self,
        (inode, client_policy): (InodeId, Option<Copies>),
        avoid: &[MinionId],
        near: Option<MinionId>,
    ) -> Result<Grant, FsError> {
        let block = self.ids.block();
        // The client also fills the block with other files under the policy that it sent.
        let policy = self.reader.policy(inode)?;
        let (known, asked) = (self.copies(policy), self.copies(client_policy));
        let copies = Copies {
            wanted: known.wanted.max(asked.wanted),
            least: known.least.max(asked.least),
        };
        let candidates = self.roster.lock().candidates();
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

/// The inode that a change makes, and whether it is a directory.
fn made(change: &Change, grant: &Grant) -> Option<(InodeId, bool)> {
    match (change, grant) {
        (Change::MakeUnnamed { .. }, Grant::Inode(inode)) => Some((*inode, false)),
        (Change::Make { what, .. }, Grant::Inode(inode)) => {
            Some((*inode, matches!(what, Make::Directory)))
        }
        _ => None,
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

/// The files that a change closes.
fn closed(change: &Change) -> Vec<InodeId> {
    match change {
        Change::Close { inodes } => inodes.clone(),
        _ => Vec::new(),
    }
}

/// The file that a change creates or empties, for which the session may get the write lease.
fn left_alone(change: &Change, made: Option<(InodeId, bool)>) -> Option<InodeId> {
    match change {
        Change::Open {
            inode,
            truncate: true,
            ..
        } => Some(*inode),
        Change::Make {
            what: Make::File { open: true },
            ..
        }
        | Change::MakeUnnamed { .. } => made.map(|(inode, _)| inode),
        _ => None,
    }
}

/// Whether a change is accepted while the master's disk is full: it frees space, or is needed to
/// read and to delete.
fn frees_space(change: &Change) -> bool {
    match change {
        Change::Unlink { .. }
        | Change::Rmdir { .. }
        | Change::Open { .. }
        | Change::Close { .. }
        | Change::Seal { .. }
        | Change::Sync
        | Change::EndSession
        | Change::Lock { .. }
        | Change::Unlock { .. }
        | Change::Locks { .. } => true,
        Change::SetAttr { set, .. } => set.size.is_some(),
        Change::Fallocate { mode, .. } => *mode != RangeMode::Extend,
        Change::Make { .. }
        | Change::MakeUnnamed { .. }
        | Change::Link { .. }
        | Change::LinkUnnamed { .. }
        | Change::Rename { .. }
        | Change::SetXattr { .. }
        | Change::RemoveXattr { .. }
        | Change::Allocate { .. }
        | Change::Commit { .. }
        | Change::CloneRange { .. }
        | Change::Access { .. } => false,
    }
}
