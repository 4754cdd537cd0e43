//! Fuzz targets for the master's untrusted input from disks and clients, for tests and cargo-fuzz.
//!
//! Each target maps bytes to a verdict and asserts the invariants of the input that it accepts.

use crate::{
    apply::{Machine, MemoryTables, Settings as TablesSettings, Storage},
    bench::{self, Bench, allocate, make, placement},
    command::{Act, Command, Grant},
    fsck::{Faults, audit},
    namespace::acl::List,
    oracle::check,
    tables::{
        key::{Counter, Key},
        row::{self, Row},
        rows::{
            AbandonedRow, AmpleRow, AuditRow, BlockRow, BoundedRow, ChaptersRow, DirentRow,
            EpochsRow, EraRow, ExtentRow, FilesystemRow, FragmentedRow, HolesRow, IdentityRow,
            InlineRow, InodeRow, JobsRow, KeyNumberRow, ListingRow, LockRow, LockedRow, MinionRow,
            NumbersRow, OpenRow, PolicyRow, PositionRow, ProgressRow, QuotaRow, RecoveredRow,
            ReplyRow, ReservedInodesRow, RunningRow, SecurityRow, SessionRow, SnapshotsRow,
            TotalsRow, TrimRow, UncountedRow, UndoRow, UnusedRow, UseRow, WritingRow, XattrRow,
        },
        version::Version,
    },
};
use bytes::Bytes;
use dfs_proto::{
    block::Copies,
    change::{Change, CommitBytes, Make},
    checksum::Crc32c,
    error::FsError,
    extent::Extent,
    id::{BlockId, InodeId},
    minion::{DiskState, Registration},
    view::Limits,
};
use std::sync::Arc;

/// Accepted, or rejected with a reason.
pub type Verdict = Result<(), String>;

/// A fuzz target: maps bytes to a verdict.
pub type Parser = fn(&[u8]) -> Verdict;

/// All parsers of this crate, by the names of their targets.
pub const PARSERS: &[(&str, Parser)] = &[
    ("master_commands", commands),
    ("master_rows", rows),
    ("master_snapshot", snapshot),
    ("master_changes", changes),
    ("master_acl", acl),
];

/// Applies a sequence of changes from one session. Each must succeed or be rejected, without being
/// reported as table damage. The tables must be consistent afterwards.
pub fn changes(bytes: &[u8]) -> Verdict {
    let mut bench = Bench::used();
    let (mut rest, mut refused) = (bytes, None);
    for _ in 0..20 {
        let Ok((change, behind)) = postcard::take_from_bytes::<Change>(rest) else {
            break;
        };
        rest = behind;
        refused = bench.change_as_granted(change).err();
    }
    let reader = bench.machine.reader();
    let found = check(&reader.view_tables()).expect("no damage");
    assert_eq!(found, []);
    let audited = audit(&reader.view_tables(), &mut |_| true);
    assert_eq!(audited, Ok(Faults::default()));
    match (refused, rest.len() == bytes.len()) {
        (Some(error), _) => Err(error.to_string()),
        (None, true) => Err("no change".to_owned()),
        (None, false) => Ok(()),
    }
}

/// Decodes the commands of one log entry.
pub fn commands(bytes: &[u8]) -> Verdict {
    let commands = postcard::from_bytes::<Vec<Command>>(bytes).map_err(|e| e.to_string())?;
    let again = postcard::to_stdvec(&commands).expect("serialises");
    assert_eq!(postcard::from_bytes::<Vec<Command>>(&again), Ok(commands));
    Ok(())
}

impl Bench {
    /// A small file system in use: files with extents and inline bytes, a directory with a quota.
    pub(crate) fn used() -> Bench {
        let mut bench = Bench::new();
        bench.act(registration());
        for change in use_it() {
            bench.change_as_granted(change).expect("a valid change");
        }
        let limits = Limits {
            bytes: Some(1 << 30),
            inodes: Some(9),
        };
        bench.act(Act::Policy {
            directory: InodeId(101),
            copies: Some(Copies {
                wanted: 2,
                least: 1,
            }),
        });
        bench.act(Act::Quota {
            directory: InodeId(101),
            limits: Some(limits),
        });
        bench
    }

    /// Applies a change with the ids that a leader would grant: inodes from 101, blocks from 201.
    pub(crate) fn change_as_granted(&mut self, change: Change) -> Result<(), FsError> {
        let grant = match &change {
            Change::Make { .. } | Change::MakeUnnamed { .. } => {
                Grant::Inode(InodeId(101 + self.sequence))
            }
            Change::Allocate { .. } => placement(BlockId(201 + self.sequence), 1),
            _ => Grant::Nothing,
        };
        self.try_change(change, grant).map(drop)
    }
}

fn registration() -> Act {
    let disk = DiskState {
        disk: dfs_proto::id::DiskId(1),
        path: "/d".to_owned(),
        bytes_total: 1 << 40,
        bytes_free: 1 << 39,
        bytes_used: 0,
        blocks: 0,
        failed: None,
    };
    Act::RegisterMinion(Registration {
        filesystem: None,
        minion: None,
        addresses: vec!["127.0.0.1:7500".to_owned()],
        host: "h".to_owned(),
        rack: String::new(),
        build: "b".to_owned(),
        disks: vec![disk],
    })
}

fn use_it() -> Vec<Change> {
    let extent = |file_offset, block_offset| Extent {
        file_offset,
        len: 8192,
        block: BlockId(204),
        block_offset,
    };
    vec![
        make(InodeId(1), "directory", Make::Directory),
        make(InodeId(101), "large", Make::File { open: true }),
        make(InodeId(1), "small", Make::File { open: true }),
        allocate(InodeId(101)),
        bench::commit(
            (InodeId(102), 0),
            CommitBytes::Extents {
                extents: vec![extent(0, 0), extent(20_000, 8192)],
                from_inline: None,
            },
            Vec::new(),
        ),
        make(
            InodeId(1),
            "link",
            Make::Symlink(Bytes::from_static(b"small")),
        ),
    ]
}

/// Parses a key length (1 byte), a key and its row.
pub fn rows(bytes: &[u8]) -> Verdict {
    let (len, rest) = bytes.split_first().ok_or("empty input")?;
    let (key, value) = rest
        .split_at_checked(usize::from(*len))
        .ok_or("truncated key")?;
    let parsed = Key::parse(key).map_err(|damage| damage.to_string())?;
    assert_eq!(&*parsed.bytes(), key);
    match parsed {
        Key::Inode(_) => row::<InodeRow>(key, value),
        Key::Inline(_) => row::<InlineRow>(key, value),
        Key::Dirent { .. } => row::<DirentRow>(key, value),
        Key::Listing { .. } => row::<ListingRow>(key, value),
        Key::Xattr { .. } => row::<XattrRow>(key, value),
        Key::Extent { .. } => row::<ExtentRow>(key, value),
        Key::Block(_) => row::<BlockRow>(key, value),
        Key::Use { .. } => row::<UseRow>(key, value),
        Key::Writing { .. } => row::<WritingRow>(key, value),
        Key::Unused(_) => row::<UnusedRow>(key, value),
        Key::Fragmented(_) => row::<FragmentedRow>(key, value),
        Key::Scattered(..) => row::<crate::tables::rows::ScatteredRow>(key, value),
        Key::Holes(_) => row::<HolesRow>(key, value),
        Key::Retained(_) => row::<crate::tables::rows::RetainedRow>(key, value),
        Key::Outbox(_) => row::<crate::tables::rows::OutboxRow>(key, value),
        Key::LostLocks(_) => row::<crate::tables::rows::LostLocksRow>(key, value),
        Key::Redo(_) => row::<crate::tables::rows::RedoRow>(key, value),
        Key::Abandoned(_) => row::<AbandonedRow>(key, value),
        Key::Session(_) => row::<SessionRow>(key, value),
        Key::Open { .. } => row::<OpenRow>(key, value),
        Key::Lock { .. } => row::<LockRow>(key, value),
        Key::Locked { .. } => row::<LockedRow>(key, value),
        Key::Reply { sequence: 0, .. } => row::<ProgressRow>(key, value),
        Key::Reply { .. } => row::<ReplyRow>(key, value),
        Key::Minion(_) => row::<MinionRow>(key, value),
        Key::Trim(_) => row::<TrimRow>(key, value),
        Key::Quota(_) => row::<QuotaRow>(key, value),
        Key::QuotaRule(_) => row::<crate::tables::rows::QuotaRuleRow>(key, value),
        Key::FormerPolicy(_) => row::<crate::tables::rows::FormerPolicyRow>(key, value),
        Key::Volume(_) => row::<crate::tables::rows::VolumeRow>(key, value),
        Key::Charge(_) => row::<crate::tables::rows::ChargeRow>(key, value),
        Key::Uncounted(_) => row::<UncountedRow>(key, value),
        Key::Policy(_) => row::<PolicyRow>(key, value),
        Key::Ample(_) => row::<AmpleRow>(key, value),
        Key::Identity(_) => row::<IdentityRow>(key, value),
        Key::Stripe(_) => row::<crate::tables::rows::StripeRow>(key, value),
        Key::Spare(_) => row::<crate::tables::rows::SpareRow>(key, value),
        Key::Declined(_) => row::<crate::tables::rows::DeclinedRow>(key, value),
        Key::Event(_) => row::<crate::tables::rows::EventRow>(key, value),
        Key::Link(_) => row::<crate::tables::rows::LinkRow>(key, value),
        Key::Ending(_) => row::<crate::tables::rows::EndingRow>(key, value),
        Key::Counter(which) => counter(which, key, value),
        Key::Audit(_) => row::<AuditRow>(key, value),
        Key::Version { .. } => Version::decode(key, value)
            .map(drop)
            .map_err(|damage| damage.to_string()),
    }
}

fn counter(which: Counter, key: &[u8], value: &[u8]) -> Verdict {
    match which {
        Counter::Late => row::<crate::tables::rows::LateRow>(key, value),
        Counter::Machines => row::<crate::tables::rows::MachinesRow>(key, value),
        Counter::Facts => row::<crate::tables::rows::FactsRow>(key, value),
        Counter::Pins => row::<crate::tables::rows::PinsRow>(key, value),
        Counter::Cold => row::<crate::tables::rows::ColdRow>(key, value),
        Counter::Upkeep => row::<crate::tables::rows::UpkeepRow>(key, value),
        Counter::Index => row::<crate::tables::rows::IndexRow>(key, value),
        Counter::Era => row::<EraRow>(key, value),
        Counter::Snapshots => row::<SnapshotsRow>(key, value),
        Counter::Level => row::<crate::tables::level::Level>(key, value),
        Counter::Bounded => row::<BoundedRow>(key, value),
        Counter::Running => row::<RunningRow>(key, value),
        Counter::Undo => row::<UndoRow>(key, value),
        Counter::Jobs => row::<JobsRow>(key, value),
        Counter::SnapshotSpace => row::<crate::tables::rows::SnapshotSpaceRow>(key, value),
        Counter::Lenient => row::<crate::tables::rows::LenientRow>(key, value),
        Counter::Backup => row::<crate::tables::rows::BackupRow>(key, value),
        Counter::Unmarked => row::<crate::tables::rows::UnmarkedRow>(key, value),
        Counter::Renewal => row::<crate::tables::rows::RenewalRow>(key, value),
        Counter::Trash => row::<crate::tables::rows::TrashRow>(key, value),
        Counter::Offsite => row::<crate::tables::rows::OffsiteRow>(key, value),
        Counter::Undone => row::<crate::tables::rows::UndoneRow>(key, value),
        Counter::Security => row::<SecurityRow>(key, value),
        Counter::Filesystem => row::<FilesystemRow>(key, value),
        Counter::Numbers => row::<NumbersRow>(key, value),
        Counter::EpochTimes => row::<crate::tables::rows::EpochTimesRow>(key, value),
        Counter::Epochs => row::<EpochsRow>(key, value),
        Counter::Totals => row::<TotalsRow>(key, value),
        Counter::Position => row::<PositionRow>(key, value),
        Counter::Recovered => row::<RecoveredRow>(key, value),
        Counter::Chapters => row::<ChaptersRow>(key, value),
        Counter::KeyNumber => row::<KeyNumberRow>(key, value),
        Counter::ReservedInodes => row::<ReservedInodesRow>(key, value),
    }
}

fn row<R: Row>(key: &[u8], value: &[u8]) -> Verdict {
    let row: R = row::decode(key, value).map_err(|damage| damage.to_string())?;
    let again = row::encode(&row, Vec::new());
    let back: R = row::decode(key, &again).expect("an encoded row decodes");
    assert_eq!(row::encode(&back, Vec::new()), again);
    Ok(())
}

/// Installs a snapshot stream. The first byte selects whether its trailer is corrected first.
pub fn snapshot(bytes: &[u8]) -> Verdict {
    let (fix, stream) = bytes.split_first().ok_or("empty input")?;
    let mut stream = stream.to_vec();
    if *fix >= 128 {
        fix_trailer(&mut stream);
    }
    let mut machine = empty_machine();
    let before = machine.position();
    let installed = machine.install(&mut stream.as_slice());
    let reader = machine.reader();
    if let Err(damage) = installed {
        assert_eq!(machine.position(), before);
        let left = written(&machine);
        assert_eq!(
            left,
            written(&empty_machine()),
            "a rejected snapshot left rows"
        );
        return Err(damage.to_string());
    }
    let first = written(&machine);
    let mut other = empty_machine();
    other
        .install(&mut first.as_slice())
        .expect("a written snapshot installs");
    assert_eq!(written(&other), first);
    // The audit must report inconsistent rows, whatever they contain.
    let audited = audit(&reader.view_tables(), &mut |_| true);
    let found = check(&reader.view_tables()).map_err(|damage| damage.to_string())?;
    let audited = audited.map_err(|ended| ended.to_string())?;
    let but_locks = found
        .iter()
        .filter(|rule| !rule.0.split(' ').any(|word| word.starts_with("lock")));
    let overlooked = audited.listed.is_empty() && but_locks.count() > 0;
    assert!(!overlooked, "{found:?}");
    Ok(())
}

fn empty_machine() -> Machine {
    let storage = Storage::Memory(Arc::<MemoryTables>::default());
    Machine::open(&storage, TablesSettings::default()).expect("opens")
}

fn written(machine: &Machine) -> Vec<u8> {
    let mut bytes = Vec::new();
    let snapshot = machine.reader().image().expect("readable");
    snapshot
        .write_to(&mut bytes)
        .expect("writing to memory succeeds");
    bytes
}

/// Cuts the stream after the last complete row and appends a correct row count and checksum.
fn fix_trailer(stream: &mut Vec<u8>) {
    let (mut at, mut rows) = (13, 0u64);
    while let Some(head) = stream.get(at..at + 6) {
        let key = usize::from(u16::from_le_bytes([head[0], head[1]]));
        let value = u32::from_le_bytes([head[2], head[3], head[4], head[5]]) as usize;
        let next = at.saturating_add(6 + key).saturating_add(value);
        if key == 0 || next > stream.len() {
            break;
        }
        (at, rows) = (next, rows + 1);
    }
    stream.truncate(at);
    stream.extend([0; 2]);
    stream.extend(rows.to_le_bytes());
    let crc = Crc32c::of(stream);
    stream.extend(crc.0.to_le_bytes());
}

/// An access-control list, as a client sets it.
pub fn acl(bytes: &[u8]) -> Verdict {
    let Some(list) = List::parse(bytes).map_err(|error| error.to_string())? else {
        return Err("no list".to_owned());
    };
    assert_eq!(
        List::parse(&list.bytes()).ok().flatten(),
        Some(list.clone())
    );
    let mode = list.mode();
    assert_eq!(mode & !0o777, 0);
    let less = list.clone().inherited(0o640);
    assert_eq!(less.mode(), mode & 0o640);
    assert_eq!(list.with_mode(mode).mode(), mode);
    assert!(matches!(List::parse(&less.bytes()), Ok(Some(same)) if same == less));
    Ok(())
}
