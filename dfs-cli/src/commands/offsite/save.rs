//! Saves the snapshot of a run as one backup, and decides whether that is complete (H9).

use super::{
    backups::{self, Backup, COMPLETE, FILES, HOST, LACKS, PARTIAL, RANK, WITHOUT, tag_of},
    masters::{has_run, state},
    private::Mount,
    restic::{FAILED, Fault, INCOMPLETE, Restic, STALL, Said, pattern_of},
    settings::{self, Settings},
};
use crate::{
    args,
    shared::{
        admin::{
            Admin,
            retry::{OUTAGE_MAX, through_outage},
        },
        failure::{Failure, machine},
        place::Place,
        text::count,
    },
};
use dfs_host::report::moment;
use dfs_proto::service::{OffsiteResult, OffsiteRun};
use std::{fs, path::Path, time::UNIX_EPOCH};

/// The kind of error after which the next run prunes first.
pub(super) const FULL: &str = "the storage is full or refuses new data";

pub(super) fn lost_claim() -> Fault {
    Fault::new(
        "the run has lost its claim",
        "it was stopped, or could not reach the masters",
    )
}

/// Mounts privately, and makes sure that the mount shows the whole file system.
pub(super) async fn mount_all(
    admin: &Admin,
    folder: &Path,
    options: &str,
) -> Result<Mount, Failure> {
    let mount = Mount::new(&admin.masters, folder.join(FILES), options).await?;
    let root = Place {
        masters: admin.masters.clone(),
        path: b"/".to_vec(),
        mounted: None,
    };
    let seen = mount
        .point
        .metadata()
        .and_then(|seen| seen.created())
        .map_err(machine("read the mount"))?;
    let born = admin.find(&root, false).await?.btime;
    match seen
        .duration_since(UNIX_EPOCH)
        .is_ok_and(|seen| seen.as_nanos().cast_signed() == born.as_nanos())
    {
        true => Ok(mount),
        false => Err(Failure::Declined(
            "this machine's client is limited to a subtree; use a master's machine".to_owned(),
        )),
    }
}

/// The work of one backup.
pub(super) struct Saving<'a> {
    pub(super) master: &'a args::Master,
    pub(super) restic: &'a Restic,
    /// The private folder.
    pub(super) folder: &'a Path,
    /// The file system's host name in the repository.
    pub(super) host: &'a str,
    pub(super) run: &'a OffsiteRun,
    pub(super) excluded: &'a [String],
    /// Whether the last check has found damage. A new backup may then share lost data.
    pub(super) is_damaged: bool,
}

impl Saving<'_> {
    /// Mounts the snapshot, and writes the settings beside it. Also returns their size.
    async fn prepare(&self) -> Result<(Mount, u64), Failure> {
        let admin = Admin::of(self.master).await?;
        let mount = mount_all(&admin, self.folder, &format!("at=/{}", self.run.snapshot)).await?;
        let fetch = async || Settings::fetch(&Admin::of(self.master).await?, &mount.point).await;
        let mut settings = through_outage(OUTAGE_MAX, fetch).await?;
        settings.leave_out(self.excluded);
        let settings = serde_json::to_vec_pretty(&settings).expect("is plain data");
        fs::write(self.folder.join(settings::FILE), &settings)
            .map_err(machine("write the settings"))?;
        Ok((mount, settings.len() as u64))
    }

    fn tags(&self, state: &str, earlier: &[Backup]) -> Vec<String> {
        let last = earlier.iter().map(Backup::rank).max();
        let rank = last
            .filter(|last| *last >= self.run.at.seconds)
            .map(|last| format!("{RANK}{}", last.saturating_add(1)));
        let without = self.excluded.iter().map(|path| tag_of(WITHOUT, path));
        [state.to_owned()]
            .into_iter()
            .chain(without)
            .chain(rank)
            .collect()
    }

    async fn upload(&self, all: &[Backup]) -> Result<Said, Fault> {
        let (root, time) = (self.folder.join(FILES), moment(self.run.at));
        let option = |path: &String| {
            format!(
                "--exclude={}",
                pattern_of(&root.join(path.trim_start_matches('/')))
            )
        };
        let (excluded, tags) = (
            Vec::from_iter(self.excluded.iter().map(option)),
            self.tags(PARTIAL, all).join(","),
        );
        // One damaged backup would end restic's own search for the last one.
        let last = all.iter().rfind(|one| one.at <= self.run.at).or(all.last());
        let parent = last.map_or("--force".to_owned(), |last| format!("--parent={}", last.id));
        let mut words = vec![
            "backup", "--host", self.host, "--tag", &tags, "--time", &time,
        ];
        words.extend([&parent, "--no-scan", "--read-concurrency=8"]);
        words.extend(
            excluded
                .iter()
                .map(String::as_str)
                .chain([FILES, settings::FILE]),
        );
        let said = self.restic.attempt(&words, self.folder, STALL).await?;
        match said.code {
            INCOMPLETE => Ok(said),
            // After any other failure, a prune would only discard the data that the next run can reuse.
            FAILED if said.signs.lacks_room => {
                let remedy = "the next run first frees the space of expired and unfinished backups. If that is too little, \
                              add space, or run `sudo dfs offsite join KEY` with --exclude or a lower --keep";
                Err(Fault::new(FULL, format!("{remedy}{}", said.errors())))
            }
            _ => self.restic.require(said),
        }
    }

    /// Makes the backup, and records it in `result`.
    pub(super) async fn save(&self, result: &mut OffsiteResult) -> Result<(), Fault> {
        let mut all = backups::listing(self.restic).await?.backups;
        all.retain(|one| self.host.strip_prefix(HOST) == Some(&one.filesystem));
        let prepared = self.prepare().await;
        let (mount, own_bytes) =
            prepared.map_err(|why| Fault::new("the snapshot cannot be mounted", why))?;
        let (said, was_mounted) = (self.upload(&all).await, mount.is_mounted());
        mount.end().await;
        let said = said?;
        let summary = said
            .values()
            .find(|value| value["message_type"] == "summary")
            .unwrap_or_default();
        let id = summary["snapshot_id"].as_str().unwrap_or_default();
        // restic skips a missing folder, and saves a bare mount point, with exit code 0.
        if !was_mounted || !self.restic.has(id, &Path::new("/").join(FILES)).await? {
            return Err(Fault::new(
                "the mount of the snapshot has ended",
                "the backup is partial; repeat it",
            ));
        }
        // A forget may have changed the snapshot once the claim had ended.
        if !has_run(state(self.master).await?, self.run.token) {
            return Err(lost_claim());
        }
        let is_complete = said.code == 0 && !self.is_damaged;
        let mut tags = self.tags(if is_complete { COMPLETE } else { PARTIAL }, &all);
        tags.extend(
            said.unread
                .0
                .iter()
                .map(|path| tag_of(LACKS, &self.inside(path))),
        );
        backups::mark(self.restic, (id, self.run.at), &tags, self.folder).await?;
        result.has_saved = true;
        if self.is_damaged {
            let detail = "new backups count as partial until `sudo dfs offsite check` passes; it names the repair";
            return Err(Fault::new(super::upkeep::DAMAGED, detail));
        } else if !is_complete {
            let kind = format!("{} cannot be read", count(said.unread.1, "file"));
            let detail = "all others are saved in a partial backup. See `dfs why PATH`";
            return Err(Fault::new(kind, format!("{detail}{}", said.errors())));
        }
        let figure = |key| summary[key].as_u64().unwrap_or(0);
        result.complete = Some((
            figure("total_bytes_processed").saturating_sub(own_bytes),
            figure("total_files_processed").saturating_sub(1),
        ));
        Ok(())
    }

    /// A path of restic, from the file system's root.
    fn inside(&self, path: &str) -> String {
        let inside = Path::new(path)
            .strip_prefix(self.folder)
            .unwrap_or(path.as_ref());
        let inside = Path::new("/").join(inside.strip_prefix(FILES).unwrap_or(inside));
        inside.display().to_string()
    }
}
