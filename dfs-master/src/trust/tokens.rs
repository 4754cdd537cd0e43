//! The tokens that this leader has issued. Pure.
//!
//! Tokens live only in memory and expire by the monotonic clock, so no backup revives one.

use dfs_proto::{
    id::InodeId,
    service::{Actor, Invite},
};
use dfs_trust::JoinSecret;
use std::{collections::VecDeque, time::Duration};

/// The lifetime of an unused token.
const LIFETIME: Duration = Duration::from_secs(3600);
/// The maximum number of tokens remembered; a further one evicts the oldest.
const TOKENS_MAX: usize = 4096;

/// Why a token admits no machine.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum TokenError {
    /// The token was never issued, or was issued by an earlier leader.
    #[error(
        "the token is unknown: it is mistyped or void, or the master has restarted; get a new one with \
         `dfs invite`"
    )]
    Unknown,
    /// The token's time has passed.
    #[error("the token has expired; get a new one with `dfs invite`")]
    Expired,
    /// The token has admitted this machine.
    #[error(
        "the token was already used by {0}. If that machine is not yours, cut it off with \
         `dfs revoke`; get a new token with `dfs invite`"
    )]
    Used(String),
    /// The token has admitted its number of machines.
    #[error(
        "the token has admitted all its machines, which `dfs audit` lists; get a new one with `dfs invite`"
    )]
    Spent,
}

#[derive(Debug)]
struct Issued {
    secret: JoinSecret,
    invite: Invite,
    by: Actor,
    expires: Duration,
    used_by: Option<String>,
}

impl Issued {
    fn invite(&self, now: Duration) -> Result<&Invite, TokenError> {
        match &self.used_by {
            Some(machine) => Err(TokenError::Used(machine.clone())),
            None if now >= self.expires => Err(TokenError::Expired),
            None => Ok(&self.invite),
        }
    }
}

/// The issued tokens, oldest first.
#[derive(Debug, Default)]
pub struct Tokens(VecDeque<Issued>);

impl Tokens {
    /// Records a new token.
    pub fn issue(&mut self, secret: JoinSecret, invite: Invite, by: Actor, now: Duration) {
        if self.0.len() == TOKENS_MAX {
            self.0.pop_front();
        }
        self.0.push_back(Issued {
            secret,
            invite,
            by,
            expires: now + LIFETIME,
            used_by: None,
        });
    }

    /// The terms of a usable token.
    pub fn invite(&self, secret: &JoinSecret, now: Duration) -> Result<Invite, TokenError> {
        let token = self.0.iter().find(|token| token.secret == *secret);
        token.ok_or(TokenError::Unknown)?.invite(now).cloned()
    }

    /// Marks a token as used by a machine.
    pub fn use_up(&mut self, secret: &JoinSecret, machine: String) {
        if let Some(token) = self.0.iter_mut().find(|token| token.secret == *secret) {
            token.used_by = Some(machine);
        }
    }

    /// Voids the tokens of a revoked administrator.
    pub fn void(&mut self, by: &Actor) {
        self.0.retain(|token| token.by != *by);
    }

    pub(crate) fn uses_subtree(&self, directory: InodeId, now: Duration) -> bool {
        let mut usable = self.0.iter().filter_map(|token| token.invite(now).ok());
        usable.any(|invite| invite.rights.below == Some(directory))
    }
}
