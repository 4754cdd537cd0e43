//! Decides which pod of a node serves (K4).
//!
//! The serving pod locks the file `lock`. A newcomer locks `wish` to ask for its turn.

use super::Settings;
use crate::error::Error;
use std::{
    fs::{File, TryLockError},
    io::{Read, Seek},
    os::unix::fs::FileExt,
};

pub(super) struct Turn {
    lock: File,
    wish: File,
}

fn try_lock(file: &File) -> Result<bool, Error> {
    match file.try_lock() {
        Ok(()) => Ok(true),
        Err(TryLockError::WouldBlock) => Ok(false),
        Err(TryLockError::Error(why)) => Err(why.into()),
    }
}

impl Turn {
    pub(super) fn open(settings: &Settings) -> Result<Turn, Error> {
        let mut options = File::options();
        options.read(true).write(true).create(true).truncate(false);
        let open = |name| options.open(settings.own(name));
        Ok(Turn {
            lock: open("lock")?,
            wish: open("wish")?,
        })
    }

    /// Takes the turn if it is free, and ends this pod's wish.
    pub(super) fn try_take(&self, filesystem: &str) -> Result<bool, Error> {
        if !try_lock(&self.lock)? {
            return Ok(false);
        }
        self.lock.write_all_at(filesystem.as_bytes(), 0)?;
        Ok(self.wish.unlock().map(|()| true)?)
    }

    /// The file system of the serving pod. There is none between two turns.
    pub(super) fn holder(&self) -> Result<Option<String>, Error> {
        let (mut lock, mut filesystem) = (&self.lock, String::new());
        lock.rewind()?;
        lock.read_to_string(&mut filesystem)?;
        Ok(Some(filesystem).filter(|named| !named.is_empty()))
    }

    /// Asks for the turn. Returns false while another pod does.
    pub(super) fn try_wish(&self) -> Result<bool, Error> {
        try_lock(&self.wish)
    }

    /// Whether another pod asks for the turn.
    pub(super) fn is_wished(&self) -> Result<bool, Error> {
        let is_free = try_lock(&self.wish)?;
        Ok(self.wish.unlock().map(|()| !is_free)?)
    }

    pub(super) fn release(&self) -> Result<(), Error> {
        self.lock.set_len(0)?;
        Ok(self.lock.unlock()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_turn_passes_to_a_newcomer_and_returns_at_its_end() {
        let folder = tempfile::tempdir().unwrap();
        let pod = || {
            let mut options = File::options();
            options.read(true).write(true).create(true).truncate(false);
            let open = |name| options.open(folder.path().join(name)).unwrap();
            Turn {
                lock: open("lock"),
                wish: open("wish"),
            }
        };
        let (old, new) = (pod(), pod());
        assert!(old.try_take("one").unwrap() && !old.is_wished().unwrap());
        assert!(!new.try_take("one").unwrap() && new.try_wish().unwrap());
        assert_eq!(new.holder().unwrap().as_deref(), Some("one"));
        assert!(old.is_wished().unwrap());
        old.release().unwrap();
        assert!(new.try_take("one").unwrap());
        assert!(!old.is_wished().unwrap() && !old.try_take("one").unwrap());
        drop(new);
        assert!(old.try_take("one").unwrap());
    }
}
