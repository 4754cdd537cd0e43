//! Cold data: the stripes of blocks, the switch between forms, and the settings.
//!
//! The leader decides when a form is complete, because only it knows the minions' liveness. The applier
//! refuses a decision that the rows have overtaken.

mod change;
mod form;
mod oracle;
mod walk;

pub use change::{ColdChange, apply};
pub(crate) use form::worth;
pub use form::{Form, form, forms, spares, stripes, used_at};
pub use oracle::violations;
pub use walk::Walk;
