//! Makes sessions send their deferred changes: before a read without leases, a change of rules, or a tree's
//! new owner.
//!
//! A session that renews is awaited, unless it reports that it cannot send them. A silent one is awaited
//! until its lease is over. Its changes are then late ones.

use super::{leases::NO_SESSION, state::Sessions, table::Heard};
use dfs_meta::{
    command::Act,
    quota::account,
    reader::Reader,
    snapshots::index,
    tables::{
        ancestors::ancestors,
        rows::{InodeRow, SessionRow},
        txn::Rows,
    },
};
use dfs_proto::{
    attr::FileKind,
    error::FsError,
    id::{InodeId, SessionId},
    name::Name,
    session::{DRAIN_STALLED, Event, FLUSH_PROGRESSES},
};
use dfs_trust::IdentityId;
use futures::future::join_all;
use std::{collections::BTreeSet, ops::ControlFlow, time::Duration};
use tokio::time::timeout;

/// Maximum wait for sessions that cannot have changed a path. A healthy one needs milliseconds.
const BYSTANDER_WAIT: Duration = Duration::from_millis(250);
/// Maximum wait of a session's own request for a drain, which may in turn be waiting for that request.
const RELEASE_WAIT: Duration = Duration::from_secs(2);
/// The drains that a session may report as stalled, each after 2 s. They cover a change of minions.
const STALLS_MAX: u32 = 3;

/// The sessions that have not sent their changes.
#[derive(Debug, Default)]
struct Undrained {
    silent: Vec<SessionId>,
    stalled: Vec<SessionId>,
}

impl Sessions {
    /// Takes a session's `committed` call.
    pub(crate) fn note_flush(&self, session: SessionId, number: u64) {
        let (now, mut table, mut reports) = (self.now(), self.table.lock(), self.flushes.lock());
        match number {
            FLUSH_PROGRESSES => {
                table.note_progress(session, now);
                if table.is_uncommitted(session) {
                    reports.inherited.insert(session, now);
                }
            }
            DRAIN_STALLED => {
                reports.stalled.insert(session, now);
                reports.stalled.retain(|one, _| table.is_open(*one));
            }
            event => table.committed(session, event),
        }
    }

    /// Waits for the deferred changes of all sessions, for a reader that takes no leases. Fails if a
    /// live session cannot send them.
    pub(crate) async fn drain_all(&self) -> Result<(), FsError> {
        self.drain_or_fail(|_, _| true).await
    }

    /// Like [`Sessions::drain_all`], for the sessions of identities that are about to be cut off.
    /// They also flush their open files, which a drain leaves alone.
    pub(crate) async fn drain_owned(&self, owners: &[IdentityId]) -> Result<(), FsError> {
        let is_owned = |row: &SessionRow| row.owner.is_some_and(|owner| owners.contains(&owner));
        self.drain_or_fail(|_, row| is_owned(row)).await?;
        let mut rows = self.reader.sessions(SessionId(0), usize::MAX)?;
        rows.retain(|(_, row)| is_owned(row));
        self.require_sent(&self.ask_all(&rows, &Event::ForgetAll).await)
    }

    /// Like [`Sessions::drain_all`], for the session that may be creating `inode`.
    pub(crate) async fn drain_creator(&self, inode: InodeId) -> Result<(), FsError> {
        self.drain_or_fail(|_, row| row.ids.as_ref().is_some_and(|ids| ids.contains(&inode.0)))
            .await
    }

    /// Like [`Sessions::drain_all`], for the sessions that may have changed a name of `path`, which
    /// starts at `root`. Waits briefly for the other sessions.
    pub(crate) async fn drain_path(&self, root: InodeId, path: &[u8]) -> Result<(), FsError> {
        if let Ok(drained) = timeout(BYSTANDER_WAIT, self.drain_all()).await {
            return drained;
        }
        let (mut at, mut searched) = (root, Vec::new());
        for part in path.split(|byte| *byte == b'/') {
            let next = match part {
                b"" | b"." => continue,
                b".." if at == root => continue,
                b".." => self.reader.parent(at),
                name => self.reader.lookup(at, &Name::new(name)?),
            };
            searched.push(at);
            let Ok(next) = next else { break };
            at = next.answer.inode;
        }
        self.drain_or_fail(|session, _| {
            let leases = self.leases.lock();
            searched.iter().any(|at| leases.writes(session, *at))
        })
        .await
    }

    /// Like [`Sessions::drain_all`], for a request that must not depend on any mount. Returns the
    /// sessions that have not sent their changes.
    pub(crate) async fn drain_patiently(&self) -> Result<Vec<SessionId>, FsError> {
        self.drain_or_warn(false).await
    }

    /// Proposes a change of a quota or policy, after all sessions have stopped deferring changes. The
    /// new rule may be the remedy for a stalled session.
    pub(crate) async fn change_rule(&self, act: Act) -> Result<(), FsError> {
        let _no_new_leases = self.rule_changes.clone();
        self.drain_or_warn(true).await?;
        self.act(act).await.map(drop)
    }

    /// Makes these sessions release their write leases for deferred changes. A slow session does so after
    /// the return, which the margin of its quota covers.
    pub(crate) async fn stop_deferring(
        &self,
        sessions: &BTreeSet<SessionId>,
    ) -> Result<(), FsError> {
        let drained = timeout(
            RELEASE_WAIT,
            self.drain(|one, _| sessions.contains(&one), true),
        )
        .await;
        drained.map_or(Ok(()), |drained| drained.map(drop))
    }

    async fn drain_or_warn(&self, release: bool) -> Result<Vec<SessionId>, FsError> {
        let Undrained { silent, stalled } = self.drain(|_, _| true, release).await?;
        for session in &stalled {
            tracing::warn!(%session, "a request proceeds without the changes that a session cannot send");
        }
        Ok([silent, stalled].concat())
    }

    async fn drain_or_fail(
        &self,
        chosen: impl Fn(SessionId, &SessionRow) -> bool,
    ) -> Result<(), FsError> {
        self.require_sent(&self.drain(chosen, false).await?)
    }

    fn require_sent(&self, undrained: &Undrained) -> Result<(), FsError> {
        let Some(&session) = undrained.stalled.first() else {
            return Ok(());
        };
        let host = self.reader.session(session)?.map(|row| row.host);
        Err(FsError::Unavailable(format!(
            "the mount on {} cannot send its last changes; see its log and `dfs status`",
            host.unwrap_or_default()
        )))
    }

    /// Drains the `chosen` ones of the sessions that defer changes or have a redo block.
    async fn drain(
        &self,
        chosen: impl Fn(SessionId, &SessionRow) -> bool,
        release: bool,
    ) -> Result<Undrained, FsError> {
        let mut rows = self.reader.sessions(SessionId(0), usize::MAX)?;
        rows.retain(|(session, row)| chosen(*session, row));
        let is_chosen = |session| rows.iter().any(|(one, _)| *one == session);
        let (_, stuck) = self.end_spans(is_chosen).await?;
        rows.retain(|(session, row)| row.ids.is_some() && !stuck.contains(session));
        let mut undrained = self.ask_all(&rows, &Event::Drain { release }).await;
        undrained.stalled.extend(stuck);
        Ok(undrained)
    }

    async fn ask_all(&self, rows: &[(SessionId, SessionRow)], event: &Event) -> Undrained {
        let within = self.timing().recall_awaited();
        let drains = rows
            .iter()
            .map(|(session, _)| timeout(within, self.ask_one(*session, event)));
        let mut undrained = Undrained::default();
        for (heard, (session, _)) in join_all(drains).await.into_iter().zip(rows) {
            match heard {
                Ok(Some(Heard::Yes)) => {}
                Ok(Some(_)) => undrained.silent.push(*session),
                Ok(None) | Err(_) => undrained.stalled.push(*session),
            }
        }
        undrained
    }

    /// Returns the final answer to an event, or `None` if the session keeps stalling.
    async fn ask_one(&self, session: SessionId, event: &Event) -> Option<Heard> {
        for _ in 0..STALLS_MAX {
            let (since, event) = (self.now(), event.clone());
            let Some(number) = self.table.lock().send_event(session, event) else {
                return Some(Heard::Yes);
            };
            let heard = loop {
                let now = self.now();
                let heard = self.table.lock().heard(session, number, now);
                let Heard::NotYet(mut change, until) = heard else {
                    break heard;
                };
                let _ = timeout(until.saturating_sub(now), change.changed()).await;
            };
            if self.flushes.lock().stalled.get(&session) <= Some(&since) {
                return Some(heard);
            }
        }
        None
    }
}

impl Sessions {
    /// Like [`Sessions::drain_patiently`], and also waits for the buffered writes to the open files at
    /// or below the inode that `top` finds.
    pub(crate) async fn drain_tree(
        &self,
        top: impl FnOnce(&Reader) -> InodeId + Send + 'static,
    ) -> Result<Vec<SessionId>, FsError> {
        let undrained = self.drain_patiently().await?;
        let written = BTreeSet::from_iter(self.leases.lock().all_written());
        let skipped = undrained.clone();
        let inside = self.scan(move |reader| {
            let (top, view, mut inside) = (top(reader), reader.view_tables(), Vec::new());
            for (inode, writer) in written {
                if !skipped.contains(&writer) && may_be_inside(&view, inode, top)? {
                    inside.push(inode);
                }
            }
            Ok(inside)
        });
        self.share(NO_SESSION, &inside.await?).await;
        Ok(undrained)
    }

    /// Makes all sessions but one commit and return their write leases below the quota of a directory.
    pub(crate) async fn share_quota(&self, spared: SessionId, top: InodeId) -> Result<(), FsError> {
        self.all_are_confirmed_beside(spared).await;
        // The deferred changes of a directory bring new inodes with leases of their own.
        for _ in 0..2 {
            let written = BTreeSet::from_iter(self.leases.lock().all_written());
            let inside = self.scan(move |reader| {
                let (view, mut inside) = (reader.view_tables(), Vec::new());
                for (inode, _) in written.into_iter().filter(|(_, writer)| *writer != spared) {
                    let quota = view.row::<InodeRow>(inode)?.and_then(|row| row.quota);
                    inside.extend(account::is_within(&view, quota, top)?.then_some(inode));
                }
                Ok(inside)
            });
            self.share(spared, &inside.await?).await;
        }
        Ok(())
    }
}

/// Whether an inode is a file that may have a name below `top`.
fn may_be_inside(read: &impl Rows, inode: InodeId, top: InodeId) -> Result<bool, FsError> {
    let row = read.row::<InodeRow>(inode)?;
    let Some(row) = row.filter(|row| row.kind == FileKind::File && row.links > 0) else {
        return Ok(false);
    };
    let Some((parent, _)) = index::name_of(read, inode)?.filter(|_| row.links == 1 && inode != top)
    else {
        return Ok(true);
    };
    let found = ancestors(read, parent, |at| {
        Ok(if at == top {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        })
    });
    Ok(found?.is_some())
}
