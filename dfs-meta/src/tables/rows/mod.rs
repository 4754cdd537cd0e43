//! The row types of the tables, each with a golden test of its on-disk encoding.
//!
//! A value has one byte with the version of its row type, the row in postcard, and a checksum of key and row in 4
//! bytes. Images omit that checksum. The master rejects a row with a newer version or a wrong checksum, and names the
//! row.

mod block;
mod cold;
mod counter;
mod dirent;
mod extent;
mod index;
mod inode;
mod late;
mod machines;
mod quota;
mod session;
mod snapshots;
mod trust;

pub use block::{
    AmpleRow, BackupRow, BlockRow, BlockState, FragmentedRow, HolesRow, ReplicaHealth, RetainedRow,
    UnusedRow, Wants, WritingRow,
};
pub use cold::{ColdRow, DeclinedRow, Shard, SpareRow, StripeRow};
pub use counter::{
    BoundedRow, ChaptersRow, EpochTimesRow, EpochsRow, FilesystemRow, KeyNumberRow, NumbersRow,
    PositionRow, RecoveredRow, ReservedInodesRow, TotalsRow,
};
pub use dirent::{DirentRow, ListingRow};
pub use extent::{
    ExtentId, ExtentRow, InlineRow, ScatteredRow, Stretch, TrimRow, UnmarkedRow, UseId, UseRow,
};
pub use index::{EndingRow, IndexRow, LinkRow};
pub use inode::{Body, Exclusion, InodeRow, Moment, XattrRow};
pub use late::{LateRow, LostLocksRow, OutboxRow, RedoRow};
pub use machines::{
    Absence, EventRow, Fact, FactsRow, MachinesRow, MinionRow, MountRecord, StoredToken, UpkeepRow,
};
pub use quota::{
    ChargeRow, Counted, Former, FormerPolicyRow, Holder, PolicyRow, QuotaRow, QuotaRuleRow,
    UncountedRow, VolumeRow,
};
pub use session::{
    AbandonedRow, LockRow, LockedRow, OpenRow, ProgressRow, Remembered, ReplyRow, SessionRow,
};
pub use snapshots::{
    Aim, Cause, Claim, Cloning, EraRow, Job, JobPin, JobsRow, Named, OffsiteRow, PinsRow, Running,
    RunningRow, Snapshot, SnapshotSpaceRow, SnapshotsRow, TrashRow, UndoRow, UndoneRow,
};
pub use trust::{AuditRow, IdentityRow, LenientRow, RenewalRow, SecurityRow};

/// Golden tests, which pin each row version's on-disk bytes.
#[cfg(test)]
mod golden {
    use crate::tables::row::{self, Row};

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    /// Checks that `row` under `id` has these bytes as key and value, and reads back as itself.
    pub(super) fn check<R: Row + PartialEq + std::fmt::Debug>(
        id: R::Id<'_>,
        row: &R,
        key: &str,
        value: &str,
    ) {
        let spelled = R::key(id).bytes();
        let bytes = row::encode(row, Vec::new());
        assert_eq!(
            (hex(&spelled), hex(&bytes)),
            (key.to_owned(), value.to_owned())
        );
        assert_eq!(row::decode::<R>(&spelled, &bytes).as_ref(), Ok(row));
        let mut newer = bytes.clone();
        newer[0] = R::VERSION + 1;
        let refused = row::decode::<R>(&spelled, &newer).expect_err("it is too new");
        assert!(refused.to_string().contains("at least as new"), "{refused}");
        let long = [&bytes[..], b"x"].concat();
        assert!(row::decode::<R>(&spelled, &long).is_err());
    }
}
