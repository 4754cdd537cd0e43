//! The read path: planning, hedged fetches, checksum verification and read-ahead.

mod fetch;
mod hedge;
mod loans;
mod plan;
mod window;

pub(crate) use fetch::{Fetcher, UNIT_BYTES, Unread};
pub(crate) use loans::LOAN_READ_BYTES_MAX;
pub(crate) use plan::{Plan, Source, Span, gather, zeros};
pub(crate) use window::Window;
