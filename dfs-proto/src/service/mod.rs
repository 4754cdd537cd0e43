//! The tarpc services of a cluster, one file each.

mod admin;
mod check;
mod condition;
mod consensus;
mod control;
mod diff;
mod facts;
mod holders;
mod identity;
mod locator;
mod machines;
mod master;
mod minion;
mod offsite;
mod rules;
mod snapshots;
mod status;
mod trust;
mod usage;
mod user;

pub use admin::{Admin, AdminClient, AdminRequest, AdminResponse, INODES_PER_QUESTION_MAX};
pub use check::{
    BLOCKS_PER_ANSWER_MAX, BlockRecord, GAPS_PER_QUESTION_MAX, LossCursor, LostFile, LostFiles,
    ReplicaRecord, SUSPECTS_MAX, Standing, TableFault, TablesCheck, TablesCheckRequest,
    USERS_SAMPLE,
};
pub use condition::{Condition, DrainStatus, LastCopies, MountState, MountStatus};
pub use consensus::{
    AppendReply, Campaign, Consensus, ConsensusClient, ConsensusRequest, ConsensusResponse,
    Envelope, Holder, LinkFault, MemberRecord, MemberState, Membership, PeerReport, StreamPart,
    VoteReply,
};
pub use control::{Control, ControlClient, ControlRequest, ControlResponse};
pub use diff::{DiffPage, DiffRequest, DiffSide, Difference, DifferenceKind};
pub use facts::{Clearance, Fact, Facts, LockWait, Wanted};
pub use holders::Holders;
pub use identity::{
    Actor, AuditEntry, IdentityState, IdentityStatus, Protection, Rights, Security,
};
pub use locator::{
    Findings, GroupStatus, Located, Locator, LocatorClient, LocatorRequest, LocatorResponse,
    MasterRole, MasterStatus, Outlook, Question,
};
pub use machines::{
    ClusterEvent, EVENTS_PER_ANSWER_MAX, Fleet, Hindrances, Leave, MachineStatus, Presence, Reach,
};
pub use master::{Master, MasterClient, MasterRequest, MasterResponse, Taken};
pub use minion::{
    Append, Appended, BackgroundBytes, BlockBytes, DiskChange, DiskRefusal, GivenUp,
    HELD_PER_ANSWER_MAX, Look, Looked, Minion, MinionClient, MinionRequest, MinionResponse,
    RANGES_MAX,
};
pub use offsite::{
    Offsite, OffsiteBackup, OffsiteChange, OffsiteDetails, OffsiteOptions, OffsitePlan,
    OffsiteProgress, OffsiteResult, OffsiteRun, RUN_RENEWAL, RUN_TERM,
};
pub use rules::{
    ColdAfter, ColdRule, ColdSetting, ColdStatus, Occupancy, POLICIES_PER_ANSWER_MAX, PolicyStatus,
    QUOTAS_PER_ANSWER_MAX, QuotaOrigin, QuotaRule, QuotaStatus, ShapeStatus,
};
pub use snapshots::{
    Asker, Erased, Erasing, Forgotten, Listed, NAME_CACHED, NAMED_MAX, NamedSnapshot,
    NamedSnapshots, NotARetention, PINNED_MAX, RETAINED_MAX, Removals, RemovedName, RemovedNames,
    Retention, SnapshotAnswer, SnapshotDirectory, SnapshotEntries, SnapshotEntry, SnapshotName,
    SnapshotQuery, SnapshotRequest, Snapshots, Subject, UndoAnswer, UndoNotes, UndoRefusal,
    UndoReport, UndoRequest, UndoScope, UndoState,
};
pub use status::{Alarm, AlarmLabel, MinionStatus, RepairProgress, SessionStatus, Status};
pub use trust::{
    AUDIT_ENTRIES_PER_ANSWER_MAX, Admitted, Application, Invite, Join, JoinClient, JoinRequest,
    JoinResponse, Links, RENEWAL_POLL, Renewal, RenewalStep, Revocation, Trust, TrustClient,
    TrustRequest, TrustResponse, Unrenewed,
};
pub use usage::{
    BackupSpace, CauseSpace, DirectorySpace, Eviction, EvictionCause, SnapshotSpace, Usage,
    UsagePart, UsageRequest,
};
pub use user::User;
