//! Keeps the library usable in a forked child, and unusable after a panic.
//!
//! A child has only the thread that forked, so no other thread may hold a process-wide lock of the library
//! at that moment. Each thread therefore holds [`GATE`] while it works, and a fork waits until all sleep.
//! No holder may wait for the interpreter's lock, which the forking thread has.

use std::{
    cell::RefCell,
    io::{Error, Result},
    panic, process,
    sync::{
        Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard,
        atomic::{AtomicU64, Ordering},
    },
};

static GATE: RwLock<()> = RwLock::new(());

/// Counts the forks that have led to this process, and the panics. Each ends all connections.
static GENERATION: AtomicU64 = AtomicU64::new(0);

thread_local! {
    static WORKING: RefCell<Option<RwLockReadGuard<'static, ()>>> = const { RefCell::new(None) };
    static FORKING: RefCell<Option<RwLockWriteGuard<'static, ()>>> = const { RefCell::new(None) };
}

/// Notes whether this thread works in the library.
pub fn note_awake(is_awake: bool) {
    // A thread that ends has released the gate already.
    let _ = WORKING.try_with(|held| match (is_awake, &mut *held.borrow_mut()) {
        (true, Some(_)) => {}
        (true, held) => *held = Some(GATE.read().unwrap_or_else(PoisonError::into_inner)),
        (false, held) => *held = None,
    });
}

/// Runs code of the library on this thread.
pub fn inside<T>(work: impl FnOnce() -> T) -> T {
    struct Restore(bool);
    impl Drop for Restore {
        fn drop(&mut self) {
            note_awake(self.0);
        }
    }
    let _restore = Restore(WORKING.try_with(|held| held.borrow().is_some()) == Ok(true));
    note_awake(true);
    work()
}

extern "C" fn before_fork() {
    FORKING.set(Some(GATE.write().unwrap_or_else(PoisonError::into_inner)));
}

extern "C" fn in_parent() {
    FORKING.set(None);
}

extern "C" fn in_child() {
    GENERATION.fetch_add(1, Ordering::Relaxed);
    FORKING.set(None);
}

/// Registers the handlers of forks and panics. The latter concerns only this module's copy of std.
#[expect(unsafe_code, reason = "std has no handlers of forks")]
pub fn prepare() -> Result<()> {
    let print = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        GENERATION.fetch_add(1, Ordering::Relaxed);
        print(info);
    }));
    // SAFETY: The handlers live as long as the process, because Python never unloads a module.
    match unsafe { libc::pthread_atfork(Some(before_fork), Some(in_parent), Some(in_child)) } {
        0 => Ok(()),
        errno => Err(Error::from_raw_os_error(errno)),
    }
}

/// A value that only this process may use, and only until a panic. It is leaked otherwise.
pub struct Local<T> {
    value: Option<Arc<T>>,
    generation: u64,
    pid: u32,
}

impl<T> Local<T> {
    pub fn new(value: T) -> Local<T> {
        Local {
            value: Some(Arc::new(value)),
            generation: GENERATION.load(Ordering::Relaxed),
            pid: process::id(),
        }
    }

    pub fn is_usable(&self) -> bool {
        self.generation == GENERATION.load(Ordering::Relaxed)
    }

    pub fn is_inherited(&self) -> bool {
        !self.is_usable() && self.pid != process::id()
    }

    pub fn get(&self) -> Result<&Arc<T>> {
        self.value
            .as_ref()
            .filter(|_| self.is_usable())
            .ok_or_else(|| {
                Error::other(match self.is_inherited() {
                    true => "the file belongs to the parent process; open it again",
                    false => "a defect of dfs has ended this connection; open the file again",
                })
            })
    }
}

impl<T> Clone for Local<T> {
    fn clone(&self) -> Local<T> {
        Local {
            value: self.value.clone(),
            ..*self
        }
    }
}

impl<T> Drop for Local<T> {
    fn drop(&mut self) {
        let value = self.value.take();
        match self.is_usable() {
            true => inside(|| drop(value)),
            false => std::mem::forget(value),
        }
    }
}
