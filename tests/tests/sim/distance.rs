//! Gives a client's machine a link with a delay and a rate, like a VPN's or a home connection's.
//!
//! All streams of the machine share its link, and take turns by packets. The receiver applies both
//! limits, so a sender notices only that replies are late, as behind a large socket buffer.

use crate::{book::below, machine};
use std::{
    cell::RefCell,
    collections::{BTreeMap, VecDeque},
    io,
    net::IpAddr,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Sleep, sleep},
};

/// A packet has the bytes that the link carries in this time, which is two steps of the simulation.
const PACKET_TIME: Duration = Duration::from_millis(4);

/// The properties of a link.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Distance {
    round_trip: Duration,
    /// The rates towards the machine and from it, in Mbit/s.
    megabits: [u32; 2],
}

impl Distance {
    /// Draws a link. The worst that dfs supports has 400 ms and 2 Mbit/s.
    pub(crate) fn draw() -> Distance {
        Distance {
            round_trip: Duration::from_millis([2, 30, 150, 400, 400][below(5)]),
            megabits: [(); 2].map(|()| [2, 2, 8, 50, 300][below(5)]),
        }
    }
}

/// A link, and the time until which each of its directions is busy.
type Line = (Distance, [Duration; 2]);

thread_local! {
    static LINES: RefCell<BTreeMap<IpAddr, Line>> = const { RefCell::new(BTreeMap::new()) };
}

/// Changes a machine's link, also for its existing streams. `None` restores the local network.
pub(crate) fn set(host: IpAddr, distance: Option<Distance>) {
    LINES.with_borrow_mut(|lines| match distance {
        Some(distance) => {
            lines
                .entry(host)
                .or_insert((distance, [Duration::ZERO; 2]))
                .0 = distance
        }
        None => drop(lines.remove(&host)),
    });
}

/// The round trip of a machine's link, if it has a slow one.
pub(crate) fn round_trip(host: IpAddr) -> Option<Duration> {
    LINES.with_borrow(|lines| Some(lines.get(&host)?.0.round_trip))
}

/// A stream whose incoming bytes may cross a slow link.
pub(crate) struct Distant<S> {
    stream: S,
    /// The receiver and the sender, in the order of the directions of [`Distance`].
    ends: [IpAddr; 2],
    /// The packets on their way, with their times of arrival. An empty one ends the stream.
    packets: VecDeque<(Duration, Vec<u8>)>,
    /// The time at which this stream may queue its next packet.
    next: Duration,
    timer: Option<Pin<Box<Sleep>>>,
}

impl<S: AsyncRead + Unpin> Distant<S> {
    pub(crate) fn new(stream: S, (sender, receiver): (IpAddr, IpAddr)) -> Distant<S> {
        Distant {
            stream,
            ends: [receiver, sender],
            packets: VecDeque::new(),
            next: Duration::ZERO,
            timer: None,
        }
    }

    /// The distant machine, the direction and the link.
    fn line(&self) -> Option<(IpAddr, usize, Distance)> {
        let of = |(way, host)| LINES.with_borrow(|lines| Some((host, way, lines.get(&host)?.0)));
        self.ends.into_iter().enumerate().find_map(of)
    }

    /// Puts packets on the link, for as long as it is this stream's turn.
    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let now = machine::elapsed();
        while let Some((host, way, distance)) = self.line()
            && self.next <= now
            && self.packets.back().is_none_or(|last| !last.1.is_empty())
        {
            let megabits = distance.megabits[way];
            let bytes = (PACKET_TIME * megabits / 8).as_micros();
            let mut packet = vec![0; usize::try_from(bytes).expect("is small")];
            let mut buffer = ReadBuf::new(&mut packet);
            ready!(Pin::new(&mut self.stream).poll_read(cx, &mut buffer))?;
            let packet = buffer.filled().to_vec();
            let takes = Duration::from_micros(8 * packet.len() as u64) / megabits;
            let sent = LINES.with_borrow_mut(|lines| {
                let busy = &mut lines.get_mut(&host).expect("it was just found").1[way];
                *busy = now.max(*busy) + takes;
                *busy
            });
            // The next packet queues early, so that the link does not idle between two steps.
            self.next = sent.saturating_sub(PACKET_TIME);
            self.packets
                .push_back((sent + distance.round_trip / 2, packet));
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Distant<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let (this, now) = (self.get_mut(), machine::elapsed());
        if this.packets.is_empty() && this.line().is_none() {
            return Pin::new(&mut this.stream).poll_read(cx, into);
        }
        // A reset follows the bytes before it.
        if let Poll::Ready(Err(error)) = this.poll_send(cx)
            && this.packets.is_empty()
        {
            return Poll::Ready(Err(error));
        }
        if let Some((_, packet)) = this.packets.front_mut().filter(|first| first.0 <= now) {
            let count = packet.len().min(into.remaining());
            into.put_slice(packet.drain(..count).as_slice());
            if packet.is_empty() {
                this.packets.pop_front();
            }
            return Poll::Ready(Ok(()));
        }
        let arrival = this.packets.front().map(|first| first.0);
        let times = arrival.into_iter().chain([this.next]);
        if let Some(due) = times.filter(|due| *due > now).min() {
            let timer = this.timer.insert(Box::pin(sleep(due - now)));
            assert!(timer.as_mut().poll(cx).is_pending());
        }
        Poll::Pending
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Distant<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().stream).poll_write(cx, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(cx)
    }
}
