//! The listening side of the RPC layer: accepts links, performs handshakes and dispatches requests.

use super::{
    accept::{Accepted, Acceptor, Caller},
    codec::{Framed, transport},
    handshake::Welcome,
    transport::{Link, Listener, link},
};
use futures::{
    FutureExt, Stream, StreamExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use parking_lot::Mutex;
use serde::{Serialize, de::DeserializeOwned};
use std::{collections::VecDeque, sync::Arc, time::Duration};
use tarpc::{ClientMessage, Response, server::BaseChannel};
use tokio::{
    sync::{Semaphore, mpsc, oneshot},
    task::{AbortHandle, JoinSet},
};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

/// The lifetime of an anonymous link.
const ANONYMOUS_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum number of pending handshakes and anonymous links together.
const HANDSHAKES_MAX: usize = 1024;
/// The maximum number of concurrent requests per link. Reading pauses at the limit.
pub(super) const REQUESTS_MAX: usize = 8192;
/// The decoded requests of one link that wait for their service's thread.
const DECODED_MAX: usize = 16;
/// The delay after a failed accept.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// Accepts links until `shutdown`. Each handshake has its own timeout. A link goes to `services` if
/// its version, file system and service match, and the listener admits its caller.
pub async fn serve(
    mut listener: Listener,
    welcome: Arc<dyn Fn() -> Welcome + Send + Sync>,
    services: Arc<dyn Fn(Accepted) + Send + Sync>,
    shutdown: CancellationToken,
) {
    let acceptor = Arc::new(Acceptor {
        admission: listener.admission(),
        welcome,
        refusals: Mutex::default(),
    });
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
                let (acceptor, services) = (acceptor.clone(), services.clone());
                oldest.push_back(handshakes.spawn(async move {
                    if let Some(accepted) = acceptor.accept(link).await {
                        dispatch(accepted, &*services).await;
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
            oldest.retain(|handshake| !handshake.is_finished());
        }
        if oldest.len() > HANDSHAKES_MAX {
            // Legitimate handshakes take milliseconds, so abort the oldest.
            oldest.pop_front().inspect(AbortHandle::abort);
        }
    }
}

/// Passes a link to its service. An anonymous link ends with this future, and so continues to count
/// as a pending handshake.
async fn dispatch(mut accepted: Accepted, services: &(dyn Fn(Accepted) + Send + Sync)) {
    if accepted.caller != Caller::Anonymous {
        return services(accepted);
    }
    let (mut tie, link_dropped) = oneshot::channel::<()>();
    accepted.link.restrict();
    accepted.link.end_when(async move { tie.closed().await });
    services(accepted);
    tokio::time::timeout(ANONYMOUS_TIMEOUT, link_dropped)
        .await
        .ok();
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
pub async fn answer<R>(
    requests: impl Stream<Item = R> + Send + 'static,
    shutdown: CancellationToken,
) where
    R: Future<Output = ()> + Send + 'static,
{
    run_requests(requests.map(FutureExt::boxed).boxed(), shutdown).await;
}

/// The requests of a link. Polling for them also reads and writes the link.
type Requests = BoxStream<'static, BoxFuture<'static, ()>>;

/// Polls a link on the links' threads, if there are any, until the result is dropped.
fn carried(mut requests: Requests) -> Requests {
    let Some(runtime) = link::runtime() else {
        return requests;
    };
    let (sender, mut receiver) = mpsc::channel(DECODED_MAX);
    let carrying = AbortOnDropHandle::new(runtime.spawn(async move {
        while let Some(request) = requests.next().await
            && sender.send(request).await.is_ok()
        {}
    }));
    let next = stream::poll_fn(move |context| {
        let _until_dropped = &carrying;
        receiver.poll_recv(context)
    });
    next.boxed()
}

async fn run_requests(requests: Requests, shutdown: CancellationToken) {
    let mut requests = carried(requests);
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
        let Some((mut request, permit)) = request else {
            return;
        };
        if futures::poll!(&mut request).is_pending() {
            tokio::spawn(async move {
                request.await;
                drop(permit);
            });
        }
    }
}
