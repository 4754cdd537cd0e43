//! Runs a dfs-fuse mount for a test, and always removes it afterwards.
//!
//! Cleanup sends SIGTERM, aborts the FUSE connection, kills the daemon and detaches the mount
//! point.

use crate::{
    kernel,
    process::{Daemon, binary},
    wait,
};
use std::{
    ffi::OsString,
    fs::{self, File},
    io::Write,
    path::{Path, PathBuf},
    sync::Once,
    time::Duration,
};

/// How long a mount may take to answer after its start.
const START: Duration = Duration::from_secs(20);

/// The timeout for flushing and unmounting.
const LEAVE: Duration = Duration::from_secs(90);

/// The test runner kills a test a minute after this time, without unwinding.
const HUNG: Duration = Duration::from_secs(540);

/// The file system type that statfs(2) reports for FUSE.
const FUSE_MAGIC: i64 = 0x6573_5546;

/// One dfs-fuse and its mount point.
#[derive(Debug)]
pub struct Mount {
    point: PathBuf,
    daemon: Daemon,
}

impl Mount {
    /// Mounts at `point` and waits until it answers.
    pub fn new(name: &str, point: &Path, master: &str, options: &[&str], log: PathBuf) -> Mount {
        let mut mount = Mount::to_be(name, point, master, options, log);
        mount.start();
        mount
    }

    /// A mount that is not started yet.
    pub fn to_be(name: &str, point: &Path, master: &str, options: &[&str], log: PathBuf) -> Mount {
        fs::create_dir_all(point).expect("a mount point");
        let mut arguments: Vec<OsString> = vec![point.into(), "--master".into(), master.into()];
        arguments.extend(["--log-format", "json"].map(OsString::from));
        arguments.extend(["--unsent".into(), point.with_file_name("unsent").into()]);
        arguments.extend(options.iter().map(OsString::from));
        Mount {
            point: point.to_path_buf(),
            daemon: Daemon::new(name, "dfs-fuse", arguments, log),
        }
    }

    /// Starts the daemon, and waits until the mount responds. The daemon clears a dead mount
    /// itself.
    pub fn start(&mut self) {
        static WATCH: Once = Once::new();
        WATCH.call_once(|| {
            std::thread::spawn(|| {
                wait::last(HUNG);
                print_waits();
            });
        });
        self.daemon.start();
        let point = self.point.clone();
        // statfs fails on a dead mount, and reports another type for the underlying folder.
        // Connection numbers cannot identify the new mount, because the kernel reuses them.
        self.daemon.wait_ready(START, || {
            kernel::statfs(&point).is_ok_and(|(_, _, magic)| magic == FUSE_MAGIC)
        });
    }

    /// The mount point.
    pub fn path(&self) -> &Path {
        &self.point
    }

    /// The dfs-fuse process.
    pub fn daemon(&mut self) -> &mut Daemon {
        &mut self.daemon
    }

    /// Kills the daemon with SIGKILL, which leaves a dead mount.
    pub fn kill(&mut self) {
        self.daemon.kill();
    }

    /// Kills the daemon with SIGKILL and mounts again.
    pub fn restart(&mut self) {
        self.kill();
        self.start();
    }

    /// Unmounts cleanly, which seals the mount's blocks, and mounts again.
    pub fn remount(&mut self) {
        assert_eq!(self.leave(), Some(0), "unmounts cleanly");
        self.start();
    }

    /// Asks the daemon to flush and unmount, and returns its exit code.
    pub fn leave(&mut self) -> Option<i32> {
        self.daemon.terminate(LEAVE)
    }

    /// Returns the number of unanswered kernel requests.
    pub fn waiting(&self) -> Option<u64> {
        let connection = connection(&self.point)?;
        fs::read_to_string(control(connection, "waiting"))
            .ok()?
            .trim()
            .parse()
            .ok()
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        // Opened first: after the unmount, the number may belong to another test's mount.
        let mut abort = abort_file(&self.point);
        if self.daemon.runs() {
            self.daemon.thaw();
            let _ = kernel::signal(self.daemon.first_pid(), libc::SIGTERM);
            wait::poll(Duration::from_secs(5), || {
                (!self.daemon.runs()).then_some(())
            });
        }
        if let Some(abort) = &mut abort {
            let _ = abort.write_all(b"1");
        }
        self.daemon.kill();
        while connection(&self.point).is_some() {
            if kernel::detach(&self.point).is_err() {
                break;
            }
        }
    }
}

/// Prints the calls that the mounts wait for, and the causes.
pub(crate) fn print_waits() {
    let asked = crate::shell::run(&format!("timeout -s KILL 20 {:?} mounts", binary("dfs")));
    eprintln!("dfs mounts:\n{}", asked.output);
}

/// Disconnects and detaches the mount at `point`, if there is one.
pub fn abandon(point: &Path) {
    if let Some(mut abort) = abort_file(point) {
        let _ = abort.write_all(b"1");
        let _ = kernel::detach(point);
    }
}

/// Opens the file that aborts the connection at `point`. It stays bound to that connection.
fn abort_file(point: &Path) -> Option<File> {
    let number = connection(point)?;
    let file = File::options().write(true).open(control(number, "abort"));
    file.ok().filter(|_| connection(point) == Some(number))
}

/// Returns the FUSE connection number of a mount point, without accessing the mount.
pub fn connection(point: &Path) -> Option<u32> {
    let mounts = fs::read_to_string("/proc/self/mountinfo").ok()?;
    let of = |line: &str| {
        let fields: Vec<&str> = line.split(' ').collect();
        let kind = fields.iter().position(|field| *field == "-")? + 1;
        let is_it =
            fields.get(4) == Some(&point.to_str()?) && fields.get(kind)?.starts_with("fuse");
        is_it
            .then(|| fields[2].split_once(':')?.1.parse().ok())
            .flatten()
    };
    mounts.lines().rev().find_map(of)
}

fn control(connection: u32, file: &str) -> PathBuf {
    let control = Path::new("/sys/fs/fuse/connections");
    if fs::read_dir(control).is_ok_and(|mut entries| entries.next().is_none()) {
        crate::shell::run("mount -t fusectl none /sys/fs/fuse/connections");
    }
    control.join(connection.to_string()).join(file)
}
