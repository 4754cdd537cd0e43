//! Alarms and notes: a finding with its remedy.

use serde::{Deserialize, Serialize};

/// A problem that needs an operator's attention.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Alarm {
    /// The problem, in one sentence.
    pub what: String,
    /// The remedy, in one sentence.
    pub remedy: String,
}

impl Alarm {
    /// The opening words of the note that names a refused machine.
    pub const REFUSED: &str = "The master refused";
    /// The first words of the alarm about silent voters, which the verdict always includes.
    pub const SILENT_MASTERS: &str = "Masters answering: ";
}
