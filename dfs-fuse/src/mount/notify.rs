//! The mount option `notify`: raises inotify events for the changes of other mounts.
//!
//! The mount finds its watched inodes in /proc, and polls the master for their changes. It raises IN_MODIFY
//! by setting a reserved modification time, which it then ignores. A short-lived process makes those calls,
//! because a thread that waits for its own mount would block the exit.
//!
//! FUSE has no notification that raises a useful event. A process could raise the exact ones, by repeating each
//! change while the mount shows it the earlier state. But all programs share the kernel's names, and a false absence
//! detaches the mounts below a name.

use crate::{
    mount::{
        channel::{NUDGE, Point, ROLE},
        options,
    },
    requests::{attr::NUDGE_TIME, fair},
    settings::Settings,
    top,
};
use bytes::Bytes;
use dfs_client::Dfs;
use dfs_host::task;
use dfs_proto::{
    id::InodeId,
    session::{ADDED_MAX, Notices, WATCHED_MAX, Watch},
    time::Timestamp,
};
use nix::{
    errno::Errno,
    fcntl::{AT_FDCWD, OFlag, OpenHow, ResolveFlag, openat2},
    sys::{
        prctl,
        resource::{UsageWho, getrusage},
        signal::Signal,
        stat::{UtimensatFlags, major, minor, utimensat},
        time::{TimeSpec, TimeValLike},
    },
    unistd::alarm,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    env,
    fs::{self, File},
    io::{self, Write},
    os::{
        fd::AsRawFd,
        unix::{fs::MetadataExt, process::CommandExt},
    },
    path::{Path, PathBuf},
    process::{Command, ExitCode, Stdio},
    thread,
    time::Duration,
};
use tokio::{
    task::spawn_blocking,
    time::{Instant, sleep},
};
use tokio_util::task::AbortOnDropHandle;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The pause between searches for watches: at least this time, and so many times their cost.
const SEARCH_INTERVAL: Duration = Duration::from_secs(2);
const SEARCH_PAUSES: u32 = 150;

/// A failure is logged when so many polls in a row have failed.
const FAILURES_LOGGED: u32 = 20;

struct Subscription {
    dfs: Dfs,
    point: Point,
    /// The inodes that programs watch.
    watched: BTreeSet<InodeId>,
    /// The next request. It may add more inodes than one call takes.
    next: Watch,
    /// The start of the last search for watches.
    searched: Option<Timestamp>,
}

/// Starts the work, if the settings ask for it.
pub(super) fn start(
    settings: &Settings,
    dfs: &Dfs,
    point: &Point,
) -> Option<AbortOnDropHandle<()>> {
    let switch = match options::of(settings).ok()?.notify {
        true => None,
        false => Some(settings.notify_for.clone()?),
    };
    let next = Watch {
        number: 0,
        since: dfs.master_time(),
        added: Vec::new(),
        added_since: None,
        removed: Vec::new(),
        root: top::get(),
    };
    let subscription = Subscription {
        dfs: dfs.clone(),
        point: point.clone(),
        watched: BTreeSet::new(),
        next,
        searched: None,
    };
    Some(AbortOnDropHandle::new(task::spawn(
        subscription.run(switch),
    )))
}

impl Subscription {
    async fn run(mut self, switch: Option<PathBuf>) {
        let (mut due, mut failures) = (Instant::now(), 0_u32);
        loop {
            if Instant::now() >= due && (self.next.added.is_empty() || failures > 0) {
                due = Instant::now() + self.search(switch.clone()).await;
            }
            let polled = self.poll().await;
            failures = if polled.is_ok() {
                0
            } else {
                failures.saturating_add(1)
            };
            match polled {
                Ok(true) => continue,
                Ok(false) => {}
                Err(error) => {
                    if failures == FAILURES_LOGGED {
                        tracing::warn!("watchers get no events of other mounts for now: {error}");
                    }
                    self.restart();
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Puts the changes of the watches into the next request. Returns the pause before the next search.
    async fn search(&mut self, switch: Option<PathBuf>) -> Duration {
        let (device, previous) = (
            self.point.device.clone(),
            self.searched.replace(self.dfs.master_time()),
        );
        let has_entry = |folder| fs::read_dir(folder).is_ok_and(|mut all| all.next().is_some());
        let found = spawn_blocking(move || switch.is_none_or(has_entry).then(|| find(&device)));
        let (users, cost) = found.await.ok().flatten().unwrap_or_default();
        let count = BTreeSet::from_iter(users.values().flatten()).len();
        if count > WATCHED_MAX && self.watched.len() < WATCHED_MAX {
            tracing::warn!(
                "programs watch {count} inodes; only {WATCHED_MAX} get events of other mounts, the oldest of each user"
            );
        }
        let found = fair::choose(users.into_values(), WATCHED_MAX);
        if let Some(previous) = previous {
            // A restart must cover the new watches too.
            self.next.since = match self.watched.is_empty() {
                true => previous,
                false => self.next.since.min(previous),
            };
        }
        let before = std::mem::replace(&mut self.watched, found);
        if self.next.added.is_empty() {
            self.next.added = self.watched.difference(&before).copied().collect();
            self.next.removed = before.difference(&self.watched).copied().collect();
            self.next.added_since = previous;
        } else {
            self.restart();
        }
        SEARCH_INTERVAL.max(cost * SEARCH_PAUSES)
    }

    fn restart(&mut self) {
        self.next = Watch {
            number: 0,
            added: self.watched.iter().copied().collect(),
            added_since: None,
            removed: Vec::new(),
            ..self.next
        };
    }

    /// Makes one call, and nudges the changed inodes. Returns whether more work is waiting.
    async fn poll(&mut self) -> io::Result<bool> {
        if self.watched.is_empty() && self.next.removed.is_empty() {
            self.restart();
            return Ok(false);
        }
        self.next.root = top::get();
        let later = self
            .next
            .added
            .split_off(self.next.added.len().min(ADDED_MAX));
        let Some(notices) = self.dfs.watch(&self.next).await.map_err(io::Error::other)? else {
            self.restart();
            return Ok(true);
        };
        let (until, point) = (
            notices.until.filter(|_| later.is_empty()),
            self.point.clone(),
        );
        if !notices.paths.is_empty() || !notices.unnamed.is_empty() {
            spawn_blocking(move || delegate(&point, &notices)).await??;
        }
        self.next = Watch {
            number: self.next.number + 1,
            since: until.unwrap_or(self.next.since),
            added: later,
            removed: Vec::new(),
            ..self.next
        };
        Ok(until.is_none())
    }
}

/// Returns each user's watched inodes of the device `MAJOR:MINOR`, and the processor time of the search. Blocks.
fn find(device: &str) -> (BTreeMap<u32, BTreeSet<InodeId>>, Duration) {
    let (before, mut watched) = (used(), BTreeMap::<_, BTreeSet<_>>::new());
    let entries = |folder: &Path| fs::read_dir(folder).into_iter().flatten().flatten();
    let is_process = |entry: &fs::DirEntry| {
        entry
            .file_name()
            .as_encoded_bytes()
            .iter()
            .all(u8::is_ascii_digit)
    };
    for process in entries(Path::new("/proc"))
        .filter(is_process)
        .map(|entry| entry.path())
    {
        for descriptor in entries(&process.join("fd")) {
            if fs::read_link(descriptor.path())
                .is_ok_and(|to| to.as_os_str() == "anon_inode:inotify")
                && let Ok(text) =
                    fs::read_to_string(process.join("fdinfo").join(descriptor.file_name()))
            {
                let user = fs::metadata(&process).map_or(0, |folder| folder.uid());
                let own = watched.entry(user).or_default();
                own.extend(text.lines().filter_map(|line| watched_in(line, device)));
            }
        }
    }
    (watched, used().saturating_sub(before))
}

fn used() -> Duration {
    let usage = getrusage(UsageWho::RUSAGE_THREAD);
    let micros = usage.map_or(0, |usage| {
        (usage.user_time() + usage.system_time()).num_microseconds()
    });
    Duration::from_micros(micros.unsigned_abs())
}

/// Parses a line of proc_pid_fdinfo(5). Inodes of snapshots have the top bit, and never change.
fn watched_in(line: &str, device: &str) -> Option<InodeId> {
    let field = |name| {
        u64::from_str_radix(
            line.split(' ').find_map(|word| word.strip_prefix(name))?,
            16,
        )
        .ok()
    };
    let (on, inode, (major, minor)) = (field("sdev:")?, field("ino:")?, device.split_once(':')?);
    let is_here = major.parse() == Ok(on >> 20) && minor.parse() == Ok(on & 0xf_ffff);
    (is_here && inode >> 63 == 0).then(|| top::inode(fuser::INodeNo(inode)))
}

/// Nudges in flight. Each may wait for a distant master.
const THREADS: usize = 8;

/// The process ends after so many seconds without progress, because it keeps the mount busy.
const STALLED_SECONDS: u32 = 10;

/// Has a new process nudge the changed inodes. Blocks.
fn delegate(point: &Point, notices: &Notices) -> io::Result<()> {
    let orders = serde_json::to_vec(&(point, notices))?;
    let mut command = Command::new("/proc/self/exe");
    command
        .arg0(env::args_os().next().unwrap_or_default())
        .env(ROLE, NUDGE);
    let mut child = command
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()?;
    let sent = child
        .stdin
        .take()
        .map_or(Ok(()), |mut input| input.write_all(&orders));
    let ended = child.wait_with_output()?;
    match ended.status.success() {
        true => sent,
        false => Err(io::Error::other(format!(
            "{} {}",
            ended.status,
            String::from_utf8_lossy(&ended.stderr).trim()
        ))),
    }
}

/// The work of that process.
pub(super) fn nudge_all() -> io::Result<ExitCode> {
    prctl::set_name(c"dfs-fuse-nudge")?;
    // The next serving process may be of a release that stores the time.
    prctl::set_pdeathsig(Signal::SIGKILL)?;
    alarm::set(STALLED_SECONDS);
    let (point, notices): (Point, Notices) = serde_json::from_reader(io::stdin().lock())?;
    let root = &File::open(point.dir())?;
    let device = root.metadata()?.dev();
    if format!("{}:{}", major(device), minor(device)) != point.device {
        return Err(io::Error::other("the mount point leads to another mount"));
    }
    let parts = notices
        .paths
        .chunks(notices.paths.len().div_ceil(THREADS).max(1));
    thread::scope(|scope| {
        let running =
            Vec::from_iter(parts.map(|paths| scope.spawn(move || nudge_paths(root, paths))));
        running
            .into_iter()
            .flat_map(|one| one.join())
            .collect::<io::Result<()>>()
    })?;
    let unnamed = notices
        .unnamed
        .iter()
        .flat_map(|inode| dfs_host::disk::open_fuse_inode(root, inode.0));
    unnamed.for_each(|file| nudge(&file));
    Ok(ExitCode::SUCCESS)
}

fn nudge_paths(root: &File, paths: &[Bytes]) -> io::Result<()> {
    let inside = ResolveFlag::RESOLVE_BENEATH
        | ResolveFlag::RESOLVE_NO_XDEV
        | ResolveFlag::RESOLVE_NO_SYMLINKS;
    let how = OpenHow::new()
        .flags(OFlag::O_PATH | OFlag::O_NOFOLLOW)
        .resolve(inside);
    for path in paths {
        match openat2(root, &path[..], how) {
            Ok(file) => nudge(&file),
            Err(Errno::ENOSYS) => return Err(io::Error::other("`notify` needs Linux 5.6")),
            // The name is gone again, or closed to this user.
            Err(_) => {}
        }
        alarm::set(STALLED_SECONDS);
    }
    Ok(())
}

/// The kernel refuses a nudge of another user's inode, unless root runs the mount.
fn nudge(file: &impl AsRawFd) {
    let time = TimeSpec::new(NUDGE_TIME.seconds, NUDGE_TIME.nanos.into());
    // This link leads to the inode itself, also for a symbolic link.
    let path = format!("/proc/self/fd/{}", file.as_raw_fd());
    let _ = utimensat(
        AT_FDCWD,
        &*path,
        &TimeSpec::UTIME_OMIT,
        &time,
        UtimensatFlags::FollowSymlink,
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_watches_of_the_mounts_device_count() {
        let line = "inotify wd:1 ino:1f sdev:12c mask:2 ignored_mask:0";
        assert_eq!(watched_in(line, "0:300"), Some(InodeId(31)));
        assert_eq!(watched_in(line, "1:44"), None);
        assert_eq!(watched_in("ino:\t1057", "0:300"), None);
    }
}
