//! Alarms and notes: a finding with its remedy and its label.

use serde::{Deserialize, Serialize};

/// A problem that needs an operator's attention.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Alarm {
    /// The problem, in one sentence.
    pub what: String,
    /// The remedy, in one sentence.
    pub remedy: String,
    /// Only a [`Condition`](super::Condition) carries it over the wire.
    #[serde(skip)]
    pub label: AlarmLabel,
}

/// The facts by which programs distinguish alarms.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct AlarmLabel {
    /// A name from docs/reference/alarms.md. It is a text, so that a peer can read later kinds.
    pub kind: String,
    /// The minion, disk, master or mount. It stays the same while the alarm lasts.
    pub subject: String,
    /// Whether a present file cannot be read or written.
    pub is_failure: bool,
    /// Whether clients get a general text. The page hides only the remedy, so file names belong there.
    pub is_private: bool,
    /// Words that the verdict always includes.
    pub clause: Option<String>,
}

impl Alarm {
    /// The kind and the subject.
    pub fn key(&self) -> (String, String) {
        (self.label.kind.clone(), self.label.subject.clone())
    }

    /// The remedy for readers of the page.
    pub fn public_remedy(&self) -> &str {
        match self.label.is_private {
            true => "`sudo dfs status` has the remedy.",
            false => &self.remedy,
        }
    }

    /// Replaces a private text. The alarm stays, so that all callers get the same verdict.
    pub(super) fn conceal(&mut self) {
        if self.label.is_private {
            self.what = "An alarm concerns a mount or a volume.".to_owned();
            self.remedy = "Run `sudo dfs status` on a master's machine.".to_owned();
            self.label.subject.clear();
        }
    }
}
