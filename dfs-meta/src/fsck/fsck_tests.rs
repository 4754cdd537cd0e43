//! Tests that the audit detects and repairs each kind of metadata damage.
//!
//! Each damage is applied to a small sample file system. The slow oracle must detect it too, and
//! repairable tables must end up consistent.

#[path = "contradiction_tests.rs"]
mod contradiction_tests;
#[path = "damages.rs"]
mod damages;
#[path = "fix_tests.rs"]
mod fix_tests;
#[path = "locality_tests.rs"]
mod locality_tests;

use super::{Ended, audit};
use crate::{
    bench::{Bench, SESSION, allocate, commit, name, placement},
    command::{Act, Grant, Outcome},
    fsck::{Faults, Fix, with_place},
    oracle::check,
    tables::{
        key::{Key, KeyRange},
        row::Row,
        rows::{
            BlockRow, BlockState, Body, DirentRow, ExtentId, ExtentRow, FragmentedRow, HolesRow,
            InlineRow, InodeRow, ListingRow, OpenRow, QuotaRow, TotalsRow, TrimRow, UncountedRow,
            UnusedRow, UseId, UseRow, Wants, WritingRow, XattrRow,
        },
        txn::{Direction, Read, Rows, Txn},
    },
};
use bytes::Bytes;
use damages::{DAMAGES, Fate, inode};
use dfs_proto::{
    attr::FileKind,
    block::Copies,
    change::{Caller, Change, CommitBytes, FileCommit, Make, XattrMode},
    error::FsError,
    extent::Extent,
    id::{BlockId, InodeId, MinionId, SessionId},
    time::Timestamp,
    view::Limits,
};
use std::{collections::BTreeMap, ops::ControlFlow};

const FOLDER: InodeId = InodeId(20);
const INNER: InodeId = InodeId(21);
const LARGE: InodeId = InodeId(22);
const SMALL: InodeId = InodeId(23);
const LINK: InodeId = InodeId(24);
/// A file in the root directory with inline bytes.
const NOTE: InodeId = InodeId(25);
const BLOCK: BlockId = BlockId(5);
const EMPTY_BLOCK: BlockId = BlockId(6);

fn extent_id() -> ExtentId {
    ExtentId {
        inode: LARGE,
        generation: 0,
        offset: 0,
    }
}

fn use_id() -> UseId {
    UseId {
        until: None,
        block: BLOCK,
        block_offset: 100,
        extent: extent_id(),
    }
}

fn populated() -> Bench {
    let mut bench = Bench::new();
    bench.make(InodeId::ROOT, "folder", Make::Directory, FOLDER);
    bench.make(FOLDER, "inner", Make::Directory, INNER);
    bench.make(INNER, "large", Make::File { open: true }, LARGE);
    bench.make(INNER, "small", Make::File { open: false }, SMALL);
    bench.make(FOLDER, "link", Make::Symlink(Bytes::from("inner")), LINK);
    let link = Change::Link {
        inode: SMALL,
        parent: FOLDER,
        name: name("second"),
    };
    bench.change(link, Grant::Nothing);
    let xattr = Change::SetXattr {
        inode: SMALL,
        name: Bytes::from("user.a"),
        value: Bytes::from("b"),
        mode: XattrMode::Any,
        kill_set_group: false,
    };
    bench.change(xattr, Grant::Nothing);
    bench.change(allocate(LARGE), placement(BLOCK, 1));
    bench.change(allocate(LARGE), placement(EMPTY_BLOCK, 1));
    bench.make(InodeId::ROOT, "note", Make::File { open: false }, NOTE);
    let inline = CommitBytes::Inline {
        offset: 0,
        bytes: Bytes::from(vec![7; 100]),
        data_version: bench.row::<InodeRow>(NOTE).expect("there").data_version,
    };
    bench.commit(NOTE, inline);
    let extent = Extent {
        file_offset: 0,
        len: 1000,
        block: BLOCK,
        block_offset: 100,
    };
    let extents = vec![extent];
    let bytes = CommitBytes::Extents {
        extents,
        from_inline: None,
    };
    bench.commit(LARGE, bytes);
    bench.rule();
    bench.count();
    bench
}

impl Bench {
    fn commit(&mut self, inode: InodeId, bytes: CommitBytes) {
        let commit = commit((inode, 0), bytes, vec![(BLOCK, 1 << 20)]);
        self.change(commit, Grant::Nothing);
    }

    /// Gives `FOLDER` a policy and a quota.
    fn rule(&mut self) {
        self.act(Act::Policy {
            directory: FOLDER,
            copies: Some(Copies {
                wanted: 2,
                least: 1,
            }),
        });
        self.act(Act::Quota {
            directory: FOLDER,
            limits: Some(Limits {
                bytes: Some(1 << 20),
                inodes: None,
            }),
        });
    }

    /// Runs the background count to completion.
    fn count(&mut self) {
        while !matches!(
            self.act(Act::Count { entries_max: 100 }),
            Outcome::Counted { more: false }
        ) {}
    }

    fn damage(&self, damage: impl FnOnce(&mut Txn<'_>)) {
        let done = self.machine.tables().transact(|txn| {
            damage(txn);
            Ok::<_, crate::tables::damage::Damage>(())
        });
        done.expect("it is done");
    }

    fn audit(&self) -> Faults {
        let view = self.machine.tables().view();
        audit(&view, &mut |_| true).expect("it is read")
    }

    /// Returns the fixes that an audit proposes.
    fn fixes(&mut self) -> Vec<Fix> {
        let fixes = self.audit().listed.into_iter().filter_map(|one| one.fix);
        with_place(fixes.collect(), || InodeId(1000 + self.index))
    }

    /// Audits and fixes until no fix is left, at most five times. Returns the remaining faults.
    fn fixed(&mut self) -> Faults {
        for _ in 0..5 {
            let fixes = self.fixes();
            if fixes.is_empty() {
                break;
            }
            assert_eq!(self.act(Act::Fix(fixes)), Outcome::Done);
            self.count();
        }
        self.audit()
    }

    /// Returns all rows as keys and values.
    fn rows(&self) -> BTreeMap<Vec<u8>, Vec<u8>> {
        let mut rows = BTreeMap::new();
        let view = self.machine.tables().view();
        let visited = view.visit(&KeyRange::all(), Direction::Up, &mut |key, value| {
            rows.insert(key.to_vec(), value.to_vec());
            Ok(ControlFlow::Continue(()))
        });
        visited.expect("reads");
        rows
    }

    fn row<R: Row>(&self, id: R::Id<'_>) -> Option<R> {
        self.machine.tables().view().row::<R>(id).expect("reads")
    }
}

/// Returns the rows that a repair must preserve: inodes (keys only), file data and xattrs.
fn precious(rows: &BTreeMap<Vec<u8>, Vec<u8>>) -> Vec<(Vec<u8>, Option<Vec<u8>>)> {
    let mut precious = Vec::new();
    for (key, value) in rows {
        match Key::parse(key).expect("a key") {
            // This inode was created without a name, so the repair deletes it.
            Key::Inode(InodeId(96)) => {}
            Key::Inode(_) => precious.push((key.clone(), None)),
            Key::Extent { .. } | Key::Inline(_) | Key::Xattr { .. } => {
                precious.push((key.clone(), Some(value.clone())));
            }
            _ => {}
        }
    }
    precious
}

fn assert_nothing_is_lost(before: &BTreeMap<Vec<u8>, Vec<u8>>, bench: &Bench) {
    let after = bench.rows();
    for (key, value) in precious(before) {
        let still = after.get(&key);
        assert!(
            still.is_some() && (value.is_none() || still == value.as_ref()),
            "{} is lost",
            key.escape_ascii()
        );
    }
}

#[test]
fn each_damage_is_reported_and_repaired_if_possible() {
    for (what, fate, damage) in DAMAGES {
        let mut bench = populated();
        assert_eq!(bench.audit(), Faults::default());
        bench.damage(damage);
        let damaged = bench.rows();
        let found = bench.audit();
        let named = found.listed.iter().find(|fault| fault.what.contains(what));
        let named = named.unwrap_or_else(|| panic!("\"{what}\" is not in {found:#?}"));
        // Unrepairable damage may still have a partial fix.
        let fixable = named.fix.is_some();
        let expected = *fate == Fate::Fixed;
        assert!(fixable == expected || *fate == Fate::Reported, "{named:#?}");
        let oracle = check(&bench.machine.tables().view()).expect("reads");
        assert_ne!(oracle, [], "the oracle overlooks \"{what}\"");
        let left = bench.fixed();
        let oracle = check(&bench.machine.tables().view()).expect("reads");
        match fate {
            Fate::Reported => assert!(!left.listed.is_empty() && !oracle.is_empty(), "{what}"),
            Fate::Fixed | Fate::Follows => {
                assert_eq!((left, oracle), (Faults::default(), Vec::new()), "{what}");
            }
        }
        assert_nothing_is_lost(&damaged, &bench);
    }
}

#[test]
fn a_fix_skips_a_row_changed_since_the_audit() {
    let mut bench = populated();
    bench.damage(|txn| inode(txn, SMALL, |row| row.links = 5));
    let fixes = bench.fixes();
    let unlink = Change::Unlink {
        parent: FOLDER,
        name: name("second"),
    };
    bench.change(unlink, Grant::Nothing);
    bench.act(Act::Fix(fixes));
    let links = bench
        .machine
        .reader()
        .getattr(SMALL)
        .expect("is there")
        .answer
        .links;
    assert_eq!(links, 4, "only the unlink changed the count");
    assert_eq!(bench.fixed(), Faults::default());
    let links = bench
        .machine
        .reader()
        .getattr(SMALL)
        .expect("is there")
        .answer
        .links;
    assert_eq!(links, 1);
}

#[test]
fn an_audit_can_be_cancelled() {
    let bench = populated();
    bench.damage(|txn| {
        for n in 0..5000 {
            txn.put(InodeId(1000 + n), &TrimRow);
            let row = InodeRow::new(FileKind::File, 0, (0, 0), Timestamp::EPOCH);
            txn.put(InodeId(1000 + n), &row);
        }
    });
    let view = bench.machine.tables().view();
    let mut asked = 0;
    let ended = audit(&view, &mut |_| {
        asked += 1;
        asked < 2
    });
    assert_eq!((ended, asked), (Err(Ended::Stopped), 2));
    assert!(audit(&view, &mut |_| true).is_ok());
}
