//! Identifies a process through /proc, and the line of a shell's input that has started it.

use dfs_host::{
    clock::SystemClock,
    procfs::{read, stat_field, status_field},
};
use std::time::Duration;

/// The unit of a start time: USER_HZ is 100 on all supported architectures.
const TICK_MS: u64 = 10;

/// A process, that is, a thread group.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Process {
    pub(super) id: u32,
    /// The monotonic time of its start, rounded down. It distinguishes the users of one id.
    pub(super) started: Duration,
    pub(super) program: String,
}

/// The machine's processes. Each call returns `None` for one that has ended or is invisible.
pub(crate) trait Processes {
    /// The id of a thread's process.
    fn group(&self, thread: u32) -> Option<u32>;

    /// The name of a process's program.
    fn program(&self, id: u32) -> Option<String>;

    /// The monotonic time of a process's start, and the id of its parent.
    fn origin(&self, id: u32) -> Option<(Duration, u32)>;

    /// The line of a shell that has started a process.
    fn line(&self, id: u32) -> Option<Line>;

    /// The programs of a process and of its nearest ancestors.
    fn ancestry(&self, id: u32) -> Vec<String>;
}

/// The processes in /proc.
pub(crate) struct Procfs;

impl Processes for Procfs {
    fn group(&self, thread: u32) -> Option<u32> {
        status_field(&read(thread, "status")?, "Tgid").parse().ok()
    }

    fn program(&self, id: u32) -> Option<String> {
        let name = read(id, "comm")?;
        match name.strip_suffix('\n')? {
            "busybox" => applet(&read(id, "cmdline")?).map(str::to_owned),
            name => Some(name.to_owned()),
        }
    }

    fn origin(&self, id: u32) -> Option<(Duration, u32)> {
        origin(&read(id, "stat")?)
    }

    fn line(&self, id: u32) -> Option<Line> {
        line_of(id)
    }

    fn ancestry(&self, id: u32) -> Vec<String> {
        let parent =
            |status: &String| read(status_field(status, "PPid").parse::<u32>().ok()?, "status");
        std::iter::successors(read(id, "status"), parent)
            .take(ANCESTORS_MAX)
            .map(|status| status_field(&status, "Name").to_owned())
            .collect()
    }
}

/// The program that busybox runs for these arguments.
fn applet(arguments: &str) -> Option<&str> {
    let mut names = arguments
        .split('\0')
        .filter_map(|one| one.rsplit('/').next());
    names.find(|name| *name != "busybox")
}

/// Returns the start time and the parent in proc_pid_stat(5).
fn origin(stat: &str) -> Option<(Duration, u32)> {
    let parent = stat_field(stat, 4)?.parse().ok()?;
    let ticks: u64 = stat_field(stat, 22)?.parse().ok()?;
    let uptime = Duration::from_millis(ticks.checked_mul(TICK_MS)?);
    Some((SystemClock::at_uptime(uptime), parent))
}

const SHELLS: [&str; 9] = [
    "sh", "bash", "dash", "ash", "zsh", "ksh", "mksh", "fish", "tcsh",
];
/// Programs that run a command for their parent.
const WRAPPERS: [&str; 7] = ["find", "xargs", "rsync", "sudo", "doas", "timeout", "time"];
/// The most ancestors that one search visits.
const ANCESTORS_MAX: usize = 12;

/// A shell's position in its input.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Line {
    /// The process id of the shell.
    pub(super) shell: u32,
    /// Counters that both change between two lines. They are 0 if the lines are invisible.
    pub(super) marks: [u64; 2],
}

impl Line {
    /// Whether the shell may have read another line since `earlier`.
    pub(super) fn follows(self, earlier: Line) -> bool {
        self.marks[0] != earlier.marks[0] && self.marks[1] != earlier.marks[1]
    }
}

struct Shell {
    id: u32,
    /// A subshell has the arguments of its parent.
    arguments: String,
    is_interactive: bool,
}

impl Shell {
    fn marks(&self) -> Option<[u64; 2]> {
        let number = |text: &str, name| status_field(text, name).parse::<u64>().ok();
        let mut words = self.arguments.split_terminator('\0').skip(1);
        if !self.is_interactive && words.any(|word| !word.starts_with('-')) {
            // Bash positions this descriptor after the script's current statement.
            return Some([number(&read(self.id, "fdinfo/255")?, "pos")?; 2]);
        }
        // The counters of the thread exclude those of ended children.
        let io = read(self.id, &format!("task/{}/io", self.id))?;
        let prompts = if self.is_interactive {
            "syscw"
        } else {
            "syscr"
        };
        Some([number(&io, "syscr")?, number(&io, prompts)?])
    }
}

/// Whether a shell controls jobs: it leads its process group, and ignores SIGTTOU.
fn is_interactive(status: &str) -> bool {
    let ignored = u64::from_str_radix(status_field(status, "SigIgn"), 16).unwrap_or(0);
    ignored & (1 << (libc::SIGTTOU - 1)) != 0
        && status_field(status, "NSpgid") == status_field(status, "NSpid")
}

/// The line that has started a process. A script has its own lines, unless a wrapper has started it, or
/// an interactive shell in the foreground.
fn line_of(process: u32) -> Option<Line> {
    let stat = read(process, "stat")?;
    let is_foreground = stat_field(&stat, 5) == stat_field(&stat, 8);
    let mut id: u32 = stat_field(&stat, 4)?.parse().ok()?;
    let (mut found, mut is_wrapped) = (None::<Shell>, false);
    for _ in 0..ANCESTORS_MAX {
        let (Some(status), Some(arguments)) = (read(id, "status"), read(id, "cmdline")) else {
            break;
        };
        // The process of a script has the script's name, and a login shell begins with a dash.
        let path = arguments.split('\0').next()?;
        let program = path.rsplit('/').next()?.trim_start_matches('-');
        if WRAPPERS.contains(&program) {
            is_wrapped = true;
        } else {
            let is_interactive = is_interactive(&status);
            let owns = |below: &Shell| match is_interactive {
                true => is_foreground,
                false => is_wrapped || below.arguments == arguments,
            };
            if !SHELLS.contains(&program) || !found.as_ref().is_none_or(owns) {
                break;
            }
            found = Some(Shell {
                id,
                arguments,
                is_interactive,
            });
            is_wrapped = false;
            if is_interactive {
                break;
            }
        }
        id = status_field(&status, "PPid").parse().ok()?;
    }
    found.map(|shell| Line {
        shell: shell.id,
        marks: shell.marks().unwrap_or_default(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_host::clock::Clock;
    use std::process::{Command, Stdio};

    #[test]
    fn a_child_has_its_start_time_and_parent() {
        let before = SystemClock.monotonic() - Duration::from_millis(TICK_MS);
        let child = Command::new("cat").stdin(Stdio::piped()).spawn();
        let mut child = child.expect("starts");
        let (started, parent) = Procfs.origin(child.id()).expect("is visible");
        assert!((before..SystemClock.monotonic()).contains(&started));
        assert_eq!(parent, std::process::id());
        child.wait().expect("ends");
        assert_eq!(Procfs.group(child.id()), None);
        assert_eq!(Procfs.group(0), None);
    }

    #[test]
    fn odd_names_do_not_shift_the_fields() {
        let stat = "7 (a) R 9 (b) S 5 0 0 0 0 0 0 0 0 0 0 0 0 0 0 0 0 0 250 0 0\n";
        let started = SystemClock::at_uptime(Duration::from_millis(2500));
        assert_eq!(origin(stat), Some((started, 5)));
        assert_eq!(applet("/bin/busybox\0rm\0-r\0"), Some("rm"));
        assert_eq!(applet("xargs\0rm\0"), Some("xargs"));
    }
}
