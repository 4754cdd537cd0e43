//! Tests that concurrent reads and writes from several mounts are linearizable, with files as
//! registers.
//!
//! A file written in place is one register per page, which matches the page cache's guarantee on a
//! local disk. A direct read, and any read of a file renamed into place, must return a single
//! version throughout.

mod distant;
mod judge;
mod partitions;
mod versions;

use dfs_tests::{
    cluster::Cluster,
    kernel, logs, long,
    registers::{Deed, Operation, Value},
    wait::{self, Stopwatch},
};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write},
    os::unix::fs::{FileExt, OpenOptionsExt},
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
    time::Duration,
};
use versions::{ALL, IN_PLACE, PAGE, REPLACED, Register, content, values};

/// The initial value of every register.
const FIRST: Value = 1;

/// The operations that each thread makes at least, however slow its mount is.
const STEPS_MIN: usize = 30;

/// Threads on each mount.
const THREADS: usize = 2;

/// The point from which a write must be visible.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Seen {
    /// When close(2) or fsync(2) returns. The write may be visible as early as the open.
    FromClose,
    /// When write(2) returns. The write must not be visible before the call.
    FromWrite,
}

/// The history label of a read that bypasses the page cache.
const DIRECT_READ: &str = "open O_DIRECT and read";

/// A buffered read that returned a page matching no single version.
struct Mixture {
    register: usize,
    span: (u64, u64),
    by: String,
    found: Vec<u8>,
    what: String,
}

/// One thread on one mount, with its history.
struct Player {
    name: String,
    mount: PathBuf,
    /// The index of its mount, out of `mounts`.
    at: usize,
    mounts: usize,
    registers: &'static [Register],
    seen: Seen,
    clock: Stopwatch,
    random: StdRng,
    /// Makes this player's values unique.
    number: u64,
    written: u64,
    held: Vec<(File, Vec<Value>)>,
    /// Register, page, operation.
    history: Vec<(usize, usize, Operation)>,
    mixtures: Vec<Mixture>,
    wrong: Vec<String>,
    /// The write in flight: register, start time, label, value.
    begun: Option<(usize, u64, &'static str, Value)>,
    /// The value of each failed write, and when its error was returned.
    failed_at: Vec<(Value, u64)>,
    /// The number of tolerated failures.
    failed: usize,
    /// The longest operation.
    longest: Duration,
}

impl Player {
    fn now(&self) -> u64 {
        u64::try_from(self.clock.elapsed().as_nanos()).expect("years")
    }

    fn path(&self, register: usize) -> PathBuf {
        self.mount.join(self.registers[register].name)
    }

    /// Records one operation per page.
    fn note(&mut self, register: usize, (start, end): (u64, u64), how: &str, deeds: &[Deed]) {
        let name = &self.name;
        let pages = deeds.iter().enumerate().map(|(page, deed)| {
            let by = format!("{name}: {how}");
            let (end, deed) = (Some(end), *deed);
            (
                register,
                page,
                Operation {
                    start,
                    end,
                    deed,
                    by,
                },
            )
        });
        self.history.extend(pages);
    }

    /// Records the write in flight as unacknowledged: it may take effect at any time, or never.
    fn perhaps_wrote(&mut self) {
        let Some((register, start, how, value)) = self.begun.take() else {
            return;
        };
        let before = self.history.len();
        self.failed_at.push((value, self.now()));
        self.wrote(register, (start, start), how, value);
        for (_, _, one) in &mut self.history[before..] {
            one.end = None;
        }
    }

    fn wrote(&mut self, register: usize, span: (u64, u64), how: &str, value: Value) {
        self.begun = None;
        let pages = self.registers[register].bytes.div_ceil(PAGE);
        self.note(register, span, how, &vec![Deed::Write(value); pages]);
    }

    /// Runs one operation. An error counts as a violation unless a partition (`may_fail`) excuses
    /// it.
    fn step_or_note(&mut self, may_fail: bool) {
        let start = self.now();
        let outcome = self.step();
        let took = Duration::from_nanos(self.now() - start);
        self.longest = self.longest.max(took);
        let Err(error) = outcome else { return };
        self.perhaps_wrote();
        if may_fail {
            self.failed += 1;
            for register in 0..self.registers.len() {
                // A handle that lost its session fails until it is closed. Reopening may fail too.
                let _ = self.hold(register);
            }
        } else {
            let name = &self.name;
            let what = format!("{name}: the operation started at {start} ns failed: {error}");
            self.wrong.push(what);
        }
    }

    /// Runs one random operation.
    fn step(&mut self) -> io::Result<()> {
        let register = self.random.random_range(0..self.registers.len());
        let what = self.random.random_range(0..10);
        match (self.registers[register].replaced, what) {
            (false, 0..=1) => self.write_in_place(register),
            (false, 2) => self.write_through_held(register),
            (true, 0..=2) if self.replaces(register) => self.replace(register),
            (_, 0..=5) => self.read(register, "open and read", 0),
            (_, 6..=7) => self.read(register, DIRECT_READ, libc::O_DIRECT),
            (false, _) => self.read_held(register),
            (true, _) => self.read_replaced(register),
        }
    }

    fn next_value(&mut self, register: usize) -> (Value, Vec<u8>) {
        self.written += 1;
        let value = self.number << 32 | self.written;
        (value, content(value, self.registers[register].bytes))
    }

    fn write_in_place(&mut self, register: usize) -> io::Result<()> {
        let (value, content) = self.next_value(register);
        let opened = self.now();
        let file = OpenOptions::new().write(true).open(self.path(register))?;
        let start = match self.seen {
            Seen::FromClose => opened,
            Seen::FromWrite => self.now(),
        };
        self.begun = Some((register, start, "write in place", value));
        self.write_and_close(register, file, &content)
            .map(|end| self.wrote(register, (start, end), "write in place", value))
    }

    /// Writes with one call and closes the file. Returns the time by which the write must be
    /// visible.
    fn write_and_close(&mut self, register: usize, file: File, content: &[u8]) -> io::Result<u64> {
        let len = file.write_at(content, 0)?;
        let returned = self.now();
        if len < content.len() {
            let name = self.registers[register].name;
            self.wrong.push(format!("{name}: {len} bytes written"));
        }
        kernel::close(file)?;
        Ok(match self.seen {
            Seen::FromClose => self.now(),
            Seen::FromWrite => returned,
        })
    }

    fn write_through_held(&mut self, register: usize) -> io::Result<()> {
        let (value, content) = self.next_value(register);
        let start = self.now();
        let how = match self.seen {
            Seen::FromClose => "write and fsync through a held file",
            Seen::FromWrite => "write through a held file",
        };
        self.begun = Some((register, start, how, value));
        self.held[register].0.write_all_at(&content, 0)?;
        if self.seen == Seen::FromClose {
            self.held[register].0.sync_all()?;
        }
        self.wrote(register, (start, self.now()), how, value);
        Ok(())
    }

    /// Whether this player's mount is the only one that renames over the register.
    ///
    /// That mount changes nothing else in the directory. A mount that changes a directory may see
    /// stale names in it for longer (docs/reference/semantics.md).
    fn replaces(&self, register: usize) -> bool {
        register % self.mounts == self.at
    }

    fn replace(&mut self, register: usize) -> io::Result<()> {
        let (value, content) = self.next_value(register);
        let new = self.mount.join(format!("new-{}/file", self.number));
        fs::write(&new, content)?;
        let start = self.now();
        self.begun = Some((register, start, "rename over it", value));
        fs::rename(&new, self.path(register))?;
        self.wrote(register, (start, self.now()), "rename over it", value);
        Ok(())
    }

    fn read(&mut self, register: usize, how: &str, flags: i32) -> io::Result<()> {
        let start = self.now();
        let file = OpenOptions::new()
            .read(true)
            .custom_flags(flags)
            .open(self.path(register))?;
        let found = self.contents(register, &file)?;
        let end = self.now();
        drop(file);
        if let Some(values) = self.record_read(register, &found, how, (start, end)) {
            let whole = values.iter().all(|value| *value == values[0]);
            if (flags != 0 || self.registers[register].replaced) && !whole {
                let name = self.registers[register].name;
                let actor = &self.name;
                let what =
                    format!("{actor}: {how} of {name} at {start} ns: a mixture, {values:x?}");
                self.wrong.push(what);
            }
        }
        Ok(())
    }

    fn read_held(&mut self, register: usize) -> io::Result<()> {
        let start = self.now();
        let found = self.contents(register, &self.held[register].0)?;
        let span = (start, self.now());
        self.record_read(register, &found, "read through a held file", span);
        Ok(())
    }

    /// Checks that an open handle still reads the same content after its file is replaced.
    fn read_replaced(&mut self, register: usize) -> io::Result<()> {
        let (file, before) = &self.held[register];
        let found = self.contents(register, file)?;
        let now = values(&found, self.registers[register]);
        if now.as_ref() != Ok(before) {
            let name = self.registers[register].name;
            self.wrong.push(format!(
                "{name}: was {before:x?} when it was opened, is {now:x?}"
            ));
        }
        if self.random.random_bool(0.3) {
            self.hold(register)?;
        }
        Ok(())
    }

    fn hold(&mut self, register: usize) -> io::Result<()> {
        let mut options = OpenOptions::new();
        let writes = !self.registers[register].replaced;
        let file = options.read(true).write(writes).open(self.path(register))?;
        let found = self.contents(register, &file)?;
        let values = values(&found, self.registers[register]).map_err(io::Error::other)?;
        if register < self.held.len() {
            self.held[register] = (file, values);
        } else {
            self.held.push((file, values));
        }
        Ok(())
    }

    /// Returns the result of a single read(2).
    fn contents(&self, register: usize, file: &File) -> io::Result<Vec<u8>> {
        let mut found = vec![0; self.registers[register].bytes + 1];
        let len = file.read_at(&mut found, 0)?;
        // After cached pages, the kernel reports a failed page by a short count. That is no end of file.
        if len < found.len() - 1 && file.read_at(&mut [0], len as u64)? > 0 {
            return Err(io::Error::other(format!("a read ended after {len} bytes")));
        }
        found.truncate(len);
        Ok(found)
    }

    fn record_read(
        &mut self,
        register: usize,
        found: &[u8],
        how: &str,
        span: (u64, u64),
    ) -> Option<Vec<Value>> {
        match values(found, self.registers[register]) {
            Ok(values) => {
                let deeds: Vec<Deed> = values.iter().map(|value| Deed::Read(*value)).collect();
                self.note(register, span, how, &deeds);
                Some(values)
            }
            Err(what) => {
                let (name, actor) = (self.registers[register].name, &self.name);
                let what = format!(
                    "{actor}: {how} of {name} at {span:?} ns: {} bytes: {what}",
                    found.len()
                );
                if self.registers[register].replaced || how == DIRECT_READ {
                    self.wrong.push(what);
                } else {
                    self.mixtures.push(Mixture {
                        register,
                        span,
                        by: actor.clone(),
                        found: found.to_vec(),
                        what,
                    });
                }
                None
            }
        }
    }
}

/// The parameters of a run.
#[derive(Clone, Copy)]
struct Game {
    registers: &'static [Register],
    seen: Seen,
    seed: u64,
    /// The number of mounts, counted from the first, whose operations may fail due to a partition.
    cut_off: usize,
}

/// Runs players on every mount until `meanwhile` returns, then checks their history. Returns the
/// duration of the longest operation.
fn play(cluster: &mut Cluster, game: Game, meanwhile: impl FnOnce(&mut Cluster)) -> Duration {
    let mounts: Vec<PathBuf> = cluster.mounts.iter().map(|m| m.path().into()).collect();
    play_in(&mounts, game, || meanwhile(cluster))
}

/// Like [`play`], in these views of one directory, which must not have the registers yet.
fn play_in(mounts: &[PathBuf], game: Game, meanwhile: impl FnOnce()) -> Duration {
    let Game {
        registers,
        seen,
        seed,
        cut_off,
    } = game;
    prepare(mounts, registers);
    // All threads go on until each has made its operations, and `meanwhile` has returned.
    let unfinished = Arc::new(AtomicUsize::new(mounts.len() * THREADS + 1));
    let clock = Stopwatch::start();
    let many = mounts.len();
    let places = (0..many).flat_map(|at| (0..THREADS).map(move |thread| (at, thread)));
    let players: Vec<_> = places
        .zip(2..)
        .map(|((at, thread), number)| {
            let mount = mounts[at].clone();
            let name = format!("mount {} thread {thread}", at + 1);
            let mut player = Player {
                name,
                mount,
                at,
                mounts: many,
                registers,
                seen,
                clock,
                random: StdRng::seed_from_u64(seed << 8 | number),
                number,
                written: 0,
                held: Vec::new(),
                history: Vec::new(),
                mixtures: Vec::new(),
                wrong: Vec::new(),
                begun: None,
                failed_at: Vec::new(),
                failed: 0,
                longest: Duration::ZERO,
            };
            for register in 0..registers.len() {
                player.hold(register).expect("opens");
            }
            let unfinished = unfinished.clone();
            thread::spawn(move || {
                (0..STEPS_MIN).for_each(|_| player.step_or_note(at < cut_off));
                unfinished.fetch_sub(1, Ordering::SeqCst);
                while unfinished.load(Ordering::SeqCst) > 0 {
                    player.step_or_note(at < cut_off);
                }
                player.held.clear();
                player
            })
        })
        .collect();
    meanwhile();
    unfinished.fetch_sub(1, Ordering::SeqCst);
    let players = players
        .into_iter()
        .map(|player| player.join().expect("ends"));
    judge::judge(registers, players.collect())
}

/// Creates the registers, and a directory for each thread's new files.
fn prepare(mounts: &[PathBuf], registers: &[Register]) {
    for register in registers {
        let path = mounts[0].join(register.name);
        fs::create_dir_all(path.parent().expect("below the mount")).expect("made");
        let mut file = File::create_new(path).expect("the register is new");
        file.write_all(&content(FIRST, register.bytes))
            .expect("is written");
    }
    for player in 0..mounts.len() * THREADS {
        fs::create_dir(mounts[player / THREADS].join(format!("new-{}", player + 2))).expect("made");
    }
}

fn cluster(mounts: usize) -> Cluster {
    Cluster::with_mounts(mounts)
}

/// Runs once with two mounts and once with three.
fn play_for_a_while(registers: &'static [Register], seen: Seen) {
    for mounts in [2, 3] {
        let mut cluster = cluster(mounts);
        let lasts = Duration::from_secs(if long() { 60 } else { 4 });
        let game = Game {
            registers,
            seen,
            seed: mounts as u64,
            cut_off: 0,
        };
        play(&mut cluster, game, |_| wait::last(lasts));
        cluster.end();
    }
}

fn play_over_restarts(registers: &'static [Register], seen: Seen) {
    let mut cluster = cluster(3);
    cluster.announce(logs::MASTER_DOWN);
    let game = Game {
        registers,
        seen,
        seed: 9,
        cut_off: 0,
    };
    play(&mut cluster, game, |cluster| {
        for _ in 0..if long() { 30 } else { 2 } {
            wait::last(Duration::from_millis(1500));
            cluster.restart_master();
        }
        wait::last(Duration::from_millis(1500));
    });
    cluster.end();
}

#[test]
fn replaced_files_are_registers_that_all_mounts_share() {
    play_for_a_while(REPLACED, Seen::FromClose);
}

#[test]
fn files_are_registers_that_all_mounts_share() {
    play_for_a_while(ALL, Seen::FromClose);
}

#[test]
fn a_write_is_visible_on_every_mount_when_it_returns() {
    play_for_a_while(IN_PLACE, Seen::FromWrite);
}

#[test]
fn replaced_files_stay_registers_while_the_master_is_killed() {
    play_over_restarts(REPLACED, Seen::FromClose);
}

#[test]
fn files_stay_registers_while_the_master_is_killed() {
    play_over_restarts(ALL, Seen::FromWrite);
}
