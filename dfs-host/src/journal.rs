//! The journal: records in shared memory, from which a process continues its predecessor's work.
//!
//! A record exists until its [`Recorded`] is dropped. One store publishes it and one removes it, so a
//! kill leaves no part of a record. Each process is a *generation*. A successor reads the records of
//! the valid generation, writes its own, and then makes those valid with one store.

use crate::disk::SharedWords;
use nix::sys::{
    memfd::{MFdFlags, memfd_create},
    resource::{Resource, getrlimit},
};
use parking_lot::Mutex;
use serde::{Serialize, de::DeserializeOwned};
use std::{
    fs::File,
    io,
    sync::{
        Arc,
        atomic::{
            AtomicU64,
            Ordering::{Acquire, Relaxed, Release},
        },
    },
};

/// The first word. A later format needs another value, and its release must also read this one.
const MAGIC: u64 = u64::from_le_bytes(*b"dfs-jnl1");

/// The size of the sparse file. Only used slots take memory.
const FILE_BYTES: u64 = 512 << 20;

/// A slot has a tag, the number of the record's next slot, and the payload.
const SLOT_WORDS: usize = 16;
const PAYLOAD_BYTES: usize = (SLOT_WORDS - 2) * 8;

/// The other words of slot 0: the last generation, the valid one or 0, the slots that were ever
/// used, and [`Journal::cursor`].
const LAST: usize = 1;
const VALID: usize = 2;
const USED: usize = 3;
const CURSOR: usize = 8;

/// The lower bits of a number are counted within one generation.
const NUMBER_BITS: u32 = 40;

/// A kind of record. Its encoding is a format: add variants at the end, and change none.
pub trait Topic: Serialize + DeserializeOwned {
    /// Distinguishes this kind from the others in a journal.
    const LETTER: u8;
}

/// A process's access to a journal. The default one records nothing. Clones share all state.
#[derive(Debug, Clone, Default)]
pub struct Journal(Option<Arc<Mapped>>);

#[derive(Debug)]
struct Mapped {
    file: File,
    words: SharedWords,
    writer: Mutex<Writer>,
}

#[derive(Debug, Default)]
struct Writer {
    /// This process's generation; 0 while it must not write.
    generation: u64,
    free: Vec<usize>,
    encoded: Vec<u8>,
}

/// Removes its record when it is dropped.
#[derive(Debug, Default)]
#[must_use]
pub struct Recorded(Option<(Arc<Mapped>, usize)>);

impl Recorded {
    /// The memory that the shortest record takes.
    pub const BYTES_MIN: usize = SLOT_WORDS * 8;
}

impl Drop for Recorded {
    fn drop(&mut self) {
        let Some((mapped, first)) = &self.0 else {
            return;
        };
        let mut writer = mapped.writer.lock();
        if writer.generation > 0 {
            mapped.slot(*first)[0].store(0, Release);
            writer.free.extend(mapped.chain(*first));
        }
    }
}

impl Mapped {
    fn slot(&self, number: usize) -> &[AtomicU64] {
        &self.words.get()[number * SLOT_WORDS..][..SLOT_WORDS]
    }

    fn header(&self, word: usize) -> &AtomicU64 {
        &self.words.get()[word]
    }

    fn used(&self) -> usize {
        let used = usize::try_from(self.header(USED).load(Acquire)).unwrap_or(0);
        used.min(self.words.get().len() / SLOT_WORDS)
    }

    /// The slots of the record that begins in `first`.
    fn chain(&self, first: usize) -> impl Iterator<Item = usize> {
        let used = self.used();
        let next = move |slot: &usize| {
            let next = usize::try_from(self.slot(*slot)[1].load(Relaxed)).ok();
            next.filter(|next| (1..used).contains(next))
        };
        std::iter::successors(Some(first), next).take(used)
    }

    /// Frees all slots except those of the valid generation.
    fn sweep(&self, writer: &mut Writer) {
        let valid = self.header(VALID).load(Acquire);
        let mut is_free = vec![true; self.used()];
        for first in 1..is_free.len() {
            let tag = &self.slot(first)[0];
            match valid > 0 && tag.load(Acquire) >> 32 == valid {
                true => self.chain(first).for_each(|slot| is_free[slot] = false),
                false => tag.store(0, Release),
            }
        }
        writer.free = (1..is_free.len()).filter(|slot| is_free[*slot]).collect();
    }

    fn grow(&self) -> Option<usize> {
        let next = Some(self.used()).filter(|next| *next < self.words.get().len() / SLOT_WORDS)?;
        self.header(USED).store(next as u64 + 1, Release);
        Some(next)
    }

    /// Stores a record, last slot first, and returns its first slot.
    fn store<T: Topic>(&self, writer: &mut Writer, record: &T) -> Option<usize> {
        let Writer {
            generation,
            free,
            encoded,
        } = writer;
        encoded.clear();
        postcard::to_io(record, &mut *encoded).ok()?;
        encoded.resize(encoded.len().max(1).next_multiple_of(8), 0);
        let mut first = 0;
        for part in encoded.chunks(PAYLOAD_BYTES).rev() {
            let next = std::mem::replace(&mut first, free.pop().or_else(|| self.grow())?);
            let slot = self.slot(first);
            slot[1].store(next as u64, Relaxed);
            for (word, bytes) in slot[2..].iter().zip(part.as_chunks().0) {
                word.store(u64::from_le_bytes(*bytes), Relaxed);
            }
        }
        self.slot(first)[0].store(*generation << 32 | u64::from(T::LETTER), Release);
        Some(first)
    }
}

impl Journal {
    /// Creates an empty journal, whose first generation is this process.
    pub fn create() -> io::Result<Journal> {
        // A size above the limit would raise SIGXFSZ.
        Journal::with_size(FILE_BYTES.min(getrlimit(Resource::RLIMIT_FSIZE)?.0))
    }

    fn with_size(bytes: u64) -> io::Result<Journal> {
        let mut file = File::from(memfd_create("dfs-journal", MFdFlags::MFD_CLOEXEC)?);
        file.set_len(bytes)?;
        io::Write::write_all(
            &mut file,
            [MAGIC, 0, 0, 1].map(u64::to_ne_bytes).as_flattened(),
        )?;
        let journal = Journal::open(file)?;
        journal.begin();
        journal.commit();
        Ok(journal)
    }

    /// Opens another process's journal for reading.
    pub fn open(file: File) -> io::Result<Journal> {
        let words = SharedWords::map(&file)?;
        if words.get().len() < SLOT_WORDS || words.get()[0].load(Acquire) != MAGIC {
            return Err(io::Error::other("the journal is from a later release"));
        }
        let writer = Mutex::default();
        Ok(Journal(Some(Arc::new(Mapped {
            file,
            words,
            writer,
        }))))
    }

    /// The file for [`Journal::open`], unless this journal records nothing.
    pub fn file(&self) -> Option<&File> {
        self.0.as_ref().map(|mapped| &mapped.file)
    }

    /// Begins a generation. All earlier writers must have ended or called [`Journal::freeze`].
    pub fn begin(&self) {
        let Some(mapped) = &self.0 else { return };
        let mut writer = mapped.writer.lock();
        writer.generation = mapped.header(LAST).fetch_add(1, Release) + 1;
        mapped.sweep(&mut writer);
    }

    /// Replaces the predecessor's records with this generation's.
    pub fn commit(&self) {
        let Some(mapped) = &self.0 else { return };
        let mut writer = mapped.writer.lock();
        mapped.header(VALID).store(writer.generation, Release);
        mapped.sweep(&mut writer);
    }

    /// Makes [`Journal::read`] fail until the next commit, before a step that must not be repeated.
    pub fn invalidate(&self) {
        self.0
            .iter()
            .for_each(|mapped| mapped.header(VALID).store(0, Release));
    }

    /// Whether a successor could read the journal.
    pub fn is_valid(&self) -> bool {
        self.0
            .as_ref()
            .is_some_and(|mapped| mapped.header(VALID).load(Acquire) > 0)
    }

    /// Leaves the records as they are, whatever this process writes or drops later.
    pub fn freeze(&self) {
        self.0
            .iter()
            .for_each(|mapped| mapped.writer.lock().generation = 0);
    }

    /// A number above all that earlier generations have counted up from theirs.
    pub fn first_number(&self) -> u64 {
        let generation = self
            .0
            .as_ref()
            .map_or(1, |mapped| mapped.header(LAST).load(Acquire));
        (generation.saturating_sub(1) << NUMBER_BITS) + 1
    }

    /// A word that all generations share, for a value that changes too often for a record.
    pub fn cursor(&self) -> Option<&AtomicU64> {
        self.0.as_ref().map(|mapped| mapped.header(CURSOR))
    }

    /// Whether records take a quarter of the journal. The rest is for those that cannot be left out.
    pub fn is_crowded(&self) -> bool {
        self.0.as_ref().is_some_and(|mapped| {
            let free = mapped.writer.lock().free.len();
            (mapped.used() - free) * SLOT_WORDS > mapped.words.get().len() / 4
        })
    }

    /// Adds a record. A full journal becomes invalid for good.
    pub fn write<T: Topic>(&self, record: &T) -> Recorded {
        let Some(mapped) = &self.0 else {
            return Recorded(None);
        };
        let mut writer = mapped.writer.lock();
        if writer.generation == 0 {
            return Recorded(None);
        }
        let first = mapped.store(&mut writer, record);
        if first.is_none() {
            writer.generation = 0;
            self.invalidate();
            tracing::error!(
                "the journal is full: this mount will survive no crash and no reload; mount it anew"
            );
        }
        Recorded(first.map(|first| (mapped.clone(), first)))
    }

    /// Returns the valid generation's records of one kind, in no order. While another process writes,
    /// the result may be incomplete or an error.
    pub fn read<T: Topic>(&self) -> io::Result<Vec<T>> {
        let mapped = self.0.as_ref().filter(|_| self.is_valid());
        let mapped = mapped.ok_or_else(|| io::Error::other("the journal is incomplete"))?;
        let _no_writes = mapped.writer.lock();
        let tag = mapped.header(VALID).load(Acquire) << 32 | u64::from(T::LETTER);
        let firsts = (1..mapped.used()).filter(|slot| mapped.slot(*slot)[0].load(Acquire) == tag);
        let decode = |first| {
            let words = mapped.chain(first).flat_map(|slot| &mapped.slot(slot)[2..]);
            let bytes: Vec<[u8; 8]> = words.map(|word| word.load(Relaxed).to_le_bytes()).collect();
            postcard::from_bytes(bytes.as_flattened())
                .map_err(|_| io::Error::other("the journal is from a later release"))
        };
        firsts.map(decode).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Topic for String {
        const LETTER: u8 = b't';
    }

    fn successor(of: &Journal) -> Journal {
        of.freeze();
        let next = Journal::open(of.file().unwrap().try_clone().unwrap()).unwrap();
        next.begin();
        next
    }

    #[test]
    fn a_successor_replaces_the_records_only_with_its_commit() {
        let (first, long) = (Journal::create().unwrap(), "0123456789".repeat(100));
        drop(first.write(&"dropped".to_owned()));
        let record = first.write(&long);
        let second = successor(&first);
        drop(record);
        let _uncommitted = second.write(&"second".to_owned());
        let third = successor(&second);
        let _own = third.write(&"third".to_owned());
        assert_eq!(third.read::<String>().unwrap(), [long]);
        third.commit();
        assert_eq!(third.read::<String>().unwrap(), ["third"]);
        assert_eq!(third.first_number(), (2 << 40) + 1);
    }

    #[test]
    fn slots_are_reused_and_a_full_journal_stays_invalid() {
        let (journal, half) = (Journal::with_size(4096).unwrap(), "x".repeat(2000));
        (0..100).for_each(|_| drop(journal.write(&half)));
        assert!(journal.is_valid() && !journal.is_crowded());
        let first = journal.write(&half);
        assert!(journal.is_crowded());
        drop((first, journal.write(&half)));
        journal.commit();
        assert!(journal.read::<String>().is_err());
    }
}
