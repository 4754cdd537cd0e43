//! Continues the mount of a predecessor that has handed over or crashed. Never touches the mount point.

use super::{
    channel::{ChildMessage, LOST_MAX, Point, Resumption},
    device::Connection,
    error::MountError,
    monitor, options,
    requests::{self, StandIn},
    serve::{Parts, Process, Serving, blocking, client_settings, config, serve},
};
use crate::{
    record::{Record, Subdir, Terms},
    requests::{answer::Answers, root::Root, snapshots::Snapshots},
    settings::Settings,
    top,
};
use dfs_client::{Dfs, HandoverError, Journal, Resumed, Successor};
use dfs_host::{report::shell_word, settings::Pinned, task, version};
use fuser::{Session, SessionACL};
use std::{
    fs::{self, File},
    io,
    pin::pin,
    sync::Arc,
    time::Duration,
};
use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};
use tokio_util::task::AbortOnDropHandle;

/// Maximum wait for the predecessor's last thread, which holds the port of the metrics.
const EXIT_WAIT: Duration = Duration::from_secs(30);

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The time for a stopped successor to save the unsent changes on this machine.
const SAVE_WAIT: Duration = Duration::from_secs(20);

/// Invalidates the journal after a failed start, which drops the records of handles and locks.
struct Unfinished<'a>(&'a Journal);

impl Drop for Unfinished<'_> {
    fn drop(&mut self) {
        self.0.invalidate();
    }
}

/// A process that has the files of a mount, and has not used them yet.
pub(super) struct Heir<'a> {
    process: &'a Process,
    point: Point,
    device: File,
    abort: File,
    journal: Journal,
    terms: Terms,
    client: Successor,
}

impl<'a> Heir<'a> {
    pub(super) fn new(
        process: &'a Process,
        point: Point,
        files: Vec<File>,
    ) -> Result<Heir<'a>, MountError> {
        let Ok([device, journal, abort]) = <[File; 3]>::try_from(files) else {
            return Err(io::Error::from(io::ErrorKind::InvalidInput).into());
        };
        if process.settings.clone_fd || !journal.metadata()?.is_file() {
            return Err(MountError::NeedsNewMount);
        }
        let journal = Journal::open(journal).map_err(HandoverError::from)?;
        let terms: Option<Terms> = journal.read().map_err(HandoverError::from)?.pop();
        let terms = terms.ok_or(MountError::NeedsNewMount)?;
        let (settings, cache_holder) = (
            client_settings(&process.settings, point.dir()),
            Arc::new(process.invalidator.clone()),
        );
        let client = Successor::new(
            settings,
            process.clock.clone(),
            cache_holder,
            process.keyring()?,
            journal.clone(),
        )?;
        let subdir: Option<Subdir> = journal.read().map_err(HandoverError::from)?.pop();
        if subdir.as_ref().map(|subdir| &*subdir.path) != process.settings.subdir() {
            return Err(MountError::NeedsNewMount);
        }
        Ok(Heir {
            process,
            point,
            device,
            abort,
            journal,
            terms,
            client,
        })
    }

    /// Checks all that could fail later, and then waits for the end of the predecessor.
    pub(super) async fn check(&self, pinned: Pinned) -> Result<(), MountError> {
        let Process {
            settings,
            supervisor,
            ..
        } = self.process;
        if options::of(settings)?.fixed() != self.terms.options {
            return Err(MountError::NeedsNewMount);
        }
        let silent = |_| {
            MountError::Refused(format!(
                "no master admitted this mount at {} within {:?}; see `dfs status`",
                settings.master.join(", "),
                settings.wait
            ))
        };
        timeout(settings.wait, self.client.check())
            .await
            .map_err(silent)??;
        supervisor.say(&ChildMessage::Checked(version::get().to_owned(), pinned));
        supervisor.next().await?;
        Ok(())
    }

    /// Continues the session, and begins to serve. Returns `None` if it is `stopped` before that.
    pub(super) async fn resume(
        self,
        predecessor: Option<i32>,
        stopped: impl Future<Output = ()>,
    ) -> Result<Option<Serving>, MountError> {
        // Until its end, the predecessor may have taken another directory.
        if let Some(Subdir {
            inode,
            path,
            is_stale,
        }) = self.journal.read().map_err(HandoverError::from)?.pop()
        {
            self.client.set_top(inode, &path);
            top::set(inode);
            top::set_stale(is_stale);
        }
        let (has_store, is_saving) = (self.process.settings.fd_store.is_some(), Notify::new());
        let mut resuming = pin!(self.take_over(predecessor, is_saving.notified()));
        tokio::select! {
            serving = &mut resuming => return serving.map(Some),
            () = stopped => {}
        }
        // The journal ends with the supervisor, unless a store gives it to the next one.
        if !has_store {
            is_saving.notify_one();
            let _ = timeout(SAVE_WAIT, resuming).await;
        }
        Ok(None)
    }

    async fn take_over(
        self,
        predecessor: Option<i32>,
        stopped: impl Future<Output = ()>,
    ) -> Result<Serving, MountError> {
        let Heir {
            process,
            point,
            device,
            journal,
            terms,
            ..
        } = self;
        let settings = &process.settings;
        let records: Vec<Record> = journal.read().map_err(HandoverError::from)?;
        let inherit_past = Snapshots::records(&journal).map_err(HandoverError::from)?;
        let unsent = process.unsent_folder(point.dir());
        let resumed = self.client.resume_unless(unsent, stopped).await?;
        let resumption = summarize(&resumed);
        let (dfs, options) = (resumed.dfs, options::of(settings)?);
        let (mut parts, mut adapter) =
            Parts::new(process, &dfs, Root::learn(&dfs).await?, &options);
        (adapter.terms, adapter.device) = (terms, Some(Arc::new(device.try_clone()?)));
        adapter.inherit(resumed.handles, &records);
        inherit_past(&adapter.past);
        let rest = complete(
            settings.clone(),
            dfs.clone(),
            parts.answers.clone(),
            predecessor,
        );

        let mut waits = requests::lock_waits(&records);
        if !resumed.was_handed_over && !settings.no_resend && requests::resend(&device, &terms) {
            waits.clear();
        } else if !resumed.was_handed_over {
            requests::fail_unanswered(&device, &journal, &records);
        }
        let is_repeated = |record: &&Record| matches!(record, Record::LockWait { request, .. } if waits.contains_key(request));
        let _until_repeated: Vec<_> = records
            .iter()
            .filter(is_repeated)
            .map(|wait| journal.write(wait))
            .collect();
        let (stand_in, socket) = StandIn::new(&terms)?;
        let session = Session::from_fd(adapter, socket, SessionACL::All, config(settings))?;
        journal.commit();
        let unfinished = Unfinished(&journal);
        process.configure(&dfs, &options, point.dir()).await;
        process
            .invalidator
            .start(session.notifier(), &device, parts.handoff.clone())?;
        parts.handoff.start(&device)?;
        let (ended, threads) = (serve(session)?, settings.threads);
        blocking(move || Ok(stand_in.switch(device, waits, threads)?)).await?;
        std::mem::forget(unfinished);
        drop(resumed.detached);
        parts.tasks.push(AbortOnDropHandle::new(task::spawn(rest)));
        tracing::info!(
            files = resumption.open_files,
            locks = resumption.locks,
            "{} continues with {}",
            shell_word(point.dir()),
            version::get()
        );
        let connection = Connection::inherit(&point.device, self.abort);
        Ok(Serving {
            parts,
            point,
            connection,
            ended,
            resumption,
        })
    }
}

/// Logs and counts what a successor has found.
fn summarize(resumed: &Resumed) -> Resumption {
    for inode in &resumed.lost {
        tracing::error!(%inode, "unflushed writes were lost in the crash: the file's handles fail until they are closed");
    }
    Resumption {
        open_files: resumed.handles.len() as u64,
        locks: resumed.locks as u64,
        lost_files: resumed.lost.len() as u64,
        lost_inodes: resumed
            .lost
            .iter()
            .take(LOST_MAX)
            .map(|inode| inode.0)
            .collect(),
    }
}

/// Does the part of a start for which programs need not wait, and serves the metrics.
async fn complete(settings: Settings, dfs: Dfs, answers: Answers, predecessor: Option<i32>) {
    let monitor = async {
        let threads = |pid| fs::read_dir(format!("/proc/{pid}/task")).map_or(0, Iterator::count);
        let exited = async {
            while predecessor.map_or(0, threads) > 1 {
                sleep(POLL_INTERVAL).await;
            }
        };
        let _ = timeout(EXIT_WAIT, exited).await;
        match monitor::open(&settings, dfs.keyring()).await {
            Ok(Some(endpoint)) => _ = monitor::serve(endpoint, &dfs, &answers).await,
            Ok(None) => {}
            Err(error) => tracing::warn!("the mount serves no metrics: {error}"),
        }
    };
    // This result serves in an outage. After an error, the next request fetches it.
    let _ = tokio::join!(dfs.statfs(top::get()), monitor);
}
