//! A seeded workload of creates, renames and unlinks in two directories.
//!
//! After a power cut, the namespace must match some prefix of the workload.

use rand::{RngExt, SeedableRng, rngs::StdRng};
use std::{
    collections::BTreeSet,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering},
};

const FOLDERS: [&str; 2] = ["names-0", "names-1"];

/// A directory index and a file number.
type Place = (usize, u64);

enum Operation {
    Make(Place),
    Move(Place, Place),
    Remove(Place),
}

/// The expected namespace after `done` operations, and the generator of the next one.
struct Model {
    random: StdRng,
    there: BTreeSet<Place>,
    done: u64,
}

impl Model {
    fn first(seed: u64) -> Model {
        Model {
            random: StdRng::seed_from_u64(seed),
            there: BTreeSet::new(),
            done: 0,
        }
    }

    /// Generates the next operation and applies it to the model.
    fn next(&mut self) -> Operation {
        let number = self.done;
        self.done += 1;
        let new = (self.random.random_range(0..2), number);
        let old = (self.there.iter()).nth(self.random.random_range(0..20));
        let (operation, old) = match (self.random.random_range(0..10), old.copied()) {
            (0..2, Some(old)) => (Operation::Remove(old), Some(old)),
            (2..5, Some(old)) => (Operation::Move(old, new), Some(old)),
            _ => (Operation::Make(new), None),
        };
        if let Some(old) = old {
            self.there.remove(&old);
        }
        if !matches!(operation, Operation::Remove(_)) {
            self.there.insert(new);
        }
        operation
    }
}

fn path(root: &Path, (folder, number): Place) -> PathBuf {
    root.join(FOLDERS[folder]).join(number.to_string())
}

/// Creates the directories durably.
pub(super) fn begin(root: &Path) {
    for folder in FOLDERS {
        fs::create_dir(root.join(folder)).expect("made");
    }
    let top = File::open(root).expect("opens");
    top.sync_all().expect("is synced");
}

/// Runs operations without syncing until one fails or `stop` is set. Returns the number
/// acknowledged.
pub(super) fn work(root: &Path, seed: u64, stop: &AtomicBool) -> u64 {
    let mut moment = Model::first(seed);
    let perform = |operation| -> io::Result<()> {
        match operation {
            Operation::Make(new) => File::create_new(path(root, new)).map(drop),
            Operation::Move(old, new) => fs::rename(path(root, old), path(root, new)),
            Operation::Remove(old) => fs::remove_file(path(root, old)),
        }
    };
    while !stop.load(Ordering::SeqCst) {
        if perform(moment.next()).is_err() {
            return moment.done - 1;
        }
    }
    moment.done
}

/// Returns the length of the workload prefix that matches the namespace. Panics if none does.
///
/// The last acknowledged operation may have waited through the power cut. It then ran in the mount's
/// next session, on top of the prefix.
pub(super) fn moment(root: &Path, seed: u64, answered: u64) -> u64 {
    let mut found = BTreeSet::new();
    for (folder, name) in FOLDERS.iter().enumerate() {
        for entry in fs::read_dir(root.join(name)).expect("is listed") {
            let name = entry.expect("is listed").file_name();
            let number = name.to_str().and_then(|name| name.parse().ok());
            found.insert((folder, number.expect("ours")));
        }
    }
    let mut whole = Model::first(seed);
    let late = match (0..answered).map(|_| whole.next()).reduce(|_, later| later) {
        Some(Operation::Make(place) | Operation::Remove(place)) => vec![place],
        Some(Operation::Move(old, new)) => vec![old, new],
        None => Vec::new(),
    };
    let differences = |moment: &Model| -> Vec<Place> {
        let all = moment.there.symmetric_difference(&found);
        all.filter(|place| !late.contains(place)).copied().collect()
    };
    let mut moment = Model::first(seed);
    // One more operation may have been applied but not acknowledged.
    while !differences(&moment).is_empty() && moment.done <= answered {
        moment.next();
    }
    assert_eq!(
        differences(&moment),
        [],
        "no prefix of {answered} operations matches"
    );
    moment.done
}
