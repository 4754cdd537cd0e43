//! Makes, copies, limits and removes the directories of volumes. Each step can be repeated.

use super::terms::Terms;
use crate::{
    cluster,
    error::{Error, refuse},
};
use dfs_client::{Dfs, Error::Refused};
use dfs_proto::{
    attr::FileKind,
    change::{Caller, Make, Remover, RemoverKind},
    error::FsError,
    id::InodeId,
    name::Name,
    service::{
        AdminClient, Asker, Fact, Facts, Retention, Subject, UndoRefusal, UndoRequest, UndoScope,
        UndoState, Wanted,
    },
    time::Timestamp,
    view::Limits,
    wire::within,
};
use futures::future::try_join_all;
use std::{
    hash::{BuildHasher, RandomState},
    time::Duration,
};
use tokio::{
    sync::Mutex,
    time::{Instant, sleep_until},
};

pub(super) const ROOT_USER: Caller = Caller {
    uid: 0,
    gid: 0,
    umask: 0,
};

const TIMEOUT: Duration = Duration::from_secs(30);

/// The names that are removed concurrently.
const PAGE: u32 = 64;

/// Removals within this time share a snapshot, so that many displace few of the retained ones.
const SNAPSHOT_INTERVAL: Duration = Duration::from_secs(10);

/// The directory to copy, and the time unless it is the present.
pub(super) type Source = (Name, Option<Timestamp>);

pub(super) struct Directories {
    pub(super) dfs: Dfs,
    /// The beginning of the last snapshot before a removal.
    pub(super) snapshot: Mutex<Option<Instant>>,
}

async fn facts(admin: &AdminClient, fact: Fact) -> Result<Facts, Error> {
    let wanted = Wanted {
        is_command: Some(()),
        ..Wanted::only(&[fact])
    };
    Ok(admin.facts(within(TIMEOUT), wanted).await??)
}

impl Directories {
    async fn admin(&self) -> Result<AdminClient, Error> {
        cluster::leader(self.dfs.masters(), self.dfs.keyring()).await
    }

    pub(super) async fn find(&self, name: &Name) -> Result<Option<InodeId>, Error> {
        match self.dfs.lookup(InodeId::ROOT, name).await {
            Err(Refused(FsError::NotFound)) => Ok(None),
            found => Ok(Some(found?.inode)),
        }
    }

    async fn limits(&self, directory: InodeId) -> Result<Option<Limits>, Error> {
        let quotas = self
            .admin()
            .await?
            .quotas_of(within(TIMEOUT), directory)
            .await??;
        Ok(quotas
            .first()
            .filter(|own| own.directory == directory)
            .map(|own| own.limits))
    }

    /// The size and creation time of a complete directory.
    pub(super) async fn describe(&self, name: &Name) -> Result<Option<(u64, Timestamp)>, Error> {
        let Some(directory) = self.find(name).await? else {
            return Ok(None);
        };
        let bytes = self
            .limits(directory)
            .await?
            .and_then(|limits| limits.bytes);
        Ok(bytes.zip(Some(self.dfs.getattr(directory).await?.ctime)))
    }

    /// The quota comes last, and marks the directory as complete (K7).
    pub(super) async fn make(
        &self,
        name: &Name,
        bytes: u64,
        terms: &Terms,
        source: Option<Source>,
    ) -> Result<(), Error> {
        if let Some(earlier) = self.find(name).await? {
            if self.limits(earlier).await?.is_some() {
                return Ok(());
            }
            self.discard(name).await?;
        }
        let made = async {
            match source {
                Some(source) => self.copy(source, name).await?,
                None => {
                    _ = self
                        .dfs
                        .make(
                            InodeId::ROOT,
                            name,
                            Make::Directory,
                            terms.directory.mode.unwrap_or(0o777),
                            Caller {
                                uid: terms.directory.uid.unwrap_or(0),
                                gid: terms.directory.gid.unwrap_or(0),
                                umask: 0,
                            },
                        )
                        .await?
                }
            }
            let (admin, directory) = (
                self.admin().await?,
                self.dfs.lookup(InodeId::ROOT, name).await?.inode,
            );
            if let Some(wanted) = terms.directory.copies {
                let facts = facts(&admin, Fact::Condition).await?;
                let copies = facts
                    .condition
                    .ok_or(FsError::NotPermitted)?
                    .status
                    .policy_for(wanted);
                admin
                    .set_policy(within(TIMEOUT), directory, Some(copies))
                    .await??;
            }
            let limits = Limits {
                bytes: Some(bytes),
                inodes: terms.inodes,
            };
            Ok(admin
                .set_quota(within(TIMEOUT), directory, limits)
                .await?
                .map(drop)?)
        }
        .await;
        if let Err(Error::Refused(_) | Error::Master(FsError::Invalid(_))) = made {
            self.discard(name).await?;
        }
        made
    }

    pub(super) async fn enlarge(&self, name: &Name, bytes: u64) -> Result<(), Error> {
        let directory = self.dfs.lookup(InodeId::ROOT, name).await?.inode;
        let limits = Limits {
            bytes: Some(bytes),
            ..self.limits(directory).await?.unwrap_or_default()
        };
        Ok(self
            .admin()
            .await?
            .set_quota(within(TIMEOUT), directory, limits)
            .await?
            .map(drop)?)
    }

    /// Runs a clone to its end. Without a new name it is a dry run.
    async fn undo(
        &self,
        name: Name,
        at: Timestamp,
        new_name: Option<Name>,
    ) -> Result<UndoState, Error> {
        let (admin, is_dry) = (self.admin().await?, new_name.is_none());
        let subject = Subject {
            directory: InodeId::ROOT,
            name: Some(name),
        };
        let request = UndoRequest {
            token: RandomState::new().hash_one(()),
            subject,
            new_name,
            scope: UndoScope::At(at),
            user: None,
        };
        loop {
            let (context, asker) = (within(TIMEOUT), Asker::privileged());
            let answer = match is_dry {
                true => {
                    admin
                        .undo_as(context, asker, request.clone(), is_dry)
                        .await??
                }
                false => {
                    admin
                        .clone_tree(context, asker, request.clone(), InodeId::ROOT)
                        .await??
                }
            };
            if matches!(&answer.state, UndoState::Ended(report) if report.failure.is_some()) {
                self.remove_tree(&request.hidden_name()).await?;
            }
            if let UndoState::Ended(_) | UndoState::Refused(_) = answer.state {
                return Ok(answer.state);
            }
        }
    }

    async fn copy(&self, (source, at): Source, name: &Name) -> Result<(), Error> {
        // A time in the future means the moment at which the undo begins.
        let at = at.unwrap_or(self.dfs.master_time().after(Duration::from_secs(86_400)));
        let why = match self.undo(source, at, Some(name.clone())).await? {
            UndoState::Ended(report)
                if report.failure.is_none() && report.lost + report.skipped == 0 =>
            {
                return Ok(());
            }
            UndoState::Ended(report) => report.failure.unwrap_or(
                "the snapshots lack some of its files; see `dfs snapshot list`".to_owned(),
            ),
            // The clone of an earlier provisioner has ended meanwhile.
            UndoState::Refused(UndoRefusal::NameInUse) => return Err(FsError::Exists.into()),
            UndoState::Refused(UndoRefusal::Off) => {
                "clones need snapshots: run `dfs snapshot keep 60m,24h,14d`".to_owned()
            }
            UndoState::Refused(UndoRefusal::TooLarge | UndoRefusal::NoRoom(_)) => {
                "it has too many files; copy them in a pod".to_owned()
            }
            _ => {
                "no snapshot of that time has it; see `dfs snapshot list`, and give dfs/at its time zone".to_owned()
            }
        };
        refuse(format!("the source cannot be cloned: {why}"))
    }

    /// Removes a directory that no pod has used.
    pub(super) async fn discard(&self, name: &Name) -> Result<(), Error> {
        // Undos run in turns, so this one outwaits a copy that an earlier provisioner has begun.
        self.undo(name.clone(), Timestamp::EPOCH, None).await?;
        self.remove_tree(name).await
    }

    /// Makes sure that a snapshot has the present state, from which `dfs undo` restores a removed volume.
    pub(super) async fn take_snapshot(&self) -> Result<(), Error> {
        let asked = Instant::now();
        let mut last = self.snapshot.lock().await;
        if last.is_none_or(|last| last < asked) {
            sleep_until(last.map_or(asked, |last| last + SNAPSHOT_INTERVAL)).await;
            let (admin, began) = (self.admin().await?, Instant::now());
            if facts(&admin, Fact::Snapshots)
                .await?
                .snapshots
                .is_some_and(|all| all.retention != Retention::NONE)
            {
                admin.take_snapshot(within(TIMEOUT)).await??;
            }
            *last = Some(began);
        }
        Ok(())
    }

    pub(super) async fn remove_tree(&self, name: &Name) -> Result<(), Error> {
        let Some(top) = self.find(name).await? else {
            return Ok(());
        };
        // A removal that continues after a restart is the same command, so one undo takes back all of it.
        let remover = Some(Remover {
            command: top.0,
            began: self.dfs.master_time(),
            uid: 0,
            kind: RemoverKind::Tool,
            program: "kubernetes".to_owned(),
        });
        let mut pending = vec![(InodeId::ROOT, name.clone(), top)];
        while let Some((parent, name, directory)) = pending.last().cloned() {
            let entries = self.dfs.readdir(directory, 0, PAGE, false).await?.entries;
            if entries.is_empty() {
                self.dfs.rmdir_by(parent, &name, remover.clone()).await?;
                pending.pop();
            }
            let (below, files): (Vec<_>, Vec<_>) = entries
                .into_iter()
                .partition(|entry| entry.kind == FileKind::Directory);
            try_join_all(Vec::from_iter(files.iter().map(|file| {
                self.dfs.unlink_by(directory, &file.name, remover.clone())
            })))
            .await?;
            pending.extend(
                below
                    .into_iter()
                    .map(|entry| (directory, entry.name, entry.inode)),
            );
        }
        Ok(self.dfs.sync_names().await?)
    }
}
