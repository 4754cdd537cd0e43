//! Opens outgoing links: connects, performs the handshake, and describes any failure.

use super::{
    handshake::{
        self, Greeting, Identity, Kind, NotARecord, PROTOCOL_VERSION, Refusal, ServiceKind,
    },
    transport::{Address, Link, connect_memory, connect_tcp, connect_unix},
};
use crate::id::{FilesystemId, MinionId};
use std::{io, sync::Arc, time::Duration};

/// A link whose handshake is done.
#[derive(Debug)]
pub struct Dialed {
    /// The link.
    pub link: Link,
    /// The peer's identity.
    pub identity: Identity,
}

/// The reason why a link could not be opened.
#[derive(Debug, Clone, thiserror::Error)]
pub enum DialError {
    /// The connection failed.
    #[error("cannot reach {address}: {why}")]
    Unreachable {
        /// The dialed address.
        address: Address,
        /// The I/O error's kind.
        kind: io::ErrorKind,
        /// The I/O error's text.
        why: String,
    },
    /// The connection or the handshake timed out.
    #[error("{address} did not answer within {} ms", .timeout.as_millis())]
    TimedOut {
        /// The dialed address.
        address: Address,
        /// The time allowed.
        timeout: Duration,
    },
    /// The peer's reply is not a valid dfs handshake.
    #[error(
        "the listener at {address} is not a dfs daemon, or the connection corrupts data: {why}"
    )]
    Foreign {
        /// The dialed address.
        address: Address,
        /// The cause.
        why: String,
    },
    /// The peer uses another protocol version.
    #[error(
        "{address} speaks version {theirs} of the protocol and this program version {ours}: \
         use builds of the same release"
    )]
    Version {
        /// The dialed address.
        address: Address,
        /// Our version.
        ours: u16,
        /// The peer's version.
        theirs: u16,
    },
    /// The peer belongs to another file system.
    #[error("{address} belongs to file system {theirs}, not to {ours}")]
    WrongFilesystem {
        /// The dialed address.
        address: Address,
        /// Our file system.
        ours: FilesystemId,
        /// The peer's file system.
        theirs: FilesystemId,
    },
    /// The peer does not offer the service.
    #[error("{address} has no {service} service: is it the address of another daemon?")]
    NoSuchService {
        /// The dialed address.
        address: Address,
        /// The requested service.
        service: ServiceKind,
    },
    /// The peer is not the expected minion.
    #[error("minion {expected} was expected at {address}, and {} is there",
        .found.map_or("none that has registered".to_owned(), |m| format!("minion {m}")))]
    WrongMinion {
        /// The dialed address.
        address: Address,
        /// The expected minion.
        expected: MinionId,
        /// The peer's minion id, if it has one.
        found: Option<MinionId>,
    },
    /// The last attempts failed and the next one is not due yet.
    #[error("{last} (next attempt in {} ms)", .wait.as_millis())]
    BackingOff {
        /// The time until the next attempt.
        wait: Duration,
        /// The last attempt's error.
        last: Arc<DialError>,
    },
    /// The only address is a socket that is not on this machine.
    #[error("{address} is not on this machine, and no other address is known")]
    NoSocket {
        /// The socket's address.
        address: Address,
    },
    /// The attempt was cancelled because this program is shutting down.
    #[error("this program is going down")]
    Stopped,
    /// There was no address to dial.
    #[error("no address is known")]
    NoAddress,
}

/// Opens a link within `timeout`, handshake included.
pub async fn dial(
    address: &Address,
    greeting: &Greeting,
    timeout: Duration,
) -> Result<Dialed, DialError> {
    let attempt = async {
        let mut link = connect(address)
            .await
            .map_err(|e| unreachable(address, &e))?;
        let identity = introduce(&mut link, address, greeting).await?;
        Ok(Dialed { link, identity })
    };
    let timed_out = |_| DialError::TimedOut {
        address: address.clone(),
        timeout,
    };
    tokio::time::timeout(timeout, attempt)
        .await
        .map_err(timed_out)?
}

async fn connect(address: &Address) -> io::Result<Link> {
    match address {
        Address::Tcp(at) => connect_tcp(at).await,
        Address::Unix(path) => connect_unix(path).await,
        Address::Memory(name) => connect_memory(name).await,
    }
}

fn unreachable(address: &Address, error: &io::Error) -> DialError {
    DialError::Unreachable {
        address: address.clone(),
        kind: error.kind(),
        why: error.to_string(),
    }
}

/// Exchanges greeting and welcome, and checks the peer's identity.
async fn introduce(
    link: &mut Link,
    address: &Address,
    greeting: &Greeting,
) -> Result<Identity, DialError> {
    let foreign = |why: String| DialError::Foreign {
        address: address.clone(),
        why,
    };
    handshake::send(link, Kind::Greeting, greeting)
        .await
        .map_err(|e| unreachable(address, &e))?;
    let record = match handshake::receive(link).await {
        Ok(record) => record,
        Err(NotARecord::Io(e)) => return Err(unreachable(address, &e)),
        Err(other) => return Err(foreign(other.to_string())),
    };
    if record.version != PROTOCOL_VERSION {
        return Err(DialError::Version {
            address: address.clone(),
            ours: PROTOCOL_VERSION,
            theirs: record.version,
        });
    }
    let damaged = |e: postcard::Error| foreign(format!("its answer is damaged: {e}"));
    let identity: Identity = match record.kind {
        Kind::Welcome => postcard::from_bytes(&record.body).map_err(damaged)?,
        Kind::Refusal => {
            let refusal = postcard::from_bytes(&record.body).map_err(damaged)?;
            return Err(refused(address, refusal));
        }
        Kind::Greeting => return Err(foreign("the peer replied with a greeting".to_owned())),
    };
    match (greeting.filesystem, identity.filesystem) {
        (Some(ours), Some(theirs)) if ours != theirs => Err(DialError::WrongFilesystem {
            address: address.clone(),
            ours,
            theirs,
        }),
        _ => Ok(identity),
    }
}

fn refused(address: &Address, refusal: Refusal) -> DialError {
    let address = address.clone();
    match refusal {
        Refusal::Version => DialError::Foreign {
            address,
            why: "the peer rejected its own protocol version".to_owned(),
        },
        Refusal::Filesystem { listener, dialer } => DialError::WrongFilesystem {
            address,
            ours: dialer,
            theirs: listener,
        },
        Refusal::Service(service) => DialError::NoSuchService { address, service },
        Refusal::Malformed(why) => DialError::Foreign { address, why },
    }
}
