//! One row for each call of the admin service: its callers, its inodes, its audit text, and whether a mount relays it.
//!
//! The master's guard and the mount's relay both work from these rows. A new call does not compile without one.

use crate::report::{cold_after, cold_rule};
use dfs_proto::{
    block::Copies,
    error::FsError,
    id::InodeId,
    service::{
        AdminRequest, AdminResponse, Asker, Clearance, ColdSetting, Erasing, Leave, OffsiteChange,
        Subject,
    },
    view::Limits,
};
use dfs_trust::Role::{self, Admin, Client, Master, Minion};

/// The roles that may make a call from another machine. A caller on the master's socket needs none.
#[derive(Clone, Copy, Debug)]
pub struct Callers {
    /// The roles. A refusal recommends the first one.
    pub roles: &'static [Role],
    /// Whether a client with limited rights may call too.
    pub admits_limited: bool,
}

const fn callers(roles: &'static [Role], admits_limited: bool) -> Callers {
    Callers {
        roles,
        admits_limited,
    }
}

const ADMINISTRATORS: Callers = callers(&[Admin], false);
const MINIONS: Callers = callers(&[Admin, Minion], false);
const FULL_CLIENTS: Callers = callers(&[Admin, Client], false);
const FULL_MEMBERS: Callers = callers(&[Admin, Client, Minion], false);
const CLIENTS: Callers = callers(&[Admin, Client], true);
const MEMBERS: Callers = callers(&[Admin, Client, Minion], true);
const EVERYONE: Callers = callers(&[Admin, Client, Minion, Master], true);

/// The use that a call makes of an inode.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Use {
    /// It shows data that needs no read permission.
    Stat,
    /// It shows the content.
    Read,
    /// It adds names to the directory.
    Write,
    /// It erases the past, which needs read permission and a writable client.
    Erase,
}

/// The parts of a request that decide its admission.
#[derive(Debug, Default)]
pub struct Row<'a> {
    /// Whether a mount passes the call on for a user without a key.
    pub is_relayed: bool,
    /// Whether only a release before the previous one sends the call. Its answer has another form there.
    pub is_retired: bool,
    /// The user within whose permissions the master answers.
    pub asker: Option<&'a mut Asker>,
    /// The inodes that a limited client or a relayed user must be able to use.
    pub inodes: Vec<(&'a mut InodeId, Use)>,
    /// The token of a job, whose report other users must not see.
    pub token: Option<&'a mut u64>,
    /// The action and detail for the audit log, if the call changes a setting or copies all metadata.
    pub audit: Option<(&'static str, String)>,
}

impl<'a> Row<'a> {
    fn relayed(&mut self) {
        self.is_relayed = true;
    }

    fn retired(&mut self) {
        (self.is_relayed, self.is_retired) = (true, true);
    }

    fn asker(&mut self, asker: &'a mut Asker) {
        self.asker = Some(asker);
    }

    fn uses(&mut self, inode: &'a mut InodeId, how: Use) {
        self.inodes.push((inode, how));
    }

    fn token(&mut self, token: &'a mut u64) {
        self.token = Some(token);
    }

    fn audit(&mut self, action: &'static str, detail: impl Into<Option<String>>) {
        self.audit = detail.into().map(|detail| (action, detail));
    }
}

macro_rules! calls {
    ($($call:ident { $($field:ident),* } $callers:ident $(.$part:ident($($argument:expr),*))*;)+) => {
        /// The callers of a request.
        pub fn callers_of(request: &AdminRequest) -> Callers {
            match request {
                $(AdminRequest::$call { .. } => $callers,)+
            }
        }

        /// The row of a request.
        pub fn row(request: &mut AdminRequest) -> Row<'_> {
            let mut row = Row::default();
            match request {
                $(AdminRequest::$call { $($field,)* .. } => { $(row.$part($($argument),*);)* })+
            }
            row
        }

        /// Makes the reply that refuses a request.
        pub fn refusal(request: &AdminRequest) -> fn(FsError) -> AdminResponse {
            match request {
                $(AdminRequest::$call { .. } => |error| AdminResponse::$call(Err(error)),)+
            }
        }

        /// Whether a call has taken effect.
        pub fn took_effect(reply: &AdminResponse) -> bool {
            match reply {
                AdminResponse::PollErase(Ok(Erasing::Running(_))) => false,
                $(AdminResponse::$call(result) => result.is_ok(),)+
            }
        }
    };
}

calls! {
    Facts {} EVERYONE.relayed();

    Find {} CLIENTS.relayed();
    List { inode } CLIENTS.relayed().uses(inode, Use::Read);
    Layout { inode } CLIENTS.relayed().uses(inode, Use::Read);
    Holders { inode } CLIENTS.relayed().uses(inode, Use::Read);
    Target { inode } CLIENTS.relayed().uses(inode, Use::Stat);
    Usage { asker, request } CLIENTS.relayed().asker(asker).uses(&mut request.directory, Use::Read);

    QuotasOf { inode } CLIENTS.relayed().uses(inode, Use::Stat);
    Quotas {} ADMINISTRATORS;
    QuotaRules {} ADMINISTRATORS;
    SetQuota { directory, limits } ADMINISTRATORS.audit("quota", format!("inode {directory}: {}", quota(Some(*limits))));
    RemoveQuota { directory } ADMINISTRATORS.audit("quota", format!("inode {directory}: removed"));
    SetDefaultQuota { directory, each } ADMINISTRATORS.audit("quota", format!("each in inode {directory}: {}", quota(*each)));

    Policies {} ADMINISTRATORS;
    Propagated {} ADMINISTRATORS;
    Exclusions {} FULL_CLIENTS;
    ColdRules {} FULL_CLIENTS;
    SetPolicy { directory, copies } ADMINISTRATORS.audit("policy", format!("inode {directory}: {}", policy(*copies)));
    SetExclusion { directory, is_excluded } ADMINISTRATORS
        .audit("policy", format!("inode {directory}: snapshots {}", if *is_excluded { "none" } else { "keep" }));
    SetCold { setting } ADMINISTRATORS.audit("cold", cold(*setting));

    HistoryAs { asker, subject } CLIENTS.relayed().asker(asker).uses(&mut subject.directory, Use::Read);
    RemovedNames { asker, subject } CLIENTS.relayed().asker(asker).uses(&mut subject.directory, Use::Read);
    Removals { asker, subject } CLIENTS.relayed().asker(asker).uses(&mut subject.directory, Use::Read);
    // The request names no inode, and the master checks its whole path.
    Diff { asker } CLIENTS.relayed().asker(asker);
    UndoAs { asker, request } CLIENTS.relayed().asker(asker)
        .uses(&mut request.subject.directory, Use::Write).token(&mut request.token);
    CloneTree { asker, request, to } CLIENTS.relayed().asker(asker)
        .uses(&mut request.subject.directory, Use::Read).uses(to, Use::Write).token(&mut request.token);
    Remover { token } CLIENTS.relayed().token(token);
    PollErase { asker, subject } CLIENTS.relayed().audit("forget", erased(subject, asker))
        .asker(asker).uses(&mut subject.directory, Use::Erase);

    TakeSnapshot {} ADMINISTRATORS;
    SnapshotDirectories {} ADMINISTRATORS;
    SnapshotCauses {} ADMINISTRATORS;
    NameSnapshot { name } ADMINISTRATORS.audit("snapshots", format!("created {name}"));
    RemoveSnapshot { name } ADMINISTRATORS.audit("snapshots", format!("removed {name}"));
    SetRetention { retention } ADMINISTRATORS.audit("snapshots", format!("keep {retention}"));
    SetSnapshotFloor { bytes } ADMINISTRATORS.audit("snapshots", format!("floor of {bytes} bytes"));

    Backup { at } ADMINISTRATORS.audit("backup", at.is_none().then(|| "started".to_owned()));
    ConfirmBackup {} ADMINISTRATORS;
    ExpectBackup {} ADMINISTRATORS;
    Offsite { change } ADMINISTRATORS.audit("offsite", offsite(change));
    OffsiteDetails {} ADMINISTRATORS;

    Events {} ADMINISTRATORS;
    Hindrances {} FULL_MEMBERS;
    LastCopies {} MINIONS;
    Leave { machine, leave } MINIONS.audit("away", absence(machine, *leave));
    ClearMounts {} ADMINISTRATORS;
    Drain { minion, drains } ADMINISTRATORS
        .audit("drain", format!("minion {minion}: {}", if *drains { "started" } else { "cancelled" }));
    RemoveMinion { minion } ADMINISTRATORS.audit("remove", format!("minion {minion}"));
    RemoveMaster { member } ADMINISTRATORS.audit("remove", format!("master {member:08x}"));
    Lead {} ADMINISTRATORS;

    CheckTables {} ADMINISTRATORS;
    Blocks {} ADMINISTRATORS;
    BlocksOf {} ADMINISTRATORS;
    PathsOf {} ADMINISTRATORS;
    LostFiles {} ADMINISTRATORS;
    Inspect {} ADMINISTRATORS;
    Heal {} ADMINISTRATORS;
    Compare {} ADMINISTRATORS;

    // These calls repeat `facts`. Only a peer that is_previous sends them.
    Condition {} EVERYONE.relayed();
    Fleet {} MEMBERS.relayed();
    DiskNotes {} MEMBERS.relayed();
    Status {} CLIENTS.relayed();
    Masters {} CLIENTS.relayed();
    MastersBehind {} CLIENTS.relayed();
    Snapshots {} CLIENTS.relayed();
    SnapshotSpace {} FULL_CLIENTS.relayed();
    Evictions {} FULL_CLIENTS;
    Activity {} ADMINISTRATORS;
    Users {} ADMINISTRATORS;

    RetiredHistory {} EVERYONE.retired();
    RetiredUndo {} EVERYONE.retired();
    RetiredForget {} EVERYONE.retired();
    RetiredForgetAs {} EVERYONE.retired();
    RetiredErase {} EVERYONE.retired();
    RetiredOffsiteProgress {} EVERYONE.retired();
    RetiredOccupancy {} EVERYONE.retired();
    RetiredBackupSpace {} EVERYONE.retired();
}

/// The refusal of a call that is retired.
pub fn too_old() -> FsError {
    FsError::Invalid(format!("this command {}", dfs_proto::wire::too_old()))
}

/// Withdraws the details that a caller may not ask for.
pub fn narrow(request: &mut AdminRequest, clearance: Clearance) {
    match request {
        AdminRequest::Holders { is_detailed, .. } => {
            *is_detailed &= clearance == Clearance::Administrator
        }
        AdminRequest::Facts { wanted } => wanted.limit(clearance),
        _ => {}
    }
}

/// Removes what only an administrator may see.
pub fn reduce_to_health(reply: &mut AdminResponse) {
    match reply {
        AdminResponse::Status(Ok(status)) => status.reduce_to_health(),
        AdminResponse::Fleet(Ok(fleet)) => fleet.reduce_to_health(),
        AdminResponse::Condition(Ok(condition)) => condition.reduce_to_health(),
        AdminResponse::Facts(Ok(facts)) => facts.reduce_to_health(),
        // `dfs status` and `dfs policy show` ask for these, and a refusal would be logged.
        AdminResponse::Evictions(Ok(evictions)) => evictions.clear(),
        AdminResponse::Exclusions(Ok(paths)) => paths.clear(),
        _ => {}
    }
}

fn quota(limits: Option<Limits>) -> String {
    let limit = |limit: Option<u64>| limit.map_or("unlimited".to_owned(), |most| most.to_string());
    limits.map_or("removed".to_owned(), |Limits { bytes, inodes }| {
        format!("{} bytes, {} inodes", limit(bytes), limit(inodes))
    })
}

fn policy(copies: Option<Copies>) -> String {
    copies.map_or("removed".to_owned(), |to| {
        format!("{} copies, at least {}", to.wanted, to.least)
    })
}

fn cold(setting: ColdSetting) -> String {
    match setting {
        ColdSetting::After(after) => format!("after {}", cold_after(after)),
        ColdSetting::RackLosses(losses) => format!(
            "rack losses {}",
            losses.map_or("auto".to_owned(), |most| most.to_string())
        ),
        ColdSetting::Rule(directory, rule) => {
            format!("inode {directory}: {}", rule.map_or("removed", cold_rule))
        }
    }
}

fn erased(Subject { directory, name }: &Subject, asker: &Asker) -> String {
    let name = name
        .as_ref()
        .map_or("all names".to_owned(), ToString::to_string);
    format!("inode {directory}: {name}, by user {}", asker.user.uid)
}

fn offsite(change: &OffsiteChange) -> Option<String> {
    match change {
        OffsiteChange::Plan(Some(_)) => Some("scheduled".to_owned()),
        OffsiteChange::Plan(None) => Some("stopped".to_owned()),
        _ => None,
    }
}

fn absence(machine: &str, leave: Leave) -> Option<String> {
    let (Leave::Planned(time) | Leave::IfSafe(time) | Leave::IfSafest(time)) = leave else {
        return None;
    };
    Some(format!("{machine}: {} s", time.as_secs()))
}
