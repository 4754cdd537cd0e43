//! [`Connection`]: the calls that take a path.

use crate::{
    calls::{Effect, exception, guarded, run},
    file::Handle,
    fork::{Local, note_awake},
};
use dfs_client::{FileSystem, Metadata, Mode, Options};
use pyo3::{exceptions::PyValueError, prelude::*, types::PyBytes};
use std::{
    ffi::OsString,
    io::Result,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
    time::{Duration, UNIX_EPOCH},
};

/// The most ranges that one call fetches at once.
const RANGES_AT_ONCE: usize = 16;

/// The time for the end of a session. All closed files are durable by then.
const FAREWELL: Duration = Duration::from_secs(2);

/// The kind, size, time of modification, mode, owner, group and inode.
type Stat = (&'static str, u64, f64, u32, u32, u32, u64);

/// A path, with the bounds of a slice in Python.
type Range = (PathBuf, Option<i64>, Option<i64>);

fn stat_of(found: &Metadata) -> Stat {
    let kinds = [
        ("file", found.is_file()),
        ("directory", found.is_dir()),
        ("link", found.is_symlink()),
    ];
    let kind = kinds
        .iter()
        .find(|kind| kind.1)
        .map_or("other", |kind| kind.0);
    let size = if found.is_dir() { 0 } else { found.len() };
    let modified = match found.modified().duration_since(UNIX_EPOCH) {
        Ok(after) => after.as_secs_f64(),
        Err(before) => -before.duration().as_secs_f64(),
    };
    (
        kind,
        size,
        modified,
        found.mode(),
        found.uid(),
        found.gid(),
        found.ino(),
    )
}

/// A session of this process.
#[pyclass(frozen, module = "dfs._native")]
pub struct Connection(Local<FileSystem>);

impl Connection {
    fn at<T: Send + 'static>(
        &self,
        py: Python<'_>,
        path: PathBuf,
        effect: Effect,
        call: impl FnOnce(&FileSystem, &Path) -> Result<T> + Send + 'static,
    ) -> PyResult<T> {
        let (dfs, named) = (self.0.get()?.clone(), path.clone());
        run(py, (Some(&named), effect), move || call(&dfs, &path))
    }
}

#[pymethods]
impl Connection {
    #[new]
    fn new(
        py: Python<'_>,
        master: Option<String>,
        identity: Option<PathBuf>,
        timeout: Option<f64>,
    ) -> PyResult<Self> {
        let mut options = Options::default();
        (options.master, options.identity, options.on_wake) = (master, identity, note_awake);
        if let Some(seconds) = timeout {
            if seconds.is_nan() || seconds <= 0.0 {
                return Err(PyValueError::new_err(
                    "timeout must be a positive number of seconds",
                ));
            }
            options.timeout = Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX);
        }
        run(py, (None, Effect::None), move || {
            FileSystem::connect_with(&options)
        })
        .map(|dfs| Connection(Local::new(dfs)))
    }

    fn is_usable(&self) -> bool {
        self.0.is_usable()
    }

    fn shutdown(&self, py: Python<'_>) -> PyResult<()> {
        let dfs = self.0.get()?;
        Ok(py.detach(|| guarded(|| dfs.shutdown(FAREWELL)))?)
    }

    fn open(&self, py: Python<'_>, path: PathBuf, mode: &str) -> PyResult<Handle> {
        let mode = match mode {
            "rb" => Mode::Read,
            "r+b" | "rb+" => Mode::Update,
            "ab" => Mode::Append,
            "wb" | "w+b" | "wb+" => Mode::Replace,
            "xb" | "x+b" | "xb+" => Mode::New,
            _ => {
                return Err(PyValueError::new_err(format!(
                    "dfs has no mode {mode:?}; use r, r+, w, w+, x or a"
                )));
            }
        };
        let effect = if mode == Mode::Append {
            Effect::Change
        } else {
            Effect::None
        };
        let file = self.at(py, path.clone(), effect, move |dfs, path| {
            dfs.open_with(path, mode)
        })?;
        Ok(Handle::new(file, path))
    }

    fn reopen(&self, py: Python<'_>, path: PathBuf, ino: u64) -> PyResult<Handle> {
        let file = self.at(py, path.clone(), Effect::None, move |dfs, _| {
            dfs.reopen(ino)
        })?;
        Ok(Handle::new(file, path))
    }

    fn stat(&self, py: Python<'_>, path: PathBuf, follow: bool) -> PyResult<Stat> {
        let found = self.at(py, path, Effect::None, move |dfs, path| match follow {
            true => dfs.metadata(path),
            false => dfs.symlink_metadata(path),
        })?;
        Ok(stat_of(&found))
    }

    fn read_dir(&self, py: Python<'_>, path: PathBuf) -> PyResult<Vec<(OsString, Stat)>> {
        let entries = self
            .at(py, path, Effect::None, |dfs, path| dfs.read_dir(path))?
            .into_iter();
        Ok(entries
            .map(|entry| (entry.name, stat_of(&entry.metadata)))
            .collect())
    }

    fn create_dir(&self, py: Python<'_>, path: PathBuf) -> PyResult<()> {
        self.at(py, path, Effect::Change, |dfs, path| dfs.create_dir(path))
    }

    fn create_dir_all(&self, py: Python<'_>, path: PathBuf) -> PyResult<()> {
        self.at(py, path, Effect::Change, |dfs, path| {
            dfs.create_dir_all(path)
        })
    }

    fn rename(&self, py: Python<'_>, path: PathBuf, to: PathBuf) -> PyResult<()> {
        self.at(py, path, Effect::Change, |dfs, path| dfs.rename(path, to))
    }

    fn remove_file(&self, py: Python<'_>, path: PathBuf) -> PyResult<()> {
        self.at(py, path, Effect::Change, |dfs, path| dfs.remove_file(path))
    }

    fn remove_dir(&self, py: Python<'_>, path: PathBuf) -> PyResult<()> {
        self.at(py, path, Effect::Change, |dfs, path| dfs.remove_dir(path))
    }

    /// Returns the bytes or the exception of each range.
    fn read_ranges(&self, py: Python<'_>, ranges: Vec<Range>) -> PyResult<Vec<Py<PyAny>>> {
        let (dfs, ranges) = (self.0.get()?.clone(), Arc::new(ranges));
        let (shared, next) = (ranges.clone(), Arc::new(AtomicUsize::new(0)));
        let taken = next.clone();
        let results = run(py, (None, Effect::None), move || {
            Ok(read_all(&dfs, &shared, &taken))
        });
        // After Ctrl-C, the threads begin no further range.
        next.store(ranges.len(), Ordering::Relaxed);
        let converted = results?.into_iter().map(|(at, result)| match result {
            Ok(bytes) => PyBytes::new(py, &bytes).into_any().unbind(),
            Err(error) => exception(&error, Some(&ranges[at].0))
                .into_value(py)
                .into_any(),
        });
        Ok(converted.collect())
    }
}

/// Reads the ranges from number `next` on, and returns the results with their numbers, in order.
fn read_all(
    dfs: &FileSystem,
    ranges: &[Range],
    next: &AtomicUsize,
) -> Vec<(usize, Result<Vec<u8>>)> {
    let work = || {
        let take = || {
            let at = next.fetch_add(1, Ordering::Relaxed);
            ranges
                .get(at)
                .map(|range| (at, guarded(|| read_range(dfs, range))))
        };
        Vec::from_iter(std::iter::from_fn(take))
    };
    // This thread will wait for the others, which must pass the gate.
    note_awake(false);
    let mut results = thread::scope(|scope| {
        let start = |_| thread::Builder::new().spawn_scoped(scope, work).ok();
        let others = Vec::from_iter((1..ranges.len().min(RANGES_AT_ONCE)).map_while(start));
        let mut all = work();
        all.extend(
            others
                .into_iter()
                .flat_map(|other| other.join().expect("panics are caught")),
        );
        all
    });
    note_awake(true);
    results.sort_by_key(|(at, _)| *at);
    results
}

fn read_range(dfs: &FileSystem, (path, start, end): &Range) -> Result<Vec<u8>> {
    let file = dfs.open(path)?;
    let size = file.metadata()?.len();
    let [start, end] = [(start, 0), (end, size)].map(|(bound, default)| match *bound {
        None => default,
        Some(back @ ..0) => size.saturating_add_signed(back),
        Some(offset) => size.min(offset.unsigned_abs()),
    });
    let (len, mut bytes) = (
        usize::try_from(end.saturating_sub(start)).unwrap_or(usize::MAX),
        Vec::new(),
    );
    bytes.try_reserve_exact(len)?;
    while bytes.len() < len {
        match file.read_bytes_at(len - bytes.len(), start + bytes.len() as u64)? {
            part if part.is_empty() => break,
            part => bytes.extend_from_slice(&part),
        }
    }
    Ok(bytes)
}
