//! Issues capabilities as replies and orders leave the master (T4).
//!
//! The log, the reply cache and the order queue hold none. They thus contain no secret, and a
//! repeated reply or order always gets the current key.

mod clients;
mod minions;
mod signer;

pub(crate) use clients::{inspection, layouts_in, sign_reply};
pub(crate) use minions::equip;
