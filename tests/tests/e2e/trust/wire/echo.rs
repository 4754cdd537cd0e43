//! A daemon that echoes bytes and records its callers.

use dfs_proto::{
    id::{FilesystemId, MinionId},
    payload::Payload,
    wire::{
        Accepted, Address, Caller, Client, DialError, Greeting, Keyring, Link, Listener, Pool,
        PoolSettings, ServiceKind, Welcome, answer, channel, dial_as, serve, transport, within,
    },
};
use dfs_trust::{Authority, IdentityId, Principal, Role};
use parking_lot::Mutex;
use std::{sync::Arc, time::Duration};
use tarpc::{context::Context, server::Channel};
use tokio_util::sync::CancellationToken;

pub(super) const SOON: Duration = Duration::from_secs(20);
pub(super) const FILESYSTEM: u128 = 0x5f2c;
pub(super) const MINION: MinionId = MinionId(3);
/// The identity that every daemon rejects.
pub(super) const REVOKED: u64 = 13;

#[tarpc::service]
pub(super) trait Echo {
    async fn bulk(bytes: Payload) -> Payload;
    async fn text(text: String) -> String;
}

#[derive(Clone)]
struct Echoing;

impl Echo for Echoing {
    async fn bulk(self, _: Context, bytes: Payload) -> Payload {
        bytes
    }

    async fn text(self, _: Context, text: String) -> String {
        text
    }
}

/// An echo client that asks for a master's service or a minion's.
#[derive(Clone, Debug)]
pub(super) struct To<const MASTER: bool>(pub(super) EchoClient);
pub(super) type ToMaster = To<true>;
pub(super) type ToMinion = To<false>;

impl<const MASTER: bool> Client for To<MASTER> {
    const SERVICE: ServiceKind = if MASTER {
        ServiceKind::Master
    } else {
        ServiceKind::Minion
    };

    fn over(link: Link) -> Self {
        let made = EchoClient::new(Default::default(), transport(link));
        tokio::spawn(made.dispatch);
        To(made.client)
    }
}

impl<const MASTER: bool> To<MASTER> {
    /// Whether the link carries a message of this length.
    pub(super) async fn echoes(&self, bytes: usize) -> bool {
        let echo = self.0.text(within(SOON), "x".repeat(bytes)).await;
        echo.is_ok_and(|echo| echo.len() == bytes)
    }
}

pub(super) fn principal(role: Role, id: u64) -> Principal {
    let id = IdentityId(id);
    Principal { id, role }
}

pub(super) fn member(authority: &Authority, role: Role, id: u64) -> Keyring {
    Keyring::of(authority.credentials(principal(role, id)))
}

pub(super) fn pool<C: Client>(keyring: &Keyring) -> Pool<C> {
    Pool::new(PoolSettings {
        keyring: keyring.clone(),
        dial_wait: SOON,
        dial_timeout: SOON,
        backoff_max: Duration::ZERO,
        ..PoolSettings::default()
    })
}

/// A daemon on a loopback port and a Unix socket. It ends with the test's runtime.
pub(super) struct Daemon {
    /// The port, then the socket.
    pub(super) addresses: Vec<Address>,
    callers: Arc<Mutex<Vec<Caller>>>,
    /// The causes that would raise an alarm.
    pub(super) refusals: Arc<Mutex<Vec<String>>>,
    _folder: tempfile::TempDir,
}

impl Daemon {
    pub(super) async fn start(keyring: &Keyring) -> Daemon {
        let folder = tempfile::tempdir().expect("a folder");
        let (mut addresses, callers) = (Vec::new(), Arc::new(Mutex::new(Vec::new())));
        let refusals = Arc::new(Mutex::new(Vec::new()));
        let socket = Address::Unix(folder.path().join("socket"));
        for at in [Address::Tcp("127.0.0.1:0".into()), socket] {
            let seen = callers.clone();
            let check = move |caller: &Caller, _| {
                seen.lock().push(*caller);
                match caller.principal() {
                    Some(named) if named.id.0 == REVOKED => Err("it was\x1brevoked".to_owned()),
                    _ => Ok(()),
                }
            };
            let listener = Listener::bind(&at).await.expect("bound").secured(keyring);
            let listener = listener.joining(ServiceKind::Join).admitting(check);
            let noted = refusals.clone();
            let listener = listener.on_refusal(move |_, why| noted.lock().push(why.to_owned()));
            addresses.push(listener.address());
            let welcome = || Welcome {
                filesystem: Some(FilesystemId(FILESYSTEM)),
                minion: Some(MINION),
                build: String::new(),
                socket: None,
            };
            let services = |accepted: Accepted| {
                let requests = channel(accepted.link).execute(Echoing.serve());
                tokio::spawn(answer(requests, CancellationToken::new()));
            };
            tokio::spawn(serve(
                listener,
                Arc::new(welcome),
                Arc::new(services),
                CancellationToken::new(),
            ));
        }
        Daemon {
            addresses,
            callers,
            refusals,
            _folder: folder,
        }
    }

    /// A new authority and its master.
    pub(super) async fn master() -> (Authority, Daemon) {
        let authority = Authority::generate(FILESYSTEM);
        let master = Daemon::start(&member(&authority, Role::Master, 1)).await;
        (authority, master)
    }

    pub(super) fn port(&self) -> &Address {
        &self.addresses[0]
    }

    /// The caller of the last acceptable greeting.
    pub(super) fn last_caller(&self) -> Option<Caller> {
        self.callers.lock().last().copied()
    }

    /// Dials the port.
    pub(super) async fn dial<C: Client>(&self, keyring: &Keyring) -> Result<C, DialError> {
        let greeting = Greeting {
            service: C::SERVICE,
            filesystem: None,
        };
        Ok(C::over(
            dial_as(keyring, self.port(), &greeting, SOON).await?.link,
        ))
    }
}
