//! Logs the open of a file that has so far been read under its lease alone.

use super::{core::Core, state::File};
use crate::{error::Error, link::Session};
use dfs_host::task;
use dfs_proto::{change::Change, error::FsError, id::InodeId};
use std::sync::Arc;
use tokio::task::JoinHandle;

impl File {
    /// The change that opens a file and leaves it as it is.
    pub(crate) fn plain_open(inode: InodeId) -> Change {
        Change::Open {
            inode,
            truncate: false,
            kill_privileges: false,
        }
    }

    pub(crate) fn is_logged(&self) -> bool {
        self.state.lock().row.is_logged()
    }

    /// Returns once the master holds the file open. The caller has a handle. Cancel-safe.
    pub(crate) async fn log_open(self: &Arc<Self>) -> Result<(), Error> {
        match self.start_open(false) {
            Some(request) => request.await.unwrap_or(Err(Error::ShutDown)),
            None => Ok(()),
        }
    }

    /// Like [`File::log_open`], but a round ends the wait, because it follows the answer to the recall.
    pub(super) async fn log_open_for_recall(self: &Arc<Self>) {
        let logged = async {
            while let Some(request) = self.start_open(true)
                && let Ok(Err(Error::TimedOut { .. })) = request.await
            {}
        };
        tokio::select! {
            biased;
            () = logged => {}
            () = self.core.master.backlog.until(|backlog| backlog.is_interrupted()) => {}
        }
    }

    /// Counts a request, unless the open is logged or no handle needs it. Returns its session.
    fn begin_open(&self) -> Option<Arc<Session>> {
        let mut state = self.state.lock();
        let is_due = !state.row.is_logged() && state.handles > 0 && !state.errors.is_lost();
        is_due.then(|| {
            state.row.begin_request();
            state.session.clone()
        })
    }

    /// Sends the opens of the files of the present session in one request. The omitted ones stay due.
    pub(super) fn start_opens(core: &Core, files: &[Arc<File>]) {
        let (master, mut files) = (core.master.clone(), files.to_vec());
        let Some(session) = master.live_session() else {
            return;
        };
        files.retain(|file| file.session().id == session.id && file.begin_open().is_some());
        let opening = master
            .stopped
            .clone()
            .run_until_cancelled_owned(async move {
                let inodes = Vec::from_iter(files.iter().map(|file| file.inode));
                let held = master.hold(&session, &inodes).await.unwrap_or_default();
                for file in files {
                    let row = &mut file.state.lock().row;
                    row.end_request(false);
                    if held.contains(&file.inode) {
                        row.note_logged();
                    }
                }
            });
        task::spawn_on(&core.runtime, opening);
    }

    /// Sends the open in a task. A recall sends its own, because an earlier one may be waiting for a ticket.
    pub(super) fn start_open(
        self: &Arc<Self>,
        is_for_recall: bool,
    ) -> Option<JoinHandle<Result<(), Error>>> {
        let session = self.begin_open()?;
        let (file, stopped) = (self.clone(), self.core.master.stopped.clone());
        let open = File::plain_open(self.inode);
        Some(task::spawn_on(&self.core.runtime, async move {
            let master = &file.core.master;
            let opening = async {
                match is_for_recall {
                    true => master.change_for_recall(&session, &open).await,
                    false => master.change(&session, open).await,
                }
            };
            let outcome = stopped.run_until_cancelled(opening).await;
            let outcome = outcome.map_or(Err(Error::ShutDown), |reply| reply.map(drop));
            let row = &mut file.state.lock().row;
            row.end_request(
                matches!(&outcome, Err(Error::Refused(why)) if *why != FsError::Lapsed),
            );
            match outcome {
                Ok(()) => row.note_logged(),
                // The move to the next session opens the file.
                Err(Error::SessionLost) => {}
                Err(error) => return Err(error),
            }
            Ok(())
        }))
    }
}
