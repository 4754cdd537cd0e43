//! The empty files in `.users`, by which the machines protect their volumes from removal (V3).

use super::{engine::Engine, error::Error};
use dfs_host::report::shell_word;
use std::{
    fs::{self, File},
    io::{self, ErrorKind},
    path::PathBuf,
};

/// The use that a mark stands for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Use {
    /// A container has the volume without ownership, as in the previous release.
    Unowned,
    /// A container has the volume.
    Running,
    /// A container of this engine names the volume, and may be stopped.
    Named(Engine),
}

const USES: [Use; 4] = [
    Use::Unowned,
    Use::Running,
    Use::Named(Engine::Docker),
    Use::Named(Engine::Podman),
];

impl Use {
    fn suffix(self) -> String {
        match self {
            Use::Unowned => String::new(),
            Use::Running => "@running".to_owned(),
            Use::Named(engine) => format!("@{}", engine.program()),
        }
    }
}

/// A file named VOLUME@MACHINE, with the suffix of its use.
#[derive(Debug)]
pub(super) struct Mark {
    pub(super) volume: String,
    pub(super) machine: String,
    pub(super) kind: Use,
}

impl Mark {
    fn parse(name: &str) -> Option<Mark> {
        let (volume, rest) = name.split_once('@')?;
        let split = |kind: &Use| Some((rest.strip_suffix(&kind.suffix())?, *kind));
        let (machine, kind) = USES.iter().rev().find_map(split)?;
        let [volume, machine] = [volume, machine].map(str::to_owned);
        Some(Mark {
            volume,
            machine,
            kind,
        })
    }

    pub(super) fn is_running(&self) -> bool {
        !matches!(self.kind, Use::Named(_))
    }
}

/// The directory of the marks, as one machine changes it.
#[derive(Debug)]
pub(super) struct Marks {
    pub(super) directory: PathBuf,
    pub(super) machine: String,
}

impl Marks {
    fn path(&self, volume: &str, machine: &str, kind: Use) -> PathBuf {
        self.directory
            .join(format!("{volume}@{machine}{}", kind.suffix()))
    }

    pub(super) fn all(&self) -> io::Result<Vec<Mark>> {
        let entries = match fs::read_dir(&self.directory) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?.collect::<io::Result<Vec<_>>>()?,
        };
        let parse = |entry: &fs::DirEntry| Mark::parse(entry.file_name().to_str()?);
        Ok(entries.iter().filter_map(parse).collect())
    }

    pub(super) fn of(&self, volume: &str) -> io::Result<Vec<Mark>> {
        let mut all = self.all()?;
        all.retain(|mark| mark.volume == volume);
        Ok(all)
    }

    /// Creates or deletes a mark of this machine.
    pub(super) fn set(&self, volume: &str, kind: Use, is_set: bool) -> io::Result<()> {
        self.set_file(self.path(volume, &self.machine, kind), is_set)
    }

    /// The file that exists during the removal of a volume.
    pub(super) fn removal(&self, volume: &str) -> PathBuf {
        self.directory.join(volume)
    }

    pub(super) fn set_file(&self, path: PathBuf, is_set: bool) -> io::Result<()> {
        match (path.try_exists()?, is_set) {
            (false, true) => fs::create_dir_all(&self.directory)
                .and(File::create(path))
                .map(drop)?,
            (true, false) => fs::remove_file(path)?,
            _ => return Ok(()),
        }
        File::open(&self.directory)?.sync_all()
    }

    /// Fails if one of a volume's marks `is_hindrance`.
    pub(super) fn refuse(
        &self,
        volume: &str,
        is_hindrance: impl Fn(&Mark) -> bool,
    ) -> Result<(), Error> {
        let all = self.of(volume)?;
        let Some(machine) = all
            .iter()
            .find(|one| is_hindrance(one))
            .map(|one| one.machine.clone())
        else {
            return Ok(());
        };
        let own = all.iter().filter(|one| one.machine == machine);
        let marks =
            Vec::from_iter(own.map(|one| shell_word(self.path(volume, &machine, one.kind))));
        Err(Error::InUse {
            machine,
            marks: marks.join(" "),
        })
    }
}
