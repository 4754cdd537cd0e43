//! Finds the shell whose line of input has started a process, and its position in that input.

use dfs_host::procfs::{read, stat_field, status_field};

const SHELLS: [&str; 9] = [
    "sh", "bash", "dash", "ash", "zsh", "ksh", "mksh", "fish", "tcsh",
];
/// Programs that run a command for their parent.
const WRAPPERS: [&str; 7] = ["find", "xargs", "rsync", "sudo", "doas", "timeout", "time"];
/// The most ancestors that one search visits.
pub(super) const ANCESTORS_MAX: usize = 12;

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
pub(super) fn line_of(process: u32) -> Option<Line> {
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
