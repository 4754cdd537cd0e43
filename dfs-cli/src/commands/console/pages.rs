//! [`Pages`]: fetches all that a view needs from the present leader.

use super::counts::Counts;
use crate::shared::{
    admin::{Admin, ask, if_offered, retry::Retry, this_user},
    failure::Failure,
    place::{Masters, Place},
    text::{printable, shell_word, user_name},
};
use dfs_console::{Location, Private, Removed, View, render, render_failure};
use dfs_host::{
    clock::{Clock, SystemClock},
    report::Health,
};
use dfs_proto::{
    attr::FileKind,
    id::InodeId,
    name::Name,
    service::{Asker, GroupStatus, Subject},
    view::{ENTRIES_PER_ANSWER_MAX, Limits},
};
use std::{ffi::OsStr, os::unix::ffi::OsStrExt, path::Path, time::Duration};
use tokio::time::{Instant, timeout};

/// The wait for a dial or for the facts. It covers an election.
const TIMEOUT: Duration = Duration::from_secs(4);
/// The time for a whole document, which must precede the end of the browser's connection.
const DOCUMENT_TIMEOUT: Duration = Duration::from_secs(8);
/// The time for which a failure also answers other requests.
const FAILURE_REUSED: Duration = Duration::from_millis(200);
/// A refresh reuses the removed names for this multiple of the time that their search took.
const REUSE_FACTOR: u32 = 100;

/// The verdict if one is known, its sentence, and the next step.
type Failed = (Option<Health>, &'static str, String);

/// The console's link and its remembered results.
pub(super) struct Pages {
    masters: Masters,
    /// `None` after a failure.
    admin: Option<Admin>,
    /// The start of each command to copy, with this console's identity.
    dfs: String,
    /// Whether the user has no key, so that a mount relays all requests.
    is_relayed: bool,
    /// The last failure with its time. The requests that have waited behind it share it.
    failure: Option<(Failed, Instant)>,
    counts: Counts,
    /// The last list of removed names, with its directory and expiry.
    removed: Option<(InodeId, Removed, Instant)>,
}

impl Pages {
    pub(super) fn new(admin: Admin, identity: Option<&Path>) -> Pages {
        let sudo = if std::env::var_os("SUDO_UID").is_some() {
            "sudo "
        } else {
            ""
        };
        let identity = identity.and_then(|folder| std::path::absolute(folder).ok());
        let identity = identity.map(|folder| format!(" --identity {}", shell_word(folder)));
        Pages {
            masters: admin.masters.clone(),
            is_relayed: admin.relayed.is_some(),
            admin: Some(admin),
            dfs: format!("{sudo}dfs{}", identity.unwrap_or_default()),
            failure: None,
            counts: Counts::default(),
            removed: None,
        }
    }

    /// The document of a view, or one that explains why there is none.
    pub(super) async fn document(&mut self, location: &Location) -> String {
        let recent = self
            .failure
            .take()
            .filter(|(_, at)| at.elapsed() < FAILURE_REUSED);
        let failure = match recent {
            Some(failure) => failure,
            None => match self.fetch(location).await {
                Ok(document) => return document,
                Err(failed) => (failed, Instant::now()),
            },
        };
        let ((health, sentence, why), _) = self.failure.insert(failure);
        render_failure(
            location,
            (*health, sentence, why),
            &GroupStatus::default(),
            SystemClock.wall(),
        )
    }

    async fn fetch(&mut self, location: &Location) -> Result<String, Failed> {
        let attempt = async |_| {
            let admin = match self.admin.take() {
                Some(admin) => admin,
                None => Admin::reach(self.masters.clone(), TIMEOUT).await?,
            };
            let document = self.view(&admin, location).await?;
            // A mount ends each relayed link after some minutes.
            self.admin = Some(admin).filter(|_| !self.is_relayed);
            Ok(document)
        };
        let failing = Some(Health::Failing);
        Err(match timeout(DOCUMENT_TIMEOUT, Retry::FAILOVERS.run(attempt)).await {
            Ok(Ok(document)) => return Ok(document),
            _ if self.is_relayed => (
                None,
                "The console gets no answer through this machine's mount.",
                "The mount may be down, or cut off from the masters. `dfs mounts` shows its state.".to_owned(),
            ),
            Ok(Err(failure)) if failure.cause().is_none() => (None, "The console cannot read the cluster.", failure.to_string()),
            Ok(Err(failure)) => (failing, "The console reaches no leading master.", failure.to_string()),
            Err(_) => (failing, "The leading master does not answer in time.", "Run `dfs status`.".to_owned()),
        })
    }

    async fn view(&mut self, admin: &Admin, location: &Location) -> Result<String, Failure> {
        let mut facts = admin.facts(location.wanted(), TIMEOUT).await?;
        let place = Place {
            masters: self.masters.clone(),
            path: location.path(),
            mounted: None,
        };
        let (mut tree, mut removed) = (None, None);
        match location.view {
            View::Space => {
                let found = explained(directory(admin, &place).await)?;
                if let (None, Ok(directory)) = (&facts.quotas, &found) {
                    facts.quotas =
                        if_offered(ask!(admin, "the quotas", quotas_of(*directory)).await)?;
                    facts
                        .quotas
                        .iter_mut()
                        .for_each(|all| all.retain(|one| one.limits != Limits::default()));
                }
                tree = Some(match found {
                    Ok(directory) => self.counts.tree(place, directory, location).await,
                    Err(why) => Err(why),
                });
            }
            View::History => {
                removed = Some(explained(self.removed(admin, &place, location).await)?)
            }
            _ => {}
        }
        let undo = &|path: &[u8]| self.undo(admin, Path::new(OsStr::from_bytes(path)));
        Ok(render(
            location,
            &facts,
            Some(&Private {
                user_name,
                undo,
                tree,
                removed,
            }),
        ))
    }

    async fn removed(
        &mut self,
        admin: &Admin,
        place: &Place,
        location: &Location,
    ) -> Result<Removed, Failure> {
        let (directory, began) = (directory(admin, place).await?, Instant::now());
        if let Some((known, removed, expiry)) = &self.removed
            && location.is_refresh
            && *known == directory
            && began < *expiry
        {
            return Ok(removed.clone());
        }
        let removed = search(admin, directory, location).await?;
        self.removed = Some((
            directory,
            removed.clone(),
            began + (began.elapsed() * REUSE_FACTOR).min(Duration::from_mins(1)),
        ));
        Ok(removed)
    }

    /// Spells `dfs undo` so that it reaches the same file as this console, from any directory.
    fn undo(&self, admin: &Admin, path: &Path) -> String {
        let point = self
            .masters
            .mount
            .as_deref()
            .filter(|_| admin.relayed.is_some());
        let mount = point.and_then(|point| dfs_host::procfs::mounts::at(point).ok()?);
        let mounted =
            mount.and_then(|mount| Some(mount.point.join(path.strip_prefix(mount.top()).ok()?)));
        match mounted {
            Some(path) => format!("dfs undo {}", shell_word(path)),
            None => format!(
                "{} undo --master {} {}",
                self.dfs,
                shell_word(self.masters.listed()),
                shell_word(path)
            ),
        }
    }
}

async fn directory(admin: &Admin, place: &Place) -> Result<InodeId, Failure> {
    let found = admin.find(place, true).await?;
    let is_directory = found.kind == FileKind::Directory;
    is_directory
        .then_some(found.inode)
        .ok_or_else(|| Failure::Declined("This is no directory".to_owned()))
}

/// Turns a lasting failure into a text for the view, and passes on one that a new link may overcome.
fn explained<T>(result: Result<T, Failure>) -> Result<Result<T, String>, Failure> {
    match result {
        Err(failure) if failure.cause().is_some() => Err(failure),
        result => Ok(result.map_err(|failure| {
            format!(
                "{failure}. A path begins at the top of the file system, and omits the mount point."
            )
        })),
    }
}

/// No further page is fetched after this time.
const SEARCH_MAX: Duration = Duration::from_millis(500);
/// The most links to subdirectories. The view has a field for other paths.
const SUBDIRECTORIES_MAX: usize = 40;

/// Searches with the same rights as `dfs history`.
pub(super) async fn search(
    admin: &Admin,
    directory: InodeId,
    location: &Location,
) -> Result<Removed, Failure> {
    let (shown, until) = (printable(&location.path()), Instant::now() + SEARCH_MAX);
    let path = location
        .names
        .iter()
        .filter_map(|name| Name::new(name).ok())
        .collect();
    let asker = Asker {
        user: this_user(),
        path,
        ..Asker::privileged()
    };
    let listing = ask!(admin, &shown, list(directory, 0, ENTRIES_PER_ANSWER_MAX)).await?;
    let below = listing
        .entries
        .into_iter()
        .filter(|entry| entry.kind == FileKind::Directory);
    let mut found = Removed {
        subdirectories: below.map(|entry| entry.name).collect(),
        ..Removed::default()
    };
    found.has_more_subdirectories =
        !listing.complete || found.subdirectories.len() > SUBDIRECTORIES_MAX;
    found.subdirectories.sort();
    found.subdirectories.truncate(SUBDIRECTORIES_MAX);
    let mut after = None;
    loop {
        let subject = Subject {
            directory,
            name: None,
        };
        let (mut page, removers) =
            ask!(admin, &shown, removals(asker.clone(), subject, after)).await?;
        for (entry, remover) in page.entries.iter_mut().zip(removers) {
            entry.remover = remover;
        }
        found.entries.append(&mut page.entries);
        (found.is_partial, after) = (page.next.is_some(), page.next);
        if after.is_none() || Instant::now() >= until {
            return Ok(found);
        }
    }
}
