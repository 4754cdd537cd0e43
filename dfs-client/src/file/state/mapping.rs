//! The part that shared mappings play in a file and in its uncommitted data. Pure.

/// Whether the kernel may have dirty pages of a file. It only advances.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Mapping {
    /// No handle could dirty a mapping.
    Impossible,
    /// A handle can dirty a mapping. The kernel does not report whether one exists.
    Possible,
    /// A recall or an open has passed dirty pages, so a truncation may have overtaken them.
    Passed,
}

/// The writes that have entered the buffer since it was empty.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Buffered {
    /// Only pages of a mapping, which no write lease covers.
    Pages,
    /// Also writes under a lease, which a recall must wait for.
    Claimed,
    /// The writes under a lease are committed. Pages may have followed them.
    Released,
}

impl Buffered {
    /// Records that all writes under a lease are committed.
    pub(crate) fn release(&mut self) {
        if *self == Buffered::Claimed {
            *self = Buffered::Released;
        }
    }
}
