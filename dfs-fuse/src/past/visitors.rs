//! The users that read the past, with their groups.

use crate::ids;
use dfs_client::Program;
use dfs_host::procfs::{self, status_field};
use dfs_proto::service::User;
use serde::{Deserialize, Serialize};

/// The master accepts this many groups of a limited client's user.
const GROUPS_MAX: usize = 1024;

/// The ids of a request without credentials: the kernel's overflow user.
const NOBODY: u32 = 65_534;

/// The caller of a request.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub(super) struct Visitor {
    pub(super) uid: u32,
    gid: u32,
    /// `None` if /proc hides them.
    groups: Option<Vec<u32>>,
}

impl Visitor {
    /// The caller of this thread's request. Must be called before the reply.
    pub(super) fn current() -> Visitor {
        let Program { id, uid, gid } = Program::current().unwrap_or(Program {
            id: 0,
            uid: NOBODY,
            gid: NOBODY,
        });
        let status = (uid != 0).then(|| procfs::read(id, "status")).flatten();
        // A kernel thread, as of overlayfs or nfsd, may act with other credentials than its own.
        let is_own = |status: &String| {
            status_field(status, "Uid").split_whitespace().last()
                == Some(&ids::user(uid).to_string())
        };
        let groups = status.filter(is_own).map(|status| ids::groups_in(&status));
        let groups = groups.filter(|groups| groups.len() <= GROUPS_MAX);
        Visitor { uid, gid, groups }
    }

    /// The mount's own requests.
    pub(super) fn root() -> Visitor {
        Visitor {
            uid: 0,
            gid: 0,
            groups: None,
        }
    }

    pub(super) fn is_root(&self) -> bool {
        self.uid == 0
    }

    /// The user, and whether its groups are known.
    pub(super) fn user(&self) -> (User, bool) {
        let (uid, gid, groups) = (self.uid, self.gid, self.groups.clone().unwrap_or_default());
        (
            User { uid, gid, groups },
            self.groups.is_some() || self.is_root(),
        )
    }
}
