//! Selects the master for a command, and translates a local path into a file system path.

use super::{
    failure::Failure,
    keyring,
    mounts::{self, Mount, clusters},
};
use crate::args;
use dfs_proto::{
    mount::{SNAPDIR, with_ports},
    wire::Address,
};
use std::{
    ffi::OsString,
    os::unix::ffi::{OsStrExt, OsStringExt},
    path::{Path, PathBuf},
};

/// The masters to contact, and why they were chosen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Masters {
    pub(crate) addresses: Vec<Address>,
    /// Completes "asked because ...".
    pub(crate) because: String,
    /// The mount point whose process can relay requests to them, if it is known.
    pub(crate) mount: Option<PathBuf>,
}

impl Masters {
    /// The addresses as `--master` takes them.
    pub(crate) fn listed(&self) -> String {
        let addresses: Vec<_> = self.addresses.iter().map(Address::to_string).collect();
        addresses.join(",")
    }
}

/// A path in a file system.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Place {
    pub(crate) masters: Masters,
    /// The path from the file system's root.
    pub(crate) path: Vec<u8>,
    /// The mount point, if the path was resolved through a mount.
    pub(crate) mounted: Option<PathBuf>,
}

impl Place {
    /// The directory of snapshots, if the path names it. The mount must have answered before.
    pub(crate) fn snapdir(&self) -> Option<OsString> {
        let snapdir = self
            .mounted
            .as_deref()
            .map_or(SNAPDIR.into(), mounts::snapdir);
        let mut names = self.path.split(|byte| *byte == b'/');
        names
            .any(|name| name == snapdir.as_bytes())
            .then_some(snapdir)
    }

    /// The mount through which the path was resolved.
    pub(crate) fn mount(&self) -> Option<Mount> {
        dfs_host::procfs::mounts::at(self.mounted.as_ref()?).ok()?
    }
}

/// The masters for a command without a path.
pub(crate) fn masters(named: &args::Master) -> Result<Masters, Failure> {
    chosen(named).unwrap_or_else(of_this_machine)
}

/// The masters for a caller that chose none.
pub(crate) fn of_this_machine() -> Result<Masters, Failure> {
    let mounts = mounts::all().unwrap_or_default();
    Ok(with_mount(discovered(&mounts)?, &mounts))
}

/// The masters that the caller chose: by option, variable or current directory.
pub(crate) fn chosen(named: &args::Master) -> Option<Result<Masters, Failure>> {
    given(named).or_else(of_environment).or_else(|| {
        let mounts = mounts::all().ok()?;
        let mount = mounts::mount_of(&std::env::current_dir().ok()?, &mounts)?;
        Some(of_mount(&mount.point, mount.master.as_ref()?))
    })
}

/// The only cluster of this machine.
fn discovered(mounts: &[Mount]) -> Result<Masters, Failure> {
    match &clusters::of_this_machine(keyring::selected().as_deref(), mounts)[..] {
        [(master, origin)] => {
            let listed: Vec<String> = master.split(',').map(str::to_owned).collect();
            some(&listed, origin.clone())
        }
        several => {
            let line =
                |(master, origin): &(String, String)| format!("--master {master}  ({origin})");
            Err(Failure::SeveralClusters(several.iter().map(line).collect()))
        }
    }
}

/// Adds a mount of this machine's masters. The installed mount may use another of their addresses.
fn with_mount(masters: Masters, mounts: &[Mount]) -> Masters {
    let trusted = || mounts.iter().filter(|one| clusters::is_trusted(one));
    let is_theirs = |one: &&Mount| {
        let mut listed = one.master.iter().flat_map(|listed| listed.split(','));
        listed.any(|text| {
            text.parse()
                .is_ok_and(|address| masters.addresses.contains(&address))
        })
    };
    let installed = || trusted().find(|one| one.point == dfs_host::paths::mount_point());
    let mount = trusted()
        .find(is_theirs)
        .or_else(installed)
        .map(|one| one.point.clone());
    Masters { mount, ..masters }
}

/// Resolves a path from the command line.
pub(crate) fn place(named: &args::Master, path: &Path) -> Result<Place, Failure> {
    if let Some(given) = given(named) {
        return rooted(given?, path);
    }
    let not_mounted = || Failure::NotMounted(path.to_owned());
    // Only the shell still knows the path of a removed working directory.
    let by_shell = || {
        std::env::var_os("PWD")
            .map(|cwd| Path::new(&cwd).join(path))
            .ok_or_else(not_mounted)
    };
    let absolute = match std::path::absolute(path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => by_shell()?,
        absolute => absolute.map_err(|_| not_mounted())?,
    };
    let mounts = mounts::all().unwrap_or_default();
    match mounts::enter(&absolute, &mounts, |at| std::fs::read_link(at).ok()) {
        Some((mount, inside)) => Ok(Place {
            masters: of_mount(&mount.point, mount.master.as_ref().ok_or_else(not_mounted)?)?,
            path: inside.into_os_string().into_vec(),
            mounted: Some(mount.point.clone()),
        }),
        None if is_local(path) => rooted(of_environment().ok_or_else(not_mounted)??, path),
        None => rooted(masters(named)?, path),
    }
}

/// Whether a path may mean a file of this machine: it is relative, or its first name exists here.
pub(crate) fn is_local(path: &Path) -> bool {
    let first: PathBuf = path.components().take(2).collect();
    path.is_relative() || first.parent().is_some() && first.symlink_metadata().is_ok()
}

/// Refuses an absolute path whose disk is not mounted: one of /etc/fstab, or the `expected` one.
pub(crate) fn refuse_bare(path: &Path, expected: Option<&Path>) -> Result<(), Failure> {
    let all = mounts::all().unwrap_or_default();
    let missing = expected.filter(|point| all.iter().all(|mount| mount.point != *point));
    match missing
        .map(Path::to_owned)
        .or_else(|| dfs_host::boot::bare_above(path))
    {
        Some(point) => Err(Failure::Declined(format!(
            "nothing is mounted on {}, so {} would be on another disk; mount it first",
            crate::shared::text::shell_word(point),
            crate::shared::text::shell_word(path)
        ))),
        None => Ok(()),
    }
}

/// Refuses a folder inside a dfs mount for data that the file system itself depends on.
pub(crate) fn refuse_mounted(folder: &Path) -> Result<(), Failure> {
    let all = mounts::table()?;
    match mounts::enter(folder, &all, |at| std::fs::read_link(at).ok()) {
        Some(_) => Err(Failure::Declined(format!(
            "{folder:?} is inside a dfs mount; name a folder on another disk"
        ))),
        None => Ok(()),
    }
}

/// A path from the root of the masters' file system.
fn rooted(masters: Masters, path: &Path) -> Result<Place, Failure> {
    if !path.is_absolute() {
        return Err(Failure::NotAbsolute(path.to_owned()));
    }
    Ok(Place {
        masters,
        path: path.as_os_str().as_bytes().to_vec(),
        mounted: None,
    })
}

fn given(named: &args::Master) -> Option<Result<Masters, Failure>> {
    let because = || "--master names it".to_owned();
    (!named.master.is_empty()).then(|| some(&named.master, because()))
}

fn of_environment() -> Option<Result<Masters, Failure>> {
    let listed = std::env::var("DFS_MASTER").ok().filter(|l| !l.is_empty())?;
    let listed: Vec<String> = listed.split(',').map(str::to_owned).collect();
    Some(some(&listed, "DFS_MASTER names it".to_owned()))
}

fn of_mount(point: &Path, master: &str) -> Result<Masters, Failure> {
    let listed: Vec<String> = master.split(',').map(str::to_owned).collect();
    let masters = some(&listed, format!("{} is mounted from it", point.display()))?;
    let mount = Some(point.to_owned());
    Ok(Masters { mount, ..masters })
}

fn some(listed: &[String], because: String) -> Result<Masters, Failure> {
    let addresses: Result<_, _> = listed
        .iter()
        .map(|text| with_ports(text.trim()).parse())
        .collect();
    Ok(Masters {
        addresses: addresses?,
        mount: None,
        because,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn named(master: &[&str]) -> args::Master {
        args::Master {
            master: master.iter().map(|m| (*m).to_owned()).collect(),
            timeout: Duration::from_secs(1),
        }
    }

    #[test]
    fn a_named_master_has_absolute_paths() {
        let found = place(&named(&["a:1", "b:2"]), Path::new("/x")).expect("is there");
        assert_eq!(found.path, b"/x");
        assert_eq!(found.masters.addresses.len(), 2);
        let relative = place(&named(&["a:1"]), Path::new("x")).expect_err("is refused");
        assert!(matches!(relative, Failure::NotAbsolute(_)));
        assert_eq!(relative.code(), 2);
    }

    #[test]
    fn a_path_in_no_mount_is_refused_with_the_remedy() {
        let error = place(&named(&[]), Path::new("/proc")).expect_err("is in no mount");
        assert!(error.to_string().contains("dfs mounts"), "{error}");
        assert!(masters(&named(&["non:sense"])).is_err());
    }
}
