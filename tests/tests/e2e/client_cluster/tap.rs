//! A proxy in front of a real daemon. A test's rules count, edit or drop its requests and replies.

use crate::in_process::free_address;
use dfs_proto::wire::{
    Accepted, Address, Framed, Greeting, Listener, ServiceKind, dial, serve, transport,
};
use futures::{StreamExt, TryStreamExt, future::ready};
use parking_lot::Mutex;
use serde::{Serialize, de::DeserializeOwned};
use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tarpc::{ClientMessage, Response};
use tokio::sync::RwLock;
use tokio_util::sync::{CancellationToken, DropGuard};

const DIAL_TIMEOUT: Duration = Duration::from_secs(30);

/// The rules for one direction. A message passes if each returns true.
struct Rules<Message>(Mutex<Vec<Rule<Message>>>);

type Rule<Message> = Box<dyn FnMut(&mut Message) -> bool + Send>;

impl<Message> Rules<Message> {
    fn pass(&self, message: &mut Message) -> bool {
        self.0.lock().iter_mut().all(|rule| rule(message))
    }
}

/// A running proxy. Dropping it breaks its links, like the death of the daemon.
pub(super) struct Tap<Request, Reply> {
    pub(super) address: String,
    /// New links wait while a test holds this lock for writing.
    pub(super) gate: Arc<RwLock<()>>,
    requests: Arc<Rules<Request>>,
    replies: Arc<Rules<Reply>>,
    _life: DropGuard,
}

impl<Request, Reply> Tap<Request, Reply>
where
    Request: Serialize + DeserializeOwned + Send + 'static,
    Reply: Serialize + DeserializeOwned + Send + 'static,
{
    pub(super) async fn start(daemon: &str, service: ServiceKind) -> Self {
        let daemon: Address = daemon.parse().unwrap();
        let filesystem = None;
        let connect = move || {
            let (daemon, greeting) = (
                daemon.clone(),
                Greeting {
                    service,
                    filesystem,
                },
            );
            async move { dial(&daemon, &greeting, DIAL_TIMEOUT).await }
        };
        let mut welcome = connect().await.unwrap().welcome;
        // A peer would move to the daemon's socket.
        welcome.socket = None;
        let listener = Listener::bind(&free_address().parse().unwrap())
            .await
            .unwrap();
        let life = CancellationToken::new();
        let tap = Tap {
            address: listener.address().to_string(),
            gate: Arc::default(),
            requests: Arc::new(Rules(Mutex::default())),
            replies: Arc::new(Rules(Mutex::default())),
            _life: life.clone().drop_guard(),
        };
        let shared = (
            tap.gate.clone(),
            tap.requests.clone(),
            tap.replies.clone(),
            life.clone(),
        );
        let accept = Arc::new(move |accepted: Accepted| {
            let ((gate, requests, replies, life), connect) = (shared.clone(), connect.clone());
            tokio::spawn(life.run_until_cancelled_owned(async move {
                drop(gate.read().await);
                if let Ok(dialed) = connect().await {
                    let links = (transport(accepted.link), transport(dialed.link));
                    relay(links, &requests, &replies).await;
                }
            }));
        });
        tokio::spawn(serve(
            listener,
            Arc::new(move || welcome.clone()),
            accept,
            life,
        ));
        tap
    }

    /// Adds a rule that may edit a request, or drop it by returning false.
    pub(super) fn on_request(&self, rule: impl FnMut(&mut Request) -> bool + Send + 'static) {
        self.requests.0.lock().push(Box::new(rule));
    }

    /// Adds a rule that may edit a reply, or drop it by returning false.
    pub(super) fn on_reply(&self, rule: impl FnMut(&mut Reply) -> bool + Send + 'static) {
        self.replies.0.lock().push(Box::new(rule));
    }

    /// Returns a function that gives the number of matching requests from now on.
    pub(super) fn count(
        &self,
        matches: fn(&Request) -> bool,
    ) -> impl Fn() -> u64 + use<Request, Reply> {
        let count = Arc::new(AtomicU64::new(0));
        let counted = count.clone();
        self.on_request(move |request| {
            counted.fetch_add(matches(request).into(), Ordering::SeqCst);
            true
        });
        move || count.load(Ordering::SeqCst)
    }
}

type Links<Request, Reply> = (
    Framed<ClientMessage<Request>, Response<Reply>>,
    Framed<Response<Reply>, ClientMessage<Request>>,
);

/// Forwards messages between a caller and the daemon, until one of the links ends.
async fn relay<Request, Reply>(
    (caller, daemon): Links<Request, Reply>,
    requests: &Rules<Request>,
    replies: &Rules<Reply>,
) where
    Request: Serialize + DeserializeOwned,
    Reply: Serialize + DeserializeOwned,
{
    let ((to_caller, from_caller), (to_daemon, from_daemon)) = (caller.split(), daemon.split());
    let from_caller = from_caller.try_filter_map(|mut message| {
        let passes = match &mut message {
            ClientMessage::Request(request) => requests.pass(&mut request.message),
            _ => true,
        };
        ready(Ok(passes.then_some(message)))
    });
    let from_daemon = from_daemon.try_filter_map(|mut response| {
        let passes = response
            .message
            .as_mut()
            .map_or(true, |reply| replies.pass(reply));
        ready(Ok(passes.then_some(response)))
    });
    tokio::select! {
        _ = from_caller.forward(to_daemon) => {}
        _ = from_daemon.forward(to_caller) => {}
    }
}
