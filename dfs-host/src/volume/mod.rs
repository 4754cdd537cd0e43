//! The parts that the volume drivers for Kubernetes and for Docker share.

mod owner;
mod terms;

pub use owner::{ask, claim, held, refusal};
pub use terms::Terms;
