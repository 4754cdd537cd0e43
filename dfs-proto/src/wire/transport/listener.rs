//! Binds a TCP, Unix-socket or in-memory address and accepts links on it.

use super::{address::Address, link::Link, memory::MemoryListener, tcp, unix::SocketFile};
use crate::{
    log::SignedMark,
    wire::{
        accept::{Admission, Caller},
        handshake::ServiceKind,
        keyring::Keyring,
    },
};
use std::{io, sync::Arc};
use tokio::net::TcpListener;

/// A bound listener.
pub struct Listener {
    kind: Bound,
    address: Address,
    admission: Admission,
}

enum Bound {
    Tcp(TcpListener),
    Unix(SocketFile),
    Memory(MemoryListener),
}

/// An address could not be bound.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {address}: {why}{}", remedy(.address, .why))]
pub struct ListenError {
    /// The address.
    pub address: Address,
    /// The cause.
    #[source]
    pub why: io::Error,
}

fn remedy(address: &Address, why: &io::Error) -> String {
    match (address, why.kind()) {
        (Address::Tcp(at), io::ErrorKind::AddrInUse) => {
            let port = at.rsplit_once(':').map_or(at.as_str(), |(_, port)| port);
            format!("; port {port} belongs to another process: choose another with `--listen`")
        }
        (Address::Tcp(_), io::ErrorKind::AddrNotAvailable) => {
            "; this machine does not have that address: choose one it has with `--listen`"
                .to_owned()
        }
        (Address::Tcp(_), io::ErrorKind::PermissionDenied) => {
            "; ports below 1024 need privileges: choose a higher one with `--listen`".to_owned()
        }
        (Address::Unix(_), io::ErrorKind::AddrInUse) => {
            "; another process listens there, or the file is no socket: choose another path with \
             `--socket`, or `--socket none`"
                .to_owned()
        }
        (Address::Unix(_), _) => {
            "; choose another path with `--socket`, or `--socket none`".to_owned()
        }
        _ => String::new(),
    }
}

impl Listener {
    /// Starts to listen.
    pub async fn bind(address: &Address) -> Result<Listener, ListenError> {
        let bound = match address {
            Address::Tcp(at) => TcpListener::bind(at).await.and_then(|listener| {
                let at = listener.local_addr()?.to_string();
                Ok((Bound::Tcp(listener), Address::Tcp(at)))
            }),
            Address::Unix(path) => {
                let socket = SocketFile::bind(path).await;
                socket.map(|socket| (Bound::Unix(socket), address.clone()))
            }
            Address::Relayed(_) => Err(io::ErrorKind::Unsupported.into()),
            Address::Memory(name) => {
                MemoryListener::bind(name).map(|names| (Bound::Memory(names), address.clone()))
            }
        };
        let (kind, address) = bound.map_err(|why| ListenError {
            address: address.clone(),
            why,
        })?;
        Ok(Listener {
            kind,
            address,
            admission: Admission::default(),
        })
    }

    /// Restricts the listener to these services. By default it accepts greetings for any service.
    pub fn offering(mut self, services: &[ServiceKind]) -> Listener {
        self.admission.offered = services.to_vec();
        self
    }

    /// Uses the keyring's identity and policy. A Unix socket needs them too, to announce them.
    pub fn secured(mut self, keyring: &Keyring) -> Listener {
        self.admission.keyring = keyring.clone();
        self
    }

    /// Admits anonymous callers to this service, for one message of at most 64 KiB.
    pub fn joining(mut self, service: ServiceKind) -> Listener {
        self.admission.joining = Some(service);
        self
    }

    /// Lets `check` reject a caller before its welcome. The caller receives the reason.
    pub fn admitting(
        mut self,
        check: impl Fn(&Caller, ServiceKind) -> Result<(), String> + Send + Sync + 'static,
    ) -> Listener {
        self.admission.check = Some(Arc::new(check));
        self
    }

    /// Refuses a service if `redirect` returns addresses at which the caller may find it.
    pub fn redirecting(
        mut self,
        redirect: impl Fn(ServiceKind) -> Option<Vec<String>> + Send + Sync + 'static,
    ) -> Listener {
        self.admission.redirect = Some(Arc::new(redirect));
        self
    }

    /// Calls `note` with the peer's address and the cause of each refusal.
    pub fn on_refusal(mut self, note: impl Fn(&str, &str) + Send + Sync + 'static) -> Listener {
        self.admission.on_refusal = Some(Arc::new(note));
        self
    }

    /// Gives these marks to any host that inquires, such as a master whose authority has ended.
    pub fn posting(
        mut self,
        notices: impl Fn() -> Vec<SignedMark> + Send + Sync + 'static,
    ) -> Listener {
        self.admission.notices = Some(Arc::new(notices));
        self
    }

    /// Returns the bound address, with the actual port if port 0 was requested.
    pub fn address(&self) -> Address {
        self.address.clone()
    }

    pub(crate) fn admission(&self) -> Admission {
        self.admission.clone()
    }

    pub(crate) async fn accept(&mut self) -> io::Result<Link> {
        match &mut self.kind {
            Bound::Tcp(listener) => tcp::accept(listener).await,
            Bound::Unix(socket) => socket.accept().await,
            Bound::Memory(names) => Ok(names.accept().await),
        }
    }
}
