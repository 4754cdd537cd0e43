//! The tarpc services of a cluster, one file each.

mod admin;
mod alarm;
mod check;
mod cold;
mod condition;
mod consensus;
mod control;
mod diff;
mod facts;
mod history;
mod holders;
mod identity;
mod join;
mod locator;
mod machines;
mod master;
mod minion;
mod offsite;
mod past;
mod rules;
mod space;
mod status;
mod trust;
mod usage;
mod user;

pub use admin::INODES_PER_QUESTION_MAX;
pub use admin::{Admin, AdminClient, AdminRequest, AdminResponse};
pub use alarm::{Alarm, AlarmLabel};
pub use check::{
    BLOCKS_PER_ANSWER_MAX, BlockRecord, GAPS_PER_QUESTION_MAX, LossCursor, LostFile, LostFiles,
    ReplicaRecord, SUSPECTS_MAX, Standing, TableFault, TablesCheck, TablesCheckRequest,
    USERS_SAMPLE,
};
pub use cold::{ColdAfter, ColdRule, ColdSetting, ColdStatus, ShapeStatus};
pub use condition::{Condition, DrainStatus, LastCopies, MountState, MountStatus};
pub use consensus::{
    AppendReply, Campaign, Consensus, ConsensusClient, ConsensusRequest, ConsensusResponse,
    Envelope, Holder, LinkFault, MemberRecord, MemberState, Membership, PeerReport, StreamPart,
    VoteReply,
};
pub use control::{Control, ControlClient, ControlRequest, ControlResponse};
pub use diff::{DiffPage, DiffRequest, DiffSide, Difference, DifferenceKind};
pub use facts::{Clearance, Fact, Facts, LockWait, Wanted};
pub use history::{
    Asker, Forgotten, Listed, NotARetention, PastEntries, PastEntry, RETAINED_MAX, Removals,
    Retention, Snapshots, Subject, UndoAnswer, UndoNotes, UndoRefusal, UndoReport, UndoRequest,
    UndoScope, UndoState,
};
pub use holders::Holders;
pub use identity::{
    Actor, AuditEntry, IdentityState, IdentityStatus, Protection, Rights, Security,
};
pub use join::{Admitted, Application, Join, JoinClient, JoinRequest, JoinResponse, Links};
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
    HELD_PER_ANSWER_MAX, Look, Looked, RANGES_MAX,
};
pub use minion::{Minion, MinionClient, MinionRequest, MinionResponse};
pub use offsite::{
    Offsite, OffsiteBackup, OffsiteChange, OffsiteDetails, OffsiteOptions, OffsitePlan,
    OffsiteProgress, OffsiteResult, OffsiteRun, RUN_RENEWAL, RUN_TERM,
};
pub use past::{
    Erased, Erasing, NAME_CACHED, NAMED_MAX, NamedSnapshot, NamedSnapshots, PINNED_MAX, PastAnswer,
    PastDirectory, PastName, PastQuery, PastRequest,
};
pub use rules::{
    Occupancy, POLICIES_PER_ANSWER_MAX, PolicyStatus, QUOTAS_PER_ANSWER_MAX, QuotaOrigin,
    QuotaRule, QuotaStatus,
};
pub use space::{BackupSpace, CauseSpace, DirectorySpace, Eviction, EvictionCause, SnapshotSpace};
pub use status::{MinionStatus, RepairProgress, SessionStatus, Status};
pub use trust::{AUDIT_ENTRIES_PER_ANSWER_MAX, Invite, Revocation};
pub use trust::{RENEWAL_POLL, Renewal, RenewalStep, Unrenewed};
pub use trust::{Trust, TrustClient, TrustRequest, TrustResponse};
pub use usage::{Usage, UsagePart, UsageRequest};
pub use user::User;
