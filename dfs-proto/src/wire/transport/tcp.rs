//! Connects and accepts TCP links, with no-delay and keepalive set.

use super::{link::Link, resolver::Resolver, threads};
use socket2::{SockRef, TcpKeepalive};
use std::{io, net::SocketAddr, sync::LazyLock, time::Duration};
use tokio::net::{TcpListener, TcpStream, lookup_host};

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
    threads::adopt(stream, |stream| TcpStream::from_std(stream.into_std()?))
}
