//! Byte transports: addresses, listeners and links over TLS, TCP, Unix sockets and memory.

mod address;
pub(crate) mod link;
mod listener;
mod memory;
pub(crate) mod tcp;
mod unix;

pub use address::{Address, NotAnAddress};
pub use link::{ByteStream, Link, LinkWatch, carry_links_on};
pub use listener::{ListenError, Listener};
pub use memory::{Dialing, Network, simulate};
pub(crate) use unix::connect as connect_unix;
pub use unix::{SocketFile, connect_stream};
pub(crate) use {memory::connect as connect_memory, tcp::connect as connect_tcp};
