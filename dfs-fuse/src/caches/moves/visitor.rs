//! A short-lived process that looks up paths. A thread that waits for its own mount would block its exit.
//!
//! The process reads one line of JSON for each step, and answers with one byte: an errno, or zero.

use super::end::End;
use crate::caches::Invalidator;
use dfs_host::{
    disk::open_fuse_inode,
    procfs::{self, mounts},
};
use nix::{
    errno::Errno,
    fcntl::{OFlag, open, openat},
    mount::{MntFlags, MsFlags, mount, umount2},
    sched::{CloneFlags, unshare},
    sys::{prctl, stat::Mode},
    unistd::{alarm, geteuid},
};
use serde::Serialize;
use std::{
    env,
    ffi::OsString,
    io::{self, Write},
    os::{
        fd::OwnedFd,
        unix::{net, process::CommandExt},
    },
    path::Path,
    process::{Command, ExitCode, Stdio},
    thread,
    time::Duration,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::UnixStream,
    sync::oneshot,
    time::{sleep, timeout},
};

/// The pause between attempts, and between checks whether a lock blocks the process.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The process ends after so many seconds without progress, because an unmounted daemon waits for it.
const STALLED_SECONDS: u32 = 10;

const DIRECTORY: OFlag = OFlag::O_PATH
    .union(OFlag::O_DIRECTORY)
    .union(OFlag::O_NOFOLLOW);

/// The mount to visit.
#[derive(Debug)]
pub(crate) struct Site {
    pub(crate) dir: OsString,
    /// The device number, as the mount table shows it.
    pub(crate) device: String,
    /// The environment variable that makes this program run [`visit_all`].
    pub(crate) role: (&'static str, &'static str),
}

/// The link to a process, which ends when this is dropped.
pub(super) struct Visitor {
    invalidator: Invalidator,
    link: UnixStream,
}

impl Visitor {
    pub(super) async fn start(site: &Site, invalidator: Invalidator) -> io::Result<Visitor> {
        Ok(Visitor::spawn(site, invalidator, None).await?.0)
    }

    /// Refreshes the kernel's size of a file. Returns whether it is within `end`.
    pub(super) async fn refresh(
        site: &Site,
        invalidator: Invalidator,
        end: End,
    ) -> io::Result<bool> {
        Ok(Visitor::spawn(site, invalidator, Some(end)).await?.1 == 0)
    }

    async fn spawn(
        site: &Site,
        invalidator: Invalidator,
        end: Option<End>,
    ) -> io::Result<(Visitor, u8)> {
        let (ours, theirs) = net::UnixStream::pair()?;
        let (theirs, mut command) = (OwnedFd::from(theirs), Command::new("/proc/self/exe"));
        command.arg0(env::args_os().next().unwrap_or_default());
        command.env(site.role.0, site.role.1).stderr(Stdio::null());
        command.stdin(theirs.try_clone()?).stdout(theirs);
        let ((started, start), registry) = (oneshot::channel(), invalidator.clone());
        thread::Builder::new().spawn(move || {
            let mut child = command.spawn()?;
            drop(command);
            registry.places().visitors.insert(child.id());
            let _ = started.send(());
            let ended = child.wait();
            registry.places().visitors.remove(&child.id());
            ended
        })?;
        ours.set_nonblocking(true)?;
        start.await.map_err(io::Error::other)?;
        let link = UnixStream::from_std(ours)?;
        let mut visitor = Visitor { invalidator, link };
        visitor.send((&site.dir, &site.device, end)).await?;
        visitor.link.read_u8().await.map(|first| (visitor, first))
    }

    /// One process may only be waiting for another's lookup of the same name.
    fn are_all_blocked(&self) -> bool {
        let all = self.invalidator.places().visitors.clone();
        all.into_iter().all(|pid| procfs::state(pid) == Some('D'))
    }

    async fn send(&mut self, step: impl Serialize) -> io::Result<()> {
        let line = serde_json::to_string(&step)? + "\n";
        self.link.write_all(line.as_bytes()).await
    }

    /// Looks up a path, and returns the errno or zero. `tolerates` receives each time that a lock of the
    /// kernel costs, and can end the wait. The process is useless after an error.
    pub(super) async fn visit(
        &mut self,
        path: &[&[u8]],
        mut tolerates: impl FnMut(Duration) -> bool,
    ) -> io::Result<i32> {
        self.send(path).await?;
        loop {
            match timeout(POLL_INTERVAL, self.link.read_u8()).await {
                Ok(Ok(errno)) if i32::from(errno) == libc::ESTALE => {
                    sleep(POLL_INTERVAL).await;
                    self.send(path).await?;
                }
                Ok(answer) => return answer.map(i32::from),
                Err(_) if self.are_all_blocked() => {}
                Err(_) => continue,
            }
            if !tolerates(POLL_INTERVAL) {
                return Err(io::ErrorKind::WouldBlock.into());
            }
        }
    }
}

/// The work of the process.
pub(crate) fn visit_all() -> io::Result<ExitCode> {
    prctl::set_name(c"dfs-fuse-visit")?;
    let (mut lines, mut output) = (io::stdin().lines(), io::stdout());
    let mut answer = |errno: u8| output.write_all(&[errno]).and_then(|()| output.flush());
    let first = lines.next().transpose()?.unwrap_or_default();
    let (dir, device, end): (OsString, String, Option<End>) = serde_json::from_str(&first)?;
    alarm::set(STALLED_SECONDS);
    if let Some(end) = end {
        let by_number = || {
            let root = open_root(Path::new(&dir), &device)?;
            let root = openat(root, ".", OFlag::O_DIRECTORY, Mode::empty())?;
            open_fuse_inode(&root.into(), end.inode.0).map(OwnedFd::from)
        };
        let file = end.open(&device).map_or_else(by_number, Ok)?;
        end.refresh(&file, |is_within| _ = answer(u8::from(!is_within)));
        return Ok(ExitCode::SUCCESS);
    }
    let root = open_root(Path::new(&dir), &device)?;
    answer(0)?;
    for line in lines {
        let path: Vec<Vec<u8>> = serde_json::from_str(&line?)?;
        let found = path.iter().try_fold(root.try_clone()?, |at, name| {
            alarm::set(STALLED_SECONDS);
            openat(at, &name[..], DIRECTORY, Mode::empty())
        });
        answer(found.map_or_else(|errno| u8::try_from(errno as i32).unwrap_or(u8::MAX), |_| 0))?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Opens a private copy of the mount if the kernel permits that, so that the mount does not become busy.
fn open_root(dir: &Path, device: &str) -> io::Result<OwnedFd> {
    let mut namespaces = CloneFlags::CLONE_NEWNS;
    namespaces.set(CloneFlags::CLONE_NEWUSER, !geteuid().is_root());
    let (none, private) = (None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE);
    let is_private = unshare(namespaces).is_ok() && mount(none, "/", none, private, none).is_ok();
    if mounts::at(dir)?.is_none_or(|on_top| on_top.device != device) {
        return Err(Errno::EXDEV.into());
    }
    let root = open(dir, DIRECTORY, Mode::empty())?;
    if is_private {
        // The copies of the other mounts would keep their file systems in use.
        let _ = umount2("/", MntFlags::MNT_DETACH);
    }
    Ok(root)
}
