//! Divides the removals on a mount into commands, by the rules in docs/internals/undo.md.
//!
//! An open or close for writing only notes its thread. The next removal finds that thread's process.

use super::procfs::{Line, Process, Processes};
use dfs_proto::{
    change::{Remover, RemoverKind},
    time::Timestamp,
};
use lru::LruCache;
use parking_lot::Mutex;
use std::{
    hash::{BuildHasher, RandomState},
    num::NonZeroUsize,
    time::Duration,
};

/// Maximum entries of each table.
const TRACKED_MAX: NonZeroUsize = NonZeroUsize::new(1024).expect("not zero");

/// How long facts about a thread id are cached. The kernel does not reuse an id so soon.
const CACHE_TIME: Duration = Duration::from_secs(1);

/// The pause that ends the run of a process other than a tool. A failover is shorter.
const PAUSE: Duration = Duration::from_secs(3);

/// After this pause the run continues with a new `began`, if a file was written meanwhile. Otherwise an
/// undo would return that file in an older state.
const BURST: Duration = Duration::from_millis(100);

/// The pause that ends a command within one line of a shell, such as an endless loop.
const LOOP_PAUSE: Duration = Duration::from_secs(60);

/// The pause that ends a command if its shell may have read another line. No person types faster.
const LINE_PAUSE: Duration = Duration::from_millis(250);

/// Tools that remove the names in their arguments.
const PLAIN_TOOLS: [&str; 3] = ["rm", "rmdir", "unlink"];
/// Tools that start the plain ones, often many times.
const PARENT_TOOLS: [&str; 2] = ["find", "xargs"];

fn is_tool(program: &str) -> bool {
    PLAIN_TOOLS.contains(&program) || PARENT_TOOLS.contains(&program) || program == "rsync"
}

impl Process {
    /// The program, or `None` for any tool.
    fn kind(&self) -> Option<String> {
        (!is_tool(&self.program)).then(|| self.program.clone())
    }
}

/// Recent facts by thread id, with the time of their reading.
struct Cached<T>(LruCache<u32, (Duration, Option<T>)>);

impl<T> Cached<T> {
    fn get(&mut self, thread: u32, now: Duration, read: impl FnOnce() -> Option<T>) -> Option<&T> {
        if self
            .0
            .get(&thread)
            .is_none_or(|(at, _)| *at + CACHE_TIME <= now)
        {
            self.0.put(thread, (now, read()));
        }
        self.0.peek(&thread)?.1.as_ref()
    }
}

struct Run {
    remover: Remover,
    /// The time of the process's last open or close for writing before the run.
    written: Option<Duration>,
}

/// The last line and command of each shell, by program. The tools count as one program.
type Lines = LruCache<(u32, Option<String>), (Line, u64)>;

struct State {
    /// The process whose command a thread's removals belong to.
    leaders: Cached<Process>,
    /// The process id of a writing thread.
    groups: Cached<u32>,
    /// The time of the last open or close for writing, by process id.
    written: LruCache<u32, Duration>,
    /// The newest of these times, also of an ended process.
    last_written: Duration,
    runs: LruCache<Process, Run>,
    lines: Lines,
}

/// The commands on one mount. Arguments of type `Duration` are monotonic times.
pub(crate) struct Removers {
    /// The threads that have written since the last removal. No reader of /proc holds this lock.
    writers: Mutex<LruCache<u32, Duration>>,
    /// The last activity of each command. No reader of /proc holds this lock either.
    active: Mutex<LruCache<u64, Duration>>,
    state: Mutex<State>,
    /// Its random keys make the ids of commands unique across mounts.
    ids: RandomState,
}

impl Default for Removers {
    fn default() -> Removers {
        Removers {
            writers: Mutex::new(LruCache::new(TRACKED_MAX)),
            active: Mutex::new(LruCache::new(TRACKED_MAX)),
            state: Mutex::new(State {
                leaders: Cached(LruCache::new(TRACKED_MAX)),
                groups: Cached(LruCache::new(TRACKED_MAX)),
                written: LruCache::new(TRACKED_MAX),
                last_written: Duration::ZERO,
                runs: LruCache::new(TRACKED_MAX),
                lines: LruCache::new(TRACKED_MAX),
            }),
            ids: RandomState::new(),
        }
    }
}

impl Removers {
    /// Records that a thread opens, creates or closes a file for writing.
    pub(crate) fn note_writer(&self, thread: u32, now: Duration) {
        self.writers.lock().put(thread, now);
    }

    /// Records the start or end of a removal. A wait for the master thus counts as no pause.
    pub(crate) fn note_active(&self, command: u64, now: Duration) {
        self.active
            .lock()
            .put(Remover::with_origin(command, 0), now);
    }

    fn last_active(&self, command: u64) -> Option<Duration> {
        self.active
            .lock()
            .peek(&Remover::with_origin(command, 0))
            .copied()
    }

    /// The command of its shell that a new process continues, or else `fresh`.
    fn join(&self, lines: &mut Lines, line: Line, process: &Process, fresh: u64) -> u64 {
        let key = (line.shell, process.kind());
        let continued = lines.peek(&key).filter(|(earlier, command)| {
            let pause = if line.follows(*earlier) {
                LINE_PAUSE
            } else {
                LOOP_PAUSE
            };
            self.last_active(*command)
                .is_some_and(|last| process.started < last + pause)
        });
        let command = continued.map_or(fresh, |(_, command)| *command);
        lines.put(key, (line, command));
        command
    }

    /// The command of a shell that has become this process, as `sh -c` does for the end of its line.
    fn resume(&self, lines: &Lines, process: &Process, now: Duration) -> Option<u64> {
        let (line, command) = *lines.peek(&(process.id, process.kind()))?;
        let last = self.last_active(command)?;
        // A process that has only reused the shell's id has started later.
        (line.marks == [0; 2] && process.started <= last && now < last + LOOP_PAUSE)
            .then_some(command)
    }

    /// The command of a thread's removal; `None` if the thread is invisible.
    pub(crate) fn of(
        &self,
        processes: &impl Processes,
        (thread, uid): (u32, u32),
        now: Duration,
        master_time: impl FnOnce() -> Timestamp,
    ) -> Option<Remover> {
        let state = &mut *self.state.lock();
        let process = state
            .leaders
            .get(thread, now, || leader(processes, thread))?;
        let (is_tool, mut written) = (is_tool(&process.program), None);
        if !is_tool {
            let count = self.writers.lock().len();
            for (thread, at) in (0..count).map_while(|_| self.writers.lock().pop_lru()) {
                state.last_written = at;
                if let Some(id) = state.groups.get(thread, now, || processes.group(thread)) {
                    state.written.put(*id, at);
                }
            }
            let last = state.written.get(&process.id).copied();
            // Many other writers may have evicted the entry.
            let known = state.runs.peek(process).and_then(|run| run.written);
            written = last.filter(|at| *at >= process.started).or(known);
        }
        if let Some(run) = state.runs.get_mut(process)
            && let last = self.last_active(run.remover.command).unwrap_or_default()
            && (is_tool || run.written == written && now < last + PAUSE)
        {
            if !is_tool && now >= last + BURST && state.last_written > last {
                run.remover.began = master_time();
            }
            self.note_active(run.remover.command, now);
            return Some(run.remover.clone());
        }
        let mut command = self.ids.hash_one((process, written, now));
        if is_tool || written.is_none() && now < process.started + PAUSE {
            if let Some(own) = self.resume(&state.lines, process, now) {
                command = own;
            } else if let Some(line) = processes.line(process.id) {
                command = self.join(&mut state.lines, line, process, command);
            }
        }
        self.note_active(command, now);
        let ancestry = written.is_none().then(|| processes.ancestry(process.id));
        let [high, low, ..] = self.ids.hash_one(ancestry).to_be_bytes();
        let remover = Remover {
            command: Remover::with_origin(command, u16::from_be_bytes([high, low])),
            began: master_time(),
            uid,
            kind: match written {
                _ if is_tool => RemoverKind::Tool,
                Some(_) => RemoverKind::Writer,
                None => RemoverKind::Other,
            },
            program: process.program.clone(),
        };
        let run = Run {
            remover: remover.clone(),
            written,
        };
        state.runs.put(process.clone(), run);
        Some(remover)
    }
}

/// The process of a thread, or the find or xargs that has started it as a tool.
fn leader(processes: &impl Processes, thread: u32) -> Option<Process> {
    let id = processes.group(thread)?;
    let (program, (started, parent)) = (processes.program(id)?, processes.origin(id)?);
    if PLAIN_TOOLS.contains(&&*program)
        && let Some(program) = processes.program(parent)
        && PARENT_TOOLS.contains(&&*program)
        && let Some((started, _)) = processes.origin(parent)
    {
        let id = parent;
        return Some(Process {
            id,
            started,
            program,
        });
    }
    Some(Process {
        id,
        started,
        program,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use RemoverKind::{Other, Tool, Writer};
    use std::{cell::Cell, collections::BTreeMap};

    /// Process n has the threads n to n + 9.
    #[derive(Default)]
    struct Machine {
        /// Program, start time and parent.
        running: BTreeMap<u32, (&'static str, Duration, u32)>,
        reads: Cell<u32>,
        line: Option<Line>,
        removers: Removers,
        now: Duration,
    }

    impl Processes for Machine {
        fn group(&self, thread: u32) -> Option<u32> {
            self.reads.set(self.reads.get() + 1);
            Some(thread / 10 * 10).filter(|id| self.running.contains_key(id))
        }

        fn program(&self, id: u32) -> Option<String> {
            Some(self.running.get(&id)?.0.to_owned())
        }

        fn origin(&self, id: u32) -> Option<(Duration, u32)> {
            self.running.get(&id).map(|one| (one.1, one.2))
        }

        fn line(&self, _: u32) -> Option<Line> {
            self.line
        }

        fn ancestry(&self, _: u32) -> Vec<String> {
            Vec::new()
        }
    }

    impl Machine {
        fn tick(&mut self) -> Duration {
            self.now += Duration::from_micros(1);
            self.now
        }

        fn start(&mut self, id: u32, program: &'static str, parent: u32) {
            let now = self.tick();
            self.running.insert(id, (program, now, parent));
        }

        fn write(&mut self, thread: u32) {
            let now = self.tick();
            self.removers.note_writer(thread, now);
        }

        fn remove(&mut self, thread: u32) -> Remover {
            let now = self.tick();
            let time = || Timestamp::from_nanos(now.as_nanos().cast_signed());
            self.removers
                .of(self, (thread, 0), now, time)
                .expect("is visible")
        }
    }

    #[test]
    fn a_tool_is_one_command_with_the_tools_that_it_starts() {
        let mut machine = Machine::default();
        let programs = [
            ("xargs", 0),
            ("rm", 10),
            ("rmdir", 10),
            ("git", 10),
            ("rm", 40),
        ];
        for (id, (program, parent)) in (10..).step_by(10).zip(programs) {
            machine.start(id, program, parent);
        }
        let first = machine.remove(20);
        assert_eq!((first.kind, &*first.program), (Tool, "xargs"));
        machine.write(10);
        machine.now += PAUSE * 2;
        assert_eq!(machine.remove(40).kind, Other);
        assert_eq!(machine.remove(30), first);
        let own = machine.remove(50);
        assert_eq!((own.kind, &*own.program), (Tool, "rm"));
        assert_ne!(own.command, first.command);
    }

    #[test]
    fn a_write_of_any_thread_or_a_pause_ends_a_run() {
        let mut machine = Machine::default();
        machine.start(10, "python3", 0);
        machine.start(20, "cp", 0);
        let first = machine.remove(11);
        machine.now += PAUSE * 9;
        machine.removers.note_active(first.command, machine.now);
        machine.now += PAUSE / 2;
        assert_eq!(machine.remove(11), first);
        for _ in 0..3 {
            machine.write(20);
            machine.now += PAUSE / 2;
            let later = machine.remove(12);
            assert!(later.command == first.command && later.began > first.began);
        }
        machine.write(13);
        let second = machine.remove(11);
        assert_eq!(machine.remove(11), second);
        machine.now += PAUSE;
        let third = machine.remove(11);
        assert_eq!(
            [first.kind, second.kind, third.kind],
            [Other, Writer, Writer]
        );
        assert!(first.command != second.command && second.command != third.command);
        assert!(first.began < second.began && second.began < third.began);
    }

    #[test]
    fn the_processes_of_one_line_are_one_command() {
        let (mut machine, mut last) = (Machine::default(), 0);
        // The pause in milliseconds, the program, its shell, the marks, and whether the command continues.
        let steps = [
            (0, "rm", 1, [0, 0], false),
            (30_000, "rmdir", 1, [0, 1], true),
            (30_000, "find", 1, [1, 1], true),
            (10, "rm", 1, [2, 2], true),
            (500, "rm", 1, [3, 3], false),
            (60_000, "rm", 1, [3, 3], false),
            (0, "rm", 2, [3, 3], false),
            (0, "perl", 2, [3, 3], false),
            (5000, "perl", 2, [3, 3], true),
        ];
        for (id, (pause, program, shell, marks, continues)) in (10..).step_by(10).zip(steps) {
            machine.now += Duration::from_millis(pause);
            machine.line = Some(Line { shell, marks });
            machine.start(id, program, shell);
            let command = machine.remove(id).command;
            assert_eq!(command == last, continues, "process {id}");
            last = command;
        }
        machine.now += PAUSE;
        assert_ne!(machine.remove(90).command, last);
    }

    #[test]
    fn a_reused_id_inherits_nothing() {
        let mut machine = Machine::default();
        let mut commands = Vec::new();
        for (program, kind) in [("rm", Tool), ("rm", Tool), ("perl", Other), ("perl", Other)] {
            machine.start(10, program, 0);
            let remover = machine.remove(10);
            assert!(remover.kind == kind && !commands.contains(&remover.command));
            commands.push(remover.command);
            machine.write(10);
            machine.now += CACHE_TIME;
        }
    }

    #[test]
    fn a_busy_process_is_identified_once_and_an_invisible_one_never() {
        let mut machine = Machine::default();
        machine.start(10, "sqlite3", 0);
        for _ in 0..100 {
            machine.write(10);
            machine.remove(10);
        }
        assert_eq!(machine.reads.get(), 2);
        let time = || Timestamp::EPOCH;
        assert_eq!(
            machine.removers.of(&machine, (0, 0), machine.now, time),
            None
        );
    }
}
