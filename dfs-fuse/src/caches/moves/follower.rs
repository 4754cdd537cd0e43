//! Finds the new path of a moved directory, and has it visited before a program depends on it.
//!
//! The kernel checks a directory's permissions before each step from it, also to `..`. That request for
//! attributes waits for the visit. getcwd(2) sends no request, so a task follows the working directories.
//! Other directories cost nothing until they are used.

use super::{
    end::End,
    visitor::{Site, Visitor},
};
use crate::{
    caches::{Invalidator, Place, Step},
    top,
};
use dfs_client::{Dfs, Error};
use dfs_host::procfs::mounts;
use dfs_proto::{attr::FileKind, error::FsError, id::InodeId, name::Name};
use futures::future::join_all;
use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io, mem,
    os::unix::ffi::OsStrExt,
    path::PathBuf,
    sync::Arc,
    time::Duration,
};
use tokio::{
    sync::{Semaphore, SemaphorePermit, SetOnce},
    task::spawn_blocking,
    time::{Instant, sleep, timeout},
};

/// The time for which the kernel's locks may block a visit, because the waiting caller may hold them.
/// The caller of a repeated call rarely does.
const BLOCKED_MAX: Duration = Duration::from_millis(50);
const REPEATED_BLOCKED_MAX: Duration = Duration::from_secs(1);

/// The pause between searches for used directories, unless a recall ends it.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);

/// Each search is also followed by so many times its duration, up to that interval.
const SEARCH_PAUSES: u32 = 20;

const OUTAGE_POLL: Duration = Duration::from_millis(100);
const VISITORS_MAX: usize = 4;

/// A repeated call also awaits so many recent directories, because it may name a second moved one.
const RECENT_MAX: usize = 32;

/// A read waits this long for a visitor before it starts again. Its page may block a recall meanwhile.
const END_WAIT: Duration = Duration::from_secs(1);

/// The attempts to reach a directory that keeps moving.
const ATTEMPTS: usize = 8;

/// Follows moved directories.
#[derive(Debug)]
pub(crate) struct Follower {
    dfs: Dfs,
    invalidator: Invalidator,
    site: SetOnce<Site>,
    visitors: Semaphore,
    /// A rename between directories holds a clone, while the kernel holds its mutex.
    pub(crate) renaming: Arc<()>,
}

/// The process that serves a series of visits, from the first one on.
type Tour<'a> = Option<(Visitor, SemaphorePermit<'a>)>;

impl Follower {
    pub(crate) fn new(dfs: &Dfs, invalidator: &Invalidator) -> Arc<Follower> {
        Arc::new(Follower {
            dfs: dfs.clone(),
            invalidator: invalidator.clone(),
            site: SetOnce::new(),
            visitors: Semaphore::new(VISITORS_MAX),
            renaming: Arc::default(),
        })
    }

    /// Follows the used directories, and renews the leases of their names. Never returns.
    pub(crate) async fn run(self: Arc<Self>, site: Site) {
        let device = site.device.clone();
        let _ = self.site.set(site);
        let (mut doubted, mut aged) = (Vec::new(), Instant::now());
        loop {
            let (since, device, mut tour) = (Instant::now(), device.clone(), None);
            let working = spawn_blocking(move || working_directories(&device)).await;
            let pause = SEARCH_INTERVAL.min(since.elapsed() * SEARCH_PAUSES);
            self.follow_mount_points(&mut tour).await;
            for (inode, is_dropped) in working.unwrap_or_default() {
                if is_dropped {
                    self.note_dropped(inode);
                }
                self.follow(inode, false, &mut tour).await;
            }
            if aged.elapsed() >= SEARCH_INTERVAL {
                for inode in doubted {
                    self.follow(inode, false, &mut tour).await;
                }
                let mut places = self.invalidator.places();
                places.end_old_doubts();
                (doubted, aged) = (places.age_doubts(), Instant::now());
            }
            drop(tour);
            sleep(pause).await;
            let _ = timeout(SEARCH_INTERVAL, self.invalidator.moving()).await;
        }
    }

    /// Lowers the kernel's size of a file. Returns whether it is within `end`, or `None` if no visitor
    /// can reach the file.
    pub(crate) async fn follow_end(&self, end: End) -> Option<bool> {
        let site = self.site.get()?;
        let work = async {
            self.invalidator.follow_sizes().await;
            let _permit = self.visitors.acquire().await.ok()?;
            let device = site.device.clone();
            match spawn_blocking(move || end.find(&device)).await.ok()? {
                Some((_, size)) if size <= end.offset => Some(true),
                _ => Visitor::refresh(site, self.invalidator.clone(), end)
                    .await
                    .ok(),
            }
        };
        timeout(END_WAIT, work).await.unwrap_or(Some(false))
    }

    /// A lookup of the old name drops the entry, even after a visit. Another visit restores it.
    fn note_dropped(&self, inode: InodeId) {
        let mut places = self.invalidator.places();
        if let Some((Some(place), _)) = places.of(inode)
            && !place.1.as_bytes().ends_with(DROPPED)
        {
            places.set(inode, Some(place), false);
        }
    }

    /// Whether a request for the attributes of `inode` needs [`Follower::prepare`].
    pub(crate) fn is_due(&self, inode: InodeId, step: &Step) -> bool {
        match step {
            Step::Passes => false,
            Step::Repeats(_) => true,
            Step::Other => {
                self.may_have_moved(inode) || self.invalidator.places().left.contains_key(&inode)
            }
        }
    }

    fn may_have_moved(&self, inode: InodeId) -> bool {
        let known = self.invalidator.places().of(inode);
        match known {
            _ if inode == top::get() => false,
            Some((Some((parent, name)), is_sure)) => {
                !is_sure || self.dfs.try_named(parent, &name) != Some(inode)
            }
            Some((None, _)) => false,
            None => self
                .dfs
                .last_known(inode)
                .is_some_and(|attr| attr.kind == FileKind::Directory),
        }
    }

    /// Makes the visits on which the caller's next step from `inode` depends.
    pub(crate) async fn prepare(&self, inode: InodeId, step: Step) {
        let work = async {
            let mut tour = None;
            let left = self.invalidator.places().left.get(&inode).copied();
            if left.is_some() {
                // A lookup of an old name would detach the mounts below it.
                self.follow_mount_points(&mut tour).await;
                let mut places = self.invalidator.places();
                if places.left.get(&inode).copied() == left {
                    places.left.remove(&inode);
                }
            }
            if let Step::Repeats(moved) = step {
                self.follow_recent(&mut tour).await;
                self.follow(moved, true, &mut tour).await;
            }
            if self.may_have_moved(inode) {
                self.follow(inode, false, &mut tour).await;
            }
        };
        // The root's attributes do not wait for a master.
        let outage = async {
            while inode != top::get() || !self.dfs.is_cut_off() {
                sleep(OUTAGE_POLL).await;
            }
        };
        tokio::select! {
            () = work => {}
            () = outage => {}
        }
    }

    async fn follow_recent<'a>(&'a self, tour: &mut Tour<'a>) {
        let recent = self.invalidator.places().recent(RECENT_MAX);
        let checks = recent
            .into_iter()
            .map(|(inode, (parent, name))| async move {
                let has_left = !self.is_at(inode, parent, &name).await;
                (has_left || self.invalidator.places().is_arriving(inode)).then_some(inode)
            });
        for moved in join_all(checks).await {
            let Some(inode) = moved else { continue };
            self.follow(inode, true, tour).await;
        }
    }

    async fn follow_mount_points<'a>(&'a self, tour: &mut Tour<'a>) {
        let Some(site) = self.site.get() else { return };
        for path in mount_points(&site.device) {
            let mut at = top::get();
            for name in Vec::from_iter(path.iter().flat_map(|name| Name::new(name.as_bytes()))) {
                let place = (at, name);
                let known = self.invalidator.places().at(&place);
                // Only an earlier process may have shown the directory to the kernel.
                if known.is_none() && self.dfs.last_named(at, &place.1).is_none() {
                    let _ = self.dfs.lookup(at, &place.1).await;
                }
                let named = self.dfs.last_named(at, &place.1);
                match known.or(named.filter(|inode| self.may_have_moved(*inode))) {
                    Some(next) => at = next,
                    None => {
                        // The old path leads nowhere once a visit has its reply.
                        let recent = self.invalidator.places().recent(RECENT_MAX);
                        for (inode, _) in recent {
                            if self.invalidator.places().is_arriving(inode) {
                                self.follow(inode, false, tour).await;
                            }
                        }
                        break;
                    }
                }
                // Without a lease, no recall announces the next move.
                if self.may_have_moved(at) {
                    *self.invalidator.places().left.entry(place.0).or_default() += 1;
                }
            }
            self.follow(at, false, tour).await;
        }
    }

    /// Moves the kernel's entries of a directory and of its ancestors, where they are outdated.
    async fn follow<'a>(&'a self, inode: InodeId, is_repeated: bool, tour: &mut Tour<'a>) {
        for _ in 0..ATTEMPTS {
            if matches!(self.invalidator.places().of(inode), Some((None, _))) {
                return;
            }
            let path = match self.path(inode).await {
                Ok(Some(path)) => path,
                Err(Error::Refused(FsError::Stale(gone))) if gone == inode => {
                    return self.invalidator.places().set(inode, None, false);
                }
                Ok(None) | Err(Error::Refused(FsError::Stale(_))) => continue,
                Err(error) => return tracing::debug!(%inode, "cannot find a directory: {error}"),
            };
            match self.visit(&path, is_repeated, tour).await {
                Ok(0) => return,
                Ok(libc::ENOENT | libc::ENOTDIR | libc::EINTR | libc::EIO) => {}
                Ok(errno) => {
                    tracing::debug!(%inode, errno, "cannot follow a directory");
                    return self.invalidator.places().set(inode, None, false);
                }
                Err(error) => return tracing::debug!(%inode, "a visit is postponed: {error}"),
            }
        }
    }

    /// Visits a path, unless the kernel has it. Returns the errno, or zero.
    async fn visit<'a>(
        &'a self,
        path: &[(InodeId, Place)],
        is_repeated: bool,
        tour: &mut Tour<'a>,
    ) -> io::Result<i32> {
        let is_current = |(inode, place): &(InodeId, Place)| {
            self.invalidator.places().of(*inode) == Some((Some(place.clone()), true))
        };
        if path.iter().all(is_current) {
            return Ok(0);
        }
        let (mut visitor, permit) = match tour.take() {
            Some(begun) => begun,
            None => {
                let permit = self.visitors.acquire().await.map_err(io::Error::other)?;
                match Visitor::start(self.site.wait().await, self.invalidator.clone()).await {
                    Ok(visitor) => (visitor, permit),
                    // The mount point is hidden, or has moved.
                    Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                        return Ok(libc::EXDEV);
                    }
                    Err(error) => return Err(error),
                }
            }
        };
        let mut left = if is_repeated {
            REPEATED_BLOCKED_MAX
        } else {
            BLOCKED_MAX
        };
        let tolerates = |blocked| {
            // The caller cannot hold the mutex of a rename that is in flight.
            if !is_repeated || Arc::strong_count(&self.renaming) == 1 {
                left = left.saturating_sub(blocked);
            }
            !left.is_zero()
        };
        let names = Vec::from_iter(path.iter().rev().map(|(_, (_, name))| name.as_bytes()));
        let errno = visitor.visit(&names, tolerates).await?;
        *tour = Some((visitor, permit));
        for (inode, place) in path.iter().filter(|_| errno == 0) {
            self.invalidator.places().confirm(*inode, place.clone());
        }
        Ok(errno)
    }

    /// The places of a directory and of its ancestors; `None` if one of them has moved meanwhile.
    async fn path(&self, mut inode: InodeId) -> Result<Option<Vec<(InodeId, Place)>>, Error> {
        let mut path = Vec::new();
        let first = inode;
        while inode != top::get() {
            if inode == InodeId::ROOT {
                // The directory has left the mounted one.
                return Err(FsError::Stale(first).into());
            }
            let is_new = path.iter().all(|(below, _)| *below != inode);
            let Some(place) = self.place(inode).await?.filter(|_| is_new) else {
                return Ok(None);
            };
            path.push((mem::replace(&mut inode, place.0), place));
        }
        Ok(Some(path))
    }

    async fn place(&self, inode: InodeId) -> Result<Option<Place>, Error> {
        let known = self
            .invalidator
            .places()
            .of(inode)
            .and_then(|(place, _)| place);
        if let Some((parent, name)) = &known
            && self.is_at(inode, *parent, name).await
        {
            return Ok(known);
        }
        let parent = self.dfs.parent(inode).await?;
        if let Some((_, name)) = known
            && self.is_at(inode, parent, &name).await
        {
            return Ok(Some((parent, name)));
        }
        let mut after = 0;
        loop {
            let listing = self.dfs.readdir(parent, after, u32::MAX, false).await?;
            after = listing.entries.last().map_or(after, |entry| entry.cookie);
            let found = listing
                .entries
                .into_iter()
                .find(|entry| entry.inode == inode);
            if found.is_some() || listing.complete {
                return Ok(found.map(|entry| (parent, entry.name)));
            }
        }
    }

    async fn is_at(&self, inode: InodeId, parent: InodeId, name: &Name) -> bool {
        self.dfs.try_named(parent, name) == Some(inode)
            || (self.dfs.lookup(parent, name).await).is_ok_and(|attr| attr.inode == inode)
    }
}

/// The kernel appends this to the path of an entry that it has dropped.
const DROPPED: &[u8] = b" (deleted)";

/// Returns the working directories on the device `MAJOR:MINOR`, and whether each path ends in [`DROPPED`].
fn working_directories(device: &str) -> BTreeMap<InodeId, bool> {
    let of = |process: fs::DirEntry| {
        let link = process.path().join("cwd");
        // With these flags, the kernel sends no request to a mount.
        let flags = AtFlags::STATX_DONT_SYNC | AtFlags::NO_AUTOMOUNT;
        let found = statx(CWD, &link, flags, StatxFlags::INO).ok()?;
        let is_here = format!("{}:{}", found.stx_dev_major, found.stx_dev_minor) == device;
        // Inodes of snapshots have the top bit, and never move.
        let path = (is_here && found.stx_ino >> 63 == 0)
            .then(|| fs::read_link(link))?
            .ok()?;
        Some((
            InodeId(found.stx_ino),
            path.as_os_str().as_bytes().ends_with(DROPPED),
        ))
    };
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(of).collect()
}

/// Returns the mount points on a device, by the kernel's paths from its root.
fn mount_points(device: &str) -> BTreeSet<PathBuf> {
    let (all, mut points) = (mounts::all().unwrap_or_default(), BTreeSet::new());
    for ours in all.iter().filter(|mount| mount.device == device) {
        let others = all.iter().filter(|mount| mount.point != ours.point);
        let below = others.filter_map(|mount| mount.point.strip_prefix(&ours.point).ok());
        points.extend(below.map(|path| ours.root.join(path)));
    }
    points
}
