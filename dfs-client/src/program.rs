//! [`Program`]: the caller on whose behalf the client works.

use dfs_proto::{attr::Attr, session::late::Writer};
use std::cell::Cell;

thread_local!(static OF_THREAD: Cell<Option<Program>> = const { Cell::new(None) });
tokio::task_local!(static OF_TASK: Option<Program>);

/// The caller of a change. If the change is set aside, its user receives the files, and its next
/// change of a name fails. Without a program, each file goes to its owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Program {
    /// The thread id.
    pub id: u32,
    /// User id.
    pub uid: u32,
    /// Group id.
    pub gid: u32,
}

impl Program {
    /// Sets the caller of this thread's next calls.
    pub fn enter(program: Option<Program>) {
        OF_THREAD.set(program);
    }

    /// Lets `work` retain the present caller on any thread.
    pub fn carry<T>(work: impl Future<Output = T>) -> impl Future<Output = T> {
        OF_TASK.scope(Program::current(), work)
    }

    /// The caller of this task or thread.
    pub fn current() -> Option<Program> {
        OF_TASK.try_get().unwrap_or_else(|_| OF_THREAD.get())
    }

    /// The program's user, which `may_write` the inode. Its other groups are unknown.
    pub(crate) fn writer(self, attr: &Attr, may_write: bool) -> Writer {
        let Program { uid, gid, .. } = self;
        let is_member = gid == attr.gid || may_write && attr.mode & 0o002 == 0;
        let bits = if is_member { 0o040 } else { 0o044 };
        let reads = [0, attr.uid].contains(&uid) || !attr.acls.access && attr.mode & bits == bits;
        Writer { uid, gid, reads }
    }
}
