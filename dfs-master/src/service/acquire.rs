//! Leases many inodes at once: those that `walk` chooses for an acquisition, or a session's open files after
//! a failover.
//!
//! The open rows let the next leader restore the write leases. An acquisition fences no session.
//! A preview only leases for reading, and logs nothing.
//!
//! Other calls grant an inherited session nothing before it has invalidated its caches. A change could
//! then pass between its acknowledgement and its next lease.

mod walk;

use crate::{leader::Leader, leader_base::unexpected};
use dfs_meta::{
    blocks::extents,
    command::{Act, Outcome},
    namespace::{
        directory,
        lookup::{self, readdir},
    },
    quota::defaults,
    tables::{
        rows::{InodeRow, OpenRow},
        txn::{Rows, View},
    },
    volumes::fence::{self, Need},
};
use dfs_proto::{
    attr::{Attr, FileKind},
    change::{Changed, Logged, Ticket},
    error::FsError,
    extent::FileRange,
    id::{InodeId, SessionId},
    session::acquire::{ACQUIRED_MAX, Acquired, Acquisition, Intent, REVALIDATED_MAX},
    timing::RETAINED_CLOSE_AWAITED,
};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use walk::{CONTENT_BYTES_MAX, Chosen, RESUME_AFTER};

/// The fewest retained inodes that are worth a recall. Fewer are often files that programs have open.
const RETAINED_MIN: usize = 8;

/// The interval of the checks for the closes of retained files.
const CLOSE_POLL: Duration = Duration::from_millis(2);
/// The most entries of all listings in a reply, for each inode that the request asks for.
const LISTED_PER_INODE: u64 = 4;

impl Leader {
    /// Serves an acquisition. Not cancellation-safe.
    pub(crate) async fn acquire(
        &self,
        ticket: Ticket,
        request: &Acquisition,
    ) -> Result<Logged<Vec<Acquired>>, FsError> {
        let (session, changes) = (ticket.session, request.intent == Intent::Change);
        let since = self.now().saturating_sub(RESUME_AFTER);
        let quota = self.space.quota_of(request.directory)?;
        if let Some(quota) = quota.filter(|_| changes) {
            self.space.make_margin(session, quota).await?;
        }
        let mut chosen = Vec::new();
        if !self.reader.has_answered(ticket)? && self.may_acquire(session, changes, quota)? {
            chosen = self.choose(session, request).await?;
        }
        let _pinned = self.sessions.pin(chosen.iter().map(|one| one.inode));
        // A second open of a written inode would keep the next leader from restoring its lease.
        chosen.retain(|one| {
            self.sessions
                .leases
                .lock()
                .writer(one.inode, session)
                .is_none()
        });
        if changes {
            let kinds = chosen
                .iter()
                .map(|one| (one.inode, one.kind == FileKind::Directory));
            self.sessions
                .evict_readers(session, &Vec::from_iter(kinds), since)
                .await;
        }
        let opened = chosen
            .iter()
            .filter(|one| changes || one.kind == FileKind::File);
        let opened = opened.map(|one| one.inode).collect();
        let (held, is_fresh) = self.hold(ticket, request.intent, opened).await?;
        if !is_fresh {
            let bare = |inode| Chosen {
                inode,
                kind: FileKind::File,
                place: None,
                is_retained: false,
            };
            chosen = held.into_iter().map(bare).collect();
        }
        let may_lease = is_fresh && self.may_acquire(session, changes, quota)?;
        let logged = self.describe((session, request), quota, may_lease, chosen)?;
        Ok(Logged {
            index: self.positions.position(logged.index),
            ..logged
        })
    }

    /// Serves a preview.
    pub(crate) async fn preview(
        &self,
        session: SessionId,
        mut request: Acquisition,
    ) -> Result<Logged<Vec<Acquired>>, FsError> {
        request.intent = Intent::Read;
        let chosen = match self.may_acquire(session, false, None)? {
            true => self.choose(session, &request).await?,
            false => Vec::new(),
        };
        let may_lease = self.may_acquire(session, false, None)?;
        self.describe((session, &request), None, may_lease, chosen)
    }

    /// Logs the opens of files that a session has read under its leases. Not cancellation-safe.
    pub(crate) async fn hold_files(
        &self,
        ticket: Ticket,
        mut inodes: Vec<InodeId>,
    ) -> Result<Logged<Vec<InodeId>>, FsError> {
        inodes.truncate(ACQUIRED_MAX as usize);
        let _pinned = self.sessions.pin(inodes.iter().copied());
        inodes.retain(|inode| {
            let row = self.reader.view_tables().row::<InodeRow>(*inode);
            matches!(row, Ok(Some(row)) if row.kind == FileKind::File)
                && (self.sessions.leases.lock().writer(*inode, ticket.session)).is_none()
        });
        let (held, _) = self.hold(ticket, Intent::Read, inodes).await?;
        let logged = self.reader.lent(|_| Ok(held), |_| false)?;
        Ok(Logged {
            index: self.positions.position(logged.index),
            ..logged
        })
    }

    fn describe(
        &self,
        (session, request): (SessionId, &Acquisition),
        quota: Option<InodeId>,
        may_lease: bool,
        chosen: Vec<Chosen>,
    ) -> Result<Logged<Vec<Acquired>>, FsError> {
        let mut reply = Reply {
            leader: self,
            session,
            request,
            quota,
            may_lease,
            bytes: CONTENT_BYTES_MAX,
            entries: LISTED_PER_INODE * u64::from(request.most.min(ACQUIRED_MAX)),
        };
        let describe = |view: &View| {
            chosen
                .into_iter()
                .filter_map(|one| reply.item(view, one).transpose())
                .collect()
        };
        self.reader.lent(describe, |_| true)
    }

    /// Chooses free inodes, after other sessions have released those that they retain.
    async fn choose(
        &self,
        session: SessionId,
        request: &Acquisition,
    ) -> Result<Vec<Chosen>, FsError> {
        let chosen = walk::choose(&self.sessions, session, request, true).await?;
        let retained = chosen.iter().filter(|one| one.is_retained);
        let mut retained = Vec::from_iter(retained.map(|one| one.inode));
        if retained.is_empty() {
            return Ok(chosen);
        }
        if retained.len() >= RETAINED_MIN {
            self.sessions.evict_writers(session, &retained).await;
        }
        if retained.len() >= RETAINED_MIN && request.intent == Intent::Change {
            self.sessions.ask_to_close(session, &retained);
            let until = Instant::now() + RETAINED_CLOSE_AWAITED;
            while retained.len() >= RETAINED_MIN && Instant::now() < until {
                sleep(CLOSE_POLL).await;
                retained.retain(|inode| self.is_shared_file(session, *inode) == Ok(true));
            }
        }
        walk::choose(&self.sessions, session, request, false).await
    }

    /// Whether another session has a file open.
    fn is_shared_file(&self, session: SessionId, inode: InodeId) -> Result<bool, FsError> {
        let view = self.reader.view_tables();
        let own = u32::from(view.has::<OpenRow>((session, inode))?);
        let row = view.row::<InodeRow>(inode)?;
        Ok(row.is_some_and(|row| row.kind == FileKind::File && row.opens > own))
    }

    pub(super) fn may_acquire(
        &self,
        session: SessionId,
        changes: bool,
        quota: Option<InodeId>,
    ) -> Result<bool, FsError> {
        let is_settled = self.sessions.has_confirmed(session)
            && self.sessions.unconfirmed().sessions().is_empty()
            && !self.standby.is_unconfirmed();
        if !is_settled || !changes {
            return Ok(is_settled);
        }
        Ok(self.may_defer(session)?
            && quota.map_or(Ok(true), |quota| self.space.admits_deferral(session, quota))?)
    }

    /// Logs the opens. Returns the open inodes, and whether this attempt has chosen them.
    async fn hold(
        &self,
        ticket: Ticket,
        intent: Intent,
        inodes: Vec<InodeId>,
    ) -> Result<(Vec<InodeId>, bool), FsError> {
        let proposal = self
            .proposer
            .submit(Act::Hold(ticket, intent, inodes.clone()))
            .await?;
        match proposal.outcome().await? {
            (
                entry,
                Outcome::Changed {
                    index,
                    answer: Ok(Changed::Held(held)),
                },
            ) => {
                // Two attempts can share an entry.
                let mut proposed = inodes.iter();
                let is_own = held.iter().all(|inode| proposed.any(|one| one == inode));
                Ok((held, index == entry && is_own))
            }
            (
                _,
                Outcome::Changed {
                    answer: Err(error), ..
                }
                | Outcome::Refused(error),
            ) => Err(error),
            (_, other) => Err(unexpected(&other)),
        }
    }
}

/// A reply under construction.
struct Reply<'a> {
    leader: &'a Leader,
    session: SessionId,
    request: &'a Acquisition,
    /// The only quota below which write leases are granted.
    quota: Option<InodeId>,
    may_lease: bool,
    /// The room left for content and for listings.
    bytes: u64,
    entries: u64,
}

impl Reply<'_> {
    /// Describes and leases one inode. No entry is applied meanwhile.
    fn item(&mut self, view: &View, chosen: Chosen) -> Result<Option<Acquired>, FsError> {
        let (session, inode, now) = (self.session, chosen.inode, self.leader.now());
        let Some(row) = walk::permitted(view, (session, self.request), inode)? else {
            return Ok(None);
        };
        let open = view.row::<OpenRow>((session, inode))?;
        let mut place = chosen.place;
        if let Some((parent, name)) = &place
            && directory::entry(view, *parent, name)?.is_none_or(|entry| entry.inode != inode)
        {
            place = None;
        }
        // A deferred rename must be able to sync all bytes of its file (D3).
        let may_write = self.request.intent == Intent::Change
            && open.is_some_and(|open| open.deferring)
            && (row.opens, row.quota) == (1, self.quota)
            // A mount cannot predict the default quota of a new subdirectory.
            && (row.quota != Some(inode) || defaults::of(view, inode)?.is_none())
            && extents::unsynced(view, &row.unsynced)?.is_empty();
        let mut leases = self.leader.sessions.leases.lock();
        let leased = self.may_lease && row.links > 0 && leases.try_grant(session, inode, now);
        let mut item = Acquired {
            attr: row.attr(inode),
            is_open: open.is_some(),
            leased,
            writes: (leased && may_write)
                .then(|| leases.acquire(session, inode, now))
                .flatten(),
            quota: row.quota,
            place: place.filter(|(parent, _)| leased && leases.try_grant(session, *parent, now)),
            content: None,
            listing: None,
        };
        drop(leases);
        if leased {
            self.fill(view, &row, &mut item)?;
        }
        Ok(Some(item))
    }

    fn fill(&mut self, view: &View, row: &InodeRow, item: &mut Acquired) -> Result<(), FsError> {
        let inode = item.attr.inode;
        if row.is_directory() && row.size <= self.entries {
            self.entries -= row.size;
            let size = usize::try_from(row.size).expect("a few thousand");
            item.listing = Some(readdir(view, inode, 0, size, false)?).filter(|all| all.complete);
        } else if row.kind == FileKind::File
            && let Some(bytes) = walk::content_bytes(row).filter(|bytes| *bytes <= self.bytes)
        {
            self.bytes -= bytes;
            item.content = Some(lookup::view_of(view, inode, row, FileRange::default())?.content);
        }
        Ok(())
    }
}

impl Leader {
    pub(crate) fn revalidate(
        &self,
        session: SessionId,
        inodes: &[InodeId],
    ) -> Result<Logged<Vec<Attr>>, FsError> {
        let lease = |view: &View| {
            let (mut files, now) = (existing(view, inodes)?, self.now());
            files.retain(|attr| fence::check(view, session, attr.inode, Need::Read).is_ok());
            files.retain(|attr| (self.sessions.leases.lock()).try_grant(session, attr.inode, now));
            Ok(files)
        };
        // An inherited writer may have yet to commit, so the client must not cache these attributes.
        self.reader.lent(lease, |_| false)
    }
}

/// Returns the attributes of those `inodes` that exist.
pub(super) fn existing(view: &View, inodes: &[InodeId]) -> Result<Vec<Attr>, FsError> {
    let all = inodes
        .iter()
        .take(REVALIDATED_MAX)
        .map(|inode| lookup::getattr(view, *inode));
    all.filter(|attr| !matches!(attr, Err(FsError::Stale(_))))
        .collect()
}
