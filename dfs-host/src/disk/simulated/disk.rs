//! The simulated disk's public interface: [`Disk`], [`DiskFile`] and fault injection for tests.

use super::{
    content::FileNumber,
    fault::{Call, Fault, Gate},
    state::{Crash, State},
};
use crate::disk::{Disk, DiskFile, DiskSpace};
use parking_lot::{Mutex, MutexGuard};
use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

/// A disk in memory.
pub struct SimulatedDisk {
    state: Arc<Mutex<State>>,
    syncs: Arc<Gate>,
}

impl SimulatedDisk {
    /// Creates an empty disk of `capacity` bytes. `seed` determines all random outcomes.
    pub fn new(seed: u64, capacity: u64) -> Arc<SimulatedDisk> {
        Arc::new(SimulatedDisk {
            state: Arc::new(Mutex::new(State::new(seed, capacity))),
            syncs: Arc::default(),
        })
    }

    /// Crashes the machine or the process. Open handles become invalid, pending faults are
    /// cancelled, and the disk works again.
    pub fn crash(&self, how: Crash) {
        self.state.lock().crash(how);
    }

    /// Returns an independent copy of the disk as a crash now would leave it. The original does not
    /// crash. The copy is cheap, because both share unchanged pages.
    pub fn crashed(&self, how: Crash) -> Arc<SimulatedDisk> {
        let mut state = self.state.lock();
        let mut copy = state.clone();
        copy.reseed(state.seed());
        drop(state);
        copy.crash(how);
        Arc::new(SimulatedDisk {
            state: Arc::new(Mutex::new(copy)),
            syncs: Arc::default(),
        })
    }

    /// Replaces the contents with those of `image`. Open handles become invalid.
    pub fn restore(&self, image: &SimulatedDisk) {
        let mut copy = image.state.lock().clone();
        let mut state = self.state.lock();
        (copy.life, copy.capacity, copy.changes) = (state.life, state.capacity, state.changes);
        copy.crash(Crash::Kill);
        *state = copy;
    }

    /// Injects `fault` into the `call`-th following call that it applies to (1 is the next).
    pub fn fail_after(&self, call: u64, fault: Fault) {
        self.state.lock().faults.add(call, fault);
    }

    /// Cancels all pending faults.
    pub fn clear_faults(&self) {
        self.state.lock().faults.clear();
    }

    /// Blocks file syncs from now on, or releases them all.
    pub fn hold_syncs(&self, held: bool) {
        self.syncs.close(held);
    }

    /// Inverts the bits of `mask` in the byte at `offset` of a file, on the disk and in memory.
    pub fn flip(&self, name: &str, offset: u64, mask: u8) -> io::Result<()> {
        let mut state = self.state.lock();
        let file = state.find(name)?;
        state.content_mut(file).flip(offset, mask);
        Ok(())
    }

    /// Changes the capacity and preserves the contents.
    pub fn set_capacity(&self, bytes: u64) {
        self.state.lock().capacity = bytes;
    }

    /// Returns the number of mutating and sync calls so far. [`Fault::PowerCut`] can precede each
    /// of them.
    pub fn changes(&self) -> u64 {
        self.state.lock().changes
    }

    fn handle(&self, state: &mut State, file: FileNumber) -> Arc<dyn DiskFile> {
        state.hold(file);
        Arc::new(SimulatedFile {
            state: Arc::clone(&self.state),
            syncs: Arc::clone(&self.syncs),
            life: state.life,
            file,
            sync_failed: AtomicBool::new(false),
        })
    }

    /// Begins an atomic call.
    fn begin(&self, call: Call) -> io::Result<MutexGuard<'_, State>> {
        let mut state = self.state.lock();
        match state.begin(call)? {
            Some(fault) => Err(fault.error()),
            None => Ok(state),
        }
    }
}

impl Disk for SimulatedDisk {
    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let mut state = self.begin(Call::Take)?;
        let (folder, name) = parted(name);
        let file = state.create(folder, name)?;
        Ok(self.handle(&mut state, file))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let mut state = self.begin(Call::Read)?;
        let file = state.find(name)?;
        Ok(self.handle(&mut state, file))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut state = self.begin(Call::Take)?;
        let ((folder, from), (target, to)) = (parted(from), parted(to));
        if folder != target {
            return Err(io::ErrorKind::CrossesDevices.into());
        }
        state.rename(folder, from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let mut state = self.begin(Call::Change)?;
        let (folder, name) = parted(name);
        state.remove(folder, name)
    }

    fn create_folder(&self, name: &str) -> io::Result<()> {
        self.begin(Call::Take)?.create_folder(name);
        Ok(())
    }

    fn list(&self, folder: &str) -> io::Result<Vec<String>> {
        Ok(self.begin(Call::Read)?.folder(folder)?.names())
    }

    fn sync_folder(&self, folder: &str) -> io::Result<()> {
        let mut state = self.state.lock();
        match state.begin(Call::Sync)? {
            None => state.sync_folder(folder),
            Some(fault) => {
                state.fail_sync_folder(folder)?;
                Err(fault.error())
            }
        }
    }

    fn space(&self) -> io::Result<DiskSpace> {
        Ok(self.begin(Call::Read)?.space())
    }
}

fn parted(name: &str) -> (&str, &str) {
    name.rsplit_once('/').unwrap_or(("", name))
}

impl State {
    fn find(&mut self, name: &str) -> io::Result<FileNumber> {
        let (folder, name) = parted(name);
        let found = self.folder(folder)?.get(name);
        found.ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

struct SimulatedFile {
    state: Arc<Mutex<State>>,
    syncs: Arc<Gate>,
    /// The disk's crash count when the file was opened.
    life: u64,
    file: FileNumber,
    sync_failed: AtomicBool,
}

impl SimulatedFile {
    fn begin(&self, call: Call) -> io::Result<(MutexGuard<'_, State>, Option<Fault>)> {
        let mut state = self.state.lock();
        if state.life != self.life {
            return Err(io::Error::other("this file was opened before the crash"));
        }
        let struck = state.begin(call)?;
        Ok((state, struck))
    }

    fn begin_whole(&self, call: Call) -> io::Result<MutexGuard<'_, State>> {
        match self.begin(call)? {
            (_, Some(fault)) => Err(fault.error()),
            (state, None) => Ok(state),
        }
    }
}

impl Drop for SimulatedFile {
    fn drop(&mut self) {
        let mut state = self.state.lock();
        if state.life == self.life {
            state.let_go(self.file);
        }
    }
}

impl DiskFile for SimulatedFile {
    fn read_at(&self, into: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut state = self.begin_whole(Call::Read)?;
        Ok(state.content_mut(self.file).read(into, offset))
    }

    fn read_cached_at(&self, into: &mut [u8], offset: u64) -> io::Result<usize> {
        let state = self.begin_whole(Call::Read)?;
        let read = state.content(self.file).read_cached(into, offset);
        read.ok_or_else(|| io::ErrorKind::WouldBlock.into())
    }

    fn write_at(&self, parts: &[&[u8]], offset: u64) -> io::Result<()> {
        let (mut state, struck) = self.begin(Call::Take)?;
        let mut bytes = parts.concat();
        let whole = bytes.len() as u64;
        if struck.is_some() {
            let done = state.part(whole);
            bytes.truncate(usize::try_from(done).expect("at most its length"));
        }
        let done = state.write(self.file, bytes, offset);
        match struck {
            Some(fault) => Err(fault.error()),
            None if done < whole => Err(Fault::Full.error()),
            None => Ok(()),
        }
    }

    fn sync(&self) -> io::Result<()> {
        self.syncs.pass();
        let (mut state, struck) = self.begin(Call::Sync)?;
        if let Some(fault) = struck {
            state.fail_sync(self.file);
            self.sync_failed.store(true, Ordering::Relaxed);
            return Err(fault.error());
        }
        if self.sync_failed.load(Ordering::Relaxed) {
            return Err(io::Error::other("an earlier sync of it failed"));
        }
        state.content_mut(self.file).sync();
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        let (state, _) = self.begin(Call::Read)?;
        Ok(state.content(self.file).len())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let mut state = self.begin_whole(Call::Change)?;
        state.change(self.file, |content| content.set_len(len));
        Ok(())
    }

    fn reserve(&self, offset: u64, len: u64) -> io::Result<()> {
        let mut state = self.begin_whole(Call::Take)?;
        let free = state.space().free;
        let (fits, _) = state.content(self.file).fitting(offset, len, free);
        if fits < len {
            return Err(Fault::Full.error());
        }
        state.change(self.file, |content| content.reserve(offset..offset + len));
        Ok(())
    }

    fn punch(&self, offset: u64, len: u64) -> io::Result<()> {
        let mut state = self.begin_whole(Call::Change)?;
        state.change(self.file, |content| content.punch(offset..offset + len));
        Ok(())
    }

    fn forget_cached(&self, offset: u64, len: u64) {
        let mut state = self.state.lock();
        if state.life == self.life {
            let range = offset..offset.saturating_add(len);
            state.change(self.file, |content| content.forget_cached(range));
        }
    }
}
