//! Per-file leases: claiming the write lease, and flushing and invalidating on a recall.

mod claim;
mod forget;
mod held;
mod recall;
mod space;
mod waiting;

pub(super) use forget::Invalidation;
pub(super) use held::Write;
pub(crate) use recall::COMMIT_MAX;
pub use waiting::Waiting;
