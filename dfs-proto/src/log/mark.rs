//! Positions in the history of a group of masters, which reveal a rollback (M16).
//!
//! Masters that are put back from images reuse indexes, terms and epochs. Each leadership therefore
//! begins a *chapter*, which no other history has.

use crate::time::Timestamp;
use data_encoding::HEXLOWER;
use dfs_trust::{Authority, Receipt};
use serde::{Deserialize, Serialize};

/// The log entries of one leadership.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Chapter {
    /// The entry that begins it.
    pub start: u64,
    /// No earlier chapter has a command after this entry.
    pub after: u64,
    /// The random number of its leader's process.
    pub process: u64,
    /// The time of its first entry.
    pub began: Timestamp,
}

/// A committed entry with commands. The marks of one history are ordered.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Mark {
    /// The epoch of the last recovery, or 0.
    pub lineage: u64,
    /// The entry's index; 0 if the mark states only a lineage.
    pub index: u64,
    /// The entry's chapter.
    pub chapter: Chapter,
}

impl Mark {
    /// Whether no history of their lineage has both marks.
    pub fn contradicts(&self, other: &Mark) -> bool {
        let overruns = |earlier: &Mark, later: &Mark| {
            earlier.chapter < later.chapter && earlier.index > later.chapter.after
        };
        self.lineage == other.lineage && (overruns(self, other) || overruns(other, self))
    }

    /// Adds the proof that a master has stated this mark. An open file system has no authority.
    pub fn signed(self, authority: Option<&Authority>) -> SignedMark {
        let proof = authority.map(|authority| authority.receipt(&self.encode()));
        SignedMark { mark: self, proof }
    }

    fn encode(&self) -> Vec<u8> {
        postcard::to_stdvec(&("the mark of a group of masters", self))
            .expect("plain data serialises")
    }
}

/// A mark that a mount or minion can show to a master, but cannot invent (T11).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SignedMark {
    /// The mark.
    pub mark: Mark,
    proof: Option<Receipt>,
}

impl SignedMark {
    /// Whether this authority has signed the mark.
    pub fn is_by(&self, authority: &Authority) -> bool {
        self.proof
            .is_some_and(|proof| authority.accepts(&proof, &self.mark.encode()))
    }

    /// The mark as one word, for a file.
    pub fn to_word(&self) -> String {
        HEXLOWER.encode(&postcard::to_stdvec(self).expect("plain data serialises"))
    }

    /// Parses the result of [`SignedMark::to_word`].
    pub fn from_word(word: &str) -> Option<SignedMark> {
        postcard::from_bytes(&HEXLOWER.decode(word.as_bytes()).ok()?).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_saved_mark_has_its_golden_bytes_and_fits_one_authority() {
        let chapter = Chapter {
            start: 4,
            after: 2,
            process: 7,
            began: Timestamp::EPOCH,
        };
        let mark = Mark {
            lineage: 1,
            index: 9,
            chapter,
        };
        assert_eq!(mark.signed(None).to_word(), "0109040207000000");
        let authority = Authority::generate(1);
        let mut signed = SignedMark::from_word(&mark.signed(Some(&authority)).to_word()).unwrap();
        assert!(signed.is_by(&authority));
        assert!(!signed.is_by(&authority.renewed()) && !mark.signed(None).is_by(&authority));
        signed.mark.index += 1;
        assert!(!signed.is_by(&authority));
    }
}
