//! The rustls settings of both ends of a link (T1), and plain words for failed handshakes.

pub(crate) mod config;
#[cfg(test)]
mod tests;
pub(crate) mod verifier;
