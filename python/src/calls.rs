//! Runs a call without the interpreter's lock, and turns its failure into an exception.
//!
//! The library's calls cannot be cancelled. The main thread therefore lets a deputy make them, and handles
//! signals meanwhile. After Ctrl-C, the deputy ends its call unobserved. Later calls wait for an
//! interrupted change, which would otherwise overwrite their results.

use crate::fork::{Local, inside};
use pyo3::{exceptions::PyOSError, prelude::*};
use std::{
    cell::Cell,
    io::{Error, ErrorKind, Result},
    panic::{AssertUnwindSafe, catch_unwind},
    path::Path,
    sync::{
        Arc,
        mpsc::{RecvTimeoutError, Sender, channel, sync_channel},
    },
    thread,
    time::Duration,
};

/// The interval between checks for a signal. It affects only the delay of Ctrl-C.
const SIGNAL_INTERVAL: Duration = Duration::from_millis(50);

type Job = Box<dyn FnOnce() + Send>;

/// Whether a call may change a file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    None,
    Change,
}

thread_local! {
    /// The main thread's deputy, and the effect of the interrupted calls that it may still make.
    static DEPUTY: Cell<Option<(Local<Sender<Job>>, Effect)>> = const { Cell::new(None) };
}

/// Runs `call`. An exception names `path`.
pub fn run<T: Send + 'static>(
    py: Python<'_>,
    (path, effect): (Option<&Path>, Effect),
    call: impl FnOnce() -> Result<T> + Send + 'static,
) -> PyResult<T> {
    let result = match is_main_thread() {
        true => through_deputy(py, effect, call)?,
        false => py.detach(|| guarded(call)),
    };
    result.map_err(|error| exception(&error, path))
}

/// Runs `call` on this thread, and turns a panic into an error.
pub fn guarded<T>(call: impl FnOnce() -> Result<T>) -> Result<T> {
    catch_unwind(AssertUnwindSafe(|| inside(call))).unwrap_or_else(|_| {
        Err(Error::other(
            "a defect of dfs has ended this call; please report the message above",
        ))
    })
}

#[expect(unsafe_code, reason = "std has no id of a thread in the kernel")]
fn is_main_thread() -> bool {
    // SAFETY: The call has no arguments, and cannot fail.
    unsafe { libc::syscall(libc::SYS_gettid) == libc::c_long::from(std::process::id()) }
}

fn through_deputy<T: Send + 'static>(
    py: Python<'_>,
    effect: Effect,
    call: impl FnOnce() -> Result<T> + Send + 'static,
) -> PyResult<Result<T>> {
    // A signal's handler may make calls too, and then finds no deputy.
    let (deputy, earlier) = match DEPUTY.take().filter(|(deputy, _)| deputy.is_usable()) {
        Some(found) => found,
        None => (start_deputy()?, Effect::None),
    };
    let ((answer, mut answered), waiter) = (sync_channel(1), Arc::new(()));
    let waits = Arc::downgrade(&waiter);
    let job = move || {
        if waits.strong_count() == 0 {
            inside(|| drop(call));
        } else if let Err(unobserved) = answer.send(guarded(call)) {
            inside(|| drop(unobserved));
        }
    };
    let has_ended = || Error::other("a thread of dfs has ended");
    deputy.get()?.send(Box::new(job)).map_err(|_| has_ended())?;
    loop {
        let answered = &mut answered;
        match py.detach(move || answered.recv_timeout(SIGNAL_INTERVAL)) {
            Ok(result) => {
                DEPUTY.set(Some((deputy, Effect::None)));
                return Ok(result);
            }
            Err(RecvTimeoutError::Disconnected) => return Ok(Err(has_ended())),
            Err(RecvTimeoutError::Timeout) => {}
        }
        if let Err(interruption) = py.check_signals() {
            if [effect, earlier].contains(&Effect::Change) {
                DEPUTY.set(Some((deputy, Effect::Change)));
            }
            return Err(interruption);
        }
        if deputy.is_inherited() {
            return Ok(Err(Error::other("the call belongs to the parent process")));
        }
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "the queue grows only by one job for each Ctrl-C"
)]
fn start_deputy() -> Result<Local<Sender<Job>>> {
    let (sender, jobs) = channel::<Job>();
    let work = move || jobs.into_iter().for_each(|job| job());
    thread::Builder::new()
        .name("dfs-calls".to_owned())
        .spawn(work)?;
    Ok(Local::new(sender))
}

/// The `OSError` for an error. Python chooses the subclass by the errno.
pub fn exception(error: &Error, path: Option<&Path>) -> PyErr {
    let errno = error.raw_os_error().unwrap_or(match error.kind() {
        ErrorKind::NotFound => libc::ENOENT,
        ErrorKind::AlreadyExists => libc::EEXIST,
        ErrorKind::PermissionDenied => libc::EACCES,
        ErrorKind::NotADirectory => libc::ENOTDIR,
        ErrorKind::IsADirectory => libc::EISDIR,
        ErrorKind::DirectoryNotEmpty => libc::ENOTEMPTY,
        ErrorKind::InvalidInput => libc::EINVAL,
        ErrorKind::InvalidFilename => libc::ENAMETOOLONG,
        ErrorKind::TooManyLinks => libc::EMLINK,
        ErrorKind::FileTooLarge => libc::EFBIG,
        ErrorKind::CrossesDevices => libc::EXDEV,
        ErrorKind::StorageFull => libc::ENOSPC,
        ErrorKind::QuotaExceeded => libc::EDQUOT,
        ErrorKind::ReadOnlyFilesystem => libc::EROFS,
        ErrorKind::StaleNetworkFileHandle => libc::ESTALE,
        ErrorKind::ExecutableFileBusy => libc::ETXTBSY,
        ErrorKind::TimedOut => libc::ETIMEDOUT,
        _ => libc::EIO,
    });
    let text = error
        .to_string()
        .replace(&format!(" (os error {errno})"), "");
    match path {
        Some(path) => PyOSError::new_err((errno, text, path.as_os_str().to_owned())),
        None => PyOSError::new_err((errno, text)),
    }
}
