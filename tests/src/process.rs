//! Starts, signals and inspects daemon processes, and captures their logs.

use crate::{kernel, launcher, logs, wait};
use std::{
    ffi::OsString,
    fs,
    io::Write,
    path::{Path, PathBuf},
    process::{Child, Command},
    sync::{
        Arc, Once,
        atomic::{AtomicBool, Ordering},
    },
    thread::JoinHandle,
    time::Duration,
};

/// Returns a binary's path, in `DFS_BIN` or else in the parent of this test's folder.
pub fn binary(name: &str) -> PathBuf {
    let folder = std::env::var_os("DFS_BIN")
        .map(PathBuf::from)
        .unwrap_or_else(|| {
            let test = std::env::current_exe().expect("the path of the test binary");
            test.ancestors()
                .nth(2)
                .expect("deps/ is in the build's folder")
                .to_path_buf()
        });
    let path = folder.join(name);
    assert!(
        path.exists(),
        "{} is missing: `cargo build --bins` first, or run scripts/test",
        path.display()
    );
    path
}

/// A daemon, running or not, that can be started again with the same arguments.
#[derive(Debug)]
pub struct Daemon {
    name: String,
    program: PathBuf,
    before: Vec<OsString>,
    arguments: Vec<OsString>,
    log: PathBuf,
    child: Option<Child>,
}

impl Daemon {
    /// Describes a daemon without starting it. Its output goes to `log`.
    pub fn new(name: &str, program: &str, arguments: Vec<OsString>, log: PathBuf) -> Daemon {
        Daemon {
            name: name.to_owned(),
            program: binary(program),
            before: Vec::new(),
            arguments,
            log,
            child: None,
        }
    }

    /// The daemon's name in messages.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Changes its arguments for the next start.
    pub fn arguments(&mut self) -> &mut Vec<OsString> {
        &mut self.arguments
    }

    /// Changes the command prefix for the next start. The prefix must exec the daemon.
    pub fn before(&mut self) -> &mut Vec<OsString> {
        &mut self.before
    }

    /// Starts the daemon, which must not be running.
    pub fn start(&mut self) {
        assert!(self.child.is_none(), "{} runs already", self.name);
        let program = [self.program.clone().into_os_string()];
        let mut words = self.before.iter().chain(&program).chain(&self.arguments);
        let mut command = Command::new(words.next().expect("a program"));
        command.args(words);
        command.env("RUST_BACKTRACE", "1");
        // A test that needs metrics passes `--metrics=0`, which overrides these variables.
        for program in ["MASTER", "MINION", "FUSE"] {
            command.env(format!("DFS_{program}_METRICS"), "off");
        }
        let child = launcher::spawn(command, &self.log)
            .unwrap_or_else(|error| panic!("{}: {error}", self.program.display()));
        self.child = Some(child);
    }

    /// The id of the working process: for a mount, the supervisor's child. It must have been started.
    pub fn pid(&self) -> u32 {
        self.serving().unwrap_or_else(|| self.first_pid())
    }

    fn serving(&self) -> Option<u32> {
        self.program
            .ends_with("dfs-fuse")
            .then(|| child_of(self.child.as_ref()?.id()))?
    }

    /// The id of the process that was started.
    pub fn first_pid(&self) -> u32 {
        self.child
            .as_ref()
            .unwrap_or_else(|| panic!("{} does not run", self.name))
            .id()
    }

    /// Whether the process is alive, even if frozen.
    pub fn runs(&mut self) -> bool {
        self.child
            .as_mut()
            .is_some_and(|child| matches!(child.try_wait(), Ok(None)))
    }

    /// Waits until `ready`. Panics with the log if the daemon exits or the wait times out.
    pub fn wait_ready(&mut self, timeout: Duration, mut ready: impl FnMut() -> bool) {
        let came = wait::poll(timeout, || {
            let runs = self.runs();
            (ready() || !runs).then_some(runs)
        });
        if came != Some(true) {
            let how = if came.is_none() {
                "is not ready in time"
            } else {
                "exited during startup"
            };
            panic!("{} {how}:\n{}", self.name, logs::tail(&self.log, 40));
        }
    }

    /// Sends SIGKILL to all its processes, and waits for the exit.
    pub fn kill(&mut self) {
        if self.runs() && self.serving().is_some() {
            kill_mount(self.first_pid());
        }
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// Sends SIGTERM, and returns the exit code. On timeout, kills the daemon and panics.
    pub fn terminate(&mut self, timeout: Duration) -> Option<i32> {
        let pid = self.first_pid();
        kernel::signal(pid, libc::SIGTERM).expect("a child of ours");
        self.wait_end(timeout)
    }

    /// Waits for the exit code. On timeout, kills the daemon and panics.
    pub fn wait_end(&mut self, timeout: Duration) -> Option<i32> {
        let child = self.child.as_mut().expect("was started");
        let ended = wait::poll(timeout, || child.try_wait().expect("a child of ours"));
        let Some(status) = ended else {
            self.kill();
            panic!(
                "{} did not end in {timeout:?}:\n{}",
                self.name,
                logs::tail(&self.log, 40)
            );
        };
        self.child = None;
        status.code()
    }

    /// Sends SIGSTOP, and waits for it, because threads run on until the first one takes the signal.
    /// The daemon's connections stay open.
    pub fn freeze(&self) {
        let pid = self.pid();
        kernel::signal(pid, libc::SIGSTOP).expect("a child of ours");
        let is_still = || process(pid).is_none_or(|one| !matches!(one.state, 'R' | 'S'));
        wait::until(wait::PATIENCE, "the daemon's stop", is_still);
    }

    /// Sends SIGCONT.
    pub fn thaw(&self) {
        // A mount's child may have just ended.
        let _ = kernel::signal(self.pid(), libc::SIGCONT);
    }

    /// The log file, which spans all restarts.
    pub fn log(&self) -> &Path {
        &self.log
    }

    /// Anonymous memory in bytes (RssAnon).
    pub fn memory(&self) -> u64 {
        let path = format!("/proc/{}/status", self.pid());
        let text = fs::read_to_string(path).unwrap_or_default();
        let line = text.lines().find_map(|line| line.strip_prefix("RssAnon:"));
        let kibibytes = line.and_then(|rest| rest.trim().split(' ').next());
        kibibytes
            .and_then(|digits| digits.parse::<u64>().ok())
            .unwrap_or(0)
            << 10
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        self.kill();
        logs::assert_no_panic(&self.log);
    }
}

/// The oldest living child of a process.
pub fn child_of(parent: u32) -> Option<u32> {
    let mut all = processes().into_iter();
    all.find(|p| p.parent == parent && p.state != 'Z')
        .map(|p| p.pid)
}

/// Ends both processes of a mount at one moment, as a crash of its machine does. A dead mount stays.
pub fn kill_mount(supervisor: u32) {
    let files = fs::read_dir(format!("/proc/{supervisor}/fd"))
        .into_iter()
        .flatten()
        .flatten();
    let abort = files
        .map(|file| file.path())
        .find(|file| fs::read_link(file).is_ok_and(|to| to.ends_with("abort")));
    let abort = abort.and_then(|file| fs::File::options().write(true).open(file).ok());
    let _ = kernel::signal(supervisor, libc::SIGSTOP);
    let child = child_of(supervisor);
    for pid in child.into_iter().chain([supervisor]) {
        let _ = kernel::signal(pid, libc::SIGKILL);
    }
    let _ = abort.map(|mut abort| abort.write_all(b"1"));
    let threads = |pid| fs::read_dir(format!("/proc/{pid}/task")).map_or(0, Iterator::count);
    let is_gone = |pid| threads(pid) <= 1 && process(pid).is_none_or(|p| p.state == 'Z');
    wait::poll(Duration::from_secs(20), || {
        child.is_none_or(is_gone).then_some(())
    });
}

/// Aborts the test when product code in its own process panics. A runtime would otherwise end only
/// that task, unnoticed.
pub fn abort_on_product_panic() {
    static INSTALL: Once = Once::new();
    INSTALL.call_once(|| {
        let print = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            print(panic);
            let is_product = |file: &str| file.starts_with("dfs-") && file.contains("/src/");
            if panic.location().is_some_and(|at| is_product(at.file())) {
                // The abort discards the output that the test runner has captured.
                let _ = writeln!(std::io::stderr(), "{panic}");
                std::process::abort();
            }
        }));
    });
}

/// Lists the members of a process group with their states, for display.
pub fn states_of_group(group: u32) -> String {
    let all = processes()
        .into_iter()
        .filter(|process| process.group == group);
    all.map(|p| format!("{} {} {}\n", p.pid, p.state, p.command))
        .collect()
}

/// Processes that cannot be interrupted (state D) and have the word in their command line.
pub fn stuck(word: &str) -> Vec<String> {
    let all = processes().into_iter();
    all.filter(|p| p.state == 'D' && p.command.contains(word))
        .map(|p| format!("{} {}", p.pid, p.command))
        .collect()
}

/// Whether any thread of a process is in uninterruptible sleep (state D).
pub fn has_stuck_thread(pid: u32) -> bool {
    let threads = fs::read_dir(format!("/proc/{pid}/task"));
    let threads = threads.into_iter().flatten().flatten();
    // /proc has an unlisted directory for each thread, with the same files as for a process.
    let mut threads =
        threads.filter_map(|entry| process(entry.file_name().to_str()?.parse().ok()?));
    threads.any(|thread| thread.state == 'D')
}

struct Process {
    pid: u32,
    state: char,
    parent: u32,
    group: u32,
    command: String,
}

fn processes() -> Vec<Process> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    pids.filter_map(process).collect()
}

fn process(pid: u32) -> Option<Process> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
    let state = fields.next()?.chars().next()?;
    let parent = fields.next()?.parse().ok()?;
    let group = fields.next()?.parse().ok()?;
    let line = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    let command = String::from_utf8_lossy(&line).replace('\0', " ");
    Some(Process {
        pid,
        state,
        parent,
        group,
        command,
    })
}

/// Simulates a slow host by alternately stopping and resuming a process, until dropped.
pub struct Duty {
    over: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Duty {
    /// Repeatedly stops the process for `stopped` and lets it run for `running`.
    pub fn start(pid: u32, stopped: Duration, running: Duration) -> Duty {
        let over = Arc::new(AtomicBool::new(false));
        let until = over.clone();
        let thread = std::thread::spawn(move || {
            while !until.load(Ordering::SeqCst) {
                kernel::signal(pid, libc::SIGSTOP).expect("a child of ours");
                wait::last(stopped);
                kernel::signal(pid, libc::SIGCONT).expect("a child of ours");
                wait::last(running);
            }
        });
        Duty {
            over,
            thread: Some(thread),
        }
    }
}

impl Drop for Duty {
    fn drop(&mut self) {
        self.over.store(true, Ordering::SeqCst);
        if let Some(thread) = self.thread.take() {
            thread.join().expect("signals reach a child of ours");
        }
    }
}
