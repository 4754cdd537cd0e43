//! The listening side of the RPC layer: accepts links, performs handshakes and dispatches requests.

use super::{
    codec::{Framed, transport},
    handshake::{self, Greeting, Identity, Kind, PROTOCOL_VERSION, Refusal, ServiceKind},
    transport::{Link, Listener},
};
use futures::{Stream, StreamExt};
use serde::{Serialize, de::DeserializeOwned};
use std::{collections::VecDeque, sync::Arc, time::Duration};
use tarpc::{ClientMessage, Response, server::BaseChannel};
use tokio::{
    sync::Semaphore,
    task::{AbortHandle, JoinSet},
};
use tokio_util::sync::CancellationToken;

/// Time for the whole handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum number of pending handshakes.
const HANDSHAKES_MAX: usize = 1024;
/// The maximum number of concurrent requests per link. Reading pauses at the limit.
const REQUESTS_MAX: usize = 8192;
/// The delay after a failed accept.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// A link whose handshake is done.
#[derive(Debug)]
pub struct Accepted {
    /// The requested service.
    pub service: ServiceKind,
    /// The link.
    pub link: Link,
    /// The peer's address, for logs.
    pub from: String,
}

/// Accepts links until `shutdown`. Each handshake has its own timeout. A link goes to `services` if
/// its version, file system and service match.
pub async fn serve(
    mut listener: Listener,
    identity: Arc<dyn Fn() -> Identity + Send + Sync>,
    services: Arc<dyn Fn(Accepted) + Send + Sync>,
    shutdown: CancellationToken,
) {
    let offered: Arc<[ServiceKind]> = listener.offers().into();
    let mut handshakes = JoinSet::new();
    // Pending handshakes, and some finished ones, oldest first.
    let mut oldest = VecDeque::new();
    loop {
        let accepted = tokio::select! {
            () = shutdown.cancelled() => return,
            Some(_) = handshakes.join_next() => continue,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok(link) => {
                let (identity, services, offered) =
                    (identity.clone(), services.clone(), offered.clone());
                oldest.push_back(handshakes.spawn(async move {
                    if let Some(accepted) = welcome(link, &*identity, &offered).await {
                        services(accepted);
                    }
                }));
            }
            Err(error) => {
                tracing::warn!(address = %listener.address(), "cannot accept connections: {error}");
                // Probably out of file descriptors. No event signals a free one, so poll.
                tokio::time::sleep(ACCEPT_RETRY).await;
            }
        }
        while oldest.front().is_some_and(AbortHandle::is_finished) {
            oldest.pop_front();
        }
        if oldest.len() > HANDSHAKES_MAX {
            // Legitimate handshakes take milliseconds, so abort the oldest.
            oldest.pop_front().inspect(AbortHandle::abort);
        }
    }
}

/// Performs the handshake. A rejection is logged, and its reason is sent to the peer if possible.
async fn welcome(
    mut link: Link,
    identity: &(dyn Fn() -> Identity + Send + Sync),
    offered: &[ServiceKind],
) -> Option<Accepted> {
    let from = link.peer().to_owned();
    let exchange = async {
        let greeting = match greeting(&mut link).await {
            Ok(greeting) => greeting,
            Err((refusal, why)) => {
                if let Some(refusal) = refusal {
                    handshake::send(&mut link, Kind::Refusal, &refusal)
                        .await
                        .ok();
                }
                return Err(why);
            }
        };
        let identity = identity();
        if let Some((refusal, why)) = objection(&greeting, &identity, offered) {
            handshake::send(&mut link, Kind::Refusal, &refusal)
                .await
                .ok();
            return Err(why);
        }
        handshake::send(&mut link, Kind::Welcome, &identity)
            .await
            .map_err(|e| e.to_string())?;
        Ok(greeting.service)
    };
    match tokio::time::timeout(HANDSHAKE_TIMEOUT, exchange).await {
        Ok(Ok(service)) => Some(Accepted {
            service,
            link,
            from,
        }),
        Ok(Err(why)) => {
            tracing::warn!(from, "connection refused: {why}");
            None
        }
        Err(_) => {
            tracing::warn!(from, "connection closed: no greeting in time");
            None
        }
    }
}

async fn greeting(link: &mut Link) -> Result<Greeting, (Option<Refusal>, String)> {
    let record = match handshake::receive(link).await {
        Ok(record) => record,
        Err(error) => return Err((None, error.to_string())),
    };
    if record.version != PROTOCOL_VERSION {
        let theirs = record.version;
        let why = format!("it speaks protocol version {theirs}, this daemon {PROTOCOL_VERSION}");
        return Err((Some(Refusal::Version), why));
    }
    let malformed = |why: String| (Some(Refusal::Malformed(why.clone())), why);
    if record.kind != Kind::Greeting {
        return Err(malformed("the first record is not a greeting".to_owned()));
    }
    postcard::from_bytes(&record.body).map_err(|e| malformed(format!("invalid greeting: {e}")))
}

fn objection(
    greeting: &Greeting,
    identity: &Identity,
    offered: &[ServiceKind],
) -> Option<(Refusal, String)> {
    if let (Some(dialer), Some(listener)) = (greeting.filesystem, identity.filesystem)
        && dialer != listener
    {
        let why = format!("it belongs to file system {dialer}, this daemon to {listener}");
        return Some((Refusal::Filesystem { listener, dialer }, why));
    }
    if !offered.is_empty() && !offered.contains(&greeting.service) {
        let service = greeting.service;
        let why = format!("it wants the {service} service, which is not offered here");
        return Some((Refusal::Service(service), why));
    }
    None
}

/// A link as the server's end of a tarpc channel.
pub fn channel<Req, Resp>(
    link: Link,
) -> BaseChannel<Req, Resp, Framed<ClientMessage<Req>, Response<Resp>>>
where
    Req: DeserializeOwned,
    Resp: Serialize,
{
    BaseChannel::with_defaults(transport(link))
}

/// Serves the requests of one link until it ends or `shutdown` fires:
/// `answer(channel(link).execute(service.serve()), shutdown)`.
///
/// Requests run concurrently. Each is dropped when its deadline passes or its caller cancels, so a
/// handler must spawn any work that is not cancellation-safe.
pub async fn answer<R>(requests: impl Stream<Item = R>, shutdown: CancellationToken)
where
    R: Future<Output = ()> + Send + 'static,
{
    let mut requests = std::pin::pin!(requests);
    let permits = Arc::new(Semaphore::new(REQUESTS_MAX));
    loop {
        let request = async {
            let permit = permits.clone().acquire_owned().await.ok()?;
            Some((requests.next().await?, permit))
        };
        let request = tokio::select! {
            () = shutdown.cancelled() => return,
            request = request => request,
        };
        let Some((request, permit)) = request else {
            return;
        };
        let mut request = Box::pin(request);
        if futures::poll!(&mut request).is_pending() {
            tokio::spawn(async move {
                request.await;
                drop(permit);
            });
        }
    }
}
