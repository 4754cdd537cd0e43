//! The file `settings.json` of a backup: quotas, policies, exclusions and retention. It is a format.

use crate::shared::{
    admin::{Admin, PAGE_TIMEOUT, ask},
    failure::{Failure, machine},
    place::Place,
    rules,
    text::printable,
};
use dfs_proto::{
    block::Copies,
    id::InodeId,
    service::{ColdRule, ColdSetting, Fact, QuotaOrigin, Retention},
    view::Limits,
};
use serde::{Deserialize, Serialize};
use std::{
    ffi::OsStr,
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
};

/// The file's name in a backup.
pub(super) const FILE: &str = "settings.json";

/// A path from the root: a text, or bytes that are no UTF-8.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Stored {
    Text(String),
    Bytes(Vec<u8>),
}

impl Stored {
    fn of(bytes: &[u8]) -> Stored {
        String::from_utf8(bytes.to_vec())
            .map_or_else(|error| Stored::Bytes(error.into_bytes()), Stored::Text)
    }

    /// The path without its first slash.
    fn relative(&self) -> &Path {
        let path = Path::new(match self {
            Stored::Text(text) => OsStr::new(text),
            Stored::Bytes(bytes) => OsStr::from_bytes(bytes),
        });
        path.strip_prefix("/").unwrap_or(path)
    }
}

/// The settings at the time of a backup.
#[derive(Serialize, Deserialize)]
pub(super) struct Settings {
    quotas: Vec<(Stored, Limits)>,
    policies: Vec<(Stored, Copies)>,
    without_snapshots: Vec<Stored>,
    retention: Retention,
    floor: u64,
    #[serde(default)]
    cold: Vec<(Stored, ColdRule)>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    default_quotas: Vec<(Stored, Limits)>,
}

/// The directory of a restore.
pub(super) struct Destination {
    pub(super) admin: Admin,
    pub(super) place: Place,
    /// The path at which this process sees it.
    pub(super) seen: PathBuf,
}

impl Destination {
    async fn directory(&self, path: &Stored) -> Result<(String, InodeId), Failure> {
        let path = Path::new(OsStr::from_bytes(&self.place.path)).join(path.relative());
        let place = Place {
            path: path.as_os_str().as_bytes().to_vec(),
            ..self.place.clone()
        };
        Ok((
            printable(&place.path),
            self.admin.find(&place, false).await?.inode,
        ))
    }
}

impl Settings {
    /// The present settings of the directories that the snapshot at `root` has.
    pub(super) async fn fetch(admin: &Admin, root: &Path) -> Result<Settings, Failure> {
        let (quotas, policies) = (admin.quotas().await?, admin.policies().await?);
        let rules = rules::quota_rules(admin).await?;
        let default_quotas = quotas
            .iter()
            .filter_map(|one| Some((Stored::of(&one.path), rules.get(&one.directory)?.each?)))
            .collect();
        let quotas =
            quotas.iter().filter(
                |one| match rules.get(&one.directory).map(|rule| rule.origin) {
                    Some(QuotaOrigin::Default) => false,
                    Some(QuotaOrigin::Exception) => true,
                    Some(QuotaOrigin::Own) | None => one.limits != Limits::default(),
                },
            );
        let excluded = ask!(admin, "policies", exclusions()).await?;
        let mut settings = Settings {
            default_quotas,
            quotas: quotas
                .map(|one| (Stored::of(&one.path), one.limits))
                .collect(),
            policies: policies
                .iter()
                .map(|one| (Stored::of(&one.path), one.copies))
                .collect(),
            without_snapshots: excluded.iter().map(|path| Stored::of(path)).collect(),
            cold: rules::cold_rules(admin)
                .await?
                .iter()
                .map(|(path, rule)| (Stored::of(path), *rule))
                .collect(),
            retention: admin
                .fact(&[Fact::Snapshots], |all| all.snapshots)
                .await?
                .retention,
            floor: admin
                .fact(&[Fact::SnapshotSpace], |all| all.snapshot_space)
                .await?
                .floor,
        };
        // An empty path is one that the master could not find.
        settings.retain(|path| {
            !matches!(path, Stored::Text(text) if text.is_empty())
                && root
                    .join(path.relative())
                    .symlink_metadata()
                    .is_ok_and(|found| found.is_dir())
        });
        Ok(settings)
    }

    fn retain(&mut self, is_wanted: impl Fn(&Stored) -> bool) {
        self.quotas.retain(|(path, _)| is_wanted(path));
        self.default_quotas.retain(|(path, _)| is_wanted(path));
        self.policies.retain(|(path, _)| is_wanted(path));
        self.cold.retain(|(path, _)| is_wanted(path));
        self.without_snapshots.retain(is_wanted);
    }

    /// Drops the settings in and below these absolute paths.
    pub(super) fn leave_out(&mut self, excluded: &[String]) {
        self.retain(|path| {
            !excluded
                .iter()
                .any(|one| Path::new("/").join(path.relative()).starts_with(one))
        });
    }

    /// Drops the settings outside a path.
    pub(super) fn limit_to(&mut self, only: &Path) {
        self.retain(|path| path.relative().starts_with(only));
    }

    /// Sets the policies, before the files arrive.
    pub(super) async fn prepare(&self, to: &Destination) -> Result<(), Failure> {
        let policies = self
            .policies
            .iter()
            .map(|(path, copies)| (path, Some(*copies)));
        for (path, copies) in policies.chain(self.without_snapshots.iter().map(|path| (path, None)))
        {
            let seen = to.seen.join(path.relative());
            dfs_host::folder::create(&seen)
                .map_err(machine(format!("create {}", seen.display())))?;
            let (shown, directory) = to.directory(path).await?;
            match copies {
                Some(copies) => {
                    ask!(
                        to.admin,
                        &shown,
                        set_policy(directory, Some(copies)),
                        3 * PAGE_TIMEOUT
                    )
                    .await?
                }
                None => {
                    ask!(
                        to.admin,
                        &shown,
                        set_exclusion(directory, true),
                        3 * PAGE_TIMEOUT
                    )
                    .await?
                }
            }
        }
        for (path, rule) in &self.cold {
            let seen = to.seen.join(path.relative());
            dfs_host::folder::create(&seen)
                .map_err(machine(format!("create {}", seen.display())))?;
            let (shown, directory) = to.directory(path).await?;
            rules::set_cold(&to.admin, &shown, ColdSetting::Rule(directory, Some(*rule))).await?;
        }
        Ok(())
    }

    /// Sets the quotas, which the files may exceed. A restore of a `whole` file system also sets the retention.
    pub(super) async fn complete(&self, to: &Destination, is_whole: bool) -> Result<(), Failure> {
        for (path, each) in &self.default_quotas {
            let (shown, directory) = to.directory(path).await?;
            rules::send_default(&to.admin, (&shown, directory), Some(*each)).await?;
        }
        for (path, limits) in &self.quotas {
            let (shown, directory) = to.directory(path).await?;
            ask!(
                to.admin,
                &shown,
                set_quota(directory, *limits),
                3 * PAGE_TIMEOUT
            )
            .await?;
        }
        if is_whole {
            ask!(to.admin, "the retention", set_retention(self.retention)).await?;
            ask!(to.admin, "the floor", set_snapshot_floor(self.floor)).await?;
        }
        Ok(())
    }
}
