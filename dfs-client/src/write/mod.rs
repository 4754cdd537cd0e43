//! The write path: buffering, splitting into pieces, appending to open blocks, and syncing.

mod block;
mod blocks;
mod dirty;
mod grants;
mod pieces;
mod redo;
mod room;
mod share;
mod syncs;

pub(crate) use blocks::{Blocks, Owner, Sent};
pub(crate) use dirty::{Buffers, Dirty};
pub(crate) use grants::{Account, Charge, Grants};
pub(crate) use pieces::{APPEND_BYTES_MAX, APPEND_PIECES_MAX, Segment};
pub(crate) use redo::{RedoBlock, RedoQueue, marker};
pub(crate) use room::Room;
pub(crate) use share::Share;
pub(crate) use syncs::{OTHERS_SYNC, RIDE_BYTES};
