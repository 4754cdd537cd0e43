//! Adapts a link to a tarpc transport, with postcard messages and out-of-line payloads.
//!
//! An error ends the link; it is logged once, here, and returned to all pending calls. The link
//! also ends if the peer stalls in the middle of a frame or stops reading.

use super::{
    frame::WireError,
    heartbeat::{Heartbeat, Stall},
    message::{Incoming, Outgoing},
    reader::Reader,
    writer::Writer,
};
use crate::wire::transport::Link;
use futures::{Sink, Stream, ready};
use std::{
    marker::PhantomData,
    pin::Pin,
    task::{Context, Poll},
};
use tokio::io::AsyncWrite;

/// Builds the tarpc transport for a link after its handshake.
pub fn transport<Item: Incoming, SinkItem: Outgoing>(link: Link) -> Framed<Item, SinkItem> {
    Framed {
        reader: Reader::new(link.is_restricted()),
        reading: Stall::default(),
        writer: Writer::new(link.needs_checksums()),
        writing: Stall::default(),
        heartbeat: link
            .leaves_memory()
            .then(|| Heartbeat::new(SinkItem::ANSWER)),
        link,
        ended: false,
        messages: PhantomData,
    }
}

/// A link that exchanges messages: receives `Item`s, sends `SinkItem`s.
pub struct Framed<Item, SinkItem> {
    link: Link,
    reader: Reader,
    reading: Stall,
    writer: Writer,
    writing: Stall,
    /// `None` on local links, where the kernel reports a lost peer.
    heartbeat: Option<Heartbeat>,
    ended: bool,
    messages: PhantomData<fn(SinkItem) -> Item>,
}

impl<Item, SinkItem> Framed<Item, SinkItem> {
    /// Closes the link permanently and logs the cause once.
    fn end(&mut self, error: WireError) -> WireError {
        if !self.ended {
            self.ended = true;
            self.link.mark_closed();
            let peer = self.link.peer();
            match &error {
                // Any host can open an anonymous link, and must not fill the log.
                _ if self.link.is_restricted() => tracing::debug!(peer, "{error}"),
                WireError::Io(_) | WireError::Truncated | WireError::Silent | WireError::Ended => {
                    tracing::info!(peer, "{error}")
                }
                _ => tracing::warn!(peer, "connection closed: {error}"),
            }
        }
        error
    }

    /// Writes some of the queued bytes; an error ends the link.
    fn poll_write(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), WireError>> {
        if self.ended {
            return Poll::Ready(Err(WireError::Ended));
        }
        let written = match self.writer.poll_write(&mut self.link, cx) {
            Poll::Ready(written) => written,
            Poll::Pending => {
                ready!(self.writing.poll(self.writer.written(), cx));
                Err(WireError::Stalled)
            }
        };
        Poll::Ready(written.map_err(|e| self.end(e)))
    }
}

impl<Item, SinkItem: Outgoing> Framed<Item, SinkItem> {
    /// Runs the timers while no message is readable. Ready with the error that ends the link.
    fn poll_idle(&mut self, cx: &mut Context<'_>) -> Poll<WireError> {
        let received = self.reader.received();
        if self.reader.is_amid_frame() && self.reading.poll(received, cx).is_ready() {
            return Poll::Ready(WireError::Stalled);
        }
        let Some(heartbeat) = &mut self.heartbeat else {
            return Poll::Pending;
        };
        if !SinkItem::ANSWER {
            return heartbeat
                .poll_missing(received, cx)
                .map(|()| WireError::Silent);
        }
        let mut count = 0;
        while heartbeat.poll_due(cx).is_ready() {
            count = 1;
        }
        if self.reader.is_amid_frame() && heartbeat.take_receipt(received) {
            count = 2;
        }
        if count > 0 {
            self.writer.put_heartbeats(count);
            // The channel's next flush sends any bytes that the link does not take now.
            if let Poll::Ready(Err(error)) = self.writer.poll_write(&mut self.link, cx) {
                return Poll::Ready(error);
            }
        }
        Poll::Pending
    }
}

impl<Item: Incoming, SinkItem: Outgoing> Stream for Framed<Item, SinkItem> {
    type Item = Result<Item, WireError>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        if this.ended {
            return Poll::Ready(None);
        }
        if this.link.must_end(cx) {
            return Poll::Ready(Some(Err(this.end(WireError::Ended))));
        }
        if SinkItem::ANSWER && this.writer.is_full() {
            this.writer.wake_when_not_full(cx.waker());
            return Poll::Pending;
        }
        let message = this.reader.poll_message(&mut this.link, cx);
        this.link.set_progress(this.reader.progress());
        let message = match message {
            Poll::Ready(message) => message,
            Poll::Pending => Err(ready!(this.poll_idle(cx))),
        };
        match message {
            Ok(Some(message)) => Poll::Ready(Some(Ok(message))),
            Ok(None) => {
                this.link.mark_closed();
                Poll::Ready(None)
            }
            Err(error) => Poll::Ready(Some(Err(this.end(error)))),
        }
    }
}

impl<Item, SinkItem: Outgoing> Sink<SinkItem> for Framed<Item, SinkItem> {
    type Error = WireError;

    fn poll_ready(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), WireError>> {
        let this = self.get_mut();
        while this.writer.is_full() {
            ready!(this.poll_write(cx))?;
        }
        Poll::Ready(Ok(()))
    }

    fn start_send(self: Pin<&mut Self>, message: SinkItem) -> Result<(), WireError> {
        let this = self.get_mut();
        if this.ended {
            return Err(WireError::Ended);
        }
        match this.writer.put(&message) {
            Ok(()) => Ok(()),
            Err(error) => match message.instead(error.to_string()) {
                Some(answer) => this.writer.put(&answer),
                None => Err(error),
            },
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), WireError>> {
        let this = self.get_mut();
        while !this.writer.is_empty() {
            ready!(this.poll_write(cx))?;
        }
        // TLS holds back encrypted bytes that the socket has not taken.
        let flushed = match Pin::new(&mut this.link).poll_flush(cx) {
            Poll::Ready(flushed) => flushed.map_err(WireError::Io),
            Poll::Pending => {
                ready!(this.writing.poll(this.writer.written(), cx));
                Err(WireError::Stalled)
            }
        };
        Poll::Ready(flushed.map_err(|e| this.end(e)))
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), WireError>> {
        ready!(self.as_mut().poll_flush(cx))?;
        let this = self.get_mut();
        let closed = ready!(Pin::new(&mut this.link).poll_shutdown(cx));
        Poll::Ready(closed.map_err(|e| this.end(e.into())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use futures::{SinkExt, StreamExt};
    use std::time::Duration;
    use tarpc::{ClientMessage, Response};
    use tokio::io::{AsyncWriteExt, duplex};

    type Codec = Framed<Response<Bytes>, Response<Bytes>>;

    fn impatient(link: Link) -> Codec {
        let mut codec: Codec = transport(link);
        codec.reading = Stall::after(Duration::from_millis(20));
        codec.writing = Stall::after(Duration::from_millis(20));
        codec
    }

    fn answer(len: usize) -> Response<Bytes> {
        Response {
            request_id: 1,
            message: Ok(Bytes::from(vec![7; len])),
        }
    }

    #[tokio::test]
    async fn a_peer_that_stalls_within_a_frame_times_out() {
        let (here, mut there) = duplex(1000);
        let link = Link::other(here, "test");
        let watch = link.watch();
        let mut codec = impatient(link);
        // Silence between frames is not a stall.
        let waited = tokio::time::timeout(Duration::from_millis(100), codec.next()).await;
        assert!(waited.is_err() && watch.is_open());
        there.write_all(&[0xd5, b'F', 1]).await.expect("takes it");
        let ended = codec.next().await.expect("an error");
        assert!(matches!(ended, Err(WireError::Stalled)), "{ended:?}");
        assert!(!watch.is_open());
        assert!(codec.next().await.is_none());
        assert!(matches!(codec.send(answer(1)).await, Err(WireError::Ended)));
    }

    #[tokio::test]
    async fn a_peer_that_stops_reading_times_out() {
        let (here, _there) = duplex(1000);
        let mut codec = impatient(Link::other(here, "test"));
        let ended = codec.send(answer(2000)).await;
        assert!(matches!(ended, Err(WireError::Stalled)), "{ended:?}");
    }

    #[tokio::test]
    async fn a_slow_peer_does_not_time_out() {
        let (here, there) = duplex(100);
        let mut codec = impatient(Link::other(here, "test"));
        codec.writing = Stall::after(Duration::from_millis(400));
        let mut slow: Codec = transport(Link::other(there, "test"));
        let sent = async { codec.send(answer(1000)).await.expect("sent") };
        let received = async {
            let mut ticks = tokio::time::interval(Duration::from_millis(80));
            loop {
                ticks.tick().await;
                // One poll per tick reads at most 100 bytes.
                if let Poll::Ready(Some(next)) = futures::poll!(slow.next()) {
                    break next;
                }
            }
        };
        let (_, message) = tokio::join!(sent, received);
        assert_eq!(message.expect("whole"), answer(1000));
    }

    #[tokio::test]
    async fn a_request_that_arrives_is_progress_and_a_heartbeat_is_not() {
        let (here, there) = duplex(1000);
        let mut dialer = transport::<Response<Bytes>, ClientMessage<()>>(Link::other(here, "test"));
        let mut listener: Codec = transport(Link::other(there, "test"));
        let watch = dialer.link.watch();
        listener.writer.put_heartbeats(1);
        listener.flush().await.expect("sent");
        assert!(futures::poll!(dialer.next()).is_pending());
        assert_eq!((dialer.reader.received() > 0, watch.progress()), (true, 0));
        let begun = dialer.link.write_all(&[0xd5, b'F', 1]).await;
        begun.expect("takes it");
        assert!(futures::poll!(listener.next()).is_pending());
        assert!(futures::poll!(dialer.next()).is_pending());
        assert!(watch.progress() > 0);
    }

    #[tokio::test]
    async fn an_idle_link_lasts_until_its_heartbeats_stop() {
        let period = Duration::from_millis(10);
        let (here, there) = duplex(1000);
        let mut dialer = transport::<Response<Bytes>, ClientMessage<()>>(Link::other(here, "test"));
        let mut listener: Codec = transport(Link::other(there, "test"));
        dialer.heartbeat = Some(Heartbeat::every(period));
        listener.heartbeat = Some(Heartbeat::every(period));
        let both = futures::future::select(dialer.next(), listener.next());
        assert!(tokio::time::timeout(30 * period, both).await.is_err());
        listener.send(answer(3)).await.expect("sent");
        assert_eq!(
            dialer.next().await.expect("open").expect("whole"),
            answer(3)
        );
        // The listener stays open, but sends no heartbeat unless it is polled.
        let ended = dialer.next().await.expect("an error");
        assert!(matches!(ended, Err(WireError::Silent)), "{ended:?}");
        assert!(!dialer.link.watch().is_open());
    }
}
