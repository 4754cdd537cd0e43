//! Tests concurrent O_APPEND writes from several mounts.
//!
//! Each record must appear exactly once and intact. Concurrent readers must never see unwritten
//! bytes.

use dfs_tests::{
    cluster::{Cluster, Shape},
    long, pattern, wait,
};
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use std::{
    collections::BTreeMap,
    fs::{self, File, OpenOptions},
    io::{self, Write},
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, AtomicUsize, Ordering},
    thread,
    time::Duration,
};

/// The magic at the start of each record. The length and the id follow, 4 bytes each.
const MARK: &[u8; 4] = b"dfsR";
const HEAD: usize = 12;
const RECORD_MAX: usize = 9000;

/// Builds a record whose content is derived from its id and length.
fn record(id: u32, len: usize) -> Vec<u8> {
    let mut record = vec![0; len];
    let length = u32::try_from(len).expect("small");
    pattern::fill(u64::from(id) << 32 | u64::from(length), 0, &mut record);
    record[..4].copy_from_slice(MARK);
    record[4..8].copy_from_slice(&length.to_le_bytes());
    record[8..HEAD].copy_from_slice(&id.to_le_bytes());
    record
}

/// The location of the log's writers, relative to a reader's mount.
#[derive(Clone, Copy, PartialEq)]
enum Writers {
    Elsewhere,
    /// `fstat` may count a record whose `write` has not returned. The kernel reads it only then.
    Here,
    /// The size may also shrink.
    Both,
}

/// Reads a log from its beginning as it grows.
#[derive(Default)]
struct Tail {
    /// The offset of the first unparsed byte.
    at: u64,
    rest: Vec<u8>,
    /// The number of occurrences of each id.
    found: BTreeMap<u32, usize>,
}

impl Tail {
    /// Reads up to the file's reported size.
    fn follow(&mut self, file: &File, writers: Writers) -> Result<(), String> {
        let size = file.metadata().map_err(|error| error.to_string())?.len();
        let known = self.at + self.rest.len() as u64;
        let more = match size.checked_sub(known) {
            None if writers == Writers::Both => 0,
            more => more.unwrap_or(u64::MAX),
        };
        if more == u64::MAX {
            return Err(format!("its size was {known} and is {size}"));
        }
        let mut bytes = vec![0; usize::try_from(more).expect("fits")];
        let there = file.read_at(&mut bytes, known);
        let there = there.map_err(|error| error.to_string())?;
        if there < bytes.len() && writers == Writers::Elsewhere {
            return Err(format!("{there} of {more} bytes from {known} on"));
        }
        bytes.truncate(there);
        self.rest.append(&mut bytes);
        self.parse()
    }

    /// Verifies and consumes complete records. The last record may be incomplete.
    fn parse(&mut self) -> Result<(), String> {
        while let Some((id, len)) = self.head()? {
            let wanted = record(id, len);
            let there = self.rest.len().min(len);
            let differs = (0..there).find(|at| self.rest[*at] != wanted[*at]);
            if let Some(first) = differs {
                return Err(self.wrong(&format!("record {id:x} of {len} bytes"), first));
            }
            if there < len {
                return Ok(());
            }
            self.rest.drain(..len);
            self.at += len as u64;
            *self.found.entry(id).or_default() += 1;
        }
        Ok(())
    }

    fn head(&self) -> Result<Option<(u32, usize)>, String> {
        let word = |at: usize| {
            let word = self.rest.get(at..at + 4)?.first_chunk::<4>()?;
            Some(u32::from_le_bytes(*word))
        };
        let (Some(len), Some(id)) = (word(4), word(8)) else {
            return Ok(None);
        };
        let len = usize::try_from(len).expect("fits");
        if !self.rest.starts_with(MARK) || !(HEAD..=RECORD_MAX).contains(&len) {
            return Err(self.wrong("the head of a record", 0));
        }
        Ok(Some((id, len)))
    }

    fn wrong(&self, what: &str, first: usize) -> String {
        let rest = &self.rest[first..];
        let zeros = rest.iter().take_while(|byte| **byte == 0).count();
        let mut places = rest.windows(4).enumerate();
        let next = places.find(|(_, word)| word == MARK).map(|(at, _)| at);
        format!(
            "at byte {} should be {what}, and from its byte {first} on there are {zeros} zeros; another \
             record begins {next:?} bytes later",
            self.at
        )
    }
}

/// Appends records with one write(2) each. Reopens the file for each record unless `holds` is set.
fn append(path: &Path, writer: u32, records: u32, holds: bool) -> io::Result<()> {
    let mut random = StdRng::seed_from_u64(u64::from(writer));
    let open = || OpenOptions::new().append(true).open(path);
    let mut file = open()?;
    for number in 0..records {
        if !holds {
            file = open()?;
        }
        let most = if number % 8 == 0 { RECORD_MAX } else { 300 };
        let record = record(writer << 16 | number, random.random_range(HEAD..=most));
        let len = file.write(&record)?;
        if len != record.len() {
            return Err(io::Error::other(format!("{len} of {} bytes", record.len())));
        }
    }
    Ok(())
}

/// Timeout for a reader to see the last records after all writers have closed the file.
const SOON: Duration = Duration::from_secs(10);

/// The pause between a reader's polls, which leaves CPU time to the writers.
const PACE: Duration = Duration::from_millis(1);

/// Appends with two writers on each mount in `from`, while every mount tails the log.
fn append_and_follow(cluster: &Cluster, from: &[usize]) {
    let paths: Vec<PathBuf> = cluster
        .mounts
        .iter()
        .map(|m| m.path().join("log"))
        .collect();
    File::create(&paths[0]).expect("made");
    let records: u32 = if long() { 4000 } else { 25 };
    let writers: Vec<usize> = from.iter().chain(from).copied().collect();
    let left = AtomicUsize::new(writers.len());
    thread::scope(|scope| {
        let (paths, left) = (&paths, &left);
        let writing = writers.iter().zip(1..).map(|(mount, writer)| {
            scope.spawn(move || {
                let done = append(&paths[*mount], writer, records, writer % 2 == 0);
                left.fetch_sub(1, Ordering::SeqCst);
                (writer, done)
            })
        });
        let writing: Vec<_> = writing.collect();
        let tails = paths.iter().enumerate().map(|(mount, path)| {
            let writers = match from.contains(&mount) {
                false => Writers::Elsewhere,
                true if from.len() == 1 => Writers::Here,
                true => Writers::Both,
            };
            scope.spawn(move || {
                let file = File::open(path).expect("opens");
                let mut tail = Tail::default();
                let mut looks = 0;
                while left.load(Ordering::SeqCst) > 0 {
                    looks += 1;
                    tail.follow(&file, writers).map_err(|why| (looks, why))?;
                    wait::last(PACE);
                }
                Ok::<usize, (usize, String)>(looks)
            })
        });
        let tails: Vec<_> = tails.collect();
        for writer in writing {
            let (writer, done) = writer.join().expect("ends");
            done.unwrap_or_else(|error| panic!("writer {writer}: {error}"));
        }
        for (at, tail) in (1..).zip(tails) {
            match tail.join().expect("ends") {
                Ok(looks) => println!("the tail on mount {at} looked {looks} times"),
                Err((look, why)) => panic!("the tail on mount {at}, look {look}: {why}"),
            }
        }
    });
    for path in &paths {
        let wanted = writers.len() * usize::try_from(records).expect("fits");
        let mut tail = Tail::default();
        wait::until(SOON, "the whole log", || {
            let file = File::open(path).expect("opens");
            let through = path.display();
            tail = Tail::default();
            tail.follow(&file, Writers::Elsewhere)
                .unwrap_or_else(|why| panic!("{through}, when all is written: {why}"));
            tail.found.len() >= wanted
        });
        let often: Vec<_> = tail.found.iter().filter(|(_, times)| **times > 1).collect();
        assert!(often.is_empty(), "more than once: {often:x?}");
        assert!(tail.rest.is_empty(), "half a record at the end");
        assert_eq!(tail.found.len(), wanted, "{}", path.display());
    }
}

fn three_mounts() -> Cluster {
    Cluster::with_mounts(3)
}

#[test]
fn a_log_that_one_mount_appends_to_is_followed_on_all() {
    let cluster = three_mounts();
    append_and_follow(&cluster, &[0]);
    cluster.end();
}

#[test]
fn a_log_that_every_mount_appends_to_has_each_record_once() {
    let cluster = three_mounts();
    append_and_follow(&cluster, &[0, 1, 2]);
    cluster.end();
}

/// After `: > log`, concurrent appends on the same mount land at the new end of the file.
#[test]
fn appends_after_a_truncate_start_at_the_new_end() {
    let cluster = Cluster::of(Shape::default());
    let path = cluster.path().join("log");
    let mut options = OpenOptions::new();
    let opened = options.create(true).append(true).open(&path);
    let mut log = opened.expect("is made");
    let over = AtomicBool::new(false);
    thread::scope(|scope| {
        let over = &over;
        let writer = scope.spawn(move || {
            while !over.load(Ordering::SeqCst) {
                log.write_all(b"a line of a log\n").expect("appends");
            }
        });
        let emptied = (0..60).try_for_each(|round| {
            wait::last(Duration::from_millis(20));
            File::create(&path)?;
            let found = fs::read(&path)?;
            match found.iter().position(|byte| *byte == 0) {
                None => Ok(()),
                Some(at) => Err(io::Error::other(format!("round {round}: a zero at {at}"))),
            }
        });
        // Stops the writer before any failure is reported, or it would run forever.
        over.store(true, Ordering::SeqCst);
        writer.join().expect("does not panic");
        emptied.expect("nothing but lines");
    });
    cluster.end();
}

/// The truncating and the appending open race on an uncached file that another mount wrote.
#[test]
fn an_append_racing_a_truncating_open_leaves_no_hole() {
    let cluster = Cluster::with_mounts(2);
    let both = [cluster.mounts[0].path(), cluster.mounts[1].path()];
    for round in 0..if long() { 1000 } else { 50 } {
        let name = format!("log {round}");
        let [elsewhere, here] = both.map(|mount| mount.join(&name));
        fs::write(&elsewhere, [b'x'; 100]).expect("written");
        thread::scope(|scope| {
            let emptied = scope.spawn(|| File::create(&here));
            // Varies which open comes first.
            wait::last(Duration::from_micros(round % 10 * 100));
            let log = OpenOptions::new().append(true).open(&here);
            log.and_then(|mut log| log.write_all(b"line\n"))
                .expect("appends");
            emptied.join().expect("does not panic").expect("emptied");
        });
        let found = fs::read(&elsewhere).expect("readable");
        assert!(matches!(&found[..], b"" | b"line\n"), "{round}: {found:?}");
    }
    cluster.end();
}

/// Sets O_APPEND with fcntl(2), as fdopen(3) does for mode "a".
#[test]
fn o_append_can_be_set_and_cleared_on_an_open_file() {
    let cluster = Cluster::with_mounts(2);
    let paths: Vec<PathBuf> = (cluster.mounts.iter())
        .map(|mount| mount.path().join("log"))
        .collect();
    File::create(&paths[0]).expect("made");
    let open = |path| OpenOptions::new().write(true).open(path).expect("opens");
    let mut logs: Vec<File> = paths.iter().map(open).collect();
    for log in &logs {
        fcntl(log, FcntlArg::F_SETFL(OFlag::O_APPEND)).expect("set");
    }
    let mut wanted = Vec::new();
    for round in 0..100 {
        let line = format!("line {round}\n");
        logs[round % 2].write_all(line.as_bytes()).expect("appends");
        wanted.extend_from_slice(line.as_bytes());
        let found = fs::read(&paths[round / 2 % 2]).expect("readable");
        assert_eq!(found, wanted, "round {round}");
    }
    let opened = OpenOptions::new().append(true).open(&paths[0]);
    logs.push(opened.expect("opens"));
    for log in &logs {
        fcntl(log, FcntlArg::F_SETFL(OFlag::empty())).expect("set");
        log.write_all_at(b"LINE", 0).expect("written");
        log.write_all_at(b"line", 7).expect("written");
    }
    wanted[..11].copy_from_slice(b"LINE 0\nline");
    for path in &paths {
        assert_eq!(fs::read(path).expect("readable"), wanted);
    }
    cluster.end();
}

#[test]
fn the_checker_detects_a_corrupt_log() {
    let log = [record(1, 50), record(2, 5000), record(3, 12)].concat();
    let read = |bytes: &[u8]| {
        let mut tail = Tail {
            rest: bytes.to_vec(),
            ..Tail::default()
        };
        tail.parse().map(|()| tail.found.len())
    };
    assert_eq!(read(&log), Ok(3));
    assert_eq!(read(&log[..log.len() - 20]), Ok(1), "the last is under way");
    let mut zeros = log.clone();
    zeros[4000..4096].fill(0);
    let why = read(&zeros).expect_err("zeros");
    assert!(why.contains("96 zeros"), "{why}");
    read(&[&log[..60], &log[61..]].concat()).expect_err("a byte is missing");
    read(&[&log[..50], &log[60..]].concat()).expect_err("a head is missing");
}
