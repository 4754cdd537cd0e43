//! Byte transports: addresses, listeners and links over TLS, TCP, Unix sockets and memory.

mod address;
mod link;
mod listener;
mod memory;
mod resolver;
mod tcp;
pub(crate) mod threads;
pub(crate) mod tls;
mod unix;

pub use address::{Address, NotAnAddress};
pub use link::{ByteStream, Link, LinkWatch};
pub use listener::{ListenError, Listener};
pub use memory::{Dialing, Network, simulate};
pub use unix::{SocketFile, connect_stream};

pub use threads::carry_links_on;
pub(crate) use unix::connect as connect_unix;
pub(crate) use {memory::connect as connect_memory, tcp::connect as connect_tcp};
