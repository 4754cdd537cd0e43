//! The listener's handshake: detects TLS, identifies the caller, and admits or refuses it (T1).

use super::{
    handshake::{
        self, Authorities, Greeting, Kind, Named, PROTOCOL_VERSION, Record, Refusal, ServiceKind,
        Welcome,
    },
    keyring::{Keyring, Keys, State},
    transport::{Link, tcp},
};
use crate::log::SignedMark;
use dfs_trust::{KeyHash, Principal, WallClock};
use parking_lot::Mutex;
use std::{
    collections::HashMap,
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};
use tokio::time::{Instant, sleep, timeout};

/// Time for the whole handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval between comparisons of an external certificate's expiry with the wall clock.
const EXPIRY_CHECK_EVERY: Duration = Duration::from_secs(1);
/// The time after the end of a CA in which dialers complete their calls and move to new links.
const DRAIN: Duration = Duration::from_secs(2);

/// A link whose handshake is done.
#[derive(Debug)]
pub struct Accepted {
    /// The requested service.
    pub service: ServiceKind,
    /// The link.
    pub link: Link,
    /// The peer's address, for logs.
    pub from: String,
    /// The peer.
    pub caller: Caller,
}

/// Why a handshake failed.
#[derive(Debug, thiserror::Error)]
enum Failed {
    #[error("{}", tcp::tls_cause(.0).map_or_else(|| .0.to_string(), dfs_trust::explain))]
    Io(#[from] io::Error),
    #[error(transparent)]
    Record(#[from] handshake::NotARecord),
    #[error("it speaks protocol version {0}, this daemon {PROTOCOL_VERSION}")]
    Version(u16),
    #[error(transparent)]
    Refused(Refusal),
    #[error("no greeting in time")]
    TimedOut,
}

impl Failed {
    /// Whether the dialer left before the answer, as it does when its request is cancelled.
    fn is_hangup(&self) -> bool {
        use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
        let (Failed::Io(error) | Failed::Record(handshake::NotARecord::Io(error))) = self else {
            return false;
        };
        matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof)
    }

    /// Whether this daemon rejected a greeting, or TLS failed. Lost links and stray bytes do not count.
    fn is_refusal(&self) -> bool {
        match self {
            Failed::Io(error) => tcp::tls_cause(error).is_some(),
            Failed::Version(_) | Failed::Refused(_) => true,
            Failed::Record(_) | Failed::TimedOut => false,
        }
    }
}

/// The state that the handshakes of one listener share.
pub(super) struct Acceptor {
    pub(super) admission: Admission,
    pub(super) welcome: Arc<dyn Fn() -> Welcome + Send + Sync>,
    pub(super) refusals: Mutex<Refusals>,
}

impl Acceptor {
    /// Performs the handshake. A rejection is logged, and its reason is sent to the peer if possible.
    pub(super) async fn accept(&self, link: Link) -> Option<Accepted> {
        let from = link.peer().to_owned();
        let exchanged = timeout(HANDSHAKE_TIMEOUT, self.exchange(link)).await;
        let (why, refused) = match exchanged.unwrap_or(Err(Failed::TimedOut)) {
            Ok(accepted) => return accepted,
            Err(failed) if failed.is_hangup() => {
                tracing::debug!(from, "the dialer left during the handshake: {failed}");
                return None;
            }
            Err(failed) => (failed.to_string(), failed.is_refusal()),
        };
        if self.refusals.lock().is_due(&from, Instant::now()) {
            tracing::warn!(from, "connection refused: {why}");
        }
        if let Some(note) = self.admission.on_refusal.as_ref().filter(|_| refused) {
            note(&from, &why);
        }
        None
    }

    /// Returns `None` if the dialer only finds out whether this daemon runs or leads, or how it is secured.
    async fn exchange(&self, mut link: Link) -> Result<Option<Accepted>, Failed> {
        let Ok(first) = link.peek_tcp().await else {
            // A health check closes without sending a byte.
            return Ok(None);
        };
        let state = self.admission.keyring.state();
        let (mut link, caller) = match (first, state.keys()) {
            (None, _) => (link, Caller::Local { principal: None }),
            (Some(tcp::FIRST_BYTE), Some(keys)) => Box::pin(encrypt(link, keys)).await?,
            (Some(tcp::FIRST_BYTE), None) => return Ok(None),
            (Some(_), _) => (link, Caller::Open),
        };
        let record = handshake::receive(&mut link).await?;
        if record.version != PROTOCOL_VERSION {
            refuse(&mut link, &Refusal::Version).await;
            return Err(Failed::Version(record.version));
        }
        let welcome = (self.welcome)();
        if record.kind == Kind::Inquiry {
            let notices = self
                .admission
                .notices
                .as_ref()
                .map(|notices| notices())
                .filter(|all| !all.is_empty());
            handshake::send_extended(
                &mut link,
                Kind::Authorities,
                &authorities(&state, &welcome),
                notices,
            )
            .await?;
            return Ok(None);
        }
        let (service, caller) = match self.admit(&record, caller, &welcome, &state) {
            Ok(admitted) => admitted,
            Err(refusal) => {
                refuse(&mut link, &refusal).await;
                return match refusal {
                    Refusal::NotLeader(_) => Ok(None),
                    _ => Err(Failed::Refused(refusal)),
                };
            }
        };
        handshake::send_extended(&mut link, Kind::Welcome, &welcome, state.secured()).await?;
        // Mounts and minions learn the end of plain TCP from the master's next welcome.
        let follows = matches!(service, ServiceKind::Master | ServiceKind::Control);
        if let Some(plain) = state.plain.filter(|_| follows || caller == Caller::Open) {
            // A child token has its own lock, so that links do not contend.
            link.end_when(plain.child_token().cancelled_owned());
        }
        let from = link.peer().to_owned();
        Ok(Some(Accepted {
            service,
            link,
            from,
            caller,
        }))
    }

    fn admit(
        &self,
        record: &Record,
        mut caller: Caller,
        welcome: &Welcome,
        state: &State,
    ) -> Result<(ServiceKind, Caller), Refusal> {
        if record.kind != Kind::Greeting {
            return Err(Refusal::Malformed(
                "the first record is not a greeting".to_owned(),
            ));
        }
        let (greeting, named) = record
            .extended::<Greeting, Named>()
            .map_err(|error| Refusal::Malformed(format!("invalid greeting: {error}")))?;
        if let Caller::Local { principal } = &mut caller {
            let named = named.filter(|named| Some(named.filesystem) == welcome.filesystem);
            *principal = named.map(|named| named.principal);
        }
        let plain = state.plain.is_some();
        self.admission.judge(&caller, &greeting, welcome, plain)?;
        Ok((greeting.service, caller))
    }
}

async fn encrypt(link: Link, keys: &Keys) -> io::Result<(Link, Caller)> {
    let (mut link, peer) = tcp::accept_tls(link, &keys.acceptor).await?;
    let Some(peer) = peer else {
        return Ok((link, Caller::Anonymous));
    };
    // Any certificate accepted while a stolen CA counted may be forged.
    let distrusted = keys.distrusted.child_token();
    link.end_when(async move {
        distrusted.cancelled().await;
        sleep(DRAIN).await;
    });
    if let Some(expires) = peer.expires {
        link.end_when(async move {
            while WallClock::system().seconds() <= expires {
                sleep(EXPIRY_CHECK_EVERY).await;
            }
        });
    }
    let caller = Caller::Certified {
        principal: peer.principal,
        key: peer.key,
        external: peer.external,
    };
    Ok((link, caller))
}

fn authorities(state: &State, welcome: &Welcome) -> Authorities {
    let of = |keys: &Keys| keys.credentials.certificates().authorities.clone();
    Authorities {
        filesystem: welcome.filesystem,
        certificates: state.keys().map(of).unwrap_or_default(),
    }
}

/// Sends a refusal. The peer may already be gone.
async fn refuse(link: &mut Link, refusal: &Refusal) {
    handshake::send(link, Kind::Refusal, refusal).await.ok();
}

/// The characters of a denial's reason that fit into a handshake record.
const REASON_CHARS_MAX: usize = 250;

/// The dialer of a link, as far as the transport proves it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caller {
    /// A process of the daemon's user or of root on the Unix socket, or this process.
    Local {
        /// The identity that the caller names, without proof.
        principal: Option<Principal>,
    },
    /// Any peer on plain TCP.
    Open,
    /// A peer on TLS without a certificate: a joining machine.
    Anonymous,
    /// A peer on TLS with a certificate of this file system. The identity may have been revoked.
    Certified {
        /// The identity in the certificate.
        principal: Principal,
        /// The hash of the certificate's key.
        key: KeyHash,
        /// Whether an external issuer signed the certificate.
        external: bool,
    },
}

impl Caller {
    /// The caller's proven or named identity.
    pub fn principal(&self) -> Option<Principal> {
        match *self {
            Caller::Local { principal } => principal,
            Caller::Certified { principal, .. } => Some(principal),
            Caller::Open | Caller::Anonymous => None,
        }
    }
}

type Check = dyn Fn(&Caller, ServiceKind) -> Result<(), String> + Send + Sync;
type Redirect = dyn Fn(ServiceKind) -> Option<Vec<String>> + Send + Sync;
type Notices = dyn Fn() -> Vec<SignedMark> + Send + Sync;
type Note = dyn Fn(&str, &str) + Send + Sync;

/// The rules of one listener. Its builder methods describe the fields.
#[derive(Clone, Default)]
pub(crate) struct Admission {
    pub(crate) offered: Vec<ServiceKind>,
    pub(crate) keyring: Keyring,
    pub(crate) joining: Option<ServiceKind>,
    pub(crate) redirect: Option<Arc<Redirect>>,
    pub(crate) check: Option<Arc<Check>>,
    pub(crate) notices: Option<Arc<Notices>>,
    pub(crate) on_refusal: Option<Arc<Note>>,
}

impl Admission {
    /// Decides on a greeting. `plain` is the policy at the start of the handshake.
    fn judge(
        &self,
        caller: &Caller,
        greeting: &Greeting,
        welcome: &Welcome,
        plain: bool,
    ) -> Result<(), Refusal> {
        let service = greeting.service;
        if let (Some(dialer), Some(listener)) = (greeting.filesystem, welcome.filesystem)
            && dialer != listener
        {
            return Err(Refusal::Filesystem { listener, dialer });
        }
        if !self.offered.is_empty() && !self.offered.contains(&service) {
            return Err(Refusal::Service(service));
        }
        let admitted = match caller {
            Caller::Open => plain,
            Caller::Anonymous => self.joining == Some(service),
            Caller::Local { .. } | Caller::Certified { .. } => true,
        };
        if !admitted {
            return Err(Refusal::NoIdentity);
        }
        if let Some(masters) = self.redirect.as_ref().and_then(|to| to(service)) {
            return Err(Refusal::NotLeader(masters));
        }
        let checked = self
            .check
            .as_ref()
            .map_or(Ok(()), |check| check(caller, service));
        checked.map_err(|why| Refusal::Denied(why.chars().take(REASON_CHARS_MAX).collect()))
    }
}

/// The minimum time between two lines about one peer.
const QUIET: Duration = Duration::from_secs(60);
/// The maximum number of peers logged within that time.
const PEERS_MAX: usize = 256;

/// The time of the last line about each peer. Local callers count as one peer.
#[derive(Default)]
pub(super) struct Refusals(HashMap<Option<IpAddr>, Instant>);

impl Refusals {
    /// Whether to log a refusal of the peer at `from`. Its port is ignored.
    pub(super) fn is_due(&mut self, from: &str, now: Instant) -> bool {
        let peer = from.parse::<SocketAddr>().ok().map(|at| at.ip());
        self.0.retain(|_, logged| now < *logged + QUIET);
        let due = self.0.len() < PEERS_MAX && !self.0.contains_key(&peer);
        if due {
            self.0.insert(peer, now);
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_of_a_bounded_number_of_peers_gets_one_line_a_minute() {
        let (mut refusals, now) = (Refusals::default(), Instant::now());
        assert!(refusals.is_due("10.0.0.1:1", now));
        assert!(!refusals.is_due("10.0.0.1:2", now + QUIET / 2));
        let flood = (0..1000).filter(|n| refusals.is_due(&format!("[fd00::{n}]:1"), now));
        assert_eq!(flood.count(), PEERS_MAX - 1);
        assert!(refusals.is_due("10.0.0.1:3", now + QUIET));
    }
}
