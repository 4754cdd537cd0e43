//! The wire codec: encodes messages and payloads as frames, and adapts a link to a tarpc transport.

mod buffers;
mod frame;
mod framed;
mod heartbeat;
mod message;
mod reader;
mod writer;

pub use buffers::{Buffer, trim_buffers};
pub use frame::{
    FRAME_BYTES_MAX, FrameError, MESSAGE_BYTES_MAX, PAYLOADS_BYTES_MAX, PAYLOADS_MAX, WireError,
};
pub use framed::{Framed, transport};
pub use message::{Incoming, Outgoing};
