//! Reads the operands of the commands about snapshots: a time, a snapshot's name, and a path that may be
//! removed.

use super::{
    admin::{Admin, ask, this_user},
    failure::Failure,
    place::Place,
    text::{printable, shell_word},
};
use crate::args;
use dfs_host::{
    clock::{Clock, SystemClock},
    times::{self, TimeError, parse_instant},
};
use dfs_proto::{
    attr::{Attr, FileKind},
    error::FsError,
    name::Name,
    service::{Asker, NamedSnapshot, Removals, RemovedName, RemovedNames, Subject},
    time::Timestamp,
};
use std::{ops::RangeInclusive, os::unix::ffi::OsStrExt, path::Path};

pub(crate) use dfs_host::times::{local, local_exact};

/// A path in the present tree.
pub(crate) struct Target {
    pub(crate) admin: Admin,
    /// The path as the user gave it, for messages.
    pub(crate) shown: String,
    /// That path as a word of a shell command.
    pub(crate) word: String,
    /// The names from the root.
    names: Vec<Name>,
    /// The first name that has no present directory after it, in its directory; `None` for the root.
    pub(crate) entry: Option<Subject>,
    /// The names after that one.
    pub(crate) below: Vec<Name>,
    /// Whether it is the present top of its mount, so that a copy beside it would be out of reach.
    pub(crate) is_top: bool,
    /// The inode that has the path now.
    pub(crate) present: Option<Attr>,
}

/// Turns the error for a missing name into `None`.
pub(crate) fn if_there(found: Result<Attr, Failure>) -> Result<Option<Attr>, Failure> {
    match found {
        Err(Failure::Refused {
            source: FsError::NotFound,
            ..
        }) => Ok(None),
        found => found.map(Some),
    }
}

/// Resolves a place as the kernel resolves `path`: a last slash follows a link, and demands a directory.
async fn look_up(admin: &Admin, place: &mut Place, path: &Path) -> Result<Option<Attr>, Failure> {
    let typed = path.as_os_str().as_bytes();
    let has_slash = typed.ends_with(b"/") || typed.ends_with(b"/.");
    match if_there(admin.resolve(place, has_slash).await)? {
        Some(attr) if has_slash && attr.kind != FileKind::Directory => Err(Failure::Refused {
            what: printable(typed),
            source: FsError::NotDirectory,
        }),
        present => Ok(present),
    }
}

impl Target {
    /// Like [`Target::anywhere`], for a path whose directory must exist.
    pub(crate) async fn of(master: &args::Master, path: &Path) -> Result<Target, Failure> {
        let target = Target::anywhere(master, path).await?;
        if target.below.is_empty() {
            return Ok(target);
        }
        let above = shell_word(path.ancestors().nth(target.below.len()).unwrap_or(path));
        Err(target.not_undone(format!(
            "its directory does not exist either; begin with `dfs undo {above}`"
        )))
    }

    /// Connects to the path's master, and looks up the path and its nearest present directory.
    pub(crate) async fn anywhere(master: &args::Master, path: &Path) -> Result<Target, Failure> {
        let (admin, mut place) = Admin::of_path(master, path).await?;
        let shown = printable(path.as_os_str().as_bytes());
        // The path has lost each `name/..`, which is right only for a directory.
        let is_directory = |part: &Path| part.symlink_metadata().is_ok_and(|found| found.is_dir());
        let is_broken = |part: &Path| {
            let name = part
                .parent()
                .filter(|name| part.ends_with("..") && name.file_name().is_some());
            name.is_some_and(|name| !is_directory(name))
        };
        if place.mounted.is_some() && path.ancestors().any(is_broken) {
            let why =
                "`..` follows a name that is no directory; write the path without it".to_owned();
            return Err(Failure::NotUndone { path: shown, why });
        }
        let present = look_up(&admin, &mut place, path).await?;
        let inside = Path::new(std::ffi::OsStr::from_bytes(&place.path));
        let (mut entry, mut below) = (None, Vec::new());
        for at in inside.ancestors() {
            let Some((parent, name)) = at.parent().zip(at.file_name()) else {
                break;
            };
            let path = parent.as_os_str().as_bytes().to_vec();
            let name = name_of(&shown, name.as_bytes())?;
            let above = Place {
                path,
                ..place.clone()
            };
            match if_there(admin.find(&above, true).await)? {
                Some(found) => {
                    entry = Some(Subject {
                        directory: found.inode,
                        name: Some(name),
                    });
                    break;
                }
                None => below.insert(0, name),
            }
        }
        if !below.is_empty()
            && let Some(snapdir) = place.snapdir()
            && entry
                .iter()
                .flat_map(|entry| &entry.name)
                .any(|name| name.as_bytes() == snapdir.as_bytes())
        {
            let snapdir = snapdir.display();
            let why = format!("name the path without {snapdir}, and choose a snapshot with --at");
            return Err(Failure::NotUndone { path: shown, why });
        }
        let names = inside
            .iter()
            .filter_map(|name| Name::new(name.as_bytes()).ok())
            .collect();
        let word = shell_word(path);
        Ok(Target {
            admin,
            shown,
            word,
            names,
            entry,
            below,
            is_top: present.is_some()
                && place
                    .mount()
                    .is_some_and(|mount| mount.subdir().as_deref() == Some(inside)),
            present,
        })
    }

    /// This process as the caller of a request about `subject`. A relay puts its own findings in place
    /// of the credentials.
    pub(crate) fn asker(&self, subject: &Subject) -> Asker {
        let depth = self
            .names
            .len()
            .saturating_sub(self.below.len() + usize::from(subject.name.is_some()));
        Asker {
            user: this_user(),
            path: self.names[..depth].to_vec(),
            ..Asker::privileged()
        }
    }

    /// Looks up the directory of `other` on this link too. A relay admits only inodes that the link has found.
    pub(crate) async fn include(&self, other: &Target) -> Result<(), Failure> {
        let above = other.names.split_last().map_or(&[][..], |(_, above)| above);
        let path = Vec::from_iter(above.iter().map(Name::as_bytes)).join(&b'/');
        self.find([b"/", &path[..]].concat()).await.map(drop)
    }

    async fn find(&self, path: Vec<u8>) -> Result<Attr, Failure> {
        let place = Place {
            masters: self.admin.masters.clone(),
            path,
            mounted: None,
        };
        self.admin.find(&place, false).await
    }

    /// The birth of the caller's root, which identifies it.
    pub(crate) async fn root(&self) -> Result<Timestamp, Failure> {
        Ok(self.find(b"/".to_vec()).await?.btime)
    }

    /// The contents, if the path is a present directory.
    pub(crate) fn contents(&self) -> Option<Subject> {
        let directory = self
            .present
            .as_ref()
            .filter(|attr| attr.kind == FileKind::Directory);
        directory.map(|attr| Subject {
            directory: attr.inode,
            name: None,
        })
    }

    /// The failure of an undo of this path.
    pub(crate) fn not_undone(&self, why: impl Into<String>) -> Failure {
        Failure::NotUndone {
            path: self.shown.clone(),
            why: why.into(),
        }
    }
}

/// The removals of a subject. No page is fetched after `until`, and the result then has a `next`.
pub(crate) async fn removed(
    admin: &Admin,
    (asker, subject): (&Asker, &Subject),
    shown: &str,
    until: Option<tokio::time::Instant>,
) -> Result<RemovedNames, Failure> {
    let (mut found, is_previous) = (RemovedNames::default(), admin.is_previous().await?);
    loop {
        let (asker, subject, after) = (asker.clone(), subject.clone(), found.next);
        let page = match is_previous {
            true => of_previous(ask!(admin, shown, removals(asker, subject, after)).await?),
            false => ask!(admin, shown, removed_names(asker, subject, after)).await?,
        };
        found.all.extend(page.all);
        found.next = page.next;
        if found.next.is_none() || until.is_some_and(|until| tokio::time::Instant::now() >= until) {
            return Ok(found);
        }
    }
}

/// The previous release lists the last removal of each free name in a directory, and none for a single name.
fn of_previous((page, removers): Removals) -> RemovedNames {
    let all = page
        .entries
        .into_iter()
        .zip(removers)
        .filter_map(|(entry, remover)| {
            Some(RemovedName {
                removed: entry.removed?,
                name: entry.name,
                attr: entry.attr,
                snapshot: entry.snapshot,
                remover,
                command: None,
                is_only: true,
            })
        });
    let (all, next) = (all.collect(), page.next);
    RemovedNames { all, next }
}

/// Validates a name for the path `shown`.
pub(crate) fn name_of(shown: &str, bytes: &[u8]) -> Result<Name, Failure> {
    Name::new(bytes).map_err(|error| Failure::Refused {
        what: shown.to_owned(),
        source: error.into(),
    })
}

/// An instant as the user has typed it.
pub(crate) enum Instant {
    /// The end of the second, minute or day that was named.
    Time(Timestamp),
    Name(String),
}

/// Explains a text that is neither a time nor a known name.
pub(crate) fn unknown(name: &str) -> Failure {
    Failure::NotAnInstant(name.to_owned())
}

impl Instant {
    pub(crate) fn parse(text: &str) -> Result<Instant, Failure> {
        let now = SystemClock.wall();
        let exact = |time: Timestamp| {
            times::parse_exact(text, now).map_or(time, |all| time.min(*all.end()))
        };
        let time = parse_instant(text, now)?.map(exact);
        Ok(time.map_or_else(|| Instant::Name(text.trim().to_owned()), Instant::Time))
    }

    /// The time that selects the snapshot.
    pub(crate) async fn time(&self, admin: &Admin) -> Result<Timestamp, Failure> {
        match self {
            Instant::Time(time) => Ok(*time),
            Instant::Name(name) => {
                let named = admin.condition(false).await?.named.all;
                let is_meant = |one: &&NamedSnapshot| one.name.as_bytes() == name.as_bytes();
                Ok(named
                    .iter()
                    .find(is_meant)
                    .ok_or_else(|| unknown(name))?
                    .time)
            }
        }
    }
}

impl From<TimeError> for Failure {
    fn from(error: TimeError) -> Failure {
        match error {
            TimeError::NotATime(_) | TimeError::TwoTimes(..) => Failure::Time(error),
            TimeError::Months(_) | TimeError::Future(_) => Failure::Declined(error.to_string()),
        }
    }
}

/// Reads a time as the second, minute or day that it names.
pub(crate) fn parse_time(text: &str, now: Timestamp) -> Result<RangeInclusive<Timestamp>, Failure> {
    Ok(times::parse(text, now)?)
}
