//! Identities and the audit log in the tables: their changes, queries and invariants.

pub mod audit_log;
mod change;
mod query;

pub use change::{Newcomer, TrustChange, apply, retain_rights};
pub use query::{all, is_lenient, violations};
