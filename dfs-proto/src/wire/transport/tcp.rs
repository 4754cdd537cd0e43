//! Connects and accepts TCP links, and starts TLS on them.
//!
//! Host names are resolved in the background. If a host's first name server is down, each lookup takes 5
//! seconds, but a dial times out after one. A lookup therefore outlives its attempt, and the next attempt
//! uses the result.

use super::link::{self, Link};
use dfs_trust::{Expected, Peer};
use futures::{
    FutureExt,
    future::{BoxFuture, Shared},
};
use parking_lot::Mutex;
use socket2::{SockRef, TcpKeepalive};
use std::{
    collections::HashMap,
    future::Future,
    io,
    net::SocketAddr,
    sync::{Arc, LazyLock},
    time::Duration,
};
use tokio::{
    io::BufReader,
    net::{TcpListener, TcpStream, lookup_host},
};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream, rustls};

/// The idle time before the first keepalive probe.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(10);
/// The interval between keepalive probes.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// A host that acknowledges neither data nor probes for this long is considered down. This does not
/// detect a frozen process, whose kernel still acknowledges.
const SILENCE: Duration = Duration::from_secs(25);

/// The process-wide resolver.
static RESOLVER: LazyLock<Resolver> = LazyLock::new(Resolver::default);

/// Connects to `host:port`.
pub(crate) async fn connect(at: &str) -> io::Result<Link> {
    let stream = match at.parse::<SocketAddr>() {
        Ok(place) => TcpStream::connect(place).await?,
        Err(_) => {
            let look = |name| async { lookup_host(name).await.map(Iterator::collect) };
            let found = RESOLVER.resolve(at, look).await;
            let places = found.map_err(|e| io::Error::new(e.kind(), e.to_string()))?;
            TcpStream::connect(&places[..]).await?
        }
    };
    Ok(Link::tcp(prepare(stream)?, at))
}

/// The next connection.
pub(super) async fn accept(listener: &TcpListener) -> io::Result<Link> {
    let (stream, from) = listener.accept().await?;
    Ok(Link::tcp(prepare(stream)?, &from.to_string()))
}

/// Disables Nagle's algorithm so that small frames are not delayed. Enables keepalive to detect a
/// host that lost power.
fn prepare(stream: TcpStream) -> io::Result<TcpStream> {
    stream.set_nodelay(true)?;
    let socket = SockRef::from(&stream);
    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE_IDLE)
        .with_interval(KEEPALIVE_INTERVAL);
    socket.set_tcp_keepalive(&keepalive)?;
    socket.set_tcp_user_timeout(Some(SILENCE))?;
    link::adopt(stream, |stream| TcpStream::from_std(stream.into_std()?))
}

/// The first byte of a TLS connection: the type of a handshake record.
pub(crate) const FIRST_BYTE: u8 = 0x16;
/// The size of one read from the socket. rustls itself reads 4 KiB a call.
const READ_BYTES: usize = 128 << 10;
/// The bytes encrypted for one vectored write. They should still be in the CPU's cache when the
/// kernel copies them.
const WRITE_BYTES: usize = 256 << 10;

/// Performs the dialer's TLS handshake, and returns the verified listener.
pub(crate) async fn connect_tls(
    link: Link,
    connector: &TlsConnector,
    expected: Expected,
) -> io::Result<(Link, Option<Peer>)> {
    let buffered = BufReader::with_capacity(READ_BYTES, link);
    let mut stream = connector.connect(expected.name(), buffered).await?;
    stream.get_mut().1.set_buffer_limit(Some(WRITE_BYTES));
    established(stream.into())
}

/// Performs the listener's TLS handshake, and returns the verified dialer unless it is anonymous.
pub(crate) async fn accept_tls(
    link: Link,
    acceptor: &TlsAcceptor,
) -> io::Result<(Link, Option<Peer>)> {
    let buffered = BufReader::with_capacity(READ_BYTES, link);
    let mut stream = acceptor.accept(buffered).await?;
    stream.get_mut().1.set_buffer_limit(Some(WRITE_BYTES));
    established(stream.into())
}

fn established(stream: TlsStream<BufReader<Link>>) -> io::Result<(Link, Option<Peer>)> {
    let peer = stream.get_ref().1.peer_certificates().map(Peer::of);
    let peer = peer.transpose().map_err(io::Error::other)?;
    Ok((Link::tls(stream), peer))
}

/// The TLS error behind an I/O error, if any.
pub(crate) fn tls_cause(error: &io::Error) -> Option<&rustls::Error> {
    error.get_ref()?.downcast_ref()
}

/// The addresses of a name, or the lookup error.
type Answer = Result<Vec<SocketAddr>, Arc<io::Error>>;

/// A process and a name. After a fork, no thread of the child would finish the parent's lookup.
type Question = (u32, String);

/// Lookups in progress, and results not yet consumed.
#[derive(Default)]
pub(super) struct Resolver {
    open: Mutex<HashMap<Question, Shared<BoxFuture<'static, Answer>>>>,
}

impl Resolver {
    /// Resolves `name` with `look`. A result serves the current waiters or, if there are none, the
    /// next caller. It is not cached further, because addresses change.
    async fn resolve<F>(&self, name: &str, look: impl FnOnce(String) -> F) -> Answer
    where
        F: Future<Output = io::Result<Vec<SocketAddr>>> + Send + 'static,
    {
        let question = (std::process::id(), name.to_owned());
        let lookup = {
            let mut open = self.open.lock();
            let begin = || {
                let task = tokio::spawn(look(name.to_owned()));
                let answer = async { task.await.unwrap_or_else(|e| Err(io::Error::other(e))) };
                answer.map(|found| found.map_err(Arc::new)).boxed().shared()
            };
            open.entry(question.clone()).or_insert_with(begin).clone()
        };
        let answer = lookup.clone().await;
        let mut open = self.open.lock();
        // Another caller may already have started the next lookup.
        if open
            .get(&question)
            .is_some_and(|other| other.ptr_eq(&lookup))
        {
            open.remove(&question);
        }
        answer
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::oneshot::{self, Receiver};

    type Found = io::Result<Vec<SocketAddr>>;

    /// A mock lookup that completes when the test sends its result.
    fn slow(answer: Receiver<Found>) -> impl FnOnce(String) -> BoxFuture<'static, Found> {
        |_| async { answer.await.unwrap() }.boxed()
    }

    fn place(port: u16) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, 1], port))
    }

    #[tokio::test]
    async fn a_late_result_serves_only_the_next_attempt() {
        let resolver = Resolver::default();
        let (server, answer) = oneshot::channel();
        let abandoned = resolver.resolve("m1:7100", slow(answer)).now_or_never();
        assert!(abandoned.is_none());
        server.send(Ok(vec![place(1)])).unwrap();
        let (_unused, never) = oneshot::channel();
        let found = resolver.resolve("m1:7100", slow(never)).await;
        assert_eq!(found.unwrap(), [place(1)]);
        let later = resolver.resolve("m1:7100", |_| async { Ok(vec![place(2)]) });
        assert_eq!(later.await.unwrap(), [place(2)]);
        assert!(resolver.open.lock().is_empty());
    }

    #[tokio::test]
    async fn an_unknown_name_fails_every_time() {
        let resolver = Resolver::default();
        for _ in 0..2 {
            let unknown = |_| async { Err(io::Error::other("no such name")) };
            let error = resolver.resolve("nowhere:1", unknown).await.unwrap_err();
            assert_eq!(error.to_string(), "no such name");
        }
    }
}
