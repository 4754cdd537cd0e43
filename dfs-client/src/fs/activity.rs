//! Lets a program report its activity to the master, without additional calls.

use crate::{fs::Dfs, link::ActivitySource};
use std::sync::Arc;

impl Dfs {
    /// Adds the reports of `source` to the session's renewals, until the caller drops or replaces it.
    pub fn report_activity(&self, source: &Arc<dyn ActivitySource>) {
        *self.core.master.activity.lock() = Some(Arc::downgrade(source));
    }
}
