//! [`Dfs`], the client's entry point: its start and end, and attributes.

pub(crate) mod cache_grant;
mod cluster;
pub(crate) mod handle;
pub(crate) mod handover;
mod lifecycle;
pub(crate) mod listing;
pub(crate) mod locks;
pub(crate) mod names;
pub(crate) mod open;
mod outage;
mod reset;
pub(crate) mod stalled;
pub(crate) mod succession;

use crate::{
    cache::{DiskCache, relatime},
    cache_holder::CacheHolder,
    error::Error,
    file::{acquire, core::Core, draft, table::Table},
    link::{Reply, Session, Source, Wait},
    settings::Settings,
    tasks::{self, save::Saver},
};
use dfs_host::{clock::Clock, journal::Journal};
use dfs_proto::{
    attr::{Attr, FileKind, SetAttr},
    change::{Access, Change, Changed},
    error::FsError,
    id::InodeId,
    session::{Notices, Watch},
    view::Space,
    wire::Keyring,
};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    fmt,
    path::Path,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// Maximum time spent ending the session at the master. Otherwise the session expires.
const GOODBYE_WAIT: Duration = Duration::from_secs(2);

/// The shorter wait after a link failure: enough to reconnect to a master that has restarted.
const GOODBYE_RECONNECT: Duration = Duration::from_millis(400);

/// A file system. Clones share everything; the session ends with [`Dfs::shutdown`], or expires.
#[derive(Clone)]
pub struct Dfs {
    pub(crate) core: Arc<Core>,
    pub(crate) table: Arc<Table>,
    space: Arc<Mutex<BTreeMap<InodeId, Space>>>,
    /// The copy of unsent changes on this machine.
    saver: Saver,
    stop: Arc<StopOnDrop>,
}

struct StopOnDrop(CancellationToken);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.cancel();
    }
}

impl fmt::Debug for Dfs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Dfs({})", self.core.settings.purpose)
    }
}

impl Dfs {
    /// Starts a client.
    pub(crate) async fn start(
        settings: Settings,
        clock: Arc<dyn Clock>,
        cache_holder: Arc<dyn CacheHolder>,
        (keyring, journal): (Keyring, Journal),
        is_brief: bool,
    ) -> Result<Dfs, Error> {
        let (core, bad) = Core::new(settings, clock, cache_holder, keyring, journal)?;
        core.master.is_brief.store(is_brief, Ordering::Relaxed);
        let session = core.master.session().await?;
        if let Some(grant) = core.master.take_grant() {
            core.minions.learn(grant.roster);
        }
        let dfs = Dfs::around(core);
        tasks::start(&dfs.core, &dfs.table, (session, None), bad);
        // Cache both, so that they work while the master is down.
        dfs.getattr(InodeId::ROOT).await?;
        dfs.ask_space(InodeId::ROOT).await.transpose()?;
        Ok(dfs)
    }

    fn around(core: Arc<Core>) -> Dfs {
        let table = Arc::<Table>::default();
        Dfs {
            stop: Arc::new(StopOnDrop(core.master.stopped.clone())),
            saver: Saver {
                core: core.clone(),
                table: table.clone(),
                store: Arc::default(),
            },
            core,
            table,
            space: Arc::default(),
        }
    }

    /// Lets changes of inodes that no other client uses return before the master has applied them.
    /// Other clients still see them at once, but a crash of this one loses up to 50 ms of work.
    ///
    /// End such a client with [`Dfs::shutdown`].
    pub fn enable_write_behind(&self) {
        self.core.write_behind.store(true, Ordering::Relaxed);
    }

    /// Makes later changes wait for the master again. They still follow the deferred ones.
    pub fn disable_write_behind(&self) {
        self.core.write_behind.store(false, Ordering::Relaxed);
    }

    /// Also caches the data that is read in up to `bytes` of a local folder. Only the first call counts.
    pub fn cache_on_disk(&self, folder: &Path, bytes: u64) {
        self.core
            .fetcher
            .disk
            .get_or_init(|| DiskCache::start(self.core.master.clone(), folder, bytes));
    }

    /// The state of the cache of [`Dfs::cache_on_disk`].
    pub fn disk_cache(&self) -> Option<dfs_proto::mount::DiskCacheReport> {
        self.core.fetcher.disk.get().map(DiskCache::report)
    }

    /// The bytes that a cache holder should read ahead. Across a network, each page fault in a random place fetches them all.
    pub fn read_ahead_bytes(&self) -> u64 {
        match self.core.minions.are_remote() {
            true => 128 << 10,
            false => 1 << 20,
        }
    }

    /// Returns the client's identity.
    pub fn keyring(&self) -> &Keyring {
        self.core.master.keyring()
    }

    /// Returns the masters that the client follows.
    pub fn masters(&self) -> &dfs_proto::wire::Masters {
        self.core.master.masters()
    }

    /// Returns the client's settings.
    pub fn settings(&self) -> &Settings {
        &self.core.settings
    }

    /// Returns up to `most` current waits with their durations, longest first.
    pub fn waits(&self, most: usize) -> Vec<(Duration, Wait)> {
        self.core.waits.read(most)
    }

    /// Returns the memory held by uncommitted writes, in bytes.
    pub fn dirty_bytes(&self) -> u64 {
        self.core.dirty.taken()
    }

    pub(crate) fn now(&self) -> Duration {
        self.core.now()
    }

    /// Caches attributes, and returns them with uncommitted writes and pending atime updates
    /// applied.
    pub(crate) fn learn(&self, attr: Attr, source: Source) -> Attr {
        let newer = self.core.attrs.learn(&attr, source, self.now());
        if source.deferred == 0 {
            self.core.master.lost.refute(&attr, source.index);
        }
        if let Some(file) = self.table.get(attr.inode) {
            file.heard(&attr, source);
        }
        self.overlaid(newer.unwrap_or(attr))
    }

    pub(crate) fn overlaid(&self, mut attr: Attr) -> Attr {
        self.core.master.backlog.overlay(&mut attr);
        let is_file = attr.kind == FileKind::File;
        match is_file.then(|| self.table.get(attr.inode)).flatten() {
            Some(file) => file.overlay(&mut attr),
            None => self.core.attrs.accesses.overlay(&mut attr),
        }
        attr
    }

    /// Records a read under relatime rules; returns whether the atime changed. Never waits: updates
    /// reach the master in a batch within a second or two.
    pub fn accessed(&self, inode: InodeId) -> bool {
        let Some(known) = self.core.attrs.old_attr(inode) else {
            return false;
        };
        let ctime = known.ctime;
        let seen = self.overlaid(known);
        let Some(atime) = relatime(&seen, self.core.master.now()) else {
            return false;
        };
        self.core.attrs.accesses.note(Access {
            inode,
            atime,
            ctime,
        });
        true
    }

    /// Returns an inode's cached attributes, even if stale.
    pub fn last_known(&self, inode: InodeId) -> Option<Attr> {
        self.core.attrs.old_attr(inode)
    }

    /// [`Dfs::getattr`], if the cache can serve it.
    pub fn try_getattr(&self, inode: InodeId) -> Option<Attr> {
        let (attr, _) = self.core.attrs.attr(inode, self.now())?;
        Some(self.overlaid(attr))
    }

    /// Returns the attributes of `inode`, with uncommitted writes and pending atime updates
    /// applied.
    pub async fn getattr(&self, inode: InodeId) -> Result<Attr, Error> {
        if let Some(attr) = self.try_getattr(inode) {
            return Ok(attr);
        }
        // The next open of such a file would need a view too.
        if let Some(file) = self.table.awaiting_its_turn(inode)
            && Box::pin(file.refresh()).await == Ok(true)
            && let Some(attr) = self.try_getattr(inode)
        {
            return Ok(attr);
        }
        self.ask_attr(inode).await
    }

    /// Like [`Dfs::getattr`], for an inode that may be open. The master retains only regular files
    /// after their last unlink. A removed directory or pipe gets its last known attributes.
    pub async fn getattr_of_open(&self, inode: InodeId) -> Result<Attr, Error> {
        let known = self.core.attrs.old_attr(inode);
        let known = known.filter(|known| known.kind != FileKind::File);
        match (self.getattr(inode).await, known) {
            (Err(Error::Refused(FsError::Stale(_))), Some(known)) => Ok(Attr { links: 0, ..known }),
            (answer, _) => answer,
        }
    }

    /// Sets attributes, size included, after all earlier writes.
    pub async fn setattr(&self, inode: InodeId, set: SetAttr) -> Result<Attr, Error> {
        let _altering = self.core.attrs.altering(inode);
        if set.atime.is_some() {
            self.core.attrs.accesses.forget(inode);
        }
        let learn = |changed: Reply<Changed>| match changed.answer {
            Changed::Attr(attr) => Ok(self.learn(attr, changed.source)),
            _ => Err(Error::Unfitting("to SetAttr".to_owned())),
        };
        let change = Change::SetAttr {
            inode,
            set: set.clone(),
        };
        if set.size.is_none()
            && self.defer_flush(inode).await?
            && let Some(attr) = self.defer(inode, &change, |_, reply| learn(reply)).await?
        {
            return Ok(attr);
        }
        match self
            .table
            .get(inode)
            .filter(|file| file.check_lost().is_ok())
        {
            Some(file) => file.setattr(set).await,
            None => learn(self.change(change).await?),
        }
    }

    /// Defers the commit of a file's dirty data if possible. Returns whether none is left.
    pub(crate) async fn defer_flush(&self, inode: InodeId) -> Result<bool, Error> {
        let Some(file) = self.table.get(inode).filter(|file| file.is_unsent()) else {
            return Ok(true);
        };
        draft::make_room(&self.core, inode).await?;
        Ok(file.defer_flush())
    }

    /// Defers a change of `inode` if possible, and has `learn` cache its predicted reply.
    pub(crate) async fn defer<T>(
        &self,
        inode: InodeId,
        change: &Change,
        learn: impl Fn(&Arc<Session>, Reply<Changed>) -> Result<T, Error>,
    ) -> Result<Option<T>, Error> {
        let attempt = || {
            draft::attempt(&self.core, |draft| {
                draft.defer(change).map(|reply| learn(draft.session, reply))
            })
        };
        self.core.master.lost.check_program(change)?;
        if let Some(learned) = attempt() {
            return learned.map(Some);
        }
        Box::pin(acquire::before_change(&self.core, &self.table, change)).await;
        draft::make_room(&self.core, inode).await?;
        self.core.master.lost.check_program(change)?;
        attempt().transpose()
    }

    /// Makes a change in the current session.
    pub(crate) async fn change(&self, change: Change) -> Result<Reply<Changed>, Error> {
        let session = self.core.master.session().await?;
        self.core.master.change(&session, change).await
    }

    /// Panics if an open file is in a wrong stage. Only for tests that run the client on one thread.
    #[doc(hidden)]
    pub fn check_open_files(&self) {
        self.table.check();
    }

    /// Edits the client's subscription, and returns other clients' changes. `None` ends the subscription.
    pub async fn watch(&self, request: &Watch) -> Result<Option<Notices>, Error> {
        self.core.master.watch(request).await
    }

    /// Stops the background tasks and ends the session at the master. Otherwise it expires.
    pub(crate) async fn end(&self) -> Result<(), Error> {
        self.stop.0.cancel();
        let Some(session) = self.core.master.live_session() else {
            return Ok(());
        };
        let goodbye = async {
            tasks::report_accesses(&self.core).await;
            self.core.master.change(&session, Change::EndSession).await
        };
        let mut losses = self.core.master.losses();
        let unreachable = async {
            if timeout(GOODBYE_WAIT, losses.changed()).await.is_ok() {
                tokio::time::sleep(GOODBYE_RECONNECT).await;
            }
        };
        tokio::select! {
            biased;
            ended = goodbye => ended.map(drop),
            () = unreachable => Ok(()),
        }
    }
}
