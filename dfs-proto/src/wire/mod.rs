//! The RPC transport between cluster processes: addresses, handshake, framing and connection pools.
//!
//! - [`Address`] names a listener.
//! - [`Link`] is a connection over TCP, a Unix socket or memory.
//! - [`dial`] and [`serve`] open links and perform the handshake.
//! - [`Framed`] turns a link into a tarpc transport.
//! - [`Pool`] maintains links to many peers.
//!
//! docs/protocol.md specifies the byte format.

mod client;
mod codec;
mod deadline;
mod dial;
pub(crate) mod handshake;
mod peers;
mod serve;
mod transport;

pub use client::Client;
pub use codec::{
    FRAME_BYTES_MAX, FrameError, MESSAGE_BYTES_MAX, PAYLOADS_BYTES_MAX, PAYLOADS_MAX, WireError,
};
pub use codec::{Framed, Incoming, Outgoing, transport};
pub use deadline::within;
pub use dial::{DialError, Dialed, dial};
pub use handshake::{Greeting, Identity, PROTOCOL_VERSION, ServiceKind};
pub use peers::{Pool, PoolSettings, probe};
pub use serve::{Accepted, answer, channel, serve};
pub use transport::{
    Address, ByteStream, Dialing, Link, LinkWatch, ListenError, Listener, Network, NotAnAddress,
    simulate,
};
