//! Tests metadata coherence: a change on one mount is immediately visible on another.

use dfs_proto::timing::Timing;
use dfs_tests::{
    cluster::{Cluster, Shape},
    logs, long, shell, tree,
    wait::{self, Stopwatch},
};
use nix::{sys::stat::Mode, unistd::mkfifo};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use std::{
    collections::{BTreeMap, VecDeque},
    fs::{self, File, Permissions},
    io::{self, Read, Write},
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

/// The number of random steps in the short form.
const STEPS: usize = 400;

/// The number of distinct names that the steps use.
const NAMES: usize = 6;

/// The expected state of one name.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Wanted {
    /// `None` for a directory.
    content: Option<String>,
    mode: u32,
}

/// A directory that two mounts change alternately, and its expected state.
struct Play {
    mounts: [PathBuf; 2],
    wanted: BTreeMap<String, Wanted>,
    random: StdRng,
    step: usize,
    /// The most recent steps, for failure messages.
    trace: VecDeque<String>,
}

impl Play {
    fn new(cluster: &Cluster, seed: u64) -> Play {
        let mounts = [0, 1].map(|n: usize| cluster.mounts[n].path().join("play"));
        fs::create_dir(&mounts[0]).expect("made");
        Play {
            mounts,
            wanted: BTreeMap::new(),
            random: StdRng::seed_from_u64(seed),
            step: 0,
            trace: VecDeque::new(),
        }
    }

    fn some_name(&mut self) -> String {
        format!("n{}", self.random.random_range(0..NAMES))
    }

    /// Applies one random change through one of the mounts.
    fn step(&mut self) -> io::Result<()> {
        self.step += 1;
        let at = self.mounts[self.random.random_range(0..2)].clone();
        let name = self.some_name();
        let path = at.join(&name);
        let known = self.wanted.get(&name).cloned();
        let what = self.random.random_range(0..8);
        if self.trace.len() == 30 {
            self.trace.pop_front();
        }
        self.trace
            .push_back(format!("{} {what} {}", self.step, path.display()));
        let is_file = known.as_ref().is_some_and(|known| known.content.is_some());
        match (what, known) {
            (0..=1, known) if is_file || known.is_none() => {
                let content = "x".repeat(self.random.random_range(0..9000));
                File::create(&path)?.write_all(content.as_bytes())?;
                let mode = known.map_or(0o644, |known| known.mode);
                let content = Some(content);
                self.wanted.insert(name, Wanted { content, mode });
            }
            (2, None) => {
                fs::create_dir(&path)?;
                let (content, mode) = (None, 0o755);
                self.wanted.insert(name, Wanted { content, mode });
            }
            (3, Some(known)) => {
                match known.content {
                    Some(_) => fs::remove_file(&path)?,
                    None => fs::remove_dir(&path)?,
                }
                self.wanted.remove(&name);
            }
            (4, Some(known)) => {
                let new = self.some_name();
                let fits = self.wanted.get(&new);
                if fits.is_none_or(|other| other.content.is_some() == known.content.is_some()) {
                    fs::rename(&path, at.join(&new))?;
                    self.wanted.remove(&name);
                    self.wanted.insert(new, known);
                }
            }
            (5, Some(mut known)) => {
                known.mode = [0o600, 0o644, 0o700, 0o755][self.random.random_range(0..4)];
                fs::set_permissions(&path, Permissions::from_mode(known.mode))?;
                self.wanted.insert(name, known);
            }
            (6, Some(Wanted { content, mode })) if is_file => {
                let mut content = content.unwrap_or_default();
                content.truncate(content.len() / 2);
                let file = fs::OpenOptions::new().write(true).open(&path)?;
                file.set_len(content.len() as u64)?;
                let content = Some(content);
                self.wanted.insert(name, Wanted { content, mode });
            }
            (7, Some(Wanted { content, mode })) if is_file => {
                let mut content = content.unwrap_or_default();
                fs::OpenOptions::new()
                    .append(true)
                    .open(&path)?
                    .write_all(b"more")?;
                content.push_str("more");
                let content = Some(content);
                self.wanted.insert(name, Wanted { content, mode });
            }
            _ => {}
        }
        Ok(())
    }

    fn look(&self) {
        for mount in &self.mounts {
            let step = self.step;
            let listed = fs::read_dir(mount).expect("listed");
            let mut listed: Vec<String> = listed
                .map(|entry| {
                    entry
                        .expect("read")
                        .file_name()
                        .into_string()
                        .expect("ours")
                })
                .collect();
            listed.sort();
            let wanted: Vec<&String> = self.wanted.keys().collect();
            assert_eq!(listed.iter().collect::<Vec<_>>(), wanted, "step {step}");
            for name in (0..NAMES).map(|n| format!("n{n}")) {
                let found = fs::symlink_metadata(mount.join(&name)).ok();
                let found = found.map(|m| {
                    (
                        m.is_dir(),
                        m.len() * u64::from(m.is_file()),
                        m.mode() & 0o777,
                    )
                });
                let wanted = self.wanted.get(&name);
                let wanted = wanted.map(|w| {
                    let len = w.content.as_ref().map_or(0, |c| c.len() as u64);
                    (w.content.is_none(), len, w.mode)
                });
                let mount = mount.display();
                let trace = &self.trace;
                assert_eq!(
                    found, wanted,
                    "step {step}: {name} through {mount}; {trace:#?}"
                );
            }
        }
    }

    fn read_all(&self) {
        for (name, wanted) in &self.wanted {
            for mount in self.mounts.iter().filter(|_| wanted.content.is_some()) {
                let found = fs::read(mount.join(name)).expect("read");
                let found = String::from_utf8(found).expect("text");
                assert_eq!(Some(found), wanted.content, "step {}: {name}", self.step);
            }
        }
    }
}

#[test]
fn every_change_is_seen_at_once_on_every_mount() {
    let cluster = Cluster::with_mounts(2);
    let mut play = Play::new(&cluster, 1);
    for _ in 0..if long() { 20 * STEPS } else { STEPS / 4 } {
        play.step().expect("a step that can be made");
        play.look();
        if play.step.is_multiple_of(10) {
            play.read_all();
        }
    }
    cluster.end();
}

#[test]
fn mounts_agree_over_a_restart_of_the_master() {
    let mut cluster = Cluster::with_mounts(2);
    cluster.announce(logs::MASTER_DOWN);
    let mut play = Play::new(&cluster, 2);
    for _ in 0..3 {
        for _ in 0..STEPS / 8 {
            play.step().expect("a step that can be made");
            play.look();
        }
        cluster.restart_master();
        play.step().expect("a step after the restart");
        play.look();
        play.read_all();
    }
    cluster.end();
}

/// Creates, renames, removes and stats a few names. Returns the longest operation's duration.
fn fight(path: &Path, seed: u64) -> Duration {
    let mut random = StdRng::seed_from_u64(seed);
    let mut longest = Duration::ZERO;
    for _ in 0..500 {
        let name = path.join(random.random_range(0..30).to_string());
        let watch = Stopwatch::start();
        let done = match random.random_range(0..4) {
            0 => File::create(&name).map(drop),
            1 => fs::remove_file(&name),
            2 => fs::rename(&name, path.join(random.random_range(0..30).to_string())),
            _ => fs::metadata(&name).map(drop),
        };
        longest = longest.max(watch.elapsed());
        if let Err(error) = done {
            // Another thread won the race.
            assert_eq!(error.raw_os_error(), Some(libc::ENOENT), "{error}");
        }
    }
    longest
}

/// A mount answers negative lookups locally in a directory that it created. Frequent remote changes
/// recall all names at once, which must also invalidate those negative entries.
#[test]
fn a_remote_create_invalidates_the_negative_cache() {
    let cluster = Cluster::with_mounts(2);
    for round in 0..10 {
        let paths = [0, 1].map(|n: usize| cluster.mounts[n].path().join(format!("d{round}")));
        fs::create_dir(&paths[0]).expect("made");
        let names: Vec<String> = (0..12).map(|n| format!("x{n}")).collect();
        for name in &names {
            assert!(!paths[0].join(name).exists());
        }
        for name in &names {
            fs::write(paths[1].join(name), "").expect("made");
            assert!(paths[0].join(name).exists(), "round {round}: {name}");
        }
        let late = paths[0].join("late");
        assert!(!late.exists());
        let made = names.iter().map(|name| paths[1].join(format!("{name}-")));
        made.for_each(|name| fs::write(name, "").expect("made"));
        fs::write(paths[1].join("late"), "").expect("made");
        assert!(late.exists(), "round {round}");
    }
    cluster.end();
}

/// Models `exec 3<>fifo; rm fifo; cat <&3`, and a shell whose directory was removed.
#[test]
fn an_open_inode_survives_removal_by_any_mount() {
    let cluster = Cluster::with_mounts(2);
    let here = cluster.mounts[0].path();
    for remover in &cluster.mounts {
        fs::create_dir(here.join("folder")).expect("made");
        mkfifo(&here.join("fifo"), Mode::S_IRWXU).expect("made");
        fs::write(here.join("file"), b"bytes").expect("made");
        let open = |name| File::options().read(true).open(here.join(name));
        let pipe = File::options()
            .read(true)
            .write(true)
            .open(here.join("fifo"));
        let (folder, mut pipe) = (open("folder").expect("opens"), pipe.expect("opens"));
        let mut file = open("file").expect("opens");
        let there = remover.path();
        fs::remove_dir(there.join("folder")).expect("removed");
        fs::remove_file(there.join("fifo")).expect("removed");
        fs::remove_file(there.join("file")).expect("removed");
        for (what, open) in [("folder", &folder), ("fifo", &pipe), ("file", &file)] {
            let attr = open
                .metadata()
                .unwrap_or_else(|error| panic!("{what}: {error}"));
            assert_eq!(attr.nlink(), 0, "{what}");
        }
        pipe.write_all(b"still").expect("a pipe");
        let mut read = [0; 5];
        pipe.read_exact(&mut read).expect("a pipe");
        assert_eq!(&read, b"still");
        let mut read = String::new();
        file.read_to_string(&mut read).expect("readable");
        assert_eq!(read, "bytes");
    }
    cluster.end();
}

/// Models `rm -rf` of one tree on two mounts, which accepts only ENOENT.
#[test]
fn an_open_directory_that_another_mount_has_removed_is_empty() {
    let cluster = Cluster::with_mounts(2);
    let [here, there] = [0, 1].map(|n: usize| cluster.mounts[n].path().join("folder"));
    shell::ok(&format!(
        r#"mkdir {there:?}; touch {there:?}/{{seen,unseen}}; ls {here:?}/seen
        exec 3< {here:?}; rm -r {there:?}
        rm -f /proc/self/fd/3/{{seen,unseen}}
        python3 -c 'import os; assert os.listdir(3) == []'"#
    ));
    cluster.end();
}

/// Editors save by rename. A listing in progress must not miss the replaced file.
#[test]
fn a_file_that_is_replaced_is_in_every_listing() {
    const FILES: usize = 2000;
    let cluster = Cluster::of(Shape::default());
    let dir = cluster.mounts[0].path().join("d");
    fs::create_dir(&dir).expect("made");
    for n in 0..FILES {
        fs::write(dir.join(format!("f{n}")), "").expect("made");
    }
    for round in 0..10 {
        let mut listed = 0;
        for (nth, entry) in fs::read_dir(&dir).expect("opens").enumerate() {
            let name = entry.expect("is listed").file_name();
            listed += usize::from(name.to_string_lossy().starts_with('f'));
            if nth % 200 == 0 {
                let saved = dir.join("saved");
                fs::write(&saved, "").expect("made");
                // Replaces an entry that has not been returned yet but may already be buffered.
                let after = dir.join(format!("f{}", (nth + 1100 + round) % FILES));
                fs::rename(&saved, after).expect("replaced");
            }
        }
        assert_eq!(listed, FILES, "round {round}");
    }
    cluster.end();
}

mod as_root {
    use super::*;

    #[test]
    fn a_bind_mount_survives_remote_namespace_changes() {
        let cluster = Cluster::with_mounts(2);
        let paths = cluster.paths::<2>();
        let (inside, busy) = (
            paths[0].join("a/b"),
            [0, 1].map(|n: usize| paths[n].join("busy")),
        );
        fs::create_dir_all(&inside).expect("made");
        fs::create_dir(&busy[0]).expect("made");
        let outside = cluster.path().join("outside");
        fs::create_dir(&outside).expect("made");
        fs::write(outside.join("file"), "some").expect("written");
        let bind = format!("mount --bind {} {}", outside.display(), inside.display());
        shell::ok(&bind);
        for n in 0..100 {
            // One mount caches and the other changes: each round recalls, until the directory is hot.
            let name = format!("n{n}");
            assert!(!busy[0].join(&name).exists());
            fs::write(busy[1].join(&name), "").expect("made");
            assert!(busy[0].join(&name).exists());
            assert_eq!(fs::read(inside.join("file")).expect("bound"), b"some");
        }
        let unbind = format!("umount {}", inside.display());
        shell::ok(&unbind);
        cluster.end();
    }
}

mod alone {
    use super::*;

    #[test]
    fn leased_data_is_served_without_the_master() {
        let cluster = Cluster::with_mounts(2);
        let dir = cluster.mounts[0].path().join("quiet");
        fs::create_dir(&dir).expect("made");
        let names: Vec<PathBuf> = (0..300).map(|n| dir.join(format!("f{n}"))).collect();
        for name in &names {
            fs::write(name, "some").expect("written");
        }
        let look = |through: &Path| {
            for name in &names {
                let seen = through.join("quiet").join(name.file_name().expect("ours"));
                assert_eq!(fs::metadata(&seen).expect("there").len(), 4);
                assert!(!seen.with_extension("not").exists());
                assert_eq!(fs::read(&seen).expect("read"), b"some");
            }
            let listed = fs::read_dir(through.join("quiet")).expect("listed");
            assert_eq!(listed.count(), names.len());
        };
        let mounts = cluster.paths::<2>();
        mounts.iter().for_each(|mount| look(mount));
        cluster.master.freeze();
        let watch = Stopwatch::start();
        mounts.iter().for_each(|mount| look(mount));
        let took = watch.elapsed();
        cluster.master.thaw();
        let looks = 6 * names.len();
        assert!(took < Duration::from_secs(3), "{looks} looks took {took:?}");
        cluster.end();
    }

    #[test]
    fn mounts_contending_for_a_directory_converge() {
        let cluster = Cluster::with_mounts(2);
        let paths = [0, 1].map(|n: usize| cluster.mounts[n].path().join("storm"));
        fs::create_dir(&paths[0]).expect("made");
        let fights = [0, 1, 0, 1]
            .into_iter()
            .zip(0..)
            .map(|(mount, seed): (usize, u64)| {
                let path = paths[mount].clone();
                thread::spawn(move || fight(&path, seed))
            });
        let fights: Vec<_> = fights.collect();
        let waits = fights.into_iter().map(|fight| fight.join().expect("ended"));
        let longest = waits.max().expect("four");
        assert!(
            longest < Duration::from_secs(5),
            "one operation took {longest:?}"
        );
        let differences = tree::differences(&paths[0], &paths[1]);
        assert!(differences.is_empty(), "{differences:?}");
        cluster.end();
    }
}

mod waiting {
    use super::*;

    #[test]
    fn a_frozen_mount_is_waited_for_no_longer_than_its_lease() {
        let mut cluster = Cluster::with_mounts(2);
        cluster.announce(&[logs::MOUNT_DOWN, logs::SESSION_LOST].concat());
        let paths = [0, 1].map(|n: usize| cluster.mounts[n].path().join("shared"));
        fs::create_dir(&paths[0]).expect("made");
        fs::write(paths[0].join("a"), "one").expect("written");
        assert_eq!(fs::read(paths[1].join("a")).expect("read"), b"one");
        cluster.mounts[1].daemon().freeze();
        let watch = Stopwatch::start();
        fs::rename(paths[0].join("a"), paths[0].join("b")).expect("moved");
        let took = watch.elapsed();
        cluster.mounts[1].daemon().thaw();
        assert!(
            took < wait::expiry(Timing::DEFAULT.lease),
            "a rename took {took:?}"
        );
        assert!(!paths[1].join("a").exists(), "the old name is still cached");
        assert_eq!(fs::read(paths[1].join("b")).expect("read"), b"one");
        cluster.end();
    }
}
