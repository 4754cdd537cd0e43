//! Pads periodic calls, so that a link which drops only large packets counts as broken.

use crate::payload::Payload;
use bytes::Bytes;
use std::time::Duration;
use tokio::time::Instant;

/// Fills an Ethernet frame.
const FRAME_BYTES: usize = 1500;
const FRAME_INTERVAL: Duration = Duration::from_millis(1400);
/// Fills a jumbo frame.
static JUMBO: [u8; 9000] = [0; 9000];
const JUMBO_INTERVAL: Duration = Duration::from_secs(60);

/// The times of the next padded calls. The default begins with the largest.
#[derive(Default)]
pub struct Padding {
    frame: Option<Instant>,
    jumbo: Option<Instant>,
}

impl Padding {
    /// The padding of a call that begins now; often empty.
    pub fn due(&mut self) -> Payload {
        let now = Instant::now();
        if Some(now) < self.frame {
            return Payload(Bytes::new());
        }
        self.frame = Some(now + FRAME_INTERVAL);
        if Some(now) < self.jumbo {
            return Payload(Bytes::from_static(&JUMBO[..FRAME_BYTES]));
        }
        self.jumbo = Some(now + JUMBO_INTERVAL);
        Payload(Bytes::from_static(&JUMBO))
    }
}
