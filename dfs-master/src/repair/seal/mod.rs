//! Seals blocks: `scan` finds them, and `steps` decides what each needs next.

pub(super) mod scan;
pub(super) mod steps;
