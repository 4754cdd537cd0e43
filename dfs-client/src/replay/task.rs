//! Runs the backlog's steps in order, and retries until each one is on disk.

use super::{apply::Replay, saved::Store};
use crate::{
    cache_holder::NoCache, core::Core, error::Error, fs::Dfs, link::Wait, settings::Settings,
    table::Table,
};
use dfs_proto::error::FsError;
use std::{sync::Arc, time::Duration};
use tokio::time::sleep;

/// The first and the longest pause after a failed attempt. Each attempt opens a session.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(5));

/// Replays the backlog whenever it has steps. Never returns.
pub(crate) async fn run(core: Arc<Core>, table: Arc<Table>, store: Arc<Store>) {
    let backlog = &core.master.backlog;
    let (mut logged, mut pause) = (None, BACKOFF.0);
    loop {
        backlog.until_pending(true).await;
        table.lose_stranded(&core);
        if backlog.with(|steps| steps.queue.is_empty()) {
            backlog.advance(0, None);
            continue;
        }
        match attempt(&core).await {
            Ok(()) => {
                store.update(&core).await;
                tracing::info!("the replay of unsent changes is complete");
                (logged, pause) = (None, BACKOFF.0);
            }
            Err(error) if is_final(&error) => store.shelve(&core, &error).await,
            Err(error) => {
                let kind = std::mem::discriminant(&error);
                if logged.replace(kind) != Some(kind) {
                    tracing::warn!("unsent changes cannot be applied yet; retrying: {error}");
                }
                let (what, why) = ("the replay of unsent changes", Some(error.to_string()));
                let _row = core.waits.write(Wait::Master { what, why });
                sleep(pause).await;
                pause = (pause * 2).min(BACKOFF.1);
            }
        }
    }
}

/// Whether this client will never be able to store a step, not even as a conflict.
fn is_final(error: &Error) -> bool {
    use FsError::{Denied, NotDirectory, NotPermitted};
    matches!(
        error,
        Error::Refused(Denied(_) | NotDirectory | NotPermitted)
    )
}

/// Applies steps in a new session, until none is left or one fails.
async fn attempt(core: &Core) -> Result<(), Error> {
    if core.master.session().await?.read_only {
        return Err(FsError::Denied("this identity may only read".to_owned()).into());
    }
    let settings = Settings {
        purpose: format!("replay for {}", core.settings.purpose),
        ..Settings::clone(&core.settings)
    };
    let keyring = core.master.keyring().clone();
    let dfs = Dfs::start(
        settings,
        core.clock.clone(),
        Arc::new(NoCache),
        (keyring, Default::default()),
    )
    .await?;
    let outcome = match (
        core.master.filesystem().get(),
        dfs.core.master.filesystem().get(),
    ) {
        (Some(&ours), Some(&theirs)) if ours != theirs => {
            Err(Error::OtherFilesystem { ours, theirs })
        }
        _ => {
            Replay {
                owner: core,
                dfs: &dfs,
            }
            .run()
            .await
        }
    };
    // A session that does not end expires.
    let _ = dfs.end().await;
    outcome
}
