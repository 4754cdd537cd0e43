//! The state of long requests between the calls that continue them.

use dfs_proto::{error::FsError, service::Asker};
use std::time::Duration;

/// A call works or waits about this long before it reports its progress.
pub(super) const REPLY_AFTER: Duration = Duration::from_secs(1);
/// The state is dropped after this time without a call. A later call begins again, which is only slower.
const IDLE_MAX: Duration = Duration::from_secs(120);
/// The most requests of one kind, and of one user among them.
const REQUESTS_MAX: (usize, usize) = (256, 64);

/// Requests by their caller and token, each with the time of its last call.
pub(super) struct Polled<T>(Vec<(Asker, u64, Duration, T)>);

impl<T> Default for Polled<T> {
    fn default() -> Self {
        Polled(Vec::new())
    }
}

impl<T: Clone> Polled<T> {
    /// The state of a request. `begin` makes that of a new one, and gets those of the others.
    pub(super) fn get(
        &mut self,
        (asker, token): (&Asker, u64),
        now: Duration,
        begin: impl FnOnce(Vec<&T>) -> T,
    ) -> Result<T, FsError> {
        if let Some((.., last, state)) = self
            .0
            .iter_mut()
            .find(|one| (&one.0, one.1) == (asker, token))
        {
            *last = now;
            return Ok(state.clone());
        }
        let own = self
            .0
            .iter()
            .filter(|(other, ..)| (other.root, other.user.uid) == (asker.root, asker.user.uid));
        if self.0.len() >= REQUESTS_MAX.0 || own.count() >= REQUESTS_MAX.1 {
            let why = "too many such commands are running; try again later";
            return Err(FsError::Unavailable(why.to_owned()));
        }
        let state = begin(self.0.iter().map(|(.., state)| state).collect());
        self.0.push((asker.clone(), token, now, state.clone()));
        Ok(state)
    }

    pub(super) fn end(&mut self, request: (&Asker, u64)) {
        self.0
            .retain(|(asker, token, ..)| (asker, *token) != request);
    }

    /// Drops the requests whose callers have left.
    pub(super) fn expire(&mut self, now: Duration) {
        self.0.retain(|(.., last, _)| now < *last + IDLE_MAX);
    }
}
