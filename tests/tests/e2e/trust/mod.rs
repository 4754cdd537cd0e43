//! Tests identities, TLS and capabilities: the invariants T1 to T11 of docs/reference/security.md.

#![expect(clippy::unwrap_used, reason = "a test may stop where it is")]

mod authority;
mod blocks;
mod guard;
mod identity;
mod setup;
mod subtree;
mod wire;
mod world;
