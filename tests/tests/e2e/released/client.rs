//! The released API of dfs-client. The compiler is the check: an incompatible change fails this file.

#![expect(deprecated, reason = "the released names must keep compiling")]

use bytes::Bytes;
use dfs_client::{
    ActivitySource, Audience, CacheGrant, CacheHolder, Call, Dfs, DirectoryHandle, Error, FoundAcl,
    Handover, HandoverError, Journal, Kept, Keyring, Locked, Naming, OpenFile, OpenHow, Opened,
    PastFile, Program, Resumed, SavedChanges, Seek, Settings, Successor, Vouch, Wait, Waiting,
    absence, saved_changes,
};
use dfs_host::{clock::Clock, disk::Disk, journal::Recorded};
use dfs_proto::{
    activity::Users,
    attr::{AclKind, Attr, SetAttr},
    change::{Caller, Make, Remover, RenameMode, XattrMode},
    extent::FileRange,
    id::{InodeId, SessionId},
    mount::{DiskCacheReport, MountHealth},
    name::Name,
    service::{PastAnswer, PastRequest},
    session::{
        LockHeld, LockWish, Recall,
        watch::{Notices, Watch},
    },
    time::Timestamp,
    view::{Cookie, Listing, Space},
};
use futures::future::BoxFuture;
use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

/// Compiles one call of each function, with these argument and result types.
macro_rules! callable {
    ($($($path:ident)::+ ($($name:ident: $type:ty),*) $(.$wait:tt)? -> $result:ty;)*) => {
        $(const _: fn() = || {
            let _call = async |$($name: $type),*| {
                let _result: $result = $($path)::+($($name),*)$(.$wait)?;
            };
        };)*
    };
}

callable! {
    Dfs::accessed(this: &Dfs, inode: InodeId) -> bool;
    Dfs::acl(this: &Dfs, inode: InodeId, kind: AclKind).await -> Result<Option<FoundAcl>, Error>;
    Dfs::connect(settings: Settings, clock: Arc<dyn Clock>).await -> Result<Dfs, Error>;
    Dfs::connect_for(settings: Settings, clock: Arc<dyn Clock>, audience: Arc<dyn Audience>).await -> Result<Dfs, Error>;
    Dfs::create(this: &Dfs, parent: InodeId, name: &Name, mode: u16, caller: Caller).await -> Result<(Attr, Arc<OpenFile>), Error>;
    Dfs::getattr(this: &Dfs, inode: InodeId).await -> Result<Attr, Error>;
    Dfs::getattr_of_open(this: &Dfs, inode: InodeId).await -> Result<Attr, Error>;
    Dfs::getxattr(this: &Dfs, inode: InodeId, name: Bytes).await -> Result<Bytes, Error>;
    Dfs::is_heard(this: &Dfs, within: Duration).await -> bool;
    Dfs::last_known(this: &Dfs, inode: InodeId) -> Option<Attr>;
    Dfs::link(this: &Dfs, inode: InodeId, parent: InodeId, name: &Name).await -> Result<Attr, Error>;
    Dfs::listxattr(this: &Dfs, inode: InodeId).await -> Result<Vec<Bytes>, Error>;
    Dfs::lookup(this: &Dfs, parent: InodeId, name: &Name).await -> Result<Attr, Error>;
    Dfs::make(this: &Dfs, parent: InodeId, name: &Name, what: Make, mode: u16, caller: Caller).await -> Result<Attr, Error>;
    Dfs::open(this: &Dfs, inode: InodeId, how: OpenHow).await -> Result<Opened, Error>;
    Dfs::parent(this: &Dfs, inode: InodeId).await -> Result<InodeId, Error>;
    Dfs::readdir(this: &Dfs, inode: InodeId, after: Cookie, limit: u32, attrs: bool).await -> Result<Listing, Error>;
    Dfs::readlink(this: &Dfs, inode: InodeId).await -> Result<Bytes, Error>;
    Dfs::removexattr(this: &Dfs, inode: InodeId, name: Bytes).await -> Result<(), Error>;
    Dfs::rename(this: &Dfs, parent: InodeId, name: &Name, new_parent: InodeId, new_name: &Name, mode: RenameMode).await -> Result<(), Error>;
    Dfs::rmdir(this: &Dfs, parent: InodeId, name: &Name).await -> Result<Attr, Error>;
    Dfs::setattr(this: &Dfs, inode: InodeId, set: SetAttr).await -> Result<Attr, Error>;
    Dfs::settings(this: &Dfs) -> &Settings;
    Dfs::setxattr(this: &Dfs, inode: InodeId, name: Bytes, value: Bytes, mode: XattrMode, kill_set_group: bool).await -> Result<(), Error>;
    Dfs::shutdown(this: &Dfs, deadline: Duration).await -> Result<(), Error>;
    Dfs::statfs(this: &Dfs, inode: InodeId).await -> Result<Space, Error>;
    Dfs::sync_names(this: &Dfs).await -> Result<(), Error>;
    Dfs::try_getattr(this: &Dfs, inode: InodeId) -> Option<Attr>;
    Dfs::try_lookup(this: &Dfs, parent: InodeId, name: &Name) -> Option<Result<Attr, Error>>;
    Dfs::unlink(this: &Dfs, parent: InodeId, name: &Name).await -> Result<Attr, Error>;
    Dfs::vouch(this: &Dfs) -> Vouch<'_>;
    Dfs::waits(this: &Dfs, most: usize) -> Vec<(Duration, Wait)>;
    OpenFile::allocate(this: &OpenFile, range: FileRange, keep_size: bool, kill: bool).await -> Result<(), Error>;
    OpenFile::attr(this: &OpenFile) -> Attr;
    OpenFile::closed_by(this: &OpenFile, owner: u64).await -> Result<(), Error>;
    OpenFile::copy_from(this: &OpenFile, source: &OpenFile, span: (u64, u64, u64), kill: bool).await -> Result<u64, Error>;
    OpenFile::flush(this: &OpenFile).await -> Result<(), Error>;
    OpenFile::fsync(this: &OpenFile).await -> Result<(), Error>;
    OpenFile::inode(this: &OpenFile) -> InodeId;
    OpenFile::is_alone(this: &OpenFile) -> bool;
    OpenFile::is_locked(error: &Error) -> bool;
    OpenFile::is_paged(this: &OpenFile, since: Duration) -> bool;
    OpenFile::lock(this: &OpenFile, wish: LockWish).await -> Result<Locked, Error>;
    OpenFile::lock_now(this: &OpenFile, wish: LockWish) -> Option<Result<Locked, Error>>;
    OpenFile::may_be_locked(this: &OpenFile) -> bool;
    OpenFile::may_hold(this: &OpenFile, owner: u64) -> bool;
    OpenFile::punch(this: &OpenFile, range: FileRange, extend: bool, kill: bool).await -> Result<(), Error>;
    OpenFile::read(this: &OpenFile, offset: u64, len: u32).await -> Result<Bytes, Error>;
    OpenFile::read_kept(this: &OpenFile, offset: u64, len: u32).await -> Result<Bytes, Error>;
    OpenFile::release(this: &OpenFile) -> ();
    OpenFile::seek(this: &OpenFile, offset: u64, what: Seek).await -> Result<Option<u64>, Error>;
    OpenFile::setattr(this: &OpenFile, set: SetAttr).await -> Result<Attr, Error>;
    OpenFile::test_lock(this: &OpenFile, wish: LockWish).await -> Result<Option<LockHeld>, Error>;
    OpenFile::try_flush(this: &OpenFile) -> Option<Result<(), Error>>;
    OpenFile::try_read(this: &OpenFile, offset: u64, len: u32) -> Option<Result<Bytes, Error>>;
    OpenFile::try_read_kept(this: &OpenFile, offset: u64, len: u32) -> Option<Result<Bytes, Error>>;
    OpenFile::try_write(this: &OpenFile, offset: Option<u64>, data: &[u8], kill: bool) -> Option<Result<u64, Error>>;
    OpenFile::unlock(this: &OpenFile, owner: u64, range: FileRange).await -> Result<(), Error>;
    OpenFile::unlock_now(this: &OpenFile, owner: u64, range: FileRange) -> Option<()>;
    OpenFile::wait_for_lock(this: &OpenFile, wish: LockWish).await -> Result<(), Error>;
    OpenFile::waits(this: &OpenFile, offset: u64, len: u32) -> Waiting;
    OpenFile::write(this: &OpenFile, offset: Option<u64>, data: &[u8], kill: bool).await -> Result<u64, Error>;
    OpenFile::write_back(this: &OpenFile, offset: u64, data: &[u8], kill: bool).await -> Result<(), Error>;
    Vouch::attr(this: &Vouch<'_>, inode: InodeId) -> Option<(Attr, Duration)>;
    Vouch::attr_or(this: &Vouch<'_>, answered: Attr) -> (Attr, Duration);
    Vouch::has_no_acl(this: &Vouch<'_>, inode: InodeId, kind: AclKind) -> bool;
    Vouch::keeps_acl(this: &Vouch<'_>, found: &FoundAcl) -> bool;
    Vouch::name(this: &Vouch<'_>, parent: InodeId, name: &Name) -> Option<Kept>;
    Vouch::name_or(this: &Vouch<'_>, parent: InodeId, name: &Name, answered: Option<Attr>) -> Kept;
    Waiting::may_hold(this: &Waiting) -> bool;
    absence(looked_up: Result<Attr, Error>) -> Result<Option<Attr>, Error>;
}

// Added in 0.2.0.
callable! {
    Dfs::cache_grant(this: &Dfs) -> CacheGrant<'_>;
    Dfs::connect_as(settings: Settings, clock: Arc<dyn Clock>, keyring: Keyring).await -> Result<Dfs, Error>;
    Dfs::connect_for_as(settings: Settings, clock: Arc<dyn Clock>, holder: Arc<dyn CacheHolder>, keyring: Keyring).await -> Result<Dfs, Error>;
    Dfs::create_unnamed(this: &Dfs, parent: InodeId, mode: u16, caller: Caller).await -> Result<(Attr, Arc<OpenFile>), Error>;
    Dfs::enable_write_behind(this: &Dfs) -> ();
    Dfs::open_directory(this: &Dfs, inode: InodeId) -> DirectoryHandle;
    Dfs::save_unsent_in(this: &Dfs, folder: PathBuf).await -> ();
    Dfs::sync_directory(this: &Dfs, directory: &DirectoryHandle).await -> Result<(), Error>;
    Keyring::watch(folders: Vec<PathBuf>) -> Keyring;
}

/// Callers construct these types, so a new field breaks them too.
const _: fn() -> (Settings, OpenHow, [Seek; 2]) = || {
    let settings = Settings {
        master: vec![String::new()],
        host: String::new(),
        purpose: String::new(),
        operation_timeout: Duration::ZERO,
        cache_bytes: 0_u64,
        dirty_bytes: 0_u64,
        read_ahead_bytes: 0_u64,
    };
    let how = OpenHow {
        truncate: false,
        kill_privileges: false,
    };
    (settings, how, [Seek::Data, Seek::Hole])
};

/// Callers read these fields.
const _: fn(Opened, Locked, Kept, FoundAcl) = |opened, locked, kept, acl| {
    let _: (Arc<OpenFile>, Attr) = (opened.file, opened.attr);
    let _: [bool; 2] = [opened.keep_cache, opened.attrs_changed];
    let _: [bool; 2] = [locked.keep_cache, locked.attrs_changed];
    let _: [Duration; 2] = [kept.attr_for, kept.name_for];
    let _: (Option<Attr>, Bytes) = (kept.attr, acl.bytes);
    let _: (Settings, OpenHow) = Default::default();
};

/// Callers match these variants.
const _: fn(Error, Wait) -> bool = |error, wait| {
    matches!(
        error,
        Error::Refused(_)
            | Error::TimedOut { .. }
            | Error::HandleLost(_)
            | Error::SessionLost
            | Error::PerhapsUnsynced(_)
            | Error::NoReplica { .. }
            | Error::NotAnAddress(_)
            | Error::OtherFilesystem { .. }
            | Error::Unfitting(_)
            | Error::ShutDown
    ) && matches!(
        wait,
        Wait::Master { .. }
            | Wait::Minion { .. }
            | Wait::Replicas(_)
            | Wait::File { .. }
            | Wait::Room
    )
};

/// Callers implement [`Audience`], so a new method needs a default.
#[derive(Debug)]
struct Uncached;

const _: &dyn Audience = &Uncached;

impl Audience for Uncached {
    fn forget(&self, _: Vec<Recall>, _: Vec<(InodeId, Name)>) -> BoxFuture<'static, ()> {
        Box::pin(async {})
    }
    fn settle(&self, _: InodeId) -> BoxFuture<'static, ()> {
        Box::pin(async {})
    }
    fn forget_bytes(&self, _: InodeId, _: FileRange) -> BoxFuture<'static, bool> {
        Box::pin(async { true })
    }
    fn forget_all(&self, _: Vec<InodeId>, _: Vec<(InodeId, Vec<Name>)>) -> BoxFuture<'static, ()> {
        Box::pin(async {})
    }
    fn forget_attributes(&self, _: InodeId) {}
    fn forget_content(&self, _: InodeId) {}
    fn begins_anew(&self, _: InodeId) {}
    fn forget_name(&self, _: InodeId, _: &Name) {}
}

// The further functions of releases 0.2.0 to 0.4.0.
callable! {
    CacheGrant::announce(this: &CacheGrant<'_>, inode: InodeId) -> u64;
    CacheGrant::generation(this: &CacheGrant<'_>, inode: InodeId) -> u64;
    CacheGrant::is_superseded(this: &CacheGrant<'_>, inode: InodeId) -> bool;
    CacheGrant::size(this: &CacheGrant<'_>, inode: InodeId) -> Option<u64>;
    Call::scope(this: Call, work: BoxFuture<'static, u8>).await -> u8;
    Call::withdraw(this: &Call) -> bool;
    Dfs::cache_on_disk(this: &Dfs, folder: &Path, bytes: u64) -> ();
    Dfs::catch_up(this: &Dfs).await -> bool;
    Dfs::check_writable(this: &Dfs, inode: InodeId).await -> Result<(), Error>;
    Dfs::connect_with_journal(settings: Settings, clock: Arc<dyn Clock>, cache_holder: Arc<dyn CacheHolder>, keyring: Keyring, journal: Journal).await -> Result<Dfs, Error>;
    Dfs::describe_mount(this: &Dfs, session: SessionId, health: MountHealth).await -> bool;
    Dfs::dirty_bytes(this: &Dfs) -> u64;
    Dfs::disable_write_behind(this: &Dfs) -> ();
    Dfs::forget_unanswered(this: &Dfs, inode: InodeId, names: bool).await -> ();
    Dfs::holds_unsent(this: &Dfs, waited: Duration) -> bool;
    Dfs::is_cut_off(this: &Dfs) -> bool;
    Dfs::is_open_and_changing(this: &Dfs, inode: InodeId) -> bool;
    Dfs::journal(this: &Dfs) -> &Journal;
    Dfs::keyring(this: &Dfs) -> &Keyring;
    Dfs::lacks_past(this: &Dfs).await -> bool;
    Dfs::last_named(this: &Dfs, parent: InodeId, name: &Name) -> Option<InodeId>;
    Dfs::lmdb_data(this: &Dfs, inode: InodeId) -> Option<(InodeId, Name)>;
    Dfs::lookup_pinned(this: &Dfs, parent: InodeId, name: &Name).await -> Result<(Attr, Option<Arc<OpenFile>>), Error>;
    Dfs::master_time(this: &Dfs) -> Timestamp;
    Dfs::masters(this: &Dfs) -> &dfs_proto::wire::Masters;
    Dfs::open_past(this: &Dfs, request: PastRequest).await -> Result<PastFile, Error>;
    Dfs::past(this: &Dfs, request: &PastRequest).await -> Result<PastAnswer, Error>;
    Dfs::pin(this: &Dfs, inode: InodeId).await -> Result<Arc<OpenFile>, Error>;
    Dfs::pin_snapshots(this: &Dfs, snapshots: &[u32]).await -> Result<SessionId, Error>;
    Dfs::prepare_handover(this: &Dfs).await -> Handover;
    Dfs::read_ahead_bytes(this: &Dfs) -> u64;
    Dfs::record_rename(this: &Dfs, parent: InodeId, name: &Name) -> Option<Recorded>;
    Dfs::report_activity(this: &Dfs, source: &Arc<dyn ActivitySource>) -> ();
    Dfs::rmdir_by(this: &Dfs, parent: InodeId, name: &Name, remover: Option<Remover>).await -> Result<Attr, Error>;
    Dfs::save_unsent_on(this: &Dfs, disk: Arc<dyn Disk>, folder: PathBuf).await -> ();
    Dfs::session_id(this: &Dfs) -> Option<SessionId>;
    Dfs::sync_all(this: &Dfs).await -> Result<(), Error>;
    Dfs::try_pin(this: &Dfs, inode: InodeId) -> Option<Arc<OpenFile>>;
    Dfs::unlink_by(this: &Dfs, parent: InodeId, name: &Name, remover: Option<Remover>).await -> Result<Attr, Error>;
    Dfs::watch(this: &Dfs, request: &Watch).await -> Result<Option<Notices>, Error>;
    Handover::finish(this: &Handover).await -> Result<(), HandoverError>;
    Handover::sync(this: &Handover).await -> Result<(), Error>;
    OpenFile::expects_conflict(this: &OpenFile, wish: &LockWish) -> bool;
    OpenFile::flock_owner(this: &OpenFile, kernel_owner: u64) -> u64;
    OpenFile::foreign_lock(this: &OpenFile, wish: LockWish).await -> Result<Option<LockHeld>, Error>;
    OpenFile::is_foreign(this: &OpenFile, held: &LockHeld) -> bool;
    OpenFile::note_close(this: &OpenFile) -> ();
    OpenFile::note_writer(this: &OpenFile, reads: bool) -> ();
    OpenFile::own_lock(this: &OpenFile, owner: u64, range: FileRange).await -> Result<Option<LockHeld>, Error>;
    OpenFile::record(this: &OpenFile, label: u32) -> u64;
    OpenFile::record_writes(this: &OpenFile) -> ();
    OpenFile::set_reports_closes(this: &OpenFile, reports: bool) -> ();
    OpenFile::try_lock(this: &OpenFile, wish: LockWish).await -> Result<Locked, Error>;
    OpenFile::write_unless(this: &OpenFile, offset: Option<u64>, data: &[u8], kill_privileges: bool, gives_up: fn() -> bool).await -> Result<u64, Error>;
    PastFile::read(this: &PastFile, offset: u64, len: u32).await -> Result<Bytes, Error>;
    PastFile::seek(this: &PastFile, at: u64, what: Seek).await -> Result<Option<u64>, Error>;
    Program::carry(work: BoxFuture<'static, u8>).await -> u8;
    Program::current() -> Option<Program>;
    Program::enter(program: Option<Program>) -> ();
    Successor::check(this: &Successor).await -> Result<(), HandoverError>;
    Successor::new(settings: Settings, clock: Arc<dyn Clock>, cache_holder: Arc<dyn CacheHolder>, keyring: Keyring, journal: Journal) -> Result<Successor, Error>;
    Successor::resume(this: Successor, unsent: Option<PathBuf>).await -> Result<Resumed, HandoverError>;
    Successor::resume_unless(this: Successor, unsent: Option<PathBuf>, stopped: BoxFuture<'static, ()>).await -> Result<Resumed, HandoverError>;
    saved_changes(folder: &Path) -> io::Result<Vec<SavedChanges>>;
}

// Added in 0.5.0.
callable! {
    CacheGrant::hot_name(this: &CacheGrant<'_>, parent: InodeId, name: &Name) -> Option<Kept>;
    Dfs::check_open_files(this: &Dfs) -> ();
    Dfs::disk_cache(this: &Dfs) -> Option<DiskCacheReport>;
    Dfs::hot_acl(this: &Dfs, inode: InodeId).await -> Option<Option<FoundAcl>>;
    Dfs::may_shrink(this: &Dfs, file: &Attr) -> bool;
    Dfs::report_users(this: &Dfs, users: Users).await -> ();
    Dfs::set_top(this: &Dfs, inode: InodeId, path: &str).await -> ();
    Dfs::squashes_root(this: &Dfs) -> bool;
    Dfs::traffic(this: &Dfs) -> u64;
    Dfs::try_named(this: &Dfs, parent: InodeId, name: &Name) -> Option<InodeId>;
    Dfs::until_naming_resumes(this: &Dfs, naming: &Naming).await -> ();
    Dfs::until_naming_stalls(this: &Dfs, naming: &Naming).await -> ();
    Naming::of(parent: InodeId, name: Option<&Name>) -> Naming;
    Successor::set_top(this: &Successor, inode: InodeId, path: &str) -> ();
}

/// Callers construct this type too.
const _: fn(Vec<(InodeId, Name)>, Option<InodeId>) -> Naming =
    |names, linked| Naming { names, linked };
