//! Reads processes, mounts and the machine's name from /proc.

mod aside;
pub mod mounts;

pub use aside::aside;

use std::{
    fmt::Display,
    fs,
    path::{Path, PathBuf},
    sync::LazyLock,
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
                std::thread::yield_now();
            }
        }
    }

    #[test]
    fn a_hostile_name_does_not_shift_the_fields() {
        let fields = [3, 4, 5].map(|number| stat_field("7 (\u{fffd}) R 9 (x) S 5\n", number));
        assert_eq!(fields, [Some("S"), Some("5"), None]);
        assert_eq!(stat_field("", 3), None);
    }
}
