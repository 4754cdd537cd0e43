//! Keeps redo commits away from a request for a file's layout, whose reply would restore the extents that they replace.

use super::state::File;
use crate::error::Error;
use tokio::time::Instant;

/// While this lives, the file's commits take the log first.
pub(super) struct Query<'a>(&'a File);

impl File {
    /// Waits for the redo commit in flight. The request then follows the window as usual.
    pub(super) async fn begin_query(&self) -> Result<Query<'_>, Error> {
        self.state.lock().redo.queries += 1;
        let (query, is_idle) = (Query(self), |file: &File| {
            !file.state.lock().redo.is_appending
        });
        if !is_idle(self) {
            let until = Instant::now() + self.core.settings.operation_timeout;
            Box::pin(self.wait_until(is_idle, until, "a commit")).await?;
        }
        Ok(query)
    }
}

impl Drop for Query<'_> {
    fn drop(&mut self) {
        self.0.state.lock().redo.queries -= 1;
    }
}
