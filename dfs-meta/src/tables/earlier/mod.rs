//! The formats of earlier releases, whose stored data every build must open.
//!
//! Old rows stay in the tables until they change. Old rules apply only to the end of an old log, standby copy or
//! backup, because a leader first raises the level to [`Level::PREVIOUS`](super::level::Level::PREVIOUS).

mod levels;
pub(super) mod rows;
