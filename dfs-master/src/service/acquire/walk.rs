//! Chooses the inodes of an acquisition, in the order in which a program that walks the tree meets them.
//!
//! The walk takes the entries after the requested one, then those that follow in each ancestor. The
//! earlier entries come last. It grants nothing, so it may run on any thread, and its result may be outdated.

use crate::{paged, sessions::Sessions};
use dfs_meta::{
    namespace::{
        directory,
        lookup::{self, readdir},
    },
    quota::account,
    tables::{
        ancestors::ancestors,
        rows::{Body, InodeRow, OpenRow},
        txn::{Rows, View},
    },
    volumes::fence::{self, Need},
};
use dfs_proto::{
    attr::FileKind,
    error::FsError,
    extent::FileRange,
    id::{InodeId, SessionId},
    name::Name,
    session::acquire::{ACQUIRED_MAX, Acquisition, Intent},
    time::Timestamp,
    view::{Cookie, Entry},
};
use std::{
    collections::{BTreeSet, HashSet},
    ops::ControlFlow,
    sync::Arc,
    time::Duration,
};

/// The entries that a walk may examine for each inode that it may choose.
const EXAMINED_PER_INODE: usize = 8;
/// The entries of one read of the tables.
const PAGE: usize = 32;
/// The levels that a walk descends.
const DEPTH_MAX: u32 = 32;
/// The most extents of a file whose layout the reply carries, and the size of one with its capability.
const EXTENTS_MAX: u32 = 8;
const EXTENT_BYTES: u64 = 1024;
/// The content in one reply. With names and listings, it must fit into a message of 2 MiB.
pub(super) const CONTENT_BYTES_MAX: u64 = 1 << 20;

/// The age of a lease or a change from which its session counts as a past visitor.
const IDLE_AFTER: Duration = Duration::from_secs(1);
/// The same for a read lease on the requested directory, where a visit has just ended the deferral.
/// The client backs off if visits are frequent.
pub(super) const RESUME_AFTER: Duration = Duration::from_millis(20);

/// An inode that the walk has chosen.
pub(super) struct Chosen {
    pub(super) inode: InodeId,
    pub(super) kind: FileKind,
    pub(super) place: Option<(InodeId, Name)>,
    /// Another session must first release the inode, which it no longer seems to use.
    pub(super) is_retained: bool,
}

/// The size of a file's content in a reply, unless it has too many extents.
pub(super) fn content_bytes(row: &InodeRow) -> Option<u64> {
    match row.body {
        Body::Inline => Some(row.stored),
        Body::Empty | Body::Extents => {
            (row.extents <= EXTENTS_MAX).then(|| u64::from(row.extents) * EXTENT_BYTES)
        }
    }
}

/// Loads an inode, if the client has all rights to it (T5, V5).
pub(super) fn permitted(
    view: &View,
    (session, request): (SessionId, &Acquisition),
    inode: InodeId,
) -> Result<Option<InodeRow>, FsError> {
    let Some(row) = view.row::<InodeRow>(inode)? else {
        return Ok(None);
    };
    let is_inside =
        request.root == InodeId::ROOT || account::is_within(view, row.quota, request.root)?;
    let is_squashed = request.squash && (row.uid == 0 || row.gid == 0);
    let need = match request.intent {
        Intent::Read => Need::Read,
        Intent::Change => Need::Write,
    };
    let is_open = fence::refusal(view, session, row.quota, need)?.is_none();
    Ok((is_inside && !is_squashed && is_open).then_some(row))
}

/// Returns the inodes for a request. It includes retained ones only `with_retained`.
pub(super) async fn choose(
    sessions: &Arc<Sessions>,
    session: SessionId,
    request: &Acquisition,
    with_retained: bool,
) -> Result<Vec<Chosen>, FsError> {
    let (own, request) = (Arc::clone(sessions), request.clone());
    paged::query(&sessions.reader, move |_| {
        walk(&own, session, &request, with_retained)
    })
    .await
}

fn walk(
    sessions: &Sessions,
    session: SessionId,
    request: &Acquisition,
    with_retained: bool,
) -> Result<Vec<Chosen>, FsError> {
    let most = request.most.min(ACQUIRED_MAX) as usize;
    let mut walk = Walk {
        ended: sessions.ended_holders(),
        view: sessions.reader.view_tables(),
        now: sessions.now(),
        sessions,
        session,
        request,
        since: sessions.now().saturating_sub(IDLE_AFTER),
        retained_before: with_retained.then(|| {
            let idle = i128::try_from(IDLE_AFTER.as_nanos()).expect("a second");
            Timestamp::from_nanos(sessions.proposer.now().as_nanos() - idle)
        }),
        most,
        examined: 0,
        bytes: 0,
        seen: HashSet::new(),
        chosen: Vec::new(),
    };
    walk.run()?;
    Ok(walk.chosen)
}

struct Walk<'a> {
    view: View,
    sessions: &'a Sessions,
    session: SessionId,
    request: &'a Acquisition,
    now: Duration,
    /// Read leases of other sessions from this time on count as in use.
    since: Duration,
    /// An inode with an earlier change time may count as retained.
    retained_before: Option<Timestamp>,
    most: usize,
    examined: usize,
    bytes: u64,
    ended: BTreeSet<SessionId>,
    seen: HashSet<InodeId>,
    chosen: Vec<Chosen>,
}

impl Walk<'_> {
    fn run(&mut self) -> Result<(), FsError> {
        let Acquisition {
            directory,
            ref name,
            ..
        } = *self.request;
        // The entries of a shared directory are likely to be shared too.
        let since = std::mem::replace(&mut self.since, self.now.saturating_sub(RESUME_AFTER));
        if !self.consider(directory, None, true)? {
            return Ok(());
        }
        self.since = since;
        let mut cookie = 0;
        if let Some(name) = name
            && let Some(first) = directory::entry(&self.view, directory, name)?
        {
            self.consider(first.inode, Some((directory, name.clone())), true)?;
            cookie = first.cookie;
        }
        let spreads = self.request.previous.is_some() && directory != self.request.root;
        let depth = if spreads { DEPTH_MAX } else { 0 };
        self.entries(directory, cookie, Cookie::MAX, depth)?;
        let (mut levels, mut below) = (vec![(directory, cookie, self.since)], directory);
        // The program may never get beyond its directory, so idle readers retain their leases there.
        self.since = Duration::ZERO;
        for above in self.ancestors()? {
            if self.is_done()
                || permitted(&self.view, (self.session, self.request), above)?.is_none()
            {
                break;
            }
            self.consider(above, None, false)?;
            let cookie = self.cookie_of(above, below)?;
            self.entries(above, cookie, Cookie::MAX, depth)?;
            levels.push((above, cookie, self.since));
            below = above;
        }
        let depth = if self.request.intent == Intent::Change {
            depth
        } else {
            0
        };
        for (directory, cookie, since) in levels {
            self.since = since;
            self.entries(directory, 0, cookie, depth)?;
        }
        Ok(())
    }

    fn is_done(&self) -> bool {
        self.chosen.len() >= self.most
            || self.examined >= self.most * EXAMINED_PER_INODE
            || self.bytes >= CONTENT_BYTES_MAX
    }

    /// A directory and its ancestors below the client's root.
    fn path(&self, directory: InodeId) -> Result<Vec<InodeId>, FsError> {
        let mut path = Vec::new();
        let row = permitted(&self.view, (self.session, self.request), directory)?;
        if row.is_some_and(|row| row.is_directory() && row.links > 0) {
            ancestors(&self.view, directory, |at| {
                let ends = at == self.request.root || path.len() > DEPTH_MAX as usize;
                path.extend((!ends).then_some(at));
                Ok(if ends {
                    ControlFlow::Break(())
                } else {
                    ControlFlow::Continue(())
                })
            })?;
        }
        Ok(path)
    }

    /// The ancestors up to the one that also contains the previous directory.
    fn ancestors(&self) -> Result<Vec<InodeId>, FsError> {
        let Some(previous) = self.request.previous else {
            return Ok(Vec::new());
        };
        let (ours, theirs) = (self.path(self.request.directory)?, self.path(previous)?);
        let levels = match theirs.is_empty() {
            // `rm -r` has removed the previous directory.
            true => usize::from(previous != self.request.root),
            false => ours
                .iter()
                .position(|one| theirs.contains(one))
                .unwrap_or(0),
        };
        Ok(ours.into_iter().skip(1).take(levels).collect())
    }

    /// Returns the cookie of a subdirectory, or 0 if it is not among the first entries.
    fn cookie_of(&mut self, directory: InodeId, inode: InodeId) -> Result<Cookie, FsError> {
        let entries = readdir(&self.view, directory, 0, self.most * 2, false)?.entries;
        self.examined += entries.len();
        Ok(entries
            .iter()
            .find(|entry| entry.inode == inode)
            .map_or(0, |entry| entry.cookie))
    }

    /// Considers the entries between two cookies, and `depth` levels below them.
    fn entries(
        &mut self,
        directory: InodeId,
        mut after: Cookie,
        before: Cookie,
        depth: u32,
    ) -> Result<(), FsError> {
        while !self.is_done() {
            let page = readdir(&self.view, directory, after, PAGE, false)?;
            for Entry {
                cookie,
                name,
                inode,
                kind,
                ..
            } in page.entries
            {
                if cookie >= before || self.is_done() {
                    return Ok(());
                }
                after = cookie;
                let is_directory = kind == FileKind::Directory;
                let is_wanted = depth > 0 || !is_directory;
                let place = Some((directory, name));
                if is_wanted && self.consider(inode, place, false)? && is_directory {
                    self.entries(inode, 0, Cookie::MAX, depth - 1)?;
                }
                self.examined += 1;
            }
            if page.complete {
                break;
            }
        }
        Ok(())
    }

    /// Reads the further rows that the reply needs.
    fn preload(
        &self,
        inode: InodeId,
        row: &InodeRow,
        place: Option<&(InodeId, Name)>,
    ) -> Result<(), FsError> {
        if let Some((parent, name)) = place {
            directory::entry(&self.view, *parent, name)?;
        }
        if row.kind == FileKind::File && content_bytes(row).is_some_and(|bytes| bytes > 0) {
            lookup::view_of(&self.view, inode, row, FileRange::default())?;
        }
        Ok(())
    }

    /// Chooses an inode that is free, and either new to the session or `is_needed`. Returns whether it
    /// is free. A retained one counts as free.
    fn consider(
        &mut self,
        inode: InodeId,
        place: Option<(InodeId, Name)>,
        is_needed: bool,
    ) -> Result<bool, FsError> {
        let row = permitted(&self.view, (self.session, self.request), inode)?;
        let Some(row) = row.filter(|row| row.links > 0 && self.seen.insert(inode)) else {
            return Ok(false);
        };
        let (session, since) = (self.session, self.since);
        let own = match row.opens {
            0 => None,
            _ => self.view.row::<OpenRow>((session, inode))?,
        };
        let mut leases = self.sessions.leases.lock();
        leases.drop_ended(inode, &self.ended);
        leases.cool(session, inode, since);
        let (is_unshared, is_unread, is_held) = match self.request.intent {
            Intent::Read => (true, true, own.is_some()),
            Intent::Change => (
                row.opens == u32::from(own.is_some()),
                !leases.is_read_since(session, inode, since),
                own.is_some_and(|open| open.deferring) && leases.writes(session, inode),
            ),
        };
        let is_retained = !is_unshared || leases.writer(inode, session).is_some();
        let is_free = is_unread
            && leases.is_quiet(inode, self.now)
            && (!is_retained || Some(row.ctime) < self.retained_before);
        drop(leases);
        if is_free && (is_needed || !is_held) {
            self.preload(inode, &row, place.as_ref())?;
            self.bytes += content_bytes(&row).unwrap_or(0);
            self.chosen.push(Chosen {
                inode,
                kind: row.kind,
                place,
                is_retained,
            });
        }
        Ok(is_free)
    }
}
