//! [`Handle`]: the calls of an open file. Those that need no wait run on the calling thread.

use crate::{
    calls::{Effect, exception, guarded, run},
    fork::Local,
};
use dfs_client::File;
use pyo3::{prelude::*, types::PyBytes};
use std::{io::Result, path::PathBuf};

/// A smaller copy takes less time than the release of the interpreter's lock.
const DETACHED_BYTES_MIN: usize = 64 << 10;

/// An open file. It has no position.
#[pyclass(frozen, module = "dfs._native")]
pub struct Handle {
    file: Local<File>,
    path: PathBuf,
    /// The number of the inode.
    #[pyo3(get)]
    ino: u64,
}

impl Handle {
    pub fn new(file: File, path: PathBuf) -> Handle {
        Handle {
            ino: file.ino(),
            file: Local::new(file),
            path,
        }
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
        let file = self.named(self.file.get())?.clone();
        run(py, (Some(&self.path), effect), move || call(&file))
    }

    /// Runs a call that never waits, and that copies up to `bytes`.
    fn at_once<T: Send>(
        &self,
        py: Python<'_>,
        bytes: usize,
        call: impl FnOnce(&File) -> Result<T> + Send,
    ) -> PyResult<T> {
        let work = || guarded(|| call(self.file.get()?));
        self.named(match bytes {
            DETACHED_BYTES_MIN.. => py.detach(work),
            _ => work(),
        })
    }
}

#[pymethods]
impl Handle {
    fn is_inherited(&self) -> bool {
        self.file.is_inherited()
    }

    fn size(&self, py: Python<'_>) -> PyResult<u64> {
        let known = self.at_once(py, 0, |file| Ok(file.try_metadata()))?;
        Ok(known
            .map_or_else(|| self.wait(py, Effect::None, File::metadata), Ok)?
            .len())
    }

    /// Returns `len` bytes, or fewer at the end of the file.
    fn read<'py>(&self, py: Python<'py>, len: usize, offset: u64) -> PyResult<Bound<'py, PyBytes>> {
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

    fn truncate(&self, py: Python<'_>, size: u64) -> PyResult<()> {
        self.wait(py, Effect::Change, move |file| file.set_len(size))
    }

    fn commit(&self, py: Python<'_>) -> PyResult<()> {
        // After Ctrl-C during the longer first step, a draft gets no name.
        self.wait(py, Effect::Change, File::sync_all)?;
        self.wait(py, Effect::Change, File::commit)
    }
}
