//! Optional threads for the sockets, TLS and codecs of all links of this process.
//!
//! Requests still run on the runtime of their service, and begin in the order of their link. A daemon
//! whose state has one thread can thus use more processors.

use std::{io, sync::OnceLock};
use tokio::runtime::Handle;

static THREADS: OnceLock<Handle> = OnceLock::new();

/// Has this runtime carry all later links. Only the first call counts.
pub fn carry_links_on(runtime: Handle) {
    THREADS.get_or_init(|| runtime);
}

/// The runtime of the links, if they have their own.
pub(crate) fn runtime() -> Option<&'static Handle> {
    THREADS.get()
}

/// Moves a socket to the poller of those threads. `register` must add it to the current one.
pub(super) fn adopt<S>(socket: S, register: fn(S) -> io::Result<S>) -> io::Result<S> {
    match runtime().map(Handle::enter) {
        Some(_entered) => register(socket),
        None => Ok(socket),
    }
}
