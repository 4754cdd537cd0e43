//! The RPC transport between cluster processes: addresses, handshake, framing and connection pools.
//!
//! - [`Address`] names a listener.
//! - [`Link`] is a connection over TLS, plain TCP, a Unix socket or memory.
//! - [`Keyring`] holds the identity for TLS, and [`Caller`] is the peer of an accepted link.
//! - [`dial`] and [`serve`] open links and perform the handshake.
//! - [`Framed`] turns a link into a tarpc transport.
//! - [`Pool`] maintains links to many peers.
//! - [`Masters`] follows the leader of a group of masters.
//!
//! docs/internals/protocol.md describes the links.

mod accept;
mod client;
mod codec;
mod deadline;
mod dial;
mod dial_error;
pub(crate) mod handshake;
mod keyring;
mod peers;
mod serve;
mod transport;

pub use accept::{Accepted, Caller};
pub use client::{Client, Forwarder, Revised};
pub use codec::{
    Buffer, FRAME_BYTES_MAX, FrameError, Framed, Incoming, MESSAGE_BYTES_MAX, Outgoing,
    PAYLOADS_BYTES_MAX, PAYLOADS_MAX, WireError, transport, trim_buffers,
};
pub use deadline::{time_left, unless_silent, within};
pub use dial::{Dialed, dial, dial_as, dial_to_join, notices, relay};
pub use dial_error::DialError;
pub use handshake::{
    Greeting, PREVIOUS_RELEASE, PROTOCOL_VERSION, REVOKED, ServiceKind, Welcome, too_old,
};
pub use keyring::Keyring;
pub use peers::{
    ExpectedMinion, Masters, Padding, Pool, PoolSettings, Remembered, Renewer, Target, findings,
    probe,
};
pub use serve::{answer, channel, serve};
pub use transport::{
    Address, ByteStream, Dialing, Link, LinkWatch, ListenError, Listener, Network, NotAnAddress,
    SocketFile, carry_links_on, connect_stream, simulate,
};
