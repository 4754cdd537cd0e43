//! The calls for many files. After Ctrl-C, they begin no further file.

use crate::{
    calls::{Effect, exception, run},
    connection::Connection,
    fork::Local,
    owed,
};
use dfs_client::{Bulk, BulkError, Content, File, FileSystem, Mode};
use pyo3::{prelude::*, types::PyBytes};
use std::{
    io::{Error, ErrorKind, Result},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

/// The bytes after which `read_files` returns.
const GROUP_BYTES: usize = 32 << 20;

/// A path, with the bounds of a slice in Python.
type Range = (PathBuf, Option<i64>, Option<i64>);

/// The bytes of a file, or the path of its source.
#[derive(FromPyObject)]
pub enum Source<'py> {
    Bytes(Bound<'py, PyBytes>),
    Path(PathBuf),
}

/// Stops a call that its caller has left.
struct Running(Arc<Bulk>);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.stop();
    }
}

fn in_bulk<T: Send + 'static>(
    py: Python<'_>,
    (connection, effect): (&Connection, Effect),
    call: impl FnOnce(&Bulk) -> std::result::Result<T, BulkError> + Send + 'static,
) -> PyResult<T> {
    let running = Local::new(Running(Arc::new(connection.dfs()?.bulk())));
    let bulk = running.get()?.0.clone();
    let result = run(py, (None, effect), move || Ok(call(&bulk)))?;
    result.map_err(|failure| exception(&failure.error, Some(&failure.path)))
}

/// Stores files, and creates a directory for each entry without a source.
#[pyfunction]
pub fn write_files(
    py: Python<'_>,
    connection: &Connection,
    entries: Vec<(PathBuf, Option<Source<'_>>)>,
    is_exclusive: bool,
    makes_parents: bool,
) -> PyResult<()> {
    let content = |source| match source {
        None => Content::Directory,
        Some(Source::Bytes(bytes)) => Content::Bytes(bytes.as_bytes().to_vec().into()),
        Some(Source::Path(path)) => Content::CopyOf(path),
    };
    let entries = Vec::from_iter(
        entries
            .into_iter()
            .map(|(path, source)| (path, content(source))),
    );
    let mode = if is_exclusive {
        Mode::New
    } else {
        Mode::Replace
    };
    let entries = in_bulk(py, (connection, Effect::Change), move |bulk| {
        bulk.write(&entries, mode, makes_parents).map(|()| entries)
    })?;
    let is_stored = |path: &Path| entries.iter().any(|(stored, _)| stored == path);
    owed::supersede(connection.id(), u64::MAX, is_stored);
    Ok(())
}

/// See [`Bulk::remove`].
#[pyfunction]
pub fn remove(
    py: Python<'_>,
    connection: &Connection,
    paths: Vec<PathBuf>,
    depth: Option<usize>,
) -> PyResult<()> {
    in_bulk(py, (connection, Effect::Change), move |bulk| {
        bulk.remove(&paths, depth)
    })
}

/// Returns the bytes of the first files, at least of one. A file of more than `most` bytes gets `None`, and so does
/// a failure other than an outage: the single call then knows best.
#[pyfunction]
pub fn read_files(
    py: Python<'_>,
    connection: &Connection,
    paths: Vec<PathBuf>,
    most: u64,
) -> PyResult<Vec<Py<PyAny>>> {
    let read = move |dfs: &FileSystem, path: &PathBuf| {
        let read = dfs.read_with(path, |file| match file.metadata()?.len() {
            size if size > most => Ok(None),
            size => read_part(file, 0, size).map(Some),
        });
        read.or_else(|error| {
            if is_outage(&error) {
                Err(error)
            } else {
                Ok(None)
            }
        })
    };
    let total = AtomicUsize::new(0);
    let is_enough =
        move |bytes: &[u8]| total.fetch_add(bytes.len(), Ordering::Relaxed) > GROUP_BYTES;
    read_all(py, connection, (paths, |path| path), read, is_enough)
}

/// Returns the bytes or the exception of each range.
#[pyfunction]
pub fn read_ranges(
    py: Python<'_>,
    connection: &Connection,
    ranges: Vec<Range>,
) -> PyResult<Vec<Py<PyAny>>> {
    let read = |dfs: &FileSystem, (path, start, end): &Range| {
        dfs.read_with(path, |file| read_slice(file, start, end))
            .map(Some)
    };
    read_all(py, connection, (ranges, |range| &range.0), read, |_| false)
}

fn is_outage(error: &Error) -> bool {
    error.kind() == ErrorKind::TimedOut
}

/// After an outage, all remaining items get its error, so that the call waits only once.
fn read_all<T: Send + Sync + 'static>(
    py: Python<'_>,
    connection: &Connection,
    (items, path_of): (Vec<T>, fn(&T) -> &Path),
    read: impl Fn(&FileSystem, &T) -> Result<Option<Vec<u8>>> + Send + Sync + 'static,
    is_enough: impl Fn(&[u8]) -> bool + Send + Sync + 'static,
) -> PyResult<Vec<Py<PyAny>>> {
    let (items, results) = in_bulk(py, (connection, Effect::None), move |bulk| {
        let is_last = |result: &Result<Option<Vec<u8>>>| match result {
            Ok(bytes) => bytes.as_deref().is_some_and(&is_enough),
            Err(error) => is_outage(error),
        };
        let mut results = bulk.map(&items, read, is_last);
        let outage = results
            .iter()
            .find_map(|one| one.as_ref().err().filter(|error| is_outage(error)));
        if let Some(why) = outage.map(Error::to_string) {
            results.resize_with(items.len(), || {
                Err(Error::new(ErrorKind::TimedOut, why.clone()))
            });
        }
        Ok((items, results))
    })?;
    let converted = results
        .into_iter()
        .zip(&items)
        .map(|(result, item)| match result {
            Ok(Some(bytes)) => PyBytes::new(py, &bytes).into_any().unbind(),
            Ok(None) => py.None(),
            Err(error) => exception(&error, Some(path_of(item)))
                .into_value(py)
                .into_any(),
        });
    Ok(converted.collect())
}

fn read_slice(file: &File, start: &Option<i64>, end: &Option<i64>) -> Result<Vec<u8>> {
    let size = file.metadata()?.len();
    let [start, end] = [(start, 0), (end, size)].map(|(bound, default)| match *bound {
        None => default,
        Some(back @ ..0) => size.saturating_add_signed(back),
        Some(offset) => size.min(offset.unsigned_abs()),
    });
    read_part(file, start, end)
}

fn read_part(file: &File, start: u64, end: u64) -> Result<Vec<u8>> {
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
