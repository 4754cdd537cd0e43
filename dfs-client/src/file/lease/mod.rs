//! Per-file leases: claiming the write lease, and flushing and invalidating on a recall.

mod claim;
mod recall;
mod space;
mod waiting;

pub(crate) use recall::COMMIT_MAX;
pub use waiting::Waiting;
