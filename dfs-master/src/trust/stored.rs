//! Tokens for several machines. The tables hold their hashes, and a restore voids them.

use super::{TrustState, tokens::TokenError};
use dfs_meta::{command::MachinesChange, tables::rows::StoredToken};
use dfs_proto::{
    error::FsError,
    service::{Actor, Invite},
};
use dfs_trust::{JoinSecret, KeyHash};

/// The maximum number of unexpired tokens in the tables.
const STORED_MAX: usize = 100;

impl TrustState {
    /// Stores a new token.
    pub(crate) async fn store_token(
        &self,
        secret: &JoinSecret,
        token: StoredToken,
    ) -> Result<(), FsError> {
        let now = self.host.clock.wall();
        if self
            .machines()
            .tokens
            .values()
            .filter(|one| one.until > now)
            .count()
            >= STORED_MAX
        {
            return Err(FsError::Invalid(format!(
                "there are {STORED_MAX} such tokens already; void them with `dfs invite --cancel`"
            )));
        }
        self.change_machines(MachinesChange::Token(KeyHash::of(secret.expose()), token))
            .await
    }

    /// A stored token whose authority and issuer still count.
    pub(crate) fn stored_token(&self, secret: &JoinSecret) -> Option<StoredToken> {
        let token = self
            .machines()
            .tokens
            .remove(&KeyHash::of(secret.expose()))?;
        let is_revoked = matches!(token.by, Actor::Identity(by) if !self.is_valid(by));
        (!is_revoked && token.authority == self.authority()?.key_hash()).then_some(token)
    }

    /// The terms of a usable token of either kind.
    pub(crate) fn invite_of(&self, secret: &JoinSecret) -> Result<Invite, TokenError> {
        match self.stored_token(secret) {
            None => self.tokens.lock().invite(secret, self.now()),
            Some(token) if token.machines == 0 => Err(TokenError::Spent),
            Some(token) if token.until <= self.host.clock.wall() => Err(TokenError::Expired),
            Some(token) => Ok(token.invite),
        }
    }

    /// Counts one use, if the token is a stored one.
    pub(crate) async fn count_use(&self, secret: &JoinSecret) -> Result<(), FsError> {
        let Some(mut token) = self.stored_token(secret) else {
            return Ok(());
        };
        token.machines = token.machines.saturating_sub(1);
        self.change_machines(MachinesChange::Token(KeyHash::of(secret.expose()), token))
            .await
    }
}
