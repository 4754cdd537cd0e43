//! Holds the space that the master has granted, and charges each accepted write against it.
//!
//! A write costs no message while its scope has credit. Its charge counts as held until the bytes
//! are committed or dropped, so the master cannot grant that space twice.

use crate::{error::Error, link::Master};
use dfs_proto::{
    error::FsError,
    extent::FileRange,
    id::{InodeId, SessionId},
    service::MasterClient,
    session::{Scope, SpaceGrant, SpaceRequest},
};
use parking_lot::Mutex;
use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
};
use tokio::sync::Notify;

/// Scopes with credit, at most: each request lists them all.
const SCOPES_MAX: usize = 256;

/// The granted bytes of one scope.
#[derive(Debug, Default)]
struct Balance {
    /// Unspent bytes.
    credit: AtomicU64,
    /// Unspent and uncommitted bytes.
    held: AtomicU64,
}

impl Balance {
    fn revoke(&self) {
        self.held.fetch_sub(self.credit.swap(0, SeqCst), SeqCst);
    }
}

/// A file's link to the balance of its scope. A recall voids it, since quotas may have changed.
#[derive(Debug, Clone)]
pub(crate) struct Account {
    balance: Arc<Balance>,
    recalls: u64,
}

/// Granted bytes that uncommitted writes occupy, until this is dropped.
#[derive(Debug)]
pub(crate) struct Charge {
    balance: Arc<Balance>,
    bytes: u64,
}

impl Charge {
    pub(crate) fn is_from(&self, account: &Account) -> bool {
        Arc::ptr_eq(&self.balance, &account.balance)
    }

    /// Adds this charge to a list, merged with the last one where the scope is the same.
    pub(crate) fn add_to(mut self, charges: &mut Vec<Charge>) {
        match charges.last_mut() {
            Some(last) if Arc::ptr_eq(&last.balance, &self.balance) => {
                last.bytes += std::mem::take(&mut self.bytes);
            }
            _ => charges.push(self),
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.balance.held.fetch_sub(self.bytes, SeqCst);
    }
}

/// The permission for one write.
pub(crate) struct Admission {
    pub(crate) account: Account,
    pub(crate) charge: Charge,
    /// The write must be committed before it returns.
    pub(crate) write_through: bool,
}

/// The grants of one client.
#[derive(Debug, Default)]
pub(crate) struct Grants {
    balances: Mutex<HashMap<Scope, Arc<Balance>>>,
    recalls: AtomicU64,
    /// Serialises requests, because each one replaces the master's record of this session.
    asking: tokio::sync::Mutex<()>,
    /// Wakes the task that calls [`Grants::give_back`].
    pub(crate) recalled: Notify,
}

impl Grants {
    /// The account for files of a scope.
    pub(crate) fn account(&self, scope: Scope) -> Account {
        Account {
            balance: self.balances.lock().entry(scope).or_default().clone(),
            recalls: self.recalls.load(SeqCst),
        }
    }

    /// Charges a write against existing credit.
    pub(crate) fn try_charge(&self, account: &Account, bytes: u64) -> Option<Charge> {
        if account.recalls != self.recalls.load(SeqCst) {
            return None;
        }
        let spend = |credit: u64| credit.checked_sub(bytes);
        account
            .balance
            .credit
            .fetch_update(SeqCst, SeqCst, spend)
            .ok()?;
        let balance = account.balance.clone();
        Some(Charge { balance, bytes })
    }

    /// Asks the master once for space. The inner error means that space may come back soon.
    pub(crate) async fn ask(
        &self,
        master: &Master,
        known: Option<Account>,
        (inode, range): (InodeId, FileRange),
    ) -> Result<Result<Admission, FsError>, Error> {
        // The wait for this file's earlier changes must not hold up the requests of other files.
        if let Some(session) = master.live_session() {
            match master.drain(&session, Some(inode)).await {
                Err(Error::SessionLost) => {}
                drained => drained?,
            }
        }
        master.follow_backlog(&[inode]).await?;
        let _asking = self.asking.lock().await;
        let bytes = range.len();
        if let Some(account) = known {
            if let Some(charge) = self.try_charge(&account, bytes) {
                return Ok(Ok(Admission {
                    account,
                    charge,
                    write_through: false,
                }));
            }
            account.balance.revoke();
        }
        let (scope, granted, write_through) =
            match self.request(master, Some((inode, range))).await? {
                SpaceGrant::Credit(scope, credit) => (scope, credit.max(bytes), false),
                SpaceGrant::WriteThrough(scope) => (scope, bytes, true),
                SpaceGrant::Retry(why) => return Ok(Err(why)),
                SpaceGrant::Noted => return Err(Error::Unfitting("to a space request".to_owned())),
            };
        let account = self.account(scope);
        let balance = account.balance.clone();
        balance.revoke();
        balance.held.fetch_add(granted, SeqCst);
        balance.credit.fetch_add(granted - bytes, SeqCst);
        let charge = Charge { balance, bytes };
        Ok(Ok(Admission {
            account,
            charge,
            write_through,
        }))
    }

    /// Stops spending at once, and has the background task return the credit.
    pub(crate) fn recall(&self) {
        self.revoke_all();
        self.recalled.notify_one();
    }

    /// Returns all unspent credit to the master.
    pub(crate) async fn give_back(&self, master: &Master) -> Result<(), Error> {
        let _asking = self.asking.lock().await;
        // Credit may have arrived since the recall.
        self.revoke_all();
        self.request(master, None).await.map(drop)
    }

    fn revoke_all(&self) {
        self.recalls.fetch_add(1, SeqCst);
        self.balances
            .lock()
            .values()
            .for_each(|balance| balance.revoke());
    }

    fn held(&self) -> Vec<(Scope, u64)> {
        let mut balances = self.balances.lock();
        balances.retain(|_, b| Arc::strong_count(b) > 1 || b.held.load(SeqCst) > 0);
        let with_credit = balances.values().filter(|b| b.credit.load(SeqCst) > 0);
        with_credit
            .skip(SCOPES_MAX)
            .for_each(|balance| balance.revoke());
        let held = balances
            .iter()
            .map(|(scope, b)| (*scope, b.held.load(SeqCst)));
        held.filter(|(_, bytes)| *bytes > 0).collect()
    }

    async fn request(
        &self,
        master: &Master,
        write: Option<(InodeId, FileRange)>,
    ) -> Result<SpaceGrant, Error> {
        let ask = |client: MasterClient, context, session: SessionId| {
            let request = SpaceRequest {
                held: self.held(),
                write,
            };
            async move { client.grant_space(context, session, request).await }
        };
        Ok(master.ask("a space grant", None, ask).await?.answer)
    }
}
