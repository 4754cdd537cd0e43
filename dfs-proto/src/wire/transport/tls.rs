//! Starts TLS on a TCP link, with buffers sized for bulk data.

use super::link::Link;
use dfs_trust::{Expected, Peer};
use std::io;
use tokio::io::BufReader;
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream, rustls};

/// The first byte of a TLS connection: the type of a handshake record.
pub(crate) const FIRST_BYTE: u8 = 0x16;
/// The size of one read from the socket. rustls itself reads 4 KiB a call.
const READ_BYTES: usize = 128 << 10;
/// The bytes encrypted for one vectored write. They should still be in the CPU's cache when the
/// kernel copies them.
const WRITE_BYTES: usize = 256 << 10;

/// Performs the dialer's TLS handshake, and returns the verified listener.
pub(crate) async fn connect(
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
pub(crate) async fn accept(link: Link, acceptor: &TlsAcceptor) -> io::Result<(Link, Option<Peer>)> {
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
pub(crate) fn cause(error: &io::Error) -> Option<&rustls::Error> {
    error.get_ref()?.downcast_ref()
}
