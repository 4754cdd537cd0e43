//! Builds tarpc clients for the services on top of a link.

use super::{
    codec::transport,
    handshake::ServiceKind,
    serve::REQUESTS_MAX,
    transport::{Link, link},
};
use crate::service::{
    AdminClient, AdminRequest, AdminResponse, ConsensusClient, ControlClient, JoinClient,
    LocatorClient, MasterClient, MinionClient, TrustClient,
};
use std::ops::Deref;

/// An RPC client that the pool can construct.
pub trait Client: Clone + Send + Sync + 'static {
    /// The service that the client calls.
    const SERVICE: ServiceKind;

    /// Builds a client on a link after its handshake. The dispatch task runs on the links' threads
    /// or else the current runtime, and ends with the link or the client's last clone.
    fn over(link: Link) -> Self;
}

/// A client that knows the release of its peer. A peer closes a link on a message of a later
/// revision, and another build may answer the next dial.
#[derive(Clone, Debug)]
pub struct Revised<C> {
    client: C,
    /// Whether the peer runs the previous release. Each release deletes the code that asks this.
    pub is_previous: bool,
}

impl<C> Deref for Revised<C> {
    type Target = C;

    fn deref(&self) -> &C {
        &self.client
    }
}

impl<C: Client> Client for Revised<C> {
    const SERVICE: ServiceKind = C::SERVICE;

    fn over(link: Link) -> Self {
        let is_previous = link.is_previous;
        let client = C::over(link);
        Revised {
            client,
            is_previous,
        }
    }
}

/// A client of the admin service that takes whole requests.
pub type Forwarder = tarpc::client::Channel<AdminRequest, AdminResponse>;

/// A session's link may use all that its listener serves, because each wait for a lock is a call.
fn config(service: ServiceKind) -> tarpc::client::Config {
    let mut config = tarpc::client::Config::default();
    if service == ServiceKind::Master {
        config.max_in_flight_requests = REQUESTS_MAX;
    }
    config
}

macro_rules! client {
    ($client:ident, $service:ident) => {
        client!($client, $service, $client::new);
    };
    ($client:ident, $service:ident, $new:expr) => {
        impl Client for $client {
            const SERVICE: ServiceKind = ServiceKind::$service;

            fn over(link: Link) -> Self {
                let _entered = link::runtime().map(tokio::runtime::Handle::enter);
                let made = $new(config(Self::SERVICE), transport(link));
                // The codec has already logged the error, and every pending call receives it.
                tokio::spawn(async { drop(made.dispatch.await) });
                made.client
            }
        }
    };
}

client!(MasterClient, Master);
client!(ControlClient, Control);
client!(MinionClient, Minion);
client!(AdminClient, Admin);
client!(Forwarder, Admin, tarpc::client::new);
client!(TrustClient, Trust);
client!(JoinClient, Join);
client!(ConsensusClient, Consensus);
client!(LocatorClient, Locator);
