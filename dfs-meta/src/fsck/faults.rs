//! The bounded list of inconsistencies that an audit reports.

use super::fix::Fix;

/// Maximum faults in one report.
pub(super) const FAULTS_MAX: usize = 1000;

/// One inconsistency in the tables.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Fault {
    /// A one-sentence description.
    pub what: String,
    /// The correction, if one is known.
    pub fix: Option<Fix>,
}

/// The result of an audit.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Faults {
    /// The faults, in order of discovery.
    pub listed: Vec<Fault>,
    /// Whether further faults were omitted.
    pub more: bool,
}

impl Faults {
    /// Records a fault without a fix, unless `holds`.
    pub(super) fn unless(&mut self, holds: bool, what: impl FnOnce() -> String) {
        if !holds {
            self.add(what(), None);
        }
    }

    /// Records a fault and returns its index, or `None` if the list is full.
    pub(super) fn add(&mut self, what: String, fix: Option<Fix>) -> Option<usize> {
        if self.listed.len() == FAULTS_MAX {
            self.more = true;
            return None;
        }
        self.listed.push(Fault { what, fix });
        Some(self.listed.len() - 1)
    }

    /// Attaches a fix to a fault recorded earlier.
    pub(super) fn decide(&mut self, number: usize, fix: Fix) {
        self.listed[number].fix = Some(fix);
    }
}
