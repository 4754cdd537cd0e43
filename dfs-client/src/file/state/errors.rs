//! Records a file's write-back errors, so that each handle reports them once. Pure.

use crate::{
    error::Error,
    record::{Fact, FileJournal},
};
use dfs_host::journal::Recorded;
use dfs_proto::id::InodeId;

/// The write-back errors of a file.
#[derive(Debug, Default)]
pub(crate) struct Errors {
    count: u64,
    last: Option<Error>,
    /// The lack of space that has made the file late.
    pub(crate) refusal: Option<Error>,
    lost: Option<Recorded>,
    unreported: Option<Recorded>,
    journal: FileJournal,
}

impl Errors {
    pub(crate) fn new(journal: FileJournal) -> Errors {
        Errors {
            journal,
            ..Errors::default()
        }
    }

    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    /// Whether the file was lost with its session. Its handles are unusable until closed.
    pub(crate) fn is_lost(&self) -> bool {
        self.lost.is_some()
    }

    pub(crate) fn lose(&mut self) {
        self.lost = Some(self.journal.write(Fact::Lost));
    }

    pub(crate) fn record(&mut self, error: Error) {
        self.count += 1;
        self.unreported = Some(self.journal.write(Fact::Failed));
        self.last = Some(error);
    }

    /// Returns the last error if there are more than `seen`, and advances `seen`.
    pub(crate) fn check(&mut self, inode: InodeId, seen: &mut u64) -> Result<(), Error> {
        if self.is_lost() {
            return Err(self.refusal.clone().unwrap_or(Error::HandleLost(inode)));
        }
        if *seen < self.count {
            *seen = self.count;
            self.unreported = None;
            return Err(self.last.clone().unwrap_or(Error::ShutDown));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_is_reported_once_and_a_lost_session_always() {
        let (mut errors, inode, mut seen) = (Errors::default(), InodeId::ROOT, 0);
        let unsynced = Error::PerhapsUnsynced(inode);
        errors.record(unsynced.clone());
        assert_eq!(errors.check(inode, &mut seen), Err(unsynced));
        assert_eq!(errors.check(inode, &mut seen), Ok(()));
        errors.lose();
        for _ in 0..2 {
            assert_eq!(
                errors.check(inode, &mut seen),
                Err(Error::HandleLost(inode))
            );
        }
    }
}
