//! Stores the files that a program drops or leaves open.
//!
//! The garbage collector finalizes a file and its wrappers in any order, but frees the handle last. A dropped file is
//! therefore stored when its handle is freed. Once the interpreter ends, that waits for the exit status, which
//! decides about each draft. A program that has lost a file without an exception never ends with 0.

use crate::{calls::guarded, fork::Local, writer::Writer};
use pyo3::prelude::*;
use std::{
    cell::Cell,
    collections::BTreeMap,
    ffi::{c_int, c_void},
    io::{Error, ErrorKind, Result, Write, stderr},
    path::{Path, PathBuf},
    process, ptr,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU32, Ordering},
    },
    thread,
};

/// An open file that has changes.
pub struct Owed {
    pub writer: Local<Writer>,
    pub connection: usize,
    pub path: PathBuf,
    pub is_draft: bool,
    /// Whether the draft would take the place of any other file.
    pub replaces: bool,
    /// False while a daemon thread has the file, because the end of the program may stop it at any byte.
    pub is_due: bool,
    /// Whether a later file of this path is stored. Only `close` may then replace that one.
    pub is_superseded: bool,
}

impl Owed {
    /// Stores the file in place of the program, unless that would bring back an earlier attempt.
    pub fn store(&self) -> Result<()> {
        if self.is_superseded {
            report_discard(&self.path, "has stored a newer file there");
            return Ok(());
        }
        self.writer.get()?.store_unclosed()
    }
}

/// The files by the numbers of their handles. A user holds the interpreter's lock, so no fork finds this locked.
static OWED: Mutex<BTreeMap<u64, Owed>> = Mutex::new(BTreeMap::new());

/// The id of this process, once it has lost a file.
static LOSER: AtomicU32 = AtomicU32::new(0);

thread_local! {
    /// The last loss on this thread that no exception has named yet, with the id of its process.
    static UNRAISED: Cell<Option<(u32, String)>> = const { Cell::new(None) };
}

pub fn all() -> MutexGuard<'static, BTreeMap<u64, Owed>> {
    OWED.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Marks the drafts of the handles before `number` whose paths have just got a file.
pub fn supersede(connection: usize, number: u64, is_stored: impl Fn(&Path) -> bool) {
    for (_, owed) in all().range_mut(..number) {
        owed.is_superseded |=
            owed.replaces && owed.connection == connection && is_stored(&owed.path);
    }
}

fn report_discard(path: &Path, why: &str) {
    let path = path.display();
    let _ = writeln!(
        stderr(),
        "dfs has discarded {path}, because the program {why}"
    );
}

/// Reports a failure that no caller can receive.
pub fn report_loss(path: &Path, why: &dyn std::fmt::Display) {
    LOSER.store(process::id(), Ordering::Relaxed);
    let text = format!("dfs could not store {}: {why}", path.display());
    let _ = writeln!(stderr(), "{text}");
    // A thread that ends sends no further result.
    let _ = UNRAISED.try_with(|loss| loss.set(Some((process::id(), text))));
}

/// Raises, once, a loss that this thread has only printed.
#[pyfunction]
pub fn raise_loss() -> Result<()> {
    match UNRAISED.take() {
        Some((loser, text)) if loser == process::id() => Err(Error::other(text)),
        _ => Ok(()),
    }
}

/// Whether the exit handlers of Python have run.
#[expect(unsafe_code, reason = "pyo3 has no safe form")]
pub fn is_ending() -> bool {
    // SAFETY: The call only reads a flag, and is valid at any time.
    unsafe { pyo3::ffi::Py_IsInitialized() == 0 }
}

/// Whether a file of this process still needs its session.
#[pyfunction]
pub fn owes_files() -> bool {
    all().values().any(|owed| owed.writer.is_usable())
}

/// Does the work of the exit, for a process that will skip the C library's handlers.
#[pyfunction]
pub fn settle_files(has_failed: bool) {
    at_exit(has_failed.into(), ptr::null_mut());
}

#[expect(
    unsafe_code,
    reason = "std cannot change the status of an exit that has begun"
)]
extern "C" fn at_exit(status: c_int, _: *mut c_void) {
    let files = std::mem::take(&mut *all());
    let is_empty = files.is_empty();
    let settle = move || {
        // The connections whose cluster does not answer. Each further file would wait as long.
        let mut silent = Vec::new();
        for owed in files
            .into_values()
            .filter(|owed| !owed.writer.is_inherited())
        {
            if owed.is_draft && (status != 0 || !owed.is_due) {
                report_discard(&owed.path, "did not finish it");
            } else if silent.contains(&owed.connection) {
                report_loss(&owed.path, &"the cluster does not answer");
            } else if let Err(error) = guarded(|| owed.store()) {
                silent.extend((error.kind() == ErrorKind::TimedOut).then_some(owed.connection));
                report_loss(&owed.path, &error);
            }
        }
    };
    // The exit has destroyed this thread's local variables, which the library needs.
    let is_settled = is_empty
        || thread::Builder::new()
            .spawn(settle)
            .is_ok_and(|settling| settling.join().is_ok());
    if status == 0 && (!is_settled || LOSER.load(Ordering::Relaxed) == process::id()) {
        // SAFETY: Both calls are valid at any time. The null pointer means all streams.
        unsafe {
            libc::fflush(ptr::null_mut());
            libc::_exit(1);
        }
    }
}

/// Registers the handler of the exit.
#[expect(
    unsafe_code,
    reason = "only the C library passes the exit status to a handler"
)]
pub fn prepare() -> Result<()> {
    unsafe extern "C" {
        fn on_exit(handler: extern "C" fn(c_int, *mut c_void), argument: *mut c_void) -> c_int;
    }
    // SAFETY: The handler lives as long as the process, because Python never unloads a module.
    match unsafe { on_exit(at_exit, ptr::null_mut()) } {
        0 => Ok(()),
        _ => Err(Error::other("the handler of the exit cannot be registered")),
    }
}
