//! Decides which links a leader admits, from a copy of the identity rows in memory.
//!
//! The tables are the source of truth: [`TrustState::refresh`] follows every change. Only that
//! method reads the tables, so the others may be called under any lock.

use super::{
    access::{Access, Shared},
    identities::{Identities, Owners},
    secrets::Secrets,
    tokens::Tokens,
};
use crate::leader_base::{Leadership, derefs_to_leadership};
use dfs_host::report::Problem;
use dfs_meta::{
    identity,
    tables::{
        rows::{IdentityRow, SecurityRow},
        txn::Rows,
    },
};
use dfs_proto::{
    error::FsError,
    id::{InodeId, MinionId},
    service::{Alarm, IdentityState, Protection, Security},
    wire::{Caller, ServiceKind},
};
use dfs_trust::{Authority, Generation, IdentityId};
use parking_lot::{Mutex, RwLock};
use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};
use tokio::sync::watch;

/// One leader's state of trust.
pub struct TrustState {
    /// The authority, the master's credentials and its ports.
    pub secrets: Arc<Secrets>,
    /// The issued tokens.
    pub tokens: Mutex<Tokens>,
    /// Held from the checks of an init, join, revocation or renewal until it is applied.
    pub changing: tokio::sync::Mutex<()>,
    /// The serial of the revocations that each minion enforces.
    pub enforced: watch::Sender<BTreeMap<MinionId, u64>>,
    /// The CA that each identity has reported during a renewal.
    pub renewed: watch::Sender<BTreeMap<IdentityId, Generation>>,
    /// The owners of sessions and minion numbers.
    pub owners: Owners,
    pub(super) key_number: AtomicU64,
    leadership: Arc<Leadership>,
    known: RwLock<Known>,
    /// Prevents an older view of the tables from replacing a newer one.
    refreshing: Mutex<()>,
    /// Shared by the plain links of mounts and minions, to count them.
    plain: Arc<Shared>,
    refusals: Mutex<Refusals>,
}

derefs_to_leadership!(TrustState);

/// The copy of the tables.
struct Known {
    security: Option<SecurityRow>,
    identities: Identities,
}

impl TrustState {
    /// Reads the identities from the tables. The authority is installed later.
    pub fn new(
        leadership: &Arc<Leadership>,
        secrets: &Arc<Secrets>,
    ) -> Result<TrustState, FsError> {
        let trust = TrustState {
            leadership: Arc::clone(leadership),
            secrets: Arc::clone(secrets),
            owners: Owners::load(&leadership.reader)?,
            key_number: leadership.reader.key_number()?.into(),
            tokens: Mutex::default(),
            changing: tokio::sync::Mutex::default(),
            enforced: watch::Sender::default(),
            renewed: watch::Sender::default(),
            known: RwLock::new(Known {
                security: None,
                identities: Identities::of(leadership.ids.epoch()),
            }),
            refreshing: Mutex::default(),
            plain: Arc::default(),
            refusals: Mutex::default(),
        };
        trust.refresh()?;
        secrets.key_number_since(leadership.reader.key_number()?, leadership.since);
        Ok(trust)
    }

    /// Rereads the tables, and closes the links that they no longer allow.
    pub fn refresh(&self) -> Result<(), FsError> {
        let _refreshing = self.refreshing.lock();
        let (security, rows) = {
            let view = self.reader.view_tables();
            (view.row::<SecurityRow>(())?, identity::identities(&view)?)
        };
        let mut known = self.known.write();
        known.security = security;
        for (identity, row) in rows {
            known.identities.update(identity, row);
        }
        drop(known);
        if self.is_closed() && self.secrets.keyring.allows_plain() {
            self.secrets.keyring.allow_plain(false);
        }
        Ok(())
    }

    /// Whether `dfs init` has run. Plain TCP may continue until [`TrustState::is_closed`].
    pub fn is_secured(&self) -> bool {
        self.known.read().security.is_some()
    }

    /// Whether plain TCP has ended.
    pub fn is_closed(&self) -> bool {
        self.known
            .read()
            .security
            .as_ref()
            .is_some_and(|row| row.closed)
    }

    /// Whether plain TCP continues although all known machines have joined.
    pub fn all_have_joined(&self) -> bool {
        let all_joined = |row: &SecurityRow| !row.closed && row.awaited.is_empty();
        self.known.read().security.as_ref().is_some_and(all_joined)
    }

    /// Whether a mount or minion holds a plain link.
    pub fn has_plain_links(&self) -> bool {
        Arc::strong_count(&self.plain) > 1
    }

    /// The file system's protection.
    pub fn security(&self) -> Security {
        let listen = self.secrets.ports.lock().clone();
        let row = self.known.read().security.clone();
        let protection = match &row {
            Some(row) if row.closed => Protection::Secured,
            Some(_) => Protection::Securing,
            None if listen.is_empty() => Protection::Local,
            None if self.secrets.settings.insecure => Protection::Insecure,
            None => Protection::Open,
        };
        let awaited = row.map(|row| row.awaited).unwrap_or_default();
        Security {
            protection,
            listen,
            awaited,
        }
    }

    /// The authority; `None` if the file system is not secured, or the authority is lost.
    pub fn authority(&self) -> Option<Arc<Authority>> {
        self.secrets.authority()
    }

    /// A number below all identities admitted under this authority, if it is the recorded one.
    pub fn admitting_since(&self, authority: &Authority) -> Option<IdentityId> {
        let (key, since) = *self.known.read().security.as_ref()?.authorities.last()?;
        (key == authority.key_hash()).then_some(since)
    }

    /// The authority, or an error with the remedy.
    pub fn require_authority(&self) -> Result<Arc<Authority>, FsError> {
        let why = "the master has no authority: run `sudo dfs init` on its machine";
        self.authority()
            .ok_or_else(|| FsError::Invalid(why.to_owned()))
    }

    /// Admits a link, or gives the reason for refusing it. `uid` is a local caller's.
    pub fn admit(
        &self,
        caller: Caller,
        service: ServiceKind,
        from: &str,
        uid: Option<u32>,
    ) -> Result<Access, String> {
        let is_daemon = matches!(service, ServiceKind::Master | ServiceKind::Control);
        let known = self.known.read();
        let (caller, shared) = match caller {
            Caller::Certified {
                principal,
                key,
                external,
            } => {
                let entry = known.identities.active(principal)?;
                if entry.row.key != (!external).then_some(key) {
                    return Err(format!("the key is not the recorded key of {principal}"));
                }
                (caller, Arc::clone(&entry.shared))
            }
            Caller::Local {
                principal: Some(principal),
            } => match known.identities.active(principal) {
                Ok(entry) if is_daemon || service == ServiceKind::Admin => {
                    (caller, Arc::clone(&entry.shared))
                }
                Err(why) if is_daemon => return Err(why),
                // Administration over the socket depends on no identity.
                Ok(_) => (caller, Arc::default()),
                Err(_) => (Caller::Local { principal: None }, Arc::default()),
            },
            Caller::Open if is_daemon => (caller, Arc::clone(&self.plain)),
            Caller::Local { principal: None } | Caller::Open | Caller::Anonymous => {
                (caller, Arc::default())
            }
        };
        Ok(Access::new(caller, from, uid, shared))
    }

    /// An identity's row.
    pub fn identity(&self, identity: IdentityId) -> Option<IdentityRow> {
        let known = self.known.read();
        Some(known.identities.entries.get(&identity)?.row.clone())
    }

    /// Whether an identity exists and is not revoked.
    pub fn is_valid(&self, identity: IdentityId) -> bool {
        self.identity(identity)
            .is_some_and(|row| row.state != IdentityState::Revoked)
    }

    /// All identities, ordered by number.
    pub fn identities(&self) -> Vec<(IdentityId, IdentityRow)> {
        let known = self.known.read();
        let entries = known.identities.entries.iter();
        entries
            .map(|(id, entry)| (*id, entry.row.clone()))
            .collect()
    }

    /// The number of an identity's open links.
    pub fn links(&self, identity: IdentityId) -> usize {
        let known = self.known.read();
        let entry = known.identities.entries.get(&identity);
        entry.map_or(0, |entry| Arc::strong_count(&entry.shared) - 1)
    }

    /// Whether a valid identity or a usable token is limited to this directory.
    pub fn uses_subtree(&self, directory: InodeId) -> bool {
        let invited = self.tokens.lock().uses_subtree(directory, self.now())
            || self.machines().tokens.values().any(|token| {
                token.invite.rights.below == Some(directory) && token.until > self.host.clock.wall()
            });
        let uses = |row: &IdentityRow| {
            row.state != IdentityState::Revoked && row.rights.below == Some(directory)
        };
        invited
            || self
                .known
                .read()
                .identities
                .entries
                .values()
                .any(|entry| uses(&entry.row))
    }

    /// The identities that minions must refuse, and the serial of that list.
    pub fn revocations(&self) -> (u64, Vec<IdentityId>) {
        self.known.read().identities.revocations()
    }

    /// Records that a minion enforces the revocations up to `serial`.
    pub fn confirm_revocations(&self, minion: MinionId, serial: u64) {
        self.enforced
            .send_if_modified(|all| all.insert(minion, serial) != Some(serial));
    }

    /// Notes a refused link, which the listener has logged.
    pub fn refused_link(&self, from: &str, why: &str) {
        if self.is_secured() {
            self.refusals.lock().note(from, why, self.now());
        }
    }

    /// Notes a refused call, and logs one line a minute for each peer.
    pub fn refused(&self, from: &str, why: &str, now: Duration) {
        let mut refusals = self.refusals.lock();
        refusals.note(from, why, now);
        if refusals.take_line(from, now) {
            tracing::warn!(from, "call refused: {why}");
        }
    }

    /// The alarm of a secured master without its authority.
    pub fn lost_authority(&self) -> Option<Alarm> {
        (self.is_secured() && self.authority().is_none()).then(|| {
            let folder = self
                .secrets
                .settings
                .folders
                .authority
                .display()
                .to_string();
            Problem::AuthorityMissing { folder }.alarm()
        })
    }

    /// The note about a recently refused peer.
    pub fn refusal(&self) -> Option<Alarm> {
        self.refusals.lock().alarm(self.now())
    }

    /// The alarms about trust, worst first.
    pub fn alarms(&self) -> Vec<Alarm> {
        let mut waiting = self.identities();
        waiting.retain(|(_, row)| row.state == IdentityState::Unconfirmed);
        let number = waiting.len();
        let unconfirmed = (number > 0).then(|| Problem::IdentitiesUnconfirmed { number }.alarm());
        [self.lost_authority(), unconfirmed]
            .into_iter()
            .flatten()
            .collect()
    }
}

/// The interval between two log lines about one peer, and the lifetime of the note.
const PERIOD: Duration = Duration::from_secs(60);
/// The maximum number of peers logged in one period.
const PEERS_MAX: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Refusals {
    logged: BTreeMap<String, Duration>,
    /// The time, peer and reason of the latest refusal.
    latest: Option<(Duration, String, String)>,
}

/// Drops the port, which differs for each link of a peer.
fn peer(from: &str) -> String {
    let address = from.parse::<SocketAddr>();
    address.map_or_else(|_| from.to_owned(), |at| at.ip().to_canonical().to_string())
}

impl Refusals {
    pub(crate) fn note(&mut self, from: &str, why: &str, now: Duration) {
        self.latest = Some((now, peer(from), why.replace(char::is_control, " ")));
    }

    /// Whether a log line about this peer is due; if so, the next is due in a minute.
    fn take_line(&mut self, from: &str, now: Duration) -> bool {
        self.logged.retain(|_, at| now < *at + PERIOD);
        let peer = peer(from);
        let due = self.logged.len() < PEERS_MAX && !self.logged.contains_key(&peer);
        if due {
            self.logged.insert(peer, now);
        }
        due
    }

    pub(crate) fn alarm(&self, now: Duration) -> Option<Alarm> {
        let (at, peer, why) = self.latest.as_ref()?;
        let (peer, why) = (peer.clone(), why.clone());
        (now < *at + PERIOD).then(|| Problem::PeerRefused { peer, why }.alarm())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_is_logged_once_a_minute_and_the_alarm_expires() {
        let mut refusals = Refusals::default();
        assert!(refusals.take_line("10.0.0.9:1", Duration::ZERO));
        assert!(!refusals.take_line("[::ffff:10.0.0.9]:2", PERIOD / 2));
        assert!(refusals.take_line("10.0.0.8:1", PERIOD / 2));
        assert!(refusals.take_line("10.0.0.9:3", PERIOD));
        refusals.note("10.0.0.9:3", "two\nlines", PERIOD);
        assert!(refusals.alarm(PERIOD).unwrap().what.ends_with("two lines."));
        assert_eq!(refusals.alarm(PERIOD * 2), None);
    }
}
