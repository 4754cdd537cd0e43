//! Cold blocks: codes them as stripes, and reads them from the shards on this and other minions.
//!
//! A shard is an ordinary sealed block file, so the store knows no stripes.

mod blocks;
mod codec;
#[cfg(test)]
mod codec_tests;
mod convert;
mod links;
mod manifest;
mod stripe;

pub(crate) use blocks::Blocks;
#[cfg(any(test, fuzzing))]
pub(crate) use codec::parse_shard;
#[cfg(test)]
pub(crate) use codec_tests::small_shard;
pub(crate) use convert::{describe, encode, verify};
pub(crate) use links::Links;
pub(crate) use stripe::{Patience, Stripe};
