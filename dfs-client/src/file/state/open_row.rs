//! Tracks whether the master has logged the open of a file. Pure.

/// The progress of the open.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// Only a read lease protects the file.
    Unlogged,
    /// An open has been sent, and may apply even after a timeout.
    Sent,
    /// The master has refused the last open.
    Refused,
    #[default]
    Logged,
}

/// The client's knowledge of the master's row for an open file.
#[derive(Debug, Default)]
pub(crate) struct OpenRow {
    stage: Stage,
    /// The opens in flight, which a close must not overtake.
    requests: u32,
}

impl OpenRow {
    pub(crate) fn unlogged() -> OpenRow {
        OpenRow {
            stage: Stage::Unlogged,
            requests: 0,
        }
    }

    pub(crate) fn is_logged(&self) -> bool {
        self.stage == Stage::Logged
    }

    /// Whether the master may have the row, so that the file needs a close.
    pub(crate) fn may_exist(&self) -> bool {
        self.stage != Stage::Unlogged
    }

    /// Whether the open has no outcome yet.
    pub(crate) fn is_due(&self) -> bool {
        matches!(self.stage, Stage::Unlogged | Stage::Sent)
    }

    pub(crate) fn is_requested(&self) -> bool {
        self.requests > 0
    }

    pub(crate) fn note_logged(&mut self) {
        self.stage = Stage::Logged;
    }

    pub(crate) fn begin_request(&mut self) {
        (self.stage, self.requests) = (Stage::Sent, self.requests + 1);
    }

    pub(crate) fn end_request(&mut self, is_refused: bool) {
        self.requests -= 1;
        if is_refused && !self.is_logged() {
            self.stage = Stage::Refused;
        }
    }
}
