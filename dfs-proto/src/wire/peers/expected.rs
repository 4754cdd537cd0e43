//! Checks that a dialed peer is the minion that the caller expects.

use crate::{
    id::MinionId,
    wire::{dial::Dialed, dial_error::DialError, transport::Address},
};
use dfs_trust::IdentityId;

/// The minion that must answer at an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExpectedMinion {
    /// The number that the peer must claim.
    pub minion: MinionId,
    /// The identity that the peer must have; `None` accepts any minion of the file system.
    pub identity: Option<IdentityId>,
}

impl From<MinionId> for ExpectedMinion {
    fn from(minion: MinionId) -> ExpectedMinion {
        (minion, None).into()
    }
}

impl From<(MinionId, Option<IdentityId>)> for ExpectedMinion {
    fn from((minion, identity): (MinionId, Option<IdentityId>)) -> ExpectedMinion {
        ExpectedMinion { minion, identity }
    }
}

/// The conditions on a peer beyond its role.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Expected {
    pub(super) minion: Option<MinionId>,
    pub(super) identity: Option<IdentityId>,
}

impl Expected {
    pub(super) fn minion(expected: impl Into<ExpectedMinion>) -> Expected {
        let ExpectedMinion { minion, identity } = expected.into();
        let minion = Some(minion);
        Expected { minion, identity }
    }

    /// Rejects another peer. A peer lacks an identity only where the policy allows that.
    pub(super) fn check(&self, dialed: Dialed, address: &Address) -> Result<Dialed, DialError> {
        let (address, found) = (address.clone(), dialed.welcome.minion);
        if let Some(expected) = self.minion.filter(|_| found != self.minion) {
            return Err(DialError::WrongMinion {
                address,
                expected,
                found,
            });
        }
        match (self.identity, dialed.peer) {
            (Some(expected), Some(found)) if found.id != expected => {
                Err(DialError::WrongIdentity {
                    address,
                    expected,
                    found,
                })
            }
            _ => Ok(dialed),
        }
    }
}
