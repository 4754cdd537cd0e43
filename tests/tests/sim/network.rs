//! The simulated network: maps `memory:` addresses to turmoil's streams.
//!
//! Like TCP, a stream loses no data: messages wait until a partition ends. If the partition
//! outlasts the TCP timeout, [`cut`] resets the streams at both ends. A [`Filter`] stalls one
//! direction of a stream at its receiver, so the sender notices nothing.

use crate::{
    distance::{self, Distant},
    machine,
};
use dfs_proto::wire::{Dialing, Link, Network};
use std::{
    cell::RefCell,
    collections::BTreeMap,
    io,
    net::IpAddr,
    pin::Pin,
    task::{self, ready},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::mpsc::Sender,
    time::{Sleep, sleep},
};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use turmoil::net::{TcpListener, TcpStream};

/// The port of every daemon.
const PORT: u16 = 7400;

/// The TCP timeout: a kernel resets its streams to a machine that acknowledges nothing for this
/// long.
pub(crate) const SILENCE: Duration = Duration::from_secs(25);
/// The interval in which a kernel repeats a lost packet.
const RETRANSMISSION: Duration = Duration::from_millis(200);
/// The largest write that passes a link with a wrong MTU.
const PACKET_BYTES: usize = 1400;

type Pair = (IpAddr, IpAddr);

/// The packets that a filter drops.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Loss {
    /// All packets. Neither machine can dial the other.
    All,
    /// Those of the streams that the sender dials, as behind a firewall.
    Dialed,
    /// Those above [`PACKET_BYTES`]. A stream stalls at its first large write.
    Large,
}

/// A fault of one direction of a link.
pub(crate) struct Filter {
    pub(crate) loss: Loss,
    /// The sender and the receiver.
    pub(crate) way: Pair,
    pub(crate) until: Duration,
}

thread_local! {
    static FILTERS: RefCell<Vec<Filter>> = const { RefCell::new(Vec::new()) };
    /// The token that resets the streams of each pair of machines.
    static ENDS: RefCell<BTreeMap<Pair, CancellationToken>> = const { RefCell::new(BTreeMap::new()) };
}

fn pair(a: IpAddr, b: IpAddr) -> Pair {
    (a.min(b), a.max(b))
}

/// Starts a filter, which also affects the existing streams.
pub(crate) fn add_filter(filter: Filter) {
    FILTERS.with_borrow_mut(|filters| {
        filters.retain(|old| machine::elapsed() < old.until);
        filters.push(filter);
    });
}

fn loses(loss: Loss, way: Pair) -> bool {
    let applies =
        |one: &Filter| machine::elapsed() < one.until && (one.loss, one.way) == (loss, way);
    FILTERS.with_borrow(|filters| filters.iter().any(applies))
}

fn can_dial(from: IpAddr, to: IpAddr) -> bool {
    !(loses(Loss::Dialed, (from, to))
        || loses(Loss::All, (from, to))
        || loses(Loss::All, (to, from)))
}

/// Resets all streams between two machines.
pub(crate) fn cut(a: IpAddr, b: IpAddr) {
    let end = ENDS.with_borrow_mut(|ends| ends.remove(&pair(a, b)));
    if let Some(end) = end {
        end.cancel();
    }
}

/// A network whose addresses are turmoil host names.
#[derive(Debug)]
pub(crate) struct Simulated;

impl Network for Simulated {
    fn listen(&self, name: &str, incoming: Sender<Link>) -> io::Result<()> {
        let peer = format!("peer of {name}");
        tokio::spawn(async move {
            let listener = TcpListener::bind(("0.0.0.0", PORT)).await;
            let listener = listener.expect("the port is free");
            loop {
                tokio::select! {
                    biased;
                    () = incoming.closed() => return,
                    accepted = listener.accept() => {
                        let Ok((stream, _)) = accepted else { return };
                        let Ok(stream) = Stream::over(stream) else { continue };
                        // A full backlog drops the connection, as in the kernel.
                        let _ = incoming.try_send(Link::other(stream, &peer));
                    }
                }
            }
        });
        Ok(())
    }

    fn connect(&self, name: &str) -> Dialing {
        let name = name.to_owned();
        Box::pin(async move {
            let to = turmoil::lookup(name.as_str());
            while machine::here().is_some_and(|from| !can_dial(from, to)) {
                sleep(RETRANSMISSION).await;
            }
            if let Some(round_trip) = machine::here().and_then(distance::round_trip) {
                sleep(round_trip).await;
            }
            let stream = TcpStream::connect((name.as_str(), PORT)).await?;
            Ok(Link::other(Stream::over(stream)?, &name))
        })
    }
}

/// A stream that fails when a partition or a filter outlasts the TCP timeout.
struct Stream {
    stream: TcpStream,
    end: Pin<Box<WaitForCancellationFutureOwned>>,
    /// The sender and the receiver of the incoming bytes.
    way: Pair,
    is_accepted: bool,
    /// The start of a write, which was read to learn its size.
    held: Vec<u8>,
    /// The start of a stall, and the timer of the next retransmission.
    stall: Option<(Duration, Pin<Box<Sleep>>)>,
}

impl Stream {
    fn over(stream: TcpStream) -> io::Result<Distant<Stream>> {
        let (local, peer) = (stream.local_addr()?, stream.peer_addr()?);
        let pair = pair(local.ip(), peer.ip());
        let end = ENDS.with_borrow_mut(|ends| ends.entry(pair).or_default().clone());
        let way = (peer.ip(), local.ip());
        let stream = Stream {
            stream,
            end: Box::pin(end.cancelled_owned()),
            way,
            is_accepted: local.port() == PORT,
            held: Vec::new(),
            stall: None,
        };
        Ok(Distant::new(stream, way))
    }

    /// Waits until no filter drops the next incoming packet.
    fn poll_filters(&mut self, cx: &mut task::Context<'_>) -> task::Poll<io::Result<()>> {
        while loses(Loss::All, self.way)
            || self.is_accepted && loses(Loss::Dialed, self.way)
            || self.held.len() > PACKET_BYTES && loses(Loss::Large, self.way)
        {
            let begin = || (machine::elapsed(), Box::pin(sleep(RETRANSMISSION)));
            let (since, timer) = self.stall.get_or_insert_with(begin);
            if machine::elapsed() > *since + SILENCE {
                return task::Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            }
            ready!(timer.as_mut().poll(cx));
            timer.set(sleep(RETRANSMISSION));
        }
        self.stall = None;
        task::Poll::Ready(Ok(()))
    }

    fn poll<T>(
        &mut self,
        cx: &mut task::Context<'_>,
        poll: impl FnOnce(Pin<&mut TcpStream>, &mut task::Context<'_>) -> task::Poll<io::Result<T>>,
    ) -> task::Poll<io::Result<T>> {
        match self.end.as_mut().poll(cx) {
            task::Poll::Ready(()) => task::Poll::Ready(Err(io::ErrorKind::TimedOut.into())),
            task::Poll::Pending => poll(Pin::new(&mut self.stream), cx),
        }
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut task::Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> task::Poll<io::Result<()>> {
        let this = self.get_mut();
        ready!(this.poll_filters(cx))?;
        if this.held.is_empty() {
            if !loses(Loss::Large, this.way) {
                return this.poll(cx, |stream, cx| stream.poll_read(cx, into));
            }
            // A read of turmoil returns bytes of only one write.
            let mut packet = [0; PACKET_BYTES + 1];
            let mut packet = ReadBuf::new(&mut packet);
            ready!(this.poll(cx, |stream, cx| stream.poll_read(cx, &mut packet)))?;
            this.held = packet.filled().to_vec();
            ready!(this.poll_filters(cx))?;
        }
        let count = this.held.len().min(into.remaining());
        into.put_slice(this.held.drain(..count).as_slice());
        task::Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut task::Context<'_>,
        bytes: &[u8],
    ) -> task::Poll<io::Result<usize>> {
        self.get_mut()
            .poll(cx, |stream, cx| stream.poll_write(cx, bytes))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut task::Context<'_>) -> task::Poll<io::Result<()>> {
        self.get_mut().poll(cx, |stream, cx| stream.poll_flush(cx))
    }

    fn poll_shutdown(
        self: Pin<&mut Self>,
        cx: &mut task::Context<'_>,
    ) -> task::Poll<io::Result<()>> {
        self.get_mut()
            .poll(cx, |stream, cx| stream.poll_shutdown(cx))
    }
}
