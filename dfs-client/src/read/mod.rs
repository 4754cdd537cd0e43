//! The read path: planning, hedged fetches, checksum verification and read-ahead.

mod fetch;
mod hedge;
mod loans;
mod plan;
mod upcoming;
mod window;

pub(crate) use fetch::{Fetcher, SCATTERED_MIN, UNIT_BYTES, Unit, Unread};
pub(crate) use loans::LOAN_READ_BYTES_MAX;
pub(crate) use plan::{Plan, Source, Span, gather, zeros};
pub(crate) use upcoming::Upcoming;
pub(crate) use window::{HEAD_BYTES_MAX, Habits, Window};
