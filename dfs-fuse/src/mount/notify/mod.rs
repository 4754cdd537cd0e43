//! The mount option `notify`: raises inotify events for the changes of other mounts.
//!
//! `watches` finds the watched inodes, `subscription` asks the master for their changes, and `nudge`
//! raises the events.

mod nudge;
mod subscription;
mod watches;

pub(super) use nudge::nudge_all;
pub(super) use subscription::start;
