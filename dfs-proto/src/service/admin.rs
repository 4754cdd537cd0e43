//! The master's admin RPC service, used by `dfs`: status, quotas, policies, drains, checks and
//! backups.

use super::{
    ClusterEvent, ColdRule, ColdSetting, Condition, DiffPage, DiffRequest, Erasing, Facts, Fleet,
    Hindrances, Holders, LastCopies, Leave, Offsite, OffsiteChange, OffsiteDetails, PolicyStatus,
    QuotaRule, QuotaStatus, Removals, RemovedNames, Status, UsagePart, UsageRequest, Wanted,
    snapshots::{Asker, Retention, SnapshotEntries, Snapshots, Subject, UndoAnswer, UndoRequest},
    usage::{CauseSpace, DirectorySpace, Eviction, SnapshotSpace},
};
use crate::{
    activity::{Overview, UserLoad},
    attr::Attr,
    block::{Capability, Copies, ReplicaState},
    error::FsError,
    id::{BlockId, InodeId, MinionId},
    log::{BackupPart, StreamSpot},
    name::Name,
    service::{
        check::{BlockRecord, LossCursor, LostFiles, TablesCheck, TablesCheckRequest},
        locator::GroupStatus,
    },
    session::BadReplica,
    view::{Cookie, Layout, Limits, Listing},
};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The maximum number of inodes in one request.
pub const INODES_PER_QUESTION_MAX: u32 = 1024;

/// The calls that operators make to a master. Each also has a row in `admin_calls` of dfs-host.
///
/// Calls are encoded by position, so a retired one leaves a stub. An `asker` limits a call to the permissions of a user.
#[tarpc::service(derive = [Serialize, Deserialize])]
pub trait Admin {
    /// The state of the cluster.
    async fn status() -> Result<Status, FsError>;

    /// The inode at an absolute path; symbolic links in it are not followed.
    async fn find(path: Bytes) -> Result<Attr, FsError>;

    /// At most `limit` entries of a directory after cookie `after`, with attributes.
    async fn list(inode: InodeId, after: Cookie, limit: u32) -> Result<Listing, FsError>;

    /// The layout of a file from offset `from`; `None` if the file is stored inline in the master.
    async fn layout(inode: InodeId, from: u64) -> Result<Option<Layout>, FsError>;

    /// The target of a symbolic link.
    async fn target(inode: InodeId) -> Result<Bytes, FsError>;

    /// Sets or changes a directory's quota. Existing contents are counted in the background.
    async fn set_quota(directory: InodeId, limits: Limits) -> Result<QuotaStatus, FsError>;

    /// Removes a directory's quota.
    async fn remove_quota(directory: InodeId) -> Result<(), FsError>;

    /// The quotas that an inode is charged to, nearest first.
    async fn quotas_of(inode: InodeId) -> Result<Vec<QuotaStatus>, FsError>;

    /// At most `limit` quotas of directories after `after`, ordered by inode id.
    async fn quotas(after: InodeId, limit: u32) -> Result<Vec<QuotaStatus>, FsError>;

    /// Sets or removes a directory's own policy. Existing contents are updated in the background.
    async fn set_policy(directory: InodeId, copies: Option<Copies>) -> Result<(), FsError>;

    /// At most `limit` policies of directories after `after`, ordered by inode id.
    async fn policies(after: InodeId, limit: u32) -> Result<Vec<PolicyStatus>, FsError>;

    /// Starts or cancels a minion's drain. Fails if too few minions would remain for new blocks.
    async fn drain(minion: MinionId, drains: bool) -> Result<(), FsError>;

    /// Removes a stopped minion from the roster. Fails if the minion still runs, or is neither
    /// drained nor known to be dead. Also fails if it has a block's only copy, unless `lose`
    /// accepts that loss.
    async fn remove_minion(minion: MinionId, lose: bool) -> Result<(), FsError>;

    /// At most `limit` blocks after `after`, in the order of their ids.
    async fn blocks(after: BlockId, limit: u32) -> Result<Vec<BlockRecord>, FsError>;

    /// The records of these blocks, omitting unknown ones.
    async fn blocks_of(blocks: Vec<BlockId>) -> Result<Vec<BlockRecord>, FsError>;

    /// One path for each of these inodes that had a name at the last checkpoint. Scans the whole
    /// namespace.
    async fn paths_of(inodes: Vec<InodeId>) -> Result<Vec<(InodeId, Bytes)>, FsError>;

    /// Reports damaged or missing replicas for immediate repair, under the same rules as a minion's
    /// own report.
    async fn heal(bad: Vec<BadReplica>) -> Result<(), FsError>;

    /// Reconciles possibly stray replicas under the rules for block reports: each is either dropped
    /// or counted as a copy. Skips replicas with a pending order.
    async fn compare(minion: MinionId, held: Vec<ReplicaState>) -> Result<(), FsError>;

    /// Checks a snapshot of the tables in the background and returns the progress, waiting at most
    /// one second. The check stops after 30 s without a call.
    async fn check_tables(wish: TablesCheckRequest) -> Result<TablesCheck, FsError>;

    /// Returns a part of a point-in-time backup of all metadata. `None` starts a new backup. Later
    /// calls pass the position after the previous part, or the same position to retry.
    async fn backup(at: Option<StreamSpot>) -> Result<BackupPart, FsError>;

    /// Returns the caller's capability to list and verify the replicas of a minion.
    async fn inspect(minion: MinionId) -> Result<Capability, FsError>;

    /// The current activity by mount, minion and directory.
    async fn activity() -> Result<Overview, FsError>;

    /// The retained snapshots.
    async fn snapshots() -> Result<Snapshots, FsError>;

    /// Takes a snapshot that includes every closed file.
    async fn take_snapshot() -> Result<(), FsError>;

    /// Sets the retention, and expires the snapshots beyond it.
    async fn set_retention(retention: Retention) -> Result<(), FsError>;

    /// Retired.
    async fn retired_history() -> Result<(), FsError>;

    /// Retired.
    async fn retired_undo() -> Result<(), FsError>;

    /// Retired.
    async fn retired_forget() -> Result<(), FsError>;

    /// The versions of a name.
    async fn history_as(
        asker: Asker,
        subject: Subject,
        after: Option<Name>,
    ) -> Result<SnapshotEntries, FsError>;

    /// Starts an undo unless its token is known, and returns its progress within a second. The
    /// undo continues without the caller, also under a new leader. A dry run changes nothing.
    async fn undo_as(
        asker: Asker,
        request: UndoRequest,
        is_dry: bool,
    ) -> Result<UndoAnswer, FsError>;

    /// Retired.
    async fn retired_forget_as() -> Result<(), FsError>;
    /// The space that only snapshots hold.
    async fn snapshot_space() -> Result<SnapshotSpace, FsError>;

    /// The latest evictions from the snapshots, oldest first.
    async fn evictions() -> Result<Vec<Eviction>, FsError>;

    /// The directories with the most old contents, largest first. Scans the whole namespace.
    async fn snapshot_directories() -> Result<Vec<DirectorySpace>, FsError>;

    /// Sets the size up to which old contents never give way to writes.
    async fn set_snapshot_floor(bytes: u64) -> Result<(), FsError>;

    /// Sets or removes a directory's `--snapshots none`. Existing files follow in the background.
    async fn set_exclusion(directory: InodeId, is_excluded: bool) -> Result<(), FsError>;

    /// The paths of the directories with `--snapshots none`.
    async fn exclusions() -> Result<Vec<Bytes>, FsError>;

    /// Describes all masters.
    async fn masters() -> Result<GroupStatus, FsError>;

    /// Makes this member the leader. The link ends soon afterwards, unless it leads already.
    async fn lead(member: u32) -> Result<(), FsError>;

    /// Removes a member other than the leader from the group.
    async fn remove_master(member: u32) -> Result<(), FsError>;

    /// Describes all machines.
    async fn fleet() -> Result<Fleet, FsError>;

    /// Begins or ends a machine's absence. A minion may do that for its own machine, for up to an hour.
    async fn leave(machine: String, leave: Leave) -> Result<(), FsError>;

    /// The reasons against stopping a machine now. Scans all blocks.
    async fn hindrances(machine: String) -> Result<Hindrances, FsError>;

    /// At most `limit` events before number `before`, newest first.
    async fn events(before: u64, limit: u32) -> Result<Vec<ClusterEvent>, FsError>;

    /// Records a complete backup and the time until the next; `None` ends the schedule.
    async fn expect_backup(within: Option<Duration>) -> Result<(), FsError>;

    /// Describes the cluster's health. Sessions are costly to list.
    async fn condition(lists_sessions: bool) -> Result<Condition, FsError>;

    /// The data that only these minions have. Unless they `leave`, only the data that they cannot
    /// pass on either. Scans all blocks.
    async fn last_copies(minions: Vec<MinionId>, leave: bool) -> Result<LastCopies, FsError>;

    /// Ends the alarms and notes about a machine's mounts, until their next fault.
    async fn clear_mounts(machine: String) -> Result<(), FsError>;

    /// Takes a snapshot with a name, and waits until its bytes are synced. Returns the machines whose
    /// changes it may lack. For a repeat, an existing name is no error.
    async fn name_snapshot(name: Name, is_repeat: bool) -> Result<Vec<String>, FsError>;

    /// Removes the name of a snapshot.
    async fn remove_snapshot(name: Name) -> Result<(), FsError>;

    /// Retired.
    async fn retired_erase() -> Result<(), FsError>;

    /// Like `undo_as` with [`UndoScope::At`](super::UndoScope::At). The copy gets the request's new
    /// name in the directory `to` once it is whole.
    async fn clone_tree(
        asker: Asker,
        request: UndoRequest,
        to: InodeId,
    ) -> Result<UndoAnswer, FsError>;

    /// Changes the state of off-site backups, and returns it.
    async fn offsite(change: OffsiteChange) -> Result<Option<Offsite>, FsError>;

    /// Changes a setting of cold data.
    async fn set_cold(setting: ColdSetting) -> Result<(), FsError>;

    /// The paths of the directories with a rule about cold data.
    async fn cold_rules() -> Result<Vec<(Bytes, ColdRule)>, FsError>;

    /// Returns the next sums of a tree within a second, and begins the walk if it is unknown.
    async fn usage(asker: Asker, request: UsageRequest) -> Result<UsagePart, FsError>;

    /// The entries to which this leader has passed on quotas and policies; `None` if no tree awaits that.
    async fn propagated() -> Result<Option<u64>, FsError>;

    /// The members that do not keep up, each with its progress or error.
    async fn masters_behind() -> Result<Vec<(u32, String)>, FsError>;

    /// Begins or continues a comparison of two instants.
    async fn diff(asker: Asker, request: DiffRequest) -> Result<DiffPage, FsError>;

    /// Deletes a subject's removed files and old contents from all snapshots; a user deletes only its own. If the
    /// subject's name is a removed directory, `below` may name a path in it. The reply comes within about a second.
    /// Repeat the call with the same token until it is done.
    async fn poll_erase(
        asker: Asker,
        subject: Subject,
        below: Vec<Name>,
        token: u64,
    ) -> Result<Erasing, FsError>;

    /// The notes on disks, each with its minion and path.
    async fn disk_notes() -> Result<Vec<(MinionId, String, crate::minion::DiskNote)>, FsError>;

    /// The options and upkeep of off-site backups. They are always present.
    async fn offsite_details() -> Result<Option<OffsiteDetails>, FsError>;

    /// Retired.
    async fn retired_offsite_progress() -> Result<(), FsError>;

    /// Retired.
    async fn retired_occupancy() -> Result<(), FsError>;

    /// The quotas and files with the most old rows. Scans all of them.
    async fn snapshot_causes() -> Result<Vec<CauseSpace>, FsError>;

    /// Sets or removes the quota that each subdirectory gets.
    async fn set_default_quota(directory: InodeId, each: Option<Limits>) -> Result<(), FsError>;

    /// A page of the rules of directories after `after`, ordered by inode id.
    async fn quota_rules(after: InodeId) -> Result<Vec<QuotaRule>, FsError>;

    /// The holders of an inode. It takes no lock from a silent mount.
    async fn holders(inode: InodeId, is_detailed: bool) -> Result<Holders, FsError>;

    /// Like `removed_names`. Only a peer that is_previous sends it.
    async fn removals(
        asker: Asker,
        subject: Subject,
        after: Option<Name>,
    ) -> Result<Removals, FsError>;

    /// The user whose removals an undo has taken back, if this leader has planned it.
    async fn remover(token: u64) -> Result<Option<u32>, FsError>;

    /// The busiest users of all mounts.
    async fn users() -> Result<Vec<UserLoad>, FsError>;

    /// Records that the backup of this stream is complete and synced.
    async fn confirm_backup(stream: u64) -> Result<(), FsError>;

    /// Retired.
    async fn retired_backup_space() -> Result<(), FsError>;

    /// A page of the files that cannot be read. The minions test the `suspects`, which are blocks or
    /// shards, and each block that the master doubts.
    async fn lost_files(from: LossCursor, suspects: Vec<BlockId>) -> Result<LostFiles, FsError>;

    /// The wanted facts that the caller may see. New facts need no further call.
    async fn facts(wanted: Wanted) -> Result<Facts, FsError>;

    /// The removals of a name, or a page of those in a directory after `after`. A caller first checks
    /// [`Facts::is_current`].
    async fn removed_names(
        asker: Asker,
        subject: Subject,
        after: Option<Name>,
    ) -> Result<RemovedNames, FsError>;
}
