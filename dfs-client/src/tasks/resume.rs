//! Continues after the end of a session: opens the next one, and moves the open files to it.

use crate::{
    core::Core,
    error::Error,
    link::{Reply, Session},
    table::Table,
};
use dfs_proto::{
    change::{Change, Changed},
    error::FsError,
};
use std::{sync::Arc, time::Duration};
use tokio::time::sleep;

/// Opens a session, however long that takes.
pub(super) async fn next_session(core: &Core, table: &Table) -> Arc<Session> {
    let mut logged = None;
    loop {
        match core.master.session().await {
            Ok(session) => return session,
            Err(error) => {
                if logged.as_ref() != Some(&error) {
                    tracing::warn!("cannot open a session; retrying: {error}");
                }
                if let Error::Refused(FsError::Denied(_)) = error {
                    // A revoked client gets no session, so its open files must not wait for one.
                    for file in table.all() {
                        table.forget(&file);
                        file.lose();
                    }
                }
                logged = Some(error);
                sleep(Duration::from_secs(1)).await;
            }
        }
    }
}

/// Reopens files by inode in a new session. The handles of files with uncommitted data, with locks
/// or without a name fail.
pub(super) async fn move_files(core: &Arc<Core>, table: &Arc<Table>, session: &Arc<Session>) {
    if let Some(grant) = core.master.take_grant() {
        core.minions.learn(grant.roster);
    }
    core.grants.recall();
    table.lose_stranded(core);
    let earlier = table.all().into_iter();
    let earlier = earlier.filter(|file| file.session().id != session.id);
    earlier.for_each(|file| file.doubt_unsynced());
    // After a power loss, other clients may have reused data versions.
    core.listings.forget_all();
    core.forget_names().await;
    core.attrs.doubt_all_pages();
    core.blocks.forget_all_but(session);
    for file in table.all() {
        if file.session().id == session.id {
            continue;
        }
        if file.is_idle() {
            table.forget(&file);
            if file.check_lost().is_err() {
                file.lose();
            }
            continue;
        }
        if !file.can_move() {
            tracing::warn!(inode = %file.inode, "its session ended: the file must be opened again");
            file.lose();
            table.forget(&file);
            continue;
        }
        let open = Change::Open {
            inode: file.inode,
            truncate: false,
            kill_privileges: false,
        };
        let opened = loop {
            match core.master.change(session, open.clone()).await {
                // The master may be down for longer than the operation timeout.
                Err(Error::TimedOut { .. }) => {}
                opened => break opened,
            }
        };
        match opened {
            Ok(Reply { source, answer, .. }) => {
                if let Changed::Opened(view) = answer {
                    file.move_to(session.clone(), view, source.index);
                }
            }
            // The move continues in the next session.
            Err(Error::SessionLost) => return,
            Err(error) => {
                tracing::warn!(inode = %file.inode, "open file lost: reopening failed: {error}");
                table.forget(&file);
                file.lose();
            }
        }
    }
}
