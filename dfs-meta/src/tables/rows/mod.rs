//! The row types of the tables, each with a golden test of its on-disk encoding.

mod backup;
mod block;
mod cold;
mod counter;
mod dirent;
mod extent;
mod history;
mod index;
mod inline;
mod inode;
mod late;
mod lock;
mod machines;
mod minion;
mod quota;
mod reply;
mod scattered;
mod session;
mod trust;
mod volume;
mod xattr;

pub use backup::{BackupRow, RetainedRow};
pub use block::{
    AmpleRow, BlockRow, BlockState, FragmentedRow, HolesRow, ReplicaHealth, UnusedRow, Wants,
    WritingRow,
};
pub use cold::{ColdRow, DeclinedRow, Shard, SpareRow, StripeRow};
pub use counter::{
    BoundedRow, ChaptersRow, EpochTimesRow, EpochsRow, FilesystemRow, KeyNumberRow, NumbersRow,
    PositionRow, RecoveredRow, ReservedInodesRow, TotalsRow,
};
pub use dirent::{DirentRow, ListingRow};
pub use extent::{ExtentId, ExtentRow, TrimRow, UseId, UseRow};
pub use history::{
    Aim, Cause, Claim, Cloning, EraRow, HistoryRow, Job, JobPin, JobsRow, Named, OffsiteRow,
    PinsRow, Running, RunningRow, Snapshot, SnapshotSpaceRow, TrashRow, UndoRow, UndoneRow,
};
pub use index::{EndingRow, IndexRow, LinkRow};
pub use inline::InlineRow;
pub use inode::{Body, Exclusion, InodeRow, Moment};
pub use late::{LateRow, LostLocksRow, OutboxRow, RedoRow};
pub use lock::{LockRow, LockedRow};
pub use machines::{
    Absence, EventRow, Fact, FactsRow, MachinesRow, MountRecord, StoredToken, UpkeepRow,
};
pub use minion::MinionRow;
pub use quota::{
    ChargeRow, Counted, FormerPolicyRow, PolicyRow, QuotaRow, QuotaRuleRow, UncountedRow,
};
pub use reply::{ProgressRow, Remembered, ReplyRow};
pub use scattered::{ScatteredRow, Stretch, UnmarkedRow};
pub use session::{AbandonedRow, OpenRow, SessionRow};
pub use trust::{AuditRow, IdentityRow, LenientRow, RenewalRow, SecurityRow};
pub use volume::{Former, Holder, VolumeRow};
pub use xattr::XattrRow;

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
