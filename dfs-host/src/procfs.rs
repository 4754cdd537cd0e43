//! Reads processes, mounts and the machine's name from /proc.
//!
//! A process locks some parts while it executes a program or changes its mappings. Meanwhile it may wait for
//! a mount, for example to close a file. A thread of that mount would deadlock if it waited for the lock, so
//! other threads read those parts.

pub mod mounts;

use nix::{
    sched::{sched_getaffinity, sched_setaffinity},
    unistd::Pid,
};
use parking_lot::Mutex;
use std::{
    fmt::Display,
    fs,
    path::{Path, PathBuf},
    sync::{
        Arc, LazyLock, OnceLock, Weak,
        mpsc::{RecvTimeoutError, SyncSender, sync_channel},
    },
    thread,
    time::Duration,
};

/// The files of a process whose readers take its `exec_update_lock` or `mmap_lock` (fs/proc in Linux).
const LOCKED: [&str; 12] = [
    "auxv",
    "cmdline",
    "environ",
    "io",
    "maps",
    "numa_maps",
    "personality",
    "smaps",
    "stack",
    "stat",
    "syscall",
    "wchan",
];

/// Returns the machine's name.
pub fn host_name() -> Option<String> {
    Some(read("sys/kernel", "hostname")?.trim().to_owned())
}

/// Reads a file of a folder in /proc, such as a process id. A program's name may be any bytes.
///
/// It never waits for the process. A file that the process has locked counts as unreadable.
pub fn read(folder: impl Display, file: &str) -> Option<String> {
    let path = PathBuf::from(format!("/proc/{folder}/{file}"));
    match LOCKED.iter().any(|name| path.ends_with(name)) {
        true => aside(path, read_blocking)?,
        false => read_blocking(&path),
    }
}

/// Like [`read`], for a thread that may wait for the process because no reply of a mount needs it.
pub fn read_blocking(path: &Path) -> Option<String> {
    Some(String::from_utf8_lossy(&fs::read(path).ok()?).into_owned())
}

/// Whether /proc belongs to another pid namespace, so that its numbers mean other processes.
pub fn is_foreign() -> bool {
    static IS_FOREIGN: LazyLock<bool> = LazyLock::new(|| match read("self", "status") {
        Some(status) => is_seen_from_above(&status),
        None => read(1, "stat").is_some(),
    });
    *IS_FOREIGN
}

/// Whether this proc_pid_status(5) has the numbers of several pid namespaces.
fn is_seen_from_above(status: &str) -> bool {
    status_field(status, "NSpid").contains('\t')
}

/// Whether this process is in a container that can end without a signal to it. systemd stops each process first.
pub fn can_end_unannounced() -> bool {
    // PROC_PID_INIT_INO is the same on all kernels.
    const MACHINE: &str = "pid:[4026531836]";
    let is_nested = fs::read_link("/proc/self/ns/pid").is_ok_and(|own| own.as_os_str() != MACHINE);
    is_nested && (is_foreign() || read(1, "comm").is_none_or(|first| first != "systemd\n"))
}

/// Returns the state letter of a process or thread.
///
/// Unlike `stat`, `status` is readable during an execve(2).
pub fn state(folder: impl Display) -> Option<char> {
    status_field(&read(folder, "status")?, "State")
        .chars()
        .next()
}

/// Returns a field of proc_pid_stat(5), from number 3 on. Field 2 may contain parentheses.
pub fn stat_field(stat: &str, number: usize) -> Option<&str> {
    let (_, from_third) = stat.rsplit_once(')')?;
    from_third.split_ascii_whitespace().nth(number - 3)
}

/// Returns a value of proc_pid_status(5), or an empty text.
pub fn status_field<'a>(status: &'a str, name: &str) -> &'a str {
    let mut lines = status.lines();
    let found = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    found.unwrap_or_default().trim()
}

/// A reader counts as blocked once it has slept through this interval. One that lacks a processor never does.
const LOOK_INTERVAL: Duration = Duration::from_millis(50);

type Job = Box<dyn FnOnce() + Send>;

static IDLE: Mutex<Vec<Reader>> = Mutex::new(Vec::new());

/// The paths of abandoned reads. Each token lives until its read returns.
static BLOCKED: Mutex<Vec<(PathBuf, Weak<()>)>> = Mutex::new(Vec::new());

/// A thread that ends after this is dropped.
struct Reader {
    jobs: SyncSender<Job>,
    /// Its folder in /proc, once it has started.
    folder: Arc<OnceLock<PathBuf>>,
}

impl Reader {
    fn start() -> Option<Reader> {
        let ((jobs, queue), folder) = (sync_channel::<Job>(1), Arc::new(OnceLock::new()));
        let own = folder.clone();
        let work = move || {
            // The thread that has started this one may be pinned to a processor.
            let all = sched_getaffinity(Pid::this());
            let _ = all.and_then(|all| sched_setaffinity(Pid::from_raw(0), &all));
            own.get_or_init(|| fs::canonicalize("/proc/thread-self").unwrap_or_default());
            queue.into_iter().for_each(|job| job());
        };
        let thread = thread::Builder::new().name("proc-reader".to_owned());
        thread.spawn(work).ok().map(|_| Reader { jobs, folder })
    }

    /// The lines of its status that count its sleeps, unless the thread is runnable.
    fn sleep(&self) -> Option<String> {
        let status = fs::read_to_string(self.folder.get()?.join("status")).unwrap_or_default();
        let counts = status.lines().filter(|line| line.contains("ctxt_switches"));
        (!status.contains("\nState:\tR")).then(|| counts.collect())
    }
}

/// Applies `read` to a path in /proc on another thread. Returns `None` while the process blocks that path.
pub fn aside<T: Send + 'static>(path: PathBuf, read: fn(&Path) -> T) -> Option<T> {
    {
        let mut blocked = BLOCKED.lock();
        blocked.retain(|(_, token)| token.strong_count() > 0);
        if blocked.iter().any(|(one, _)| *one == path) {
            return None;
        }
    }
    let idle = IDLE.lock().pop();
    let reader = idle.or_else(Reader::start)?;
    let ((sender, result), token, own) = (sync_channel(1), Arc::new(()), path.clone());
    let is_running = Arc::downgrade(&token);
    let job = move || {
        let _ = sender.send(read(&own));
        drop(token);
    };
    reader.jobs.send(Box::new(job)).ok()?;
    let mut earlier = None;
    let found = loop {
        match result.recv_timeout(LOOK_INTERVAL) {
            Err(RecvTimeoutError::Timeout) => {}
            found => break found.ok(),
        }
        let sleep = reader.sleep();
        if sleep.is_some() && sleep == earlier {
            break result.try_recv().ok();
        }
        earlier = sleep;
    };
    match found {
        Some(_) => IDLE.lock().push(reader),
        None => BLOCKED.lock().push((path, is_running)),
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_proc_of_an_outer_namespace_is_foreign() {
        assert!(is_seen_from_above("Pid:\t812\nNSpid:\t812\t812\n"));
        assert!(!is_seen_from_above("Pid:\t812\nNSpid:\t812\n"));
    }

    /// A pipe without a writer stands for the file of a process that is in execve(2).
    #[test]
    fn a_locked_file_is_unreadable_until_its_process_continues() {
        let folder = tempfile::tempdir().unwrap();
        let process = format!("self/root{}", folder.path().display());
        for file in ["stat", "wchan", "stack", "cmdline"] {
            let path = folder.path().join(file);
            nix::unistd::mkfifo(&path, nix::sys::stat::Mode::S_IRWXU).unwrap();
            assert_eq!([read(&process, file), read(&process, file)], [None, None]);
            let writer = fs::File::create(&path).unwrap();
            fs::remove_file(&path).unwrap();
            fs::write(&path, "text").unwrap();
            drop(writer);
            while read(&process, file).is_none() {
                thread::yield_now();
            }
        }
    }

    #[test]
    fn a_hostile_name_does_not_shift_the_fields() {
        let fields = [3, 4, 5].map(|number| stat_field("7 (\u{fffd}) R 9 (x) S 5\n", number));
        assert_eq!(fields, [Some("S"), Some("5"), None]);
        assert_eq!(stat_field("", 3), None);
    }

    #[test]
    fn a_slow_read_is_awaited() {
        let slow = |_: &Path| {
            let since = tokio::time::Instant::now();
            while since.elapsed() < LOOK_INTERVAL * 4 {}
        };
        assert_eq!(aside("slow".into(), slow), Some(()));
    }
}
