//! [`Pages`]: fetches all that a view needs from the present leader.

use super::{counts::Counts, removals};
use crate::shared::{
    admin::{Admin, ask, if_offered, leader, retry::Retry},
    failure::Failure,
    keyring::keyring_for,
    place::{Masters, Place},
    quickstart,
    text::{shell_word, user_name},
};
use dfs_console::{Location, Private, Removed, View, render, render_failure, render_leaderless};
use dfs_host::{
    clock::{Clock, SystemClock},
    report::Health,
};
use dfs_proto::{
    attr::FileKind,
    id::InodeId,
    service::{Alarm, GroupStatus},
    view::Limits,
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

/// The time for the description of a group without a leader, which follows the wait for an election.
const DESCRIPTION_TIMEOUT: Duration = Duration::from_secs(1);

/// The reason why there is no view.
enum Failed {
    /// The verdict if one is known, its sentence, and the next step.
    Unanswered(Option<Health>, &'static str, String),
    /// The masters as one of them sees them, and its alarms.
    Leaderless(GroupStatus, Vec<Alarm>),
}

/// The console's link and its remembered results.
pub(super) struct Pages {
    masters: Masters,
    /// `None` after a failure.
    admin: Option<Admin>,
    /// The start of each command to copy, with this console's identity.
    dfs: String,
    /// The command that starts the stopped daemons of a cluster of `dfs up`.
    up: Option<String>,
    /// Whether the user has no key, so that a mount relays all requests.
    is_relayed: bool,
    /// The last failure with its time. The requests that have waited behind it share it.
    failure: Option<(Failed, Instant)>,
    counts: Counts,
    /// The last list of removed names, with its path and expiry.
    removed: Option<(Vec<u8>, Removed, Instant)>,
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
        let cluster = quickstart::Cluster::behind(&admin.address);
        Pages {
            up: cluster.map(|cluster| format!("{sudo}{}", cluster.up_command())),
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
        let now = SystemClock.wall();
        match &self.failure.insert(failure).0 {
            Failed::Unanswered(health, sentence, why) => render_failure(
                location,
                (*health, sentence, why),
                &GroupStatus::default(),
                now,
            ),
            Failed::Leaderless(group, alarms) => {
                render_leaderless(location, (group, alarms), self.up.as_deref(), now)
            }
        }
    }

    /// Describes the group, if a master answers and none leads.
    async fn leaderless(&self) -> Option<Failed> {
        let keyring = keyring_for(self.masters.addresses.first()?);
        let known = leader::known(&self.masters, keyring);
        let group = leader::describe_any(keyring, &known).await?;
        let answering = group.masters.iter().find(|one| one.silent_ms.is_none());
        let address = answering
            .filter(|_| group.leader().is_none())?
            .address
            .parse()
            .ok()?;
        let alarms = leader::findings(keyring, &address).await.alarms;
        Some(Failed::Leaderless(group, alarms))
    }

    async fn fetch(&mut self, location: &Location) -> Result<String, Failed> {
        let attempt = async |_| {
            if let Some(admin) = self.admin.take() {
                match self.view(&admin, location).await {
                    // That master may hang, while another one leads.
                    Err(failure) if failure.cause().is_some() => {}
                    outcome => return outcome.inspect(|_| self.admin = Some(admin)),
                }
            }
            let admin = Admin::reach(self.masters.clone(), TIMEOUT).await?;
            let document = self.view(&admin, location).await?;
            // A mount ends each relayed link after some minutes.
            self.admin = Some(admin).filter(|_| !self.is_relayed);
            Ok(document)
        };
        let failing = Some(Health::Failing);
        let (health, sentence, why) = match timeout(DOCUMENT_TIMEOUT, Retry::FAILOVERS.run(attempt))
            .await
        {
            Ok(Ok(document)) => return Ok(document),
            _ if self.is_relayed => (
                None,
                "The console gets no answer through this machine's mount.",
                "The mount may be down, or cut off from the masters. `dfs mounts` shows its state."
                    .to_owned(),
            ),
            Ok(Err(failure)) if failure.cause().is_none() => (
                None,
                "The console cannot read the cluster.",
                failure.to_string(),
            ),
            failed => match (
                timeout(DESCRIPTION_TIMEOUT, self.leaderless()).await,
                failed,
            ) {
                (Ok(Some(leaderless)), _) => return Err(leaderless),
                (_, Ok(Err(failure))) => (
                    failing,
                    "The console reaches no leading master.",
                    failure.to_string(),
                ),
                _ => (
                    failing,
                    "The leading master does not answer in time.",
                    "Run `dfs status`.".to_owned(),
                ),
            },
        };
        Err(Failed::Unanswered(health, sentence, why))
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
                removed = Some(match self.removed(admin, location).await {
                    Err(failure) if failure.cause().is_some() => return Err(failure),
                    found => found.map_err(|failure| format!("{failure}.")),
                });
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
                up: self.up.as_deref(),
                tree,
                removed,
            }),
        ))
    }

    async fn removed(&mut self, admin: &Admin, location: &Location) -> Result<Removed, Failure> {
        let (path, began) = (location.path(), Instant::now());
        if let Some((known, removed, expiry)) = &self.removed
            && location.is_refresh
            && *known == path
            && began < *expiry
        {
            return Ok(removed.clone());
        }
        let removed = removals::search(admin, location).await?;
        let reuse = (began.elapsed() * REUSE_FACTOR).min(Duration::from_mins(1));
        self.removed = Some((path, removed.clone(), began + reuse));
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
