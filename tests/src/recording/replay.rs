//! Replays a recorded history to build the disk states that a power cut could leave.

use super::history::Event;
use rand::{RngExt, rngs::StdRng};
use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
};

/// The unit that a disk writes atomically.
const SECTOR: usize = 512;

/// A cursor over a history.
#[derive(Debug)]
pub struct Replay {
    events: Vec<Event>,
    at: usize,
    /// Durable file contents.
    synced: BTreeMap<u64, Vec<u8>>,
    /// Unsynced content changes, in order.
    pending: BTreeMap<u64, Vec<Event>>,
    /// Durable names.
    names: Names,
    /// Unsynced name changes, in order.
    pending_names: Vec<Event>,
}

/// Files and folders by their names.
#[derive(Clone, Default, Debug)]
struct Names {
    files: BTreeMap<PathBuf, u64>,
    folders: Vec<PathBuf>,
}

impl Names {
    fn apply(&mut self, event: &Event) {
        match event {
            Event::Folder(path) => self.folders.push(path.clone()),
            Event::Create { file, path } => {
                self.files.insert(path.clone(), *file);
            }
            Event::Rename { from, to } => {
                if let Some(file) = self.files.remove(from) {
                    self.files.insert(to.clone(), file);
                }
            }
            Event::Remove(path) => {
                self.files.remove(path);
            }
            _ => {}
        }
    }
}

fn apply(content: &mut Vec<u8>, event: &Event) {
    match event {
        Event::Write { offset, bytes, .. } => write(content, *offset, bytes),
        Event::SetLen { len, .. } => content.resize(index(*len), 0),
        _ => {}
    }
}

fn write(content: &mut Vec<u8>, offset: u64, bytes: &[u8]) {
    let (from, to) = (index(offset), index(offset) + bytes.len());
    if content.len() < to {
        content.resize(to, 0);
    }
    content[from..to].copy_from_slice(bytes);
}

fn index(number: u64) -> usize {
    usize::try_from(number).expect("a file of a test fits into memory")
}

impl Replay {
    /// Creates a cursor before the first event.
    pub fn new(events: Vec<Event>) -> Replay {
        Replay {
            events,
            at: 0,
            synced: BTreeMap::new(),
            pending: BTreeMap::new(),
            names: Names::default(),
            pending_names: Vec::new(),
        }
    }

    /// Applies and returns the next event, or `None` at the end.
    pub fn step(&mut self) -> Option<&Event> {
        let event = self.events.get(self.at)?;
        self.at += 1;
        match event {
            Event::Write { file, .. } | Event::SetLen { file, .. } => {
                self.pending.entry(*file).or_default().push(event.clone());
            }
            Event::Sync { file } => {
                let content = self.synced.entry(*file).or_default();
                for event in self.pending.remove(file).unwrap_or_default() {
                    apply(content, &event);
                }
                self.sync_names();
            }
            Event::SyncFolder => self.sync_names(),
            _ => self.pending_names.push(event.clone()),
        }
        self.events.get(self.at - 1)
    }

    fn sync_names(&mut self) {
        for event in std::mem::take(&mut self.pending_names) {
            self.names.apply(&event);
        }
    }

    /// Fills an empty folder with a random state that a power cut at this point could leave.
    pub fn cut(&self, random: &mut StdRng, into: &Path) -> io::Result<()> {
        let mut names = self.names.clone();
        let kept = random.random_range(0..=self.pending_names.len());
        for event in &self.pending_names[..kept] {
            names.apply(event);
        }
        for folder in &names.folders {
            fs::create_dir_all(into.join(folder))?;
        }
        for (path, file) in &names.files {
            fs::write(into.join(path), self.content(*file, random))?;
        }
        Ok(())
    }

    /// Returns a file's synced content plus all, none, a prefix or random sectors of its unsynced
    /// writes.
    fn content(&self, file: u64, random: &mut StdRng) -> Vec<u8> {
        let mut content = self.synced.get(&file).cloned().unwrap_or_default();
        let pending = self
            .pending
            .get(&file)
            .map(Vec::as_slice)
            .unwrap_or_default();
        let share = random.random_range(0..4);
        let beginning = random.random_range(0..=pending.len());
        for (at, event) in pending.iter().enumerate() {
            match share {
                0 => {}
                1 => apply(&mut content, event),
                2 if at < beginning => apply(&mut content, event),
                2 => tear(&mut content, event, random, at == beginning),
                _ => {
                    let reached = random.random_bool(0.7);
                    tear(&mut content, event, random, reached);
                }
            }
        }
        content
    }
}

/// Applies random sectors of an event, or none if the event has not `reached` the disk.
fn tear(content: &mut Vec<u8>, event: &Event, random: &mut StdRng, reached: bool) {
    match event {
        _ if !reached => {}
        Event::Write { offset, bytes, .. } => {
            let mut from = 0;
            while from < bytes.len() {
                let in_sector = (index(*offset) + from) % SECTOR;
                let to = (from + SECTOR - in_sector).min(bytes.len());
                if random.random_bool(0.5) {
                    write(content, *offset + from as u64, &bytes[from..to]);
                }
                from = to;
            }
        }
        other => apply(content, other),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::space::Folder;
    use rand::SeedableRng;

    #[test]
    fn synced_data_survives_and_the_rest_tears_by_sector() {
        let write = |offset, byte| Event::Write {
            file: 1,
            offset,
            bytes: vec![byte; 2048],
        };
        let mut replay = Replay::new(vec![
            Event::Create {
                file: 1,
                path: "f".into(),
            },
            write(0, 1),
            Event::Sync { file: 1 },
            write(1024, 2),
        ]);
        while replay.step().is_some() {}
        let mut random = StdRng::seed_from_u64(3);
        let mut seen = std::collections::BTreeSet::new();
        for _ in 0..200 {
            let folder = Folder::new();
            replay
                .cut(&mut random, folder.path())
                .expect("the local file system works");
            let content = fs::read(folder.path().join("f")).expect("its name was synced with it");
            assert!(content[..1024].iter().all(|byte| *byte == 1));
            assert!(content[1024..2048].iter().all(|byte| [1, 2].contains(byte)));
            assert!(
                content
                    .chunks(SECTOR)
                    .all(|sector| sector.iter().all(|b| *b == sector[0]))
            );
            seen.insert(content);
        }
        assert!(seen.len() > 5, "{} different outcomes", seen.len());
    }
}
