//! A byte-stream connection that hides whether it runs over TLS, TCP, a Unix socket or memory.
//!
//! A transport only has to be `AsyncRead + AsyncWrite`. A link stores its peer's address for logs, and
//! updates its [`LinkWatch`] when it closes.
//!
//! A daemon whose state has one thread can give its links further threads. Requests still run on the runtime
//! of their service, and begin in the order of their link.

use futures::future::BoxFuture;
use std::{
    fmt, io,
    net::IpAddr,
    pin::Pin,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    task::{Context, Poll},
};
use tokio::{
    io::{AsyncRead, AsyncWrite, BufReader, DuplexStream, ReadBuf},
    net::{TcpStream, UnixStream},
    runtime::Handle,
};
use tokio_rustls::TlsStream;

/// The requirements on a custom transport, such as a simulated network.
pub trait ByteStream: AsyncRead + AsyncWrite + Unpin + Send + 'static {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send + 'static> ByteStream for T {}

enum Carrier {
    Tcp(TcpStream),
    Tls(Box<TlsStream<BufReader<Link>>>),
    Unix(UnixStream),
    Memory(DuplexStream),
    Other(Box<dyn ByteStream>),
}

/// A bidirectional connection, before or after its handshake.
pub struct Link {
    carrier: Carrier,
    peer: Arc<str>,
    state: Arc<Observed>,
    /// The link ends when one of these completes.
    endings: Vec<BoxFuture<'static, ()>>,
    restricted: bool,
    /// On a dialed link: whether the listener runs the previous release.
    pub(crate) is_previous: bool,
}

#[derive(Debug, Default)]
struct Observed {
    is_closed: AtomicBool,
    progress: AtomicU64,
}

/// Observes whether a link is still usable, without owning it.
#[derive(Clone, Debug)]
pub struct LinkWatch(Arc<Observed>);

impl LinkWatch {
    /// Whether the link has neither failed nor been dropped.
    pub fn is_open(&self) -> bool {
        !self.0.is_closed.load(Ordering::Acquire)
    }

    /// A number that grows whenever bytes of a reply arrive, or the peer acknowledges bytes of a request.
    pub fn progress(&self) -> u64 {
        self.0.progress.load(Ordering::Relaxed)
    }
}

impl Link {
    fn over(carrier: Carrier, peer: &str) -> Link {
        Link {
            carrier,
            peer: Arc::from(peer),
            state: Arc::default(),
            endings: Vec::new(),
            restricted: false,
            is_previous: false,
        }
    }

    pub(crate) fn tcp(stream: TcpStream, peer: &str) -> Link {
        Link::over(Carrier::Tcp(stream), peer)
    }

    pub(crate) fn tls(stream: TlsStream<BufReader<Link>>) -> Link {
        let peer = stream.get_ref().0.get_ref().peer.clone();
        Link::over(Carrier::Tls(Box::new(stream)), &peer)
    }

    pub(crate) fn unix(stream: UnixStream, peer: &str) -> Link {
        Link::over(Carrier::Unix(stream), peer)
    }

    pub(crate) fn memory(stream: DuplexStream, peer: &str) -> Link {
        Link::over(Carrier::Memory(stream), peer)
    }

    /// A link over any stream of bytes.
    pub fn other(stream: impl ByteStream, peer: &str) -> Link {
        Link::over(Carrier::Other(Box::new(stream)), peer)
    }

    /// Returns the peer's address, for logs.
    pub fn peer(&self) -> &str {
        &self.peer
    }

    /// The user at the other end of a Unix socket.
    pub fn uid(&self) -> Option<u32> {
        match &self.carrier {
            Carrier::Unix(stream) => stream.peer_cred().ok().map(|peer| peer.uid()),
            _ => None,
        }
    }

    /// A watch that outlives the link.
    pub fn watch(&self) -> LinkWatch {
        LinkWatch(self.state.clone())
    }

    /// Marks the link as closed for all watches.
    pub(crate) fn mark_closed(&self) {
        self.state.is_closed.store(true, Ordering::Release);
    }

    /// Publishes [`LinkWatch::progress`].
    pub(crate) fn set_progress(&self, progress: u64) {
        self.state.progress.store(progress, Ordering::Relaxed);
    }

    /// Makes the codec stop receiving when `ending` completes.
    pub(crate) fn end_when(&mut self, ending: impl Future<Output = ()> + Send + 'static) {
        self.endings.push(Box::pin(ending));
    }

    /// Whether an ending has completed. Do not call it again after it returned true.
    pub(crate) fn must_end(&mut self, cx: &mut Context<'_>) -> bool {
        let mut endings = self.endings.iter_mut();
        endings.any(|ending| ending.as_mut().poll(cx).is_ready())
    }

    /// Makes the codec accept only one small message.
    pub(crate) fn restrict(&mut self) {
        self.restricted = true;
    }

    pub(crate) fn is_restricted(&self) -> bool {
        self.restricted
    }

    /// Waits for the next byte of plain TCP without consuming it. Other links return `None`.
    pub(crate) async fn peek_tcp(&mut self) -> io::Result<Option<u8>> {
        let Carrier::Tcp(stream) = &mut self.carrier else {
            return Ok(None);
        };
        let mut byte = [0];
        match stream.peek(&mut byte).await? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(Some(byte[0])),
        }
    }

    /// The local and the remote IP address of a TCP link, with or without TLS.
    fn ends(&self) -> Option<(IpAddr, IpAddr)> {
        match &self.carrier {
            Carrier::Tcp(tcp) => Some((tcp.local_addr().ok()?.ip(), tcp.peer_addr().ok()?.ip())),
            Carrier::Tls(tls) => tls.get_ref().0.get_ref().ends(),
            Carrier::Unix(_) | Carrier::Memory(_) | Carrier::Other(_) => None,
        }
    }

    /// The address from which this machine reaches the peer.
    pub fn local_ip(&self) -> Option<IpAddr> {
        self.ends().map(|(here, _)| here.to_canonical())
    }

    /// Whether this is a TCP link within one host.
    pub(crate) fn is_same_host(&self) -> bool {
        self.ends()
            .is_some_and(|(here, there)| here == there || there.is_loopback())
    }

    pub(crate) fn is_plain_tcp(&self) -> bool {
        matches!(self.carrier, Carrier::Tcp(_))
    }

    /// Whether bytes may be corrupted in transit without the transport detecting it.
    pub(crate) fn needs_checksums(&self) -> bool {
        matches!(self.carrier, Carrier::Tcp(_) | Carrier::Other(_))
    }

    /// Whether the bytes may leave this host's memory, so that the peer can vanish silently.
    pub(crate) fn leaves_memory(&self) -> bool {
        !matches!(self.carrier, Carrier::Unix(_) | Carrier::Memory(_))
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.mark_closed();
    }
}

impl fmt::Debug for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Link({})", self.peer)
    }
}

macro_rules! carried {
    ($self:expr, $stream:ident => $call:expr) => {
        match &mut $self.get_mut().carrier {
            Carrier::Tcp($stream) => $call,
            Carrier::Tls($stream) => $call,
            Carrier::Unix($stream) => $call,
            Carrier::Memory($stream) => $call,
            Carrier::Other($stream) => $call,
        }
    };
}

impl AsyncRead for Link {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match carried!(self, stream => Pin::new(stream).poll_read(cx, buf)) {
            // TLS reports a close without its closing alert. Frames detect truncation themselves.
            Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
                Poll::Ready(Ok(()))
            }
            read => read,
        }
    }
}

impl AsyncWrite for Link {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        carried!(self, stream => Pin::new(stream).poll_write(cx, buf))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        carried!(self, stream => Pin::new(stream).poll_write_vectored(cx, bufs))
    }

    fn is_write_vectored(&self) -> bool {
        match &self.carrier {
            Carrier::Tcp(stream) => stream.is_write_vectored(),
            Carrier::Tls(stream) => stream.is_write_vectored(),
            Carrier::Unix(stream) => stream.is_write_vectored(),
            Carrier::Memory(stream) => stream.is_write_vectored(),
            Carrier::Other(stream) => stream.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        carried!(self, stream => Pin::new(stream).poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        carried!(self, stream => Pin::new(stream).poll_shutdown(cx))
    }
}

static THREADS: OnceLock<Handle> = OnceLock::new();

/// Has this runtime carry all later links. Only the first call counts.
pub fn carry_links_on(runtime: Handle) {
    THREADS.get_or_init(|| runtime);
}

/// The runtime of the links, if they have their own.
pub(crate) fn runtime() -> Option<&'static Handle> {
    THREADS.get()
}

/// Moves a socket to the poller of those threads. `register` must add it to the current one.
pub(super) fn adopt<S>(socket: S, register: fn(S) -> io::Result<S>) -> io::Result<S> {
    match runtime().map(Handle::enter) {
        Some(_entered) => register(socket),
        None => Ok(socket),
    }
}
