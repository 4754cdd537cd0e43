//! One sample of every call, with the roles that may make it.
//!
//! The lists restate the specification, and share no code with the daemons' tables. A new call does
//! not compile without a line here.

use super::fake::{heartbeat, registration};
use crate::trust::world::hello;
use bytes::Bytes;
use dfs_proto::{
    block::Capability,
    change::{Change, Ticket},
    extent::FileRange,
    id::{BlockId, InodeId, MinionId, SessionId},
    log::{StandbyFile, StandbyRequest, StreamSpot},
    minion::Report,
    name::Name,
    payload::Payload,
    service::{
        AdminRequest, Append, Application, Asker, ControlRequest, Invite, JoinRequest, Look,
        MasterRequest, MinionRequest, OffsiteChange, RenewalStep, Retention, Rights, SnapshotQuery,
        SnapshotRequest, Subject, TablesCheckRequest, TrustRequest, UndoRequest, UndoScope,
    },
    session::{
        LockKind, LockWish, SpaceRequest, Watch,
        acquire::{Acquisition, Intent, Survey},
    },
    view::Limits,
};
use dfs_trust::{
    Authority, IdentityId, JoinSecret, Principal,
    Role::{self, Admin, Client, Master, Minion},
};

/// Requests with the roles that may send them.
pub(super) type Calls<R> = Vec<(R, &'static [Role])>;

macro_rules! calls {
    ($request:ident; $($roles:tt $call:ident $arguments:tt)+) => {{
        let _exhaustive = |request: $request| match request {
            $($request::$call { .. })|+ => {}
        };
        vec![$(($request::$call $arguments, &$roles as &[Role])),+]
    }};
}

pub(super) fn master(session: SessionId) -> Calls<MasterRequest> {
    let (inode, range) = (InodeId::ROOT, FileRange::of(0, 1));
    let ticket = Ticket {
        session,
        sequence: 1,
        all_below: 1,
    };
    let wish = LockWish {
        owner: 1,
        range,
        kind: LockKind::Shared,
        pid: 1,
    };
    let request = Acquisition {
        intent: Intent::Read,
        directory: inode,
        name: None,
        previous: None,
        most: 1,
        root: inode,
        squash: false,
    };
    calls! { MasterRequest;
        [Client] OpenSession { hello: hello() }
        [Client] Events { session, after: 0, seen: 0, activity: None }
        [Client] Change { ticket, change: Change::EndSession }
        [Client] Lookup { session, parent: inode, name: Name::new(b"a".as_slice()).unwrap() }
        [Client] Parent { session, inode }
        [Client] Getattr { session, inode }
        [Client] View { session, inode, part: range, heard: 0 }
        [Client] Claim { session, inode }
        [Client] Locate { session, inode, from: 0 }
        [Client] Unsynced { session, inode, previous: vec![] }
        [Client] Readdir { session, inode, after: 0, limit: 1, attrs: false }
        [Client] Readlink { session, inode }
        [Client] Getxattr { session, inode, name: "user.a".into() }
        [Client] Listxattr { session, inode }
        [Client] Statfs { inode }
        [Client] ReportBad { session, bad: vec![] }
        [Client] TestLock { session, inode, wish }
        [Client] IsRunning { session, inode }
        [Client] NoteRunning { session, inode }
        [Client] AwaitLock { session, inode, wish }
        [Client] Batch { ticket, changes: vec![] }
        [Client] Committed { session, number: 0 }
        [Client] BriefEvents { session, after: 0, seen: 0 }
        [Client] ShareAhead { session, shared: vec![] }
        [Client] ShortenLeases { session }
        [Client] Confirm { session }
        [Client] Volume { session, call: dfs_proto::volume::VolumeCall::List(inode) }
        [Client] DescribeMount { session, health: Default::default() }
        [Client] Past { session, request: SnapshotRequest { asker: Asker::privileged(), knows_groups: true, base: InodeId::ROOT, snapshot: 0, query: SnapshotQuery::Snapshots } }
        [Client] Pin { session, snapshots: vec![] }
        [Client] Watch { session, request: Watch { number: 0, since: dfs_proto::time::Timestamp::EPOCH, added: vec![], added_since: None, removed: vec![], root: InodeId::ROOT } }
        [Client] Survey { session, request: Survey { directories: vec![], descends: false, root: inode, squash: false } }
        [Client] Distances { session, distances: Default::default() }
        [Client] EpochTimes { session }
        [Client] ReportUsers { session, users: Default::default() }
        [Client] SquashesRoot {}
        [Client] Permissions { session, inode }
        [Client] RenameAndOpen { ticket, change: Change::Sync, file: inode }
        [Client] Create { ticket, change: Change::Sync, after: 0 }
        [Client] Holdings { session, after: InodeId(0) }
        [Client] Hold { ticket, inodes: vec![] }
        [Client] Revalidate { session, inodes: vec![] }
        [Client] Preview { session, request: request.clone() }
        [Client] Acquire { ticket, request }
        [Client] Late { session, late: late(session) }
        [Client] GrantSpace { session, request: SpaceRequest { held: vec![], write: None } }
    }
}

pub(super) fn control(minion: MinionId) -> Calls<ControlRequest> {
    let (incarnation, replicas) = (1, Vec::new());
    calls! { ControlRequest;
        [Minion] Heartbeat { heartbeat: heartbeat(minion, incarnation) }
        [Minion] Report { report: Report { minion, incarnation, page: 0, last: true, replicas } }
        [Minion] Keep { keep: StandbyRequest { minion, incarnation, have: None, receipt: None } }
        [Minion] Describe { description: dfs_proto::minion::Description { minion, incarnation, up_ms: 0, drains: vec![], open: vec![] } }
        [Minion] Observe { observation: dfs_proto::minion::Observation { minion, incarnation, disks: vec![], open: vec![], read: vec![] } }
        [Minion] Stripe { minion, subject: BlockId(1) }
        [Minion] BlockSources { minion, block: BlockId(1) }
        [Minion] Scrubbed { minion, disks: vec![] }
        [Minion] StripeNews { minion, news: dfs_proto::cold::StripeNews::Described(BlockId(1), None) }
        [Minion] Register { registration: registration(Some(minion), 1), accept_new_disks: true }
    }
}

fn subject() -> Subject {
    Subject {
        directory: InodeId(99),
        name: None,
    }
}

#[expect(clippy::too_many_lines, reason = "one row for each call")]
pub(super) fn admin() -> Calls<AdminRequest> {
    let (inode, directory, minion) = (InodeId::ROOT, InodeId(99), MinionId(99));
    calls! { AdminRequest;
        [Client, Admin] Status {}
        [Client, Admin] Find { path: "/".into() }
        [Client, Admin] List { inode, after: 0, limit: 1 }
        [Client, Admin] Layout { inode, from: 0 }
        [Client, Admin] Target { inode }
        [Client, Admin] QuotasOf { inode }
        [Admin] SetQuota { directory, limits: Limits { bytes: None, inodes: Some(1) } }
        [Admin] RemoveQuota { directory }
        [Admin] SetDefaultQuota { directory, each: None }
        [Admin] QuotaRules { after: inode }
        [Admin] Quotas { after: inode, limit: 1 }
        [Admin] SetPolicy { directory, copies: None }
        [Admin] Policies { after: inode, limit: 1 }
        [Admin] Drain { minion, drains: false }
        [Admin] RemoveMinion { minion, lose: false }
        [Admin] Blocks { after: BlockId(0), limit: 1 }
        [Admin] BlocksOf { blocks: vec![] }
        [Admin] PathsOf { inodes: vec![] }
        [Admin] Heal { bad: vec![] }
        [Admin] Compare { minion, held: vec![] }
        [Admin] CheckTables { wish: TablesCheckRequest { run: Some(0), ..Default::default() } }
        [Admin] Backup { at: Some(StreamSpot { stream: 0, offset: 0 }) }
        [Admin] Inspect { minion }
        [Admin] Activity {}
        [Client, Admin] SnapshotSpace {}
        [Client, Minion, Master, Admin] RetiredOccupancy {}
        [Client, Admin] Evictions {}
        [Admin] SnapshotDirectories {}
        [Admin] SnapshotCauses {}
        [Admin] SetSnapshotFloor { bytes: 0 }
        [Admin] SetExclusion { directory: subject().directory, is_excluded: false }
        [Client, Admin] Exclusions {}
        [Client, Admin] Masters {}
        [Client, Admin] MastersBehind {}
        [Admin] Lead { member: 99 }
        [Admin] RemoveMaster { member: 99 }
        [Client, Minion, Admin] Fleet {}
        [Client, Minion, Admin] DiskNotes {}
        [Client, Minion, Master, Admin] RetiredOffsiteProgress {}
        [Admin] OffsiteDetails {}
        [Client, Minion, Admin] Hindrances { machine: "none".to_owned() }
        [Minion, Admin] Leave { machine: "none".to_owned(), leave: dfs_proto::service::Leave::Cancelled }
        [Admin] Events { before: 1, limit: 1 }
        [Admin] ExpectBackup { within: None }
        [Admin] ConfirmBackup { stream: 0 }
        [Client, Minion, Master, Admin] RetiredBackupSpace {}
        [Client, Minion, Master, Admin] Condition { lists_sessions: true }
        [Client, Minion, Master, Admin] Facts { wanted: dfs_proto::service::Wanted::summary_and(&[]) }
        [Minion, Admin] LastCopies { minions: vec![minion], leave: false }
        [Admin] ClearMounts { machine: "none".to_owned() }
        [Client, Admin] Snapshots {}
        [Client, Minion, Master, Admin] RetiredHistory {}
        [Client, Minion, Master, Admin] RetiredUndo {}
        [Admin] TakeSnapshot {}
        [Admin] SetRetention { retention: Retention::default() }
        [Client, Minion, Master, Admin] RetiredForget {}
        [Client, Admin] HistoryAs { asker: Asker::privileged(), subject: subject(), after: None }
        [Client, Admin] UndoAs { asker: Asker::privileged(), request: UndoRequest { token: 2, subject: subject(), new_name: None, scope: UndoScope::Latest, user: None }, is_dry: true }
        [Admin] NameSnapshot { name: Name::conflicts(), is_repeat: true }
        [Admin] RemoveSnapshot { name: Name::new(b"none").expect("is a name") }
        [Admin] Offsite { change: OffsiteChange::Renew(0) }
        [Admin] SetCold { setting: dfs_proto::service::ColdSetting::RackLosses(None) }
        [Client, Admin] ColdRules {}
        [Client, Admin] Usage { asker: Asker::privileged(), request: dfs_proto::service::UsageRequest { token: 1, directory: InodeId::ROOT, by_owner: false } }
        [Admin] Propagated {}
        [Admin] Users {}
        [Admin] LostFiles { from: dfs_proto::service::LossCursor::FIRST, suspects: vec![] }
        [Client, Admin] Holders { inode: InodeId::ROOT, is_detailed: true }
        [Client, Admin] Removals { asker: Asker::privileged(), subject: subject(), after: None }
        [Client, Admin] RemovedNames { asker: Asker::privileged(), subject: subject(), after: None }
        [Client, Admin] Remover { token: 9 }
        [Client, Admin] Diff { asker: Asker::privileged(), request: Default::default() }
        [Client, Admin] PollErase { asker: Asker::privileged(), subject: subject(), below: vec![], token: 1 }
        [Client, Minion, Master, Admin] RetiredErase {}
        [Client, Admin] CloneTree { asker: Asker::privileged(), request: UndoRequest { token: 3, subject: subject(), new_name: None, scope: UndoScope::Latest, user: None }, to: InodeId::ROOT }
        [Client, Minion, Master, Admin] RetiredForgetAs {}
    }
}

pub(super) fn trust() -> Calls<TrustRequest> {
    let (identity, rights) = (IdentityId(99), Rights::default());
    let invite = Invite {
        roles: vec![Admin],
        rights,
        addresses: Vec::new(),
        machine: None,
    };
    let stranger = Principal {
        id: identity,
        role: Client,
    };
    let holding = Authority::generate(1).credentials(stranger).holding();
    calls! { TrustRequest;
        [] Init { machine: "alpha".to_owned(), listen: vec![] }
        [Admin] Close {}
        [Admin] Invite { invite }
        [Admin] Identities {}
        [Admin] SetRights { identity, rights }
        [Admin] Revoke { identities: vec![identity], lose_blocks: false }
        [Admin] Confirm { identities: vec![identity] }
        [Admin] Audit { after: 0, limit: 1 }
        [Client, Minion, Master, Admin] Renew { holding, wait: false }
        [Admin] RenewAuthority { step: RenewalStep::Query }
        [Admin] AddClient { name: "web".to_owned(), rights }
        [] ExportAuthority {}
        [] Issuer {}
        [Admin] InviteMany { invite: Invite { roles: vec![], rights, addresses: vec![], machine: None }, machines: 1, lifetime: Default::default() }
        [Admin] CancelInvites {}
        [Admin] LetManage { client: IdentityId(99) }
        [Client, Minion, Master, Admin] Links {}
        [Admin] Retire { identities: vec![], lose_blocks: false }
    }
}

pub(super) fn join() -> Calls<JoinRequest> {
    let application = Application {
        secret: JoinSecret::random(),
        machine: "beta".to_owned(),
        keys: Vec::new(),
        disks: Vec::new(),
    };
    calls! { JoinRequest;
        [Client, Minion, Master, Admin] Join { application }
        [Client, Minion, Master, Admin] MissingRoles { secret: JoinSecret::random(), machine: String::new(), held: vec![] }
    }
}

pub(super) fn minion() -> Calls<MinionRequest> {
    let (block, none) = (BlockId(99), Capability::default);
    let append = Append {
        capability: none(),
        session: SessionId(99),
        block,
        pieces: Vec::new(),
        bytes: Payload(Bytes::new()),
        chain: Vec::new(),
        sync: false,
        timeout_ms: 1,
    };
    let look = Look {
        read: false,
        hurry: true,
    };
    calls! { MinionRequest;
        [Client, Minion] Append { append }
        [Client, Minion] Sync { capability: none(), block, end: 0 }
        [Client, Minion] Read { capability: none(), block, start: 0, end: 1 }
        [Client] ReadRanges { capability: none(), block, ranges: vec![(0, 1)] }
        [Client] Cuts { capability: none(), block }
        [Minion] ReadInBackground { capability: none(), block, start: 0, end: 1 }
        [Minion] GivenUp { capability: none(), block }
        [Master, Admin] Measure { capability: none(), block }
        [Master, Admin] Look { capability: none(), block, look }
        [Master, Admin] Held { capability: none(), after: block, limit: 1 }
        [Minion, Admin] ChangeDisk { path: "/none".to_owned(), change: dfs_proto::service::DiskChange::Remove }
        [Master] Standby {}
        [Master] Lineage {}
        [Master] Gaps { block, ranges: vec![], reads: false }
        [Master] Fence { block, from: 0 }
        [Master] Summon { master: String::new() }
        [Client] Master {}
        [Master] ReadStandby { file: StandbyFile::Snapshot, offset: 0 }
        [Admin] Probe { minion: MinionId(99), addresses: vec![] }
        [Client, Minion, Master, Admin] Whoami {}
    }
}

fn late(origin: SessionId) -> dfs_proto::session::late::Late {
    let (steps, places, synced, open) = Default::default();
    dfs_proto::session::late::Late {
        origin,
        steps,
        places,
        synced,
        open,
        home: InodeId::ROOT,
        below: None,
        squash: false,
    }
}
