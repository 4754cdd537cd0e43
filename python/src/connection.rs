//! [`Connection`]: the calls that take a path.

use crate::{
    calls::{Effect, guarded, run},
    file::Handle,
    fork::{Local, note_awake},
};
use dfs_client::{FileSystem, Metadata, Mode, Options};
use pyo3::{exceptions::PyValueError, prelude::*};
use std::{
    ffi::OsString,
    io::Result,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

/// The time for the end of a session. All closed files are durable by then.
const FAREWELL: Duration = Duration::from_secs(2);

/// The kind, size, time of modification, mode, owner, group and inode.
type Stat = (&'static str, u64, f64, u32, u32, u32, u64);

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
    /// A number that no other living connection has.
    pub fn id(&self) -> usize {
        std::ptr::from_ref(self).addr()
    }

    pub fn dfs(&self) -> Result<&Arc<FileSystem>> {
        self.0.get()
    }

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
        at: Option<String>,
    ) -> PyResult<Self> {
        let mut options = Options::default();
        (options.master, options.identity, options.on_wake) = (master, identity, note_awake);
        options.at = at;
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

    fn masters(&self) -> Result<String> {
        Ok(self.0.get()?.masters())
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
            "a+b" | "ab+" => Mode::AppendAndRead,
            "wb" | "w+b" | "wb+" => Mode::Replace,
            "xb" | "x+b" | "xb+" => Mode::New,
            _ => {
                return Err(PyValueError::new_err(format!(
                    "dfs has no mode {mode:?}; use r, w, x or a, each with or without +"
                )));
            }
        };
        let effect = if matches!(mode, Mode::Append | Mode::AppendAndRead) {
            Effect::Change
        } else {
            Effect::None
        };
        let file = self.at(py, path.clone(), effect, move |dfs, path| {
            dfs.open_with(path, mode)
        })?;
        Ok(Handle::new(file, self.id(), path))
    }

    fn reopen(&self, py: Python<'_>, path: PathBuf, ino: u64) -> PyResult<Handle> {
        let file = self.at(py, path.clone(), Effect::None, move |dfs, path| {
            dfs.reopen(path, ino)
        })?;
        Ok(Handle::new(file, self.id(), path))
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

    fn move_to(&self, py: Python<'_>, path: PathBuf, to: PathBuf) -> PyResult<()> {
        self.at(py, path, Effect::Change, |dfs, path| dfs.move_to(path, to))
    }

    fn symlink(&self, py: Python<'_>, target: PathBuf, path: PathBuf) -> PyResult<()> {
        self.at(py, path, Effect::Change, |dfs, path| {
            dfs.symlink(target, path)
        })
    }

    fn hard_link(&self, py: Python<'_>, original: PathBuf, path: PathBuf) -> PyResult<()> {
        self.at(py, path, Effect::Change, |dfs, path| {
            dfs.hard_link(original, path)
        })
    }

    fn read_link(&self, py: Python<'_>, path: PathBuf) -> PyResult<OsString> {
        self.at(py, path, Effect::None, |dfs, path| {
            dfs.read_link(path).map(OsString::from)
        })
    }

    fn chmod(&self, py: Python<'_>, path: PathBuf, mode: u32) -> PyResult<()> {
        self.at(py, path, Effect::Change, move |dfs, path| {
            dfs.set_permissions(path, PermissionsExt::from_mode(mode))
        })
    }

    fn touch(&self, py: Python<'_>, path: PathBuf) -> PyResult<()> {
        self.at(py, path, Effect::Change, |dfs, path| dfs.touch(path))
    }

    fn remove_file(&self, py: Python<'_>, path: PathBuf) -> PyResult<()> {
        self.at(py, path, Effect::Change, |dfs, path| dfs.remove_file(path))
    }

    fn remove_dir(&self, py: Python<'_>, path: PathBuf) -> PyResult<()> {
        self.at(py, path, Effect::Change, |dfs, path| dfs.remove_dir(path))
    }

    fn find_snapshot(&self, py: Python<'_>, at: String) -> PyResult<String> {
        let dfs = self.dfs()?.clone();
        run(py, (None, Effect::None), move || dfs.find_snapshot(&at))
    }
}
