//! Runs the backlog's steps in order, and retries until each one is on disk.

use super::{apply::Replay, saved::Store};
use crate::{
    cache_holder::NoCache, core::Core, error::Error, fs::Dfs, settings::Settings, table::Table,
};
use dfs_proto::error::FsError;
use std::{sync::Arc, time::Duration};
use tokio::time::sleep;

/// The pause after a failed attempt.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Replays the backlog whenever it has steps. Never returns.
pub(crate) async fn run(core: Arc<Core>, table: Arc<Table>, store: Arc<Store>) {
    let backlog = &core.master.backlog;
    let mut logged = None;
    loop {
        backlog.until_pending(true).await;
        table.lose_stranded(&core);
        if backlog.with(|steps| steps.queue.is_empty()) {
            backlog.advance(0, None);
            continue;
        }
        match attempt(&core).await {
            Ok(()) => {
                tracing::info!("the replay of unsent changes is complete");
                logged = None;
            }
            Err(error) if is_final(&error) => store.shelve(&core, &error).await,
            Err(error) => {
                let kind = std::mem::discriminant(&error);
                if logged.replace(kind) != Some(kind) {
                    tracing::warn!("unsent changes cannot be applied yet; retrying: {error}");
                }
                sleep(RETRY_INTERVAL).await;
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
    let dfs = Dfs::start(settings, core.clock.clone(), Arc::new(NoCache), keyring).await?;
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
