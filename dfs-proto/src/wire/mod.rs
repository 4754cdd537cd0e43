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
//! docs/internals/protocol.md specifies the byte format.

mod accept;
mod admission;
mod client;
mod codec;
mod deadline;
mod dial;
mod dial_error;
pub(crate) mod handshake;
mod keyring;
mod past;
mod peers;
mod refusals;
mod serve;
mod transport;

pub use accept::Accepted;
pub use admission::Caller;
pub use client::{Client, Revised};
pub use codec::{Buffer, Framed, Incoming, Outgoing, transport, trim_buffers};
pub use codec::{
    FRAME_BYTES_MAX, FrameError, MESSAGE_BYTES_MAX, PAYLOADS_BYTES_MAX, PAYLOADS_MAX, WireError,
};
pub use deadline::{time_left, unless_silent, within};
pub use dial::{Dialed, dial, dial_as, dial_to_join, notices, relay};
pub use dial_error::DialError;
pub use handshake::{
    ACQUIRE_REVISION, AHEAD_REVISION, BACKUP_REVISION, BRIEF_REVISION, COLD_REVISION,
    DEFAULTS_REVISION, DISKS_REVISION, DISTANCE_REVISION, FACTS_REVISION, GROUP_REVISION, Greeting,
    HOT_REVISION, LATE_REVISION, LINKS_REVISION, LOSSES_REVISION, LOST_LOCKS_REVISION,
    MACHINES_REVISION, MANY_LOCKS_REVISION, OCCUPANCY_REVISION, PAST_REVISION, PREVIEW_REVISION,
    PROTOCOL_VERSION, RELAY_REVISION, ROOM_REVISION, SHARING_REVISION, SIZE_REVISION,
    SOURCES_REVISION, SQUASH_REVISION, SUBDIR_REVISION, ServiceKind, TRASH_REVISION,
    UNNAMED_REVISION, UPKEEP_REVISION, USERS_REVISION, VOLUMES_REVISION, WATCH_REVISION, Welcome,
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
