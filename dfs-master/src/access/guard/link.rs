//! The guard of one link: checks its caller against the permission table, and records refusals.

use super::table::{Call, Class};
use crate::{leader::Leader, trust::Access};
use dfs_proto::{error::FsError, wire::Caller};
use dfs_trust::{IdentityId, Role};
use std::{collections::BTreeMap, sync::Arc};
use tokio::sync::{Mutex, RwLock, Semaphore};

/// The state that the guards of all links share.
#[derive(Default)]
pub(crate) struct Guards {
    /// Shared while a new session still lacks its owner; exclusive during an adoption.
    pub(super) opening: RwLock<()>,
    /// Held from the count of an identity's sessions until the new one has its owner.
    pub(super) counting: Mutex<()>,
    /// Held from the check of a minion number until its owner is recorded.
    pub(super) registering: Mutex<()>,
    /// The free request slots of each minion identity.
    pub(super) slots: parking_lot::Mutex<BTreeMap<IdentityId, Arc<Semaphore>>>,
}

/// The authorization of one link.
pub(crate) struct Guard {
    /// The leader's state.
    pub leader: Arc<Leader>,
    /// The link's caller.
    pub access: Access,
    /// The state shared with other links.
    pub shared: Arc<Guards>,
}

/// A service behind a guard.
#[derive(Clone)]
pub(crate) struct Guarded<S> {
    pub(super) guard: Arc<Guard>,
    pub(super) service: S,
}

impl Guard {
    /// Puts this guard in front of a service.
    pub(crate) fn around<S>(self, service: S) -> Guarded<S> {
        let guard = Arc::new(self);
        Guarded { guard, service }
    }

    /// Checks that the caller's class may make a call.
    pub(super) fn permit(&self, call: &impl Call) -> Result<(), FsError> {
        let Some(class) = Class::of(self.access.caller()) else {
            return Ok(());
        };
        if call.allowed().any(|one| one == class) {
            return Ok(());
        }
        let caller = match self.access.principal() {
            Some(principal) => principal.to_string(),
            None => "a caller without an identity".to_owned(),
        };
        let role = call.allowed().find_map(|class| match class {
            Class::Certified(role) => Some(role),
            Class::Open | Class::Anonymous => None,
        });
        let local = "run `sudo dfs` on a master's machine";
        let remedy = match role {
            None => local.to_owned(),
            Some(Role::Admin) => format!("{local}, or join with a token of `dfs invite admin`"),
            Some(role) => format!("it needs the identity of a {role}"),
        };
        self.deny(format!("{caller} may not call {}", call.name()));
        Err(FsError::Denied(format!(
            "{caller} may not do this; {remedy}"
        )))
    }

    /// Records a refusal for `dfs status` and the log, and returns its error.
    pub(super) fn deny(&self, why: String) -> FsError {
        let leader = &self.leader;
        leader.trust.refused(self.access.from(), &why, leader.now());
        FsError::Denied(why)
    }

    /// The caller's identity if it has this role, whether certified or named on the socket.
    pub(crate) fn identity(&self, role: Role) -> Option<IdentityId> {
        let principal = self.access.principal()?;
        (principal.role == role).then_some(principal.id)
    }

    /// Whether the caller is confined to the sessions and minion numbers of its identity.
    pub(super) fn is_certified(&self) -> bool {
        matches!(self.access.caller(), Caller::Certified { .. })
    }
}
