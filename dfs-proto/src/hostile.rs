//! Fuzz entry points for the wire's parsers of untrusted input, used by tests and cargo-fuzz.
//!
//! Each maps bytes to a verdict, and asserts invariants of the input that it accepts.

use crate::{
    checksum::Crc32c,
    id::FilesystemId,
    name::Name,
    service::{
        AdminRequest, AdminResponse, ControlRequest, ControlResponse, MasterRequest,
        MasterResponse, MinionRequest, MinionResponse,
    },
    wire::{
        Address, FRAME_BYTES_MAX, Greeting, Incoming, Link, Outgoing, PAYLOADS_MAX, Welcome,
        handshake::{self, Kind, Refusal},
        transport,
    },
};
use futures::{SinkExt, StreamExt};
use serde::{Serialize, de::DeserializeOwned};
use std::{fmt::Debug, io::Cursor, str::FromStr};
use tarpc::{ClientMessage, Response};

/// Acceptance, or the reason for rejection.
pub type Verdict = Result<(), String>;

/// A fuzz entry point.
pub type Parser = fn(&[u8]) -> Verdict;

/// All parsers of this crate, by fuzz target name.
pub const PARSERS: &[(&str, Parser)] = &[
    ("wire_stream", stream),
    ("wire_message", message),
    ("wire_handshake", handshake),
    ("wire_words", words),
];

/// Bytes of a frame before its table.
const PREFIX_BYTES: usize = 20;

/// Parses a link's byte stream. The first byte selects the receiving endpoint. From 128 up, frame
/// checksums are corrected so that the input reaches the decoder.
pub fn stream(bytes: &[u8]) -> Verdict {
    let (endpoint, input) = bytes.split_first().ok_or("empty input")?;
    let input = match endpoint {
        0..128 => input.to_vec(),
        _ => with_checksums(input),
    };
    receive_as(endpoint % 8, input)
}

/// Parses a message wrapped in a valid frame. The first byte selects the receiving endpoint.
pub fn message(bytes: &[u8]) -> Verdict {
    let (endpoint, message) = bytes.split_first().ok_or("empty input")?;
    let len = u32::try_from(message.len()).map_err(|error| error.to_string())?;
    let mut frame = vec![0xd5, b'F', 1, 1];
    frame.extend(len.to_le_bytes());
    frame.extend([0; 12]);
    frame.extend(message);
    receive_as(endpoint % 8, with_checksums(&frame))
}

/// Corrects the checksums of every frame, as far as its length fields allow.
fn with_checksums(input: &[u8]) -> Vec<u8> {
    let mut bytes = input.to_vec();
    let mut at = 0;
    while let Some(frame) = bytes
        .get_mut(at..)
        .filter(|rest| rest.len() >= PREFIX_BYTES)
    {
        let word = |frame: &[u8], at: usize| {
            let four = frame[at..at + 4].try_into().expect("four bytes");
            u32::from_le_bytes(four) as usize
        };
        let rows = word(frame, 8).min(PAYLOADS_MAX + 1);
        let table = PREFIX_BYTES + rows * 8;
        let message = table + word(frame, 4).min(FRAME_BYTES_MAX);
        let mut end = message;
        for row in 0..rows {
            let row = PREFIX_BYTES + row * 8;
            let Some(len) = frame.get(row..row + 8).map(|row| word(row, 0)) else {
                break;
            };
            let upto = end.saturating_add(len);
            if let Some(payload) = frame.get(end..upto) {
                let sum = Crc32c::of(payload).0.to_le_bytes();
                frame[row + 4..row + 8].copy_from_slice(&sum);
            }
            end = upto;
        }
        if let Some(head) = frame.get(PREFIX_BYTES..message) {
            let sum = Crc32c::of(head).0.to_le_bytes();
            frame[12..16].copy_from_slice(&sum);
        }
        let sum = Crc32c::of(&frame[..16]).0.to_le_bytes();
        frame[16..20].copy_from_slice(&sum);
        at = at.saturating_add(end);
    }
    bytes
}

fn receive_as(endpoint: u8, input: Vec<u8>) -> Verdict {
    match endpoint {
        0 => listen::<ClientMessage<MinionRequest>, Response<MinionResponse>>(input),
        1 => listen::<ClientMessage<MasterRequest>, Response<MasterResponse>>(input),
        2 => listen::<ClientMessage<ControlRequest>, Response<ControlResponse>>(input),
        3 => listen::<ClientMessage<AdminRequest>, Response<AdminResponse>>(input),
        4 => listen::<Response<MinionResponse>, ClientMessage<MinionRequest>>(input),
        5 => listen::<Response<MasterResponse>, ClientMessage<MasterRequest>>(input),
        6 => listen::<Response<ControlResponse>, ClientMessage<ControlRequest>>(input),
        _ => listen::<Response<AdminResponse>, ClientMessage<AdminRequest>>(input),
    }
}

/// Receives messages until the link ends, and asserts that each survives a round trip.
fn listen<Item, SinkItem>(input: Vec<u8>) -> Verdict
where
    Item: Incoming + Outgoing + Gist + Unpin,
    SinkItem: Outgoing + Incoming + Unpin,
{
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()
        .expect("a runtime");
    runtime.block_on(async {
        let link = Link::other(Cursor::new(input), "stranger");
        let mut codec = transport::<Item, SinkItem>(link);
        while let Some(decoded) = codec.next().await {
            let decoded = decoded.map_err(|error| error.to_string())?;
            let gist = decoded.gist();
            let (here, there) = tokio::io::duplex(FRAME_BYTES_MAX);
            let mut sender = transport::<SinkItem, Item>(Link::other(here, "sender"));
            let mut receiver = transport::<Item, SinkItem>(Link::other(there, "receiver"));
            sender
                .send(decoded)
                .await
                .expect("a received message fits a frame");
            let again = receiver.next().await.expect("a frame");
            let again = again.expect("a re-encoded message decodes");
            assert!(again.gist() == gist, "the round trip changed the message");
        }
        Ok(())
    })
}

/// A message's comparable content, without fields that change in transit.
trait Gist {
    fn gist(&self) -> Vec<u8>;
}

impl<T: Serialize> Gist for ClientMessage<T> {
    fn gist(&self) -> Vec<u8> {
        match self {
            ClientMessage::Request(request) => bytes_of(&(request.id, &request.message)),
            ClientMessage::Cancel { request_id, .. } => bytes_of(request_id),
            _ => Vec::new(),
        }
    }
}

impl<T: Serialize> Gist for Response<T> {
    /// Omits the unused error kind: tarpc 0.38 writes it as a signed number and reads it as an
    /// unsigned one.
    fn gist(&self) -> Vec<u8> {
        let input = self.message.as_ref().map_err(|refused| &refused.detail);
        bytes_of(&(self.request_id, input))
    }
}

fn bytes_of(words: &impl Serialize) -> Vec<u8> {
    postcard::to_stdvec(words).expect("plain data serialises")
}

/// Parses a handshake record and decodes its body in this protocol version. The first byte selects
/// whether the checksum is corrected.
pub fn handshake(bytes: &[u8]) -> Verdict {
    let (fix, record) = bytes.split_first().ok_or("empty input")?;
    let mut record = record.to_vec();
    if *fix >= 128 && record.len() >= 16 {
        let sum = Crc32c::of_parts([&record[..12], &record[16..]]).0;
        record[12..16].copy_from_slice(&sum.to_le_bytes());
    }
    let received = futures::executor::block_on(handshake::receive(&mut &record[..]));
    let received = received.map_err(|error| error.to_string())?;
    let body = &received.body;
    match received.kind {
        Kind::Greeting => round_trip::<Greeting>(received.version, Kind::Greeting, body),
        Kind::Welcome => round_trip::<Welcome>(received.version, Kind::Welcome, body),
        Kind::Refusal => round_trip::<Refusal>(received.version, Kind::Refusal, body),
        Kind::Inquiry => round_trip::<()>(received.version, Kind::Inquiry, body),
        Kind::Authorities => {
            round_trip::<handshake::Authorities>(received.version, Kind::Authorities, body)
        }
    }
}

fn round_trip<T>(version: u16, kind: Kind, body: &[u8]) -> Verdict
where
    T: Serialize + DeserializeOwned + PartialEq + Debug,
{
    let input: T = postcard::from_bytes(body).map_err(|error| error.to_string())?;
    let again = handshake::encode(version, kind, &input);
    let again = futures::executor::block_on(handshake::receive(&mut &again[..]));
    let again = again.expect("a re-encoded record decodes");
    assert_eq!((again.version, again.kind), (version, kind));
    assert_eq!(postcard::from_bytes::<T>(&again.body), Ok(input));
    Ok(())
}

/// Parses text from users and files: an address, a file system id or a name.
pub fn words(bytes: &[u8]) -> Verdict {
    let (which, word) = bytes.split_first().ok_or("empty input")?;
    if which % 3 == 0 {
        let name = Name::new(word).map_err(|error| error.to_string())?;
        assert_eq!(name.as_bytes(), word);
        assert!(!name.to_string().contains('/'));
        return Ok(());
    }
    let text = std::str::from_utf8(word).map_err(|error| error.to_string())?;
    match which % 3 {
        1 => reads_back::<Address>(text),
        _ => reads_back::<FilesystemId>(text),
    }
}

fn reads_back<T>(text: &str) -> Verdict
where
    T: FromStr<Err: ToString + Debug> + ToString + PartialEq + Debug,
{
    let word: T = text.parse().map_err(|error: T::Err| error.to_string())?;
    let again = word.to_string().parse::<T>().expect("reads back");
    assert_eq!(again, word);
    Ok(())
}
