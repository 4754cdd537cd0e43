//! Opens outgoing links: connects, starts TLS if there is an identity, and performs the handshake.
//!
//! A process with an identity never sends a greeting to a master over plain TCP (T1).

use super::{
    dial_error::DialError,
    handshake::{
        self, Authorities, Greeting, Kind, Named, NotARecord, PREVIOUS_REVISION, PROTOCOL_VERSION,
        Record, Secured, ServiceKind, Welcome,
    },
    keyring::{Keyring, Keys},
    transport::{Address, Link, connect_memory, connect_tcp, connect_unix, tcp},
};
use crate::log::SignedMark;
use dfs_trust::{Expected, Principal, Token};
use futures::{StreamExt, future::BoxFuture, stream::FuturesUnordered};
use std::time::Duration;
use tokio_rustls::TlsConnector;

/// The interval at which a pending connection gets a rival. TCP's own retries grow too far apart to
/// notice a repaired network.
const RECONNECT_EVERY: Duration = Duration::from_secs(2);

/// A link whose handshake is done.
#[derive(Debug)]
pub struct Dialed {
    /// The link.
    pub link: Link,
    /// The peer's answer to the greeting.
    pub welcome: Welcome,
    /// The peer's identity: verified with TLS, named on a local link, and absent on plain TCP.
    pub peer: Option<Principal>,
}

/// Opens a link without an identity within `timeout`, handshake included.
pub async fn dial(
    address: &Address,
    greeting: &Greeting,
    timeout: Duration,
) -> Result<Dialed, DialError> {
    dial_as(&Keyring::default(), address, greeting, timeout).await
}

/// Like [`dial`], with the keyring's identity. The peer's role must fit the requested service.
pub async fn dial_as(
    keyring: &Keyring,
    address: &Address,
    greeting: &Greeting,
    timeout: Duration,
) -> Result<Dialed, DialError> {
    let attempt = Attempt {
        address,
        greeting,
        keyring,
    };
    attempt.within(timeout, attempt.open_boxed()).await
}

/// Opens an anonymous link for one call, to a master of the authority that `token` names. The
/// token's secret is not used (T8).
pub async fn dial_to_join(
    address: &Address,
    token: &Token,
    service: ServiceKind,
    timeout: Duration,
) -> Result<Dialed, DialError> {
    let greeting = &Greeting {
        service,
        filesystem: None,
    };
    let keyring = &Keyring::default();
    let attempt = Attempt {
        address,
        greeting,
        keyring,
    };
    attempt
        .within(timeout, Box::pin(attempt.open_pinned(token)))
        .await
}

/// Fetches the marks that a master posts for all hosts. The caller must verify them.
pub async fn notices(address: &Address, timeout: Duration) -> Option<Vec<SignedMark>> {
    let greeting = &Greeting {
        service: ServiceKind::Locator,
        filesystem: None,
    };
    let attempt = Attempt {
        address,
        greeting,
        keyring: &Keyring::default(),
    };
    let record = attempt.within(timeout, attempt.ask()).await.ok()?;
    record.extended::<Authorities, _>().ok()?.1
}

/// Passes the bytes of an accepted `Relay` link to the leader and back. The two ends make their own
/// handshake, so the caller gains no right. A Unix socket would give it this process's rights.
pub async fn relay(mut link: Link, leader: &Address) -> std::io::Result<()> {
    let mut onward = match leader {
        Address::Tcp(at) => connect_tcp(at).await?,
        Address::Memory(name) => connect_memory(name).await?,
        Address::Unix(_) | Address::Relayed(_) => {
            return Err(std::io::ErrorKind::Unsupported.into());
        }
    };
    tokio::io::copy_bidirectional(&mut link, &mut onward)
        .await
        .map(drop)
}

impl Dialed {
    /// Switches to the daemon's Unix socket if it is on this host, which saves most of the CPU cost.
    /// `listed` are the daemon's known addresses, for a welcome that names no socket.
    pub async fn nearer(
        self,
        keyring: &Keyring,
        listed: &[Address],
        greeting: &Greeting,
        timeout: Duration,
    ) -> Dialed {
        let named = self
            .welcome
            .socket
            .as_ref()
            .map(|path| Address::Unix(path.into()));
        let exists = |at: &&Address| matches!(at, Address::Unix(path) if path.exists());
        if self.link.is_same_host()
            && let Some(socket) = named.iter().chain(listed).find(exists)
        {
            let attempt = Attempt {
                address: socket,
                greeting,
                keyring,
            };
            let state = keyring.state();
            // The socket may belong to another user, or the daemon may be on another host with the
            // same address.
            if let Ok((nearer, _)) = attempt
                .within(timeout, attempt.open_plain(state.keys()))
                .await
                && nearer.welcome == self.welcome
            {
                return nearer;
            }
        }
        self
    }
}

/// Returns the first outcome of `connect`, which is repeated while all earlier calls are pending.
async fn first_of<F: Future>(connect: impl Fn() -> F) -> F::Output {
    let mut pending = FuturesUnordered::new();
    loop {
        pending.push(connect());
        if let Ok(Some(outcome)) = tokio::time::timeout(RECONNECT_EVERY, pending.next()).await {
            return outcome;
        }
    }
}

/// A dialed link, with the policy that its listener has announced.
type Opened = (Dialed, Option<Secured>);

/// One attempt to open a link.
struct Attempt<'a> {
    address: &'a Address,
    greeting: &'a Greeting,
    keyring: &'a Keyring,
}

impl Attempt<'_> {
    async fn within<T>(
        &self,
        timeout: Duration,
        work: impl Future<Output = Result<T, DialError>>,
    ) -> Result<T, DialError> {
        let address = self.address.clone();
        let done = tokio::time::timeout(timeout, work).await;
        done.unwrap_or(Err(DialError::TimedOut { address, timeout }))
    }

    /// A relayed link begins with another attempt, so the future needs a named type.
    fn open_boxed(&self) -> BoxFuture<'_, Result<Dialed, DialError>> {
        Box::pin(self.open_as(self.keyring))
    }

    async fn open_as(&self, keyring: &Keyring) -> Result<Dialed, DialError> {
        let state = keyring.state();
        let to_master = self.greeting.service != ServiceKind::Minion;
        let keys = match self.greeting.filesystem {
            None if to_master => state.loaded.as_deref(),
            _ => state.keys(),
        };
        // Masters set their own policy, and only the leader's binds other processes.
        let follows = to_master && !self.greeting.service.is_of_group();
        let mut opened = match (self.address, keys) {
            (Address::Tcp(_) | Address::Relayed(_), Some(keys)) => {
                self.open_tls(&keys.connector).await
            }
            (Address::Tcp(_) | Address::Relayed(_), None) if state.needs_identity => {
                Err(DialError::NoIdentity {
                    address: self.address.clone(),
                    problem: None,
                })
            }
            _ => self.open_plain(keys).await,
        };
        match &mut opened {
            Ok((dialed, secured)) if follows => keyring.follow(dialed.welcome.filesystem, *secured),
            // The minion has not joined yet, and the master still allows that.
            Err(DialError::NotSecured { .. }) if !to_master && state.plain.is_some() => {
                opened = self.open_plain(None).await;
            }
            Err(DialError::NoIdentity { problem, .. }) => {
                *problem = keyring.problem();
                if follows {
                    // A minion that has missed the joining must not keep its blocks open to all.
                    keyring.allow_plain(false);
                }
            }
            _ => {}
        }
        Ok(opened?.0)
    }

    async fn open_pinned(&self, token: &Token) -> Result<Dialed, DialError> {
        let offered = self.inquire().await?;
        let pinned = offered.certificates.iter().find(|ca| token.matches(ca));
        let config = pinned.and_then(|ca| dfs_trust::anonymous_config(ca).ok());
        let config = config.ok_or_else(|| DialError::WrongAuthority {
            address: self.address.clone(),
            theirs: offered.filesystem,
        })?;
        Ok(self.open_tls(&config.into()).await?.0)
    }

    /// Opens a link without TLS. A local link names the identity of `keys`.
    async fn open_plain(&self, keys: Option<&Keys>) -> Result<Opened, DialError> {
        let mut link = self.connect().await?;
        let named = keys.map(|keys| Named {
            filesystem: keys.filesystem(),
            principal: keys.credentials.principal(),
        });
        let (welcome, secured) = self.introduce(&mut link, named).await?;
        let peer = secured.and_then(|secured| secured.principal);
        let peer = peer.filter(|_| !link.is_plain_tcp());
        Ok((
            Dialed {
                link,
                welcome,
                peer,
            },
            secured,
        ))
    }

    async fn open_tls(&self, connector: &TlsConnector) -> Result<Opened, DialError> {
        let expected = match self.greeting.service {
            ServiceKind::Minion => Expected::AnyMinion,
            _ => Expected::Master,
        };
        let (mut link, peer) =
            match tcp::connect_tls(self.connect().await?, connector, expected).await {
                Ok(established) => established,
                // A daemon without an identity closes the connection. Any host can forge a refusal of the
                // inquiry, so that must not reach the caller.
                Err(error) if tcp::tls_cause(&error).is_none() => {
                    let address = self.address.clone();
                    return Err(match self.inquire().await {
                        Ok(offered) if offered.certificates.is_empty() => {
                            DialError::NotSecured { address }
                        }
                        Err(version @ (DialError::Version { .. } | DialError::TooOld { .. })) => {
                            version
                        }
                        _ => DialError::of_io(&address, &error),
                    });
                }
                Err(error) => return Err(DialError::of_io(self.address, &error)),
            };
        let (welcome, secured) = self.introduce(&mut link, None).await?;
        let peer = peer.map(|peer| peer.principal);
        Ok((
            Dialed {
                link,
                welcome,
                peer,
            },
            secured,
        ))
    }

    async fn connect(&self) -> Result<Link, DialError> {
        let connected = match self.address {
            Address::Tcp(at) => first_of(|| connect_tcp(at)).await,
            Address::Unix(path) => connect_unix(path).await,
            Address::Memory(name) => first_of(|| connect_memory(name)).await,
            Address::Relayed(address) => {
                let greeting = &Greeting {
                    service: ServiceKind::Relay,
                    ..*self.greeting
                };
                let outer = Attempt {
                    address,
                    greeting,
                    ..*self
                }
                .open_boxed()
                .await?;
                Ok(Link::other(outer.link, &self.address.to_string()))
            }
        };
        connected.map_err(|error| DialError::of_io(self.address, &error))
    }

    /// Asks in plain text for the listener's CA certificates. The answer is not authentic.
    async fn inquire(&self) -> Result<Authorities, DialError> {
        postcard::from_bytes(&self.ask().await?.body).map_err(|error| self.damaged(&error))
    }

    /// Sends an inquiry on a link of its own, and returns the answer.
    async fn ask(&self) -> Result<Record, DialError> {
        let mut link = self.connect().await?;
        let sent = handshake::send(&mut link, Kind::Inquiry, &()).await;
        sent.map_err(|error| DialError::of_io(self.address, &error))?;
        self.receive(&mut link, Kind::Authorities).await
    }

    /// Exchanges greeting and welcome, and checks the peer's file system.
    async fn introduce(
        &self,
        link: &mut Link,
        named: Option<Named>,
    ) -> Result<(Welcome, Option<Secured>), DialError> {
        let sent = handshake::send_extended(link, Kind::Greeting, self.greeting, named).await;
        sent.map_err(|error| DialError::of_io(self.address, &error))?;
        let record = self.receive(link, Kind::Welcome).await?;
        link.is_previous = record.revision == PREVIOUS_REVISION;
        let decoded = record.extended::<Welcome, Secured>();
        let (welcome, secured) = decoded.map_err(|error| self.damaged(&error))?;
        match (self.greeting.filesystem, welcome.filesystem) {
            (Some(ours), Some(theirs)) if ours != theirs => Err(DialError::WrongFilesystem {
                address: self.address.clone(),
                ours,
                theirs,
            }),
            _ => Ok((welcome, secured)),
        }
    }

    /// Receives a record of the `expected` kind; a refusal becomes its error.
    async fn receive(&self, link: &mut Link, expected: Kind) -> Result<Record, DialError> {
        let record = handshake::receive(link)
            .await
            .map_err(|error| match error {
                NotARecord::Io(error) => DialError::of_io(self.address, &error),
                other => self.foreign(other.to_string()),
            })?;
        if record.version != PROTOCOL_VERSION {
            return Err(DialError::Version {
                address: self.address.clone(),
                ours: PROTOCOL_VERSION,
                theirs: record.version,
            });
        }
        match record.kind {
            kind if kind == expected && record.revision < PREVIOUS_REVISION => {
                let address = self.address.clone();
                Err(DialError::TooOld { address })
            }
            kind if kind == expected => Ok(record),
            Kind::Refusal => Err(match postcard::from_bytes(&record.body) {
                Ok(refusal) => DialError::of_refusal(self.address, refusal),
                Err(error) => self.damaged(&error),
            }),
            _ => Err(self.foreign("the peer replied with the wrong kind of record".to_owned())),
        }
    }

    fn damaged(&self, error: &postcard::Error) -> DialError {
        self.foreign(format!("its answer is damaged: {error}"))
    }

    fn foreign(&self, why: String) -> DialError {
        let address = self.address.clone();
        DialError::Foreign { address, why }
    }
}
