//! [`Handle`]: the calls of an open file. Those that need no wait run on the calling thread.

use crate::{
    calls::{Effect, exception, guarded, run},
    fork::Local,
    owed::{self, Owed},
    writer::Writer,
};
use dfs_client::{File, Metadata};
use pyo3::{prelude::*, types::PyBytes};
use std::{
    io::Result,
    path::PathBuf,
    sync::atomic::{AtomicU64, Ordering},
};

/// A smaller copy takes less time than the release of the interpreter's lock.
const DETACHED_BYTES_MIN: usize = 64 << 10;

/// The handles that this process has made.
static HANDLES: AtomicU64 = AtomicU64::new(0);

/// The attributes of a file at one moment.
#[pyclass(frozen, module = "dfs._native")]
struct Version(Metadata);

/// An open file. It has no position.
#[pyclass(frozen, module = "dfs._native")]
pub struct Handle {
    writer: Local<Writer>,
    number: u64,
    connection: usize,
    path: PathBuf,
    /// The number of the inode.
    #[pyo3(get)]
    ino: u64,
}

impl Handle {
    pub fn new(file: File, connection: usize, path: PathBuf) -> Handle {
        Handle {
            ino: file.ino(),
            writer: Local::new(Writer::new(file)),
            number: HANDLES.fetch_add(1, Ordering::Relaxed),
            connection,
            path,
        }
    }

    fn take_owed(&self) -> Option<Owed> {
        owed::all().remove(&self.number)
    }

    fn note_stored(&self, is_draft: bool) {
        owed::supersede(self.connection, self.number, |path| {
            is_draft && path == self.path
        });
    }

    /// Returns whether the exit status will decide about the file, because the interpreter is ending.
    fn leave_to_exit(&self) -> bool {
        owed::is_ending()
            && owed::all()
                .get_mut(&self.number)
                .map(|owed| owed.is_due = true)
                .is_some()
    }

    fn metadata(&self, py: Python<'_>) -> PyResult<Metadata> {
        let known = self.at_once(py, 0, |file| Ok(file.try_metadata()))?;
        known.map_or_else(|| self.wait(py, Effect::None, File::metadata), Ok)
    }

    fn named<T>(&self, result: Result<T>) -> PyResult<T> {
        result.map_err(|error| exception(&error, Some(&self.path)))
    }

    fn wait<T: Send + 'static>(
        &self,
        py: Python<'_>,
        effect: Effect,
        call: impl FnOnce(&File) -> Result<T> + Send + 'static,
    ) -> PyResult<T> {
        let writer = self.named(self.writer.get())?.clone();
        run(py, (Some(&self.path), effect), move || call(&writer.file))
    }

    /// Runs a call that never waits, and that copies up to `bytes`.
    fn at_once<T: Send>(
        &self,
        py: Python<'_>,
        bytes: usize,
        call: impl FnOnce(&File) -> Result<T> + Send,
    ) -> PyResult<T> {
        let work = || guarded(|| call(&self.writer.get()?.file));
        self.named(match bytes {
            DETACHED_BYTES_MIN.. => py.detach(work),
            _ => work(),
        })
    }
}

#[pymethods]
impl Handle {
    fn is_inherited(&self) -> bool {
        self.writer.is_inherited()
    }

    fn size(&self, py: Python<'_>) -> PyResult<u64> {
        self.flush(py)?;
        let size = self.metadata(py)?.len();
        self.named(self.writer.get())?.note_size(size);
        Ok(size)
    }

    /// The present state of the file, for [`Handle::is_rewritten_since`].
    fn version(&self, py: Python<'_>) -> PyResult<Version> {
        self.metadata(py).map(Version)
    }

    fn is_rewritten_since(&self, py: Python<'_>, before: &Version) -> PyResult<bool> {
        Ok(self.metadata(py)?.is_rewritten_since(&before.0))
    }

    /// Returns `len` bytes, or fewer at the end of the file.
    fn read<'py>(&self, py: Python<'py>, len: usize, offset: u64) -> PyResult<Bound<'py, PyBytes>> {
        self.flush(py)?;
        let mut filled = 0;
        let bytes = PyBytes::new_with(py, len, |buffer| {
            while filled < len {
                let (rest, at) = (len - filled, offset.saturating_add(filled as u64));
                let known = self.at_once(py, rest, |file| Ok(file.try_read_bytes_at(rest, at)))?;
                let part = known.map_or_else(
                    || self.wait(py, Effect::None, move |file| file.read_bytes_at(rest, at)),
                    Ok,
                )?;
                let (count, target) = (part.len(), &mut buffer[filled..][..part.len()]);
                self.at_once(py, count, move |_| {
                    target.copy_from_slice(&part);
                    Ok(())
                })?;
                if count == 0 {
                    break;
                }
                filled += count;
                py.check_signals()?;
            }
            Ok(())
        })?;
        Ok(match filled < len {
            true => PyBytes::new(py, &bytes.as_bytes()[..filled]),
            false => bytes,
        })
    }

    /// Writes all bytes, and returns the offset after them.
    fn write(&self, py: Python<'_>, bytes: &[u8], offset: u64) -> PyResult<u64> {
        match self.at_once(py, bytes.len(), |file| {
            file.try_write_all_at(bytes, offset).transpose()
        })? {
            Some(end) => Ok(end),
            None => {
                let bytes = bytes.to_vec();
                self.wait(py, Effect::Change, move |file| {
                    file.write_all_at(&bytes, offset)
                })
            }
        }
    }

    /// Adds a record to a buffer of about `limit` bytes, and returns the expected offset after it.
    fn append(&self, py: Python<'_>, record: &[u8], limit: usize) -> PyResult<u64> {
        loop {
            let writer = self.named(self.writer.get())?;
            if let Some(end) = writer.try_append(record, limit) {
                if record.len() >= limit {
                    self.flush(py)?;
                }
                return Ok(end);
            }
            self.flush(py)?;
        }
    }

    /// Sends the buffered appends.
    fn flush(&self, py: Python<'_>) -> PyResult<()> {
        let writer = self.named(self.writer.get())?.clone();
        match writer.has_appends() {
            true => run(py, (Some(&self.path), Effect::Change), move || {
                writer.flush()
            }),
            false => Ok(()),
        }
    }

    /// Passes the writes to the cluster, so that they outlive this process and enter the next snapshot.
    fn send_writes(&self, py: Python<'_>) -> PyResult<()> {
        self.wait(py, Effect::Change, File::send_writes)
    }

    fn truncate(&self, py: Python<'_>, size: u64) -> PyResult<()> {
        self.flush(py)?;
        self.wait(py, Effect::Change, move |file| file.set_len(size))?;
        self.named(self.writer.get())?.note_size(size);
        Ok(())
    }

    /// Prevents that a draft with a missing part gets its name.
    fn note_gap(&self, why: String) {
        if let Ok(writer) = self.writer.get() {
            writer.note_gap(why);
        }
    }

    /// Has the file stored when this handle is freed. If it `is_due`, a good end of the program does so too.
    fn owe(&self, is_draft: bool, replaces: bool, is_due: bool) {
        let (writer, path) = (self.writer.clone(), self.path.clone());
        owed::all().insert(
            self.number,
            Owed {
                writer,
                connection: self.connection,
                path,
                is_draft,
                replaces,
                is_due,
                is_superseded: false,
            },
        );
    }

    /// Takes back [`Handle::owe`].
    fn discard(&self) {
        drop(self.take_owed());
    }

    fn commit(&self, py: Python<'_>) -> PyResult<()> {
        if self.leave_to_exit() {
            return Ok(());
        }
        // Only the drafts of a transaction are not owed.
        let is_draft = self.take_owed().is_none_or(|owed| owed.is_draft);
        self.flush(py)?;
        // After Ctrl-C during the longer first step, a draft gets no name.
        self.wait(py, Effect::Change, File::sync_all)?;
        self.wait(py, Effect::Change, File::commit)?;
        self.note_stored(is_draft);
        Ok(())
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        if self.writer.is_inherited() || self.leave_to_exit() {
            return;
        }
        let Some(owed) = self.take_owed() else {
            return;
        };
        Python::attach(|py| {
            // An exception that unwinds the stack may have freed the handle.
            let (pending, is_draft) = (PyErr::take(py), owed.is_draft);
            match run(py, (None, Effect::Change), move || owed.store()) {
                Ok(()) => self.note_stored(is_draft),
                Err(error) => owed::report_loss(&self.path, &error),
            }
            if let Some(pending) = pending {
                pending.restore(py);
            }
        });
    }
}
