//! The keys of the singleton rows, and their letters.

/// The singleton rows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Counter {
    /// `C f`: the file system's identity.
    Filesystem,
    /// `C n`: the last epoch and minion id issued.
    Numbers,
    /// `C b`: the log's end at the start of each recent epoch.
    Epochs,
    /// `C t`: the file system's totals.
    Totals,
    /// `C p`: the last log entry that a checkpoint includes.
    Position,
    /// `C B`: commands are bounded.
    Bounded,
    /// `C r`: the last recovery of the log from a copy.
    Recovered,
    /// `C i`: the end of the reserved 32-bit inode ids.
    ReservedInodes,
    /// `C s`: the file system is secured.
    Security,
    /// The number of the current block keys.
    KeyNumber,
    /// `C a`: the chapters of the history.
    Chapters,
    /// `C e`: the number of the next snapshot.
    Era,
    /// `C h`: the retained snapshots.
    Snapshots,
    /// `C u`: the latest undo.
    Undo,
    /// The aims of the latest and of unfinished undos.
    Jobs,
    /// `C J`: the undos and clones that take turns.
    Running,
    /// `C o`: the space of old contents.
    SnapshotSpace,
    /// The progress of a renewal of the authority in a group.
    Renewal,
    /// The results of earlier undos.
    Undone,
    /// `C m`: maintenance times, tokens and schedules.
    Machines,
    /// `C l`: the state that the event log has reached.
    Facts,
    /// The pinned snapshots and the folders of late changes.
    Late,
    /// `C v`: the health of mounts, and the alarms that were notified.
    Upkeep,
    /// `C q`: the pins of snapshots, and the off-site backups.
    Pins,
    /// `C z`: the settings of cold data.
    Cold,
    /// `C x`: the state of the index of changes.
    Index,
    /// `C T`: the snapshots that removals have claimed.
    Trash,
    /// `C O`: the options and the upkeep of off-site backups.
    Offsite,
    /// `C E`: a time in each recent epoch.
    EpochTimes,
    /// `C L`: the logged format level.
    Level,
    /// `C R`: the clients that retain the earlier root squash.
    Lenient,
    /// `C g`: the first extent that may lack the mark of its stretch.
    Unmarked,
    /// `C K`: the latest backups of the masters.
    Backup,
}

impl Counter {
    pub(super) fn letter(self) -> u8 {
        match self {
            Counter::Filesystem => b'f',
            Counter::Numbers => b'n',
            Counter::Epochs => b'b',
            Counter::Totals => b't',
            Counter::Position => b'p',
            Counter::Bounded => b'B',
            Counter::Recovered => b'r',
            Counter::ReservedInodes => b'i',
            Counter::Security => b's',
            Counter::KeyNumber => b'k',
            Counter::Chapters => b'a',
            Counter::Era => b'e',
            Counter::Snapshots => b'h',
            Counter::Undo => b'u',
            Counter::Jobs => b'j',
            Counter::Running => b'J',
            Counter::SnapshotSpace => b'o',
            Counter::Renewal => b'w',
            Counter::Undone => b'd',
            Counter::Machines => b'm',
            Counter::Facts => b'l',
            Counter::Late => b'c',
            Counter::Upkeep => b'v',
            Counter::Pins => b'q',
            Counter::Cold => b'z',
            Counter::Index => b'x',
            Counter::Trash => b'T',
            Counter::Offsite => b'O',
            Counter::EpochTimes => b'E',
            Counter::Level => b'L',
            Counter::Lenient => b'R',
            Counter::Unmarked => b'g',
            Counter::Backup => b'K',
        }
    }

    pub(super) fn of(letter: u8) -> Option<Counter> {
        Some(match letter {
            b'f' => Counter::Filesystem,
            b'n' => Counter::Numbers,
            b'b' => Counter::Epochs,
            b't' => Counter::Totals,
            b'p' => Counter::Position,
            b'B' => Counter::Bounded,
            b'r' => Counter::Recovered,
            b'i' => Counter::ReservedInodes,
            b's' => Counter::Security,
            b'k' => Counter::KeyNumber,
            b'a' => Counter::Chapters,
            b'w' => Counter::Renewal,
            b'd' => Counter::Undone,
            b'm' => Counter::Machines,
            b'l' => Counter::Facts,
            b'c' => Counter::Late,
            b'e' => Counter::Era,
            b'h' => Counter::Snapshots,
            b'u' => Counter::Undo,
            b'j' => Counter::Jobs,
            b'J' => Counter::Running,
            b'o' => Counter::SnapshotSpace,
            b'v' => Counter::Upkeep,
            b'q' => Counter::Pins,
            b'z' => Counter::Cold,
            b'x' => Counter::Index,
            b'T' => Counter::Trash,
            b'O' => Counter::Offsite,
            b'E' => Counter::EpochTimes,
            b'L' => Counter::Level,
            b'R' => Counter::Lenient,
            b'g' => Counter::Unmarked,
            b'K' => Counter::Backup,
            _ => return None,
        })
    }
}
