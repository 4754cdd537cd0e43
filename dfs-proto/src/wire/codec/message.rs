//! The wire encoding of tarpc's requests, cancellations and responses.
//!
//! A request carries its remaining time in milliseconds instead of tarpc's context. A hostile
//! duration would overflow tarpc's clock arithmetic, and trace ids are unused. Replies use tarpc's
//! own `Response`.
//!
//! | message | encoding |
//! |---|---|
//! | request | 0, id (varint), remaining time in milliseconds (varint, at most 600,000), the service's request |
//! | cancellation | 1, id |
//! | reply | id, 0, the service's reply |
//! | reply to a request that was not executed | id, 1, error kind (varint), text |
//!
//! A message encodes a `Payload` or `Gathered` of up to 4 KiB inline: 0, length (varint), bytes. A larger one is
//! encoded as 1, length (varint), and its bytes are the frame's next payload. Decoding must consume every byte of the
//! message and every payload, in order.

use crate::{
    bounded,
    timing::CALL_MAX,
    wire::deadline::{time_left, within},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::time::Duration;
use tarpc::{ClientMessage, Request, Response, ServerError};

/// A message that can be sent.
pub trait Outgoing {
    /// Serialises the message with `how`.
    fn put<S: serde::Serializer>(&self, how: S) -> Result<S::Ok, S::Error>;

    /// Returns the substitute for a message too large for a frame. A reply becomes an error reply.
    /// A request returns `None` and fails locally.
    fn instead(&self, why: String) -> Option<Self>
    where
        Self: Sized;

    /// Whether the message is a reply. If so, reading pauses while the send queue is full.
    const ANSWER: bool;
}

/// A message that can be received.
pub trait Incoming: Sized {
    /// Deserialises a message, and returns it with the unconsumed bytes.
    fn take(bytes: &[u8]) -> Result<(Self, &[u8]), postcard::Error>;
}

#[derive(Serialize)]
enum ClientOut<'a, T> {
    Request {
        id: u64,
        timeout_ms: u32,
        message: &'a T,
    },
    Cancel {
        id: u64,
    },
}

#[derive(Deserialize)]
enum ClientIn<T> {
    Request {
        id: u64,
        timeout_ms: u32,
        message: T,
    },
    Cancel {
        id: u64,
    },
}

impl<T: Serialize> Outgoing for ClientMessage<T> {
    const ANSWER: bool = false;

    fn put<S: serde::Serializer>(&self, how: S) -> Result<S::Ok, S::Error> {
        match self {
            ClientMessage::Request(request) => {
                let left = time_left(&request.context).min(CALL_MAX) + Duration::from_micros(999);
                ClientOut::Request {
                    id: request.id,
                    timeout_ms: u32::try_from(left.as_millis()).unwrap_or(u32::MAX),
                    message: &request.message,
                }
                .serialize(how)
            }
            ClientMessage::Cancel { request_id, .. } => {
                ClientOut::Cancel::<T> { id: *request_id }.serialize(how)
            }
            _ => Err(serde::ser::Error::custom("unsupported tarpc message type")),
        }
    }

    fn instead(&self, _: String) -> Option<Self> {
        None
    }
}

impl<T: DeserializeOwned> Incoming for ClientMessage<T> {
    fn take(bytes: &[u8]) -> Result<(Self, &[u8]), postcard::Error> {
        let (message, rest) = bounded::take(bytes)?;
        let message = match message {
            ClientIn::Request {
                id,
                timeout_ms,
                message,
            } => ClientMessage::Request(Request {
                context: within(Duration::from_millis(timeout_ms.into()).min(CALL_MAX)),
                id,
                message,
            }),
            ClientIn::Cancel { id } => ClientMessage::Cancel {
                trace_context: Default::default(),
                request_id: id,
            },
        };
        Ok((message, rest))
    }
}

impl<T: Serialize> Outgoing for Response<T> {
    const ANSWER: bool = true;

    fn put<S: serde::Serializer>(&self, how: S) -> Result<S::Ok, S::Error> {
        self.serialize(how)
    }

    fn instead(&self, why: String) -> Option<Self> {
        Some(Response {
            request_id: self.request_id,
            message: Err(ServerError::new(std::io::ErrorKind::FileTooLarge, why)),
        })
    }
}

impl<T: DeserializeOwned> Incoming for Response<T> {
    fn take(bytes: &[u8]) -> Result<(Self, &[u8]), postcard::Error> {
        bounded::take(bytes)
    }
}
