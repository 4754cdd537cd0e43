//! The parts that only the Helm chart runs. They drive the command `dfs`, as an administrator would.

mod admission;
mod enrol;
mod machine;

pub(crate) use enrol::Enrolment;
pub(crate) use machine::Machine;
