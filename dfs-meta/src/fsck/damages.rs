//! Test cases: each kind of metadata damage that the audit must detect.

use super::*;

pub(super) fn inode(txn: &mut Txn<'_>, inode: InodeId, change: impl FnOnce(&mut InodeRow)) {
    let mut row = txn.row::<InodeRow>(inode).expect("reads").expect("there");
    change(&mut row);
    txn.put(inode, &row);
}

/// Deletes a directory entry and its listing row.
pub(super) fn lose(txn: &mut Txn<'_>, parent: InodeId, text: &str) {
    let row = txn.row::<DirentRow>((parent, &name(text)));
    let row = row.expect("reads").expect("there");
    txn.delete::<DirentRow>((parent, &name(text)));
    txn.delete::<ListingRow>((parent, row.cookie));
}

/// Adds a reverse extent that has no extent.
pub(super) fn claim(txn: &mut Txn<'_>, inode: InodeId, offset: u64, block_offset: u32) {
    let extent = ExtentId {
        inode,
        generation: 0,
        offset,
    };
    let id = UseId {
        until: None,
        block: BLOCK,
        block_offset,
        extent,
    };
    txn.put(id, &UseRow { len: 77 });
}

/// Adds a listing row.
pub(super) fn list(
    txn: &mut Txn<'_>,
    at: (InodeId, u64),
    text: &str,
    inode: InodeId,
    kind: FileKind,
) {
    let name = name(text);
    txn.put(at, &ListingRow { name, inode, kind });
}

pub(super) type Damaging = fn(&mut Txn<'_>);

/// The expected result of a repair.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Fate {
    /// The fault has a fix.
    Fixed,
    /// The fix of another reported fault repairs this one too.
    Follows,
    /// The fault is reported and remains.
    Reported,
}

use Fate::{Fixed, Follows, Reported};

/// The expected message, the expected result, and the function that causes the damage.
pub(super) const DAMAGES: &[(&str, Fate, Damaging)] = &[
    (
        "directory 20 has 3 entries and 3 links, but records 4 and 3",
        Fixed,
        |txn| {
            inode(txn, FOLDER, |row| row.size = 4);
        },
    ),
    (
        "directory 21 has 2 entries and 2 links, but records 2 and 3",
        Fixed,
        |txn| {
            inode(txn, INNER, |row| row.links = 3);
        },
    ),
    ("inode 23 has 2 names but records 5", Fixed, |txn| {
        inode(txn, SMALL, |row| row.links = 5);
    }),
    (
        "inode 22 has 1000 bytes, 1 extents, 0 attributes, 1 handles, but records 999 bytes",
        Fixed,
        |txn| {
            inode(txn, LARGE, |row| row.stored = 999);
        },
    ),
    (
        "inode 22 has 1000 bytes, 1 extents, 0 attributes, 1 handles, but records 1000 bytes, \
         4 extents",
        Fixed,
        |txn| {
            inode(txn, LARGE, |row| row.extents = 4);
        },
    ),
    ("0 attributes, 2 handles", Fixed, |txn| {
        inode(txn, LARGE, |row| row.opens = 2)
    }),
    (
        "1 attributes, 0 handles, but records 0 bytes, 0 extents, 3 attributes",
        Fixed,
        |txn| {
            inode(txn, SMALL, |row| row.xattrs = 3);
        },
    ),
    ("the totals are", Fixed, |txn| {
        let totals = TotalsRow {
            inodes: 1,
            stored: 1,
            blocks: 9,
            sessions: 9,
        };
        txn.put((), &totals);
    }),
    ("the quota of directory 20 counts 99 inodes", Fixed, |txn| {
        let mut row = txn.row::<QuotaRow>(FOLDER).expect("reads").expect("there");
        (row.counted.inodes, row.counted.bytes) = (99, 7);
        txn.put(FOLDER, &row);
    }),
    ("block 5 lacks the reverse extent at 0", Fixed, |txn| {
        txn.delete::<UseRow>(use_id())
    }),
    (
        "block 5 records that inode 23 has 77 of its bytes at 0, but no such extent exists",
        Fixed,
        |txn| claim(txn, SMALL, 0, 100),
    ),
    ("block 5 has a wrong unsettled marker", Fixed, |txn| {
        txn.delete::<WritingRow>((SESSION, BLOCK));
    }),
    ("block 6 is unused, but not marked", Fixed, |txn| {
        let mut row = txn
            .row::<BlockRow>(EMPTY_BLOCK)
            .expect("reads")
            .expect("there");
        row.state = BlockState::Sealed(0);
        txn.put(EMPTY_BLOCK, &row);
    }),
    ("block 6 has a wrong unused marker", Fixed, |txn| {
        let mut row = txn
            .row::<BlockRow>(EMPTY_BLOCK)
            .expect("reads")
            .expect("there");
        row.state = BlockState::Sealed(0);
        txn.put(EMPTY_BLOCK, &row);
        txn.put(
            EMPTY_BLOCK,
            &UnusedRow {
                since: Timestamp::EPOCH,
                collecting: true,
            },
        );
    }),
    (
        "block 9 is marked as unused but does not exist",
        Fixed,
        |txn| {
            txn.put(
                BlockId(9),
                &UnusedRow {
                    since: Timestamp::EPOCH,
                    collecting: false,
                },
            );
        },
    ),
    ("block 5 is marked fragmented but is Open", Fixed, |txn| {
        txn.put(BLOCK, &FragmentedRow::prompt(Timestamp::EPOCH));
    }),
    ("block 5 was punched 0 times", Reported, |txn| {
        txn.put(
            BLOCK,
            &HolesRow {
                ranges: vec![(0, 4096)],
            },
        );
    }),
    (
        "inode 22: its 1000 bytes at 0 are in block 5, which does not exist",
        Reported,
        |txn| {
            txn.delete::<BlockRow>(BLOCK);
        },
    ),
    (
        "inode 22: its 1000 bytes at 0 are in block 5, which is Sealed(500)",
        Reported,
        |txn| {
            let mut row = txn.row::<BlockRow>(BLOCK).expect("reads").expect("there");
            (row.state, row.synced) = (BlockState::Sealed(500), 0);
            txn.put(BLOCK, &row);
        },
    ),
    (
        "inode 22: its bytes at 900 are mapped twice",
        Reported,
        |txn| {
            let id = ExtentId {
                offset: 900,
                ..extent_id()
            };
            txn.put(
                id,
                &ExtentRow {
                    len: 10,
                    block: BLOCK,
                    block_offset: 0,
                },
            );
        },
    ),
    (
        "extents of inode 99, generation 0, are orphaned",
        Reported,
        |txn| {
            let id = ExtentId {
                inode: InodeId(99),
                ..extent_id()
            };
            txn.put(
                id,
                &ExtentRow {
                    len: 10,
                    block: BLOCK,
                    block_offset: 0,
                },
            );
        },
    ),
    ("bytes of inode 99, which does not exist", Reported, |txn| {
        txn.put(InodeId(99), &InlineRow(Bytes::from("x")));
    }),
    (
        "attributes of inode 99, which does not exist",
        Reported,
        |txn| {
            txn.put((InodeId(99), &b"user.x"[..]), &XattrRow(Bytes::from("x")));
        },
    ),
    (
        "entry \"large\" of directory 21 names inode 22, which does not exist",
        Reported,
        |txn| {
            txn.delete::<InodeRow>(LARGE);
        },
    ),
    ("inode 24 has 0 names but records 1", Fixed, |txn| {
        let row = txn
            .row::<DirentRow>((FOLDER, &name("link")))
            .expect("reads")
            .expect("there");
        txn.delete::<DirentRow>((FOLDER, &name("link")));
        txn.delete::<ListingRow>((FOLDER, row.cookie));
    }),
    (
        "directory 20 lists \"link\", which has no entry",
        Fixed,
        |txn| {
            txn.delete::<DirentRow>((FOLDER, &name("link")));
        },
    ),
    (
        "entry \"small\" of directory 21 has no matching listing row",
        Fixed,
        |txn| {
            let row = txn
                .row::<DirentRow>((INNER, &name("small")))
                .expect("reads")
                .expect("there");
            let listed = ListingRow {
                name: name("small"),
                inode: SMALL,
                kind: FileKind::Fifo,
            };
            txn.put((INNER, row.cookie), &listed);
        },
    ),
    (
        "directory 21 is in directory 20, but records parent 1",
        Fixed,
        |txn| {
            inode(txn, INNER, |row| row.parent = InodeId::ROOT);
        },
    ),
    ("directory 20 is not below the root", Follows, |txn| {
        inode(txn, FOLDER, |row| row.parent = INNER);
    }),
    (
        "there are entries of directory 98, which does not exist",
        Fixed,
        |txn| {
            let row = DirentRow {
                inode: SMALL,
                cookie: 1,
            };
            txn.put((InodeId(98), &name("a")), &row);
        },
    ),
    ("link 24 has lost its target", Reported, |txn| {
        txn.delete::<InlineRow>(LINK)
    }),
    (
        "inode 24 has None inline bytes and 0 extents, but records Inline",
        Reported,
        |txn| {
            txn.delete::<InlineRow>(LINK);
        },
    ),
    (
        "inode 22 ends at 10 and has bytes up to 1000",
        Fixed,
        |txn| {
            inode(txn, LARGE, |row| row.size = 10);
        },
    ),
    ("inode 97 is open but does not exist", Fixed, |txn| {
        txn.put((SESSION, InodeId(97)), &OpenRow::default())
    }),
    (
        "inode 96 has no name, is not open, and is not queued for deletion",
        Fixed,
        |txn| {
            let row = InodeRow::new(FileKind::File, 0, (0, 0), Timestamp::EPOCH);
            txn.put(InodeId(96), &row);
        },
    ),
    (
        "directory 21 is counted in None, and 20 above it in Some(",
        Fixed,
        |txn| {
            inode(txn, INNER, |row| row.quota = None);
        },
    ),
    (
        "directory 20 has a policy and is under Some(None)",
        Fixed,
        |txn| {
            inode(txn, FOLDER, |row| row.policy = None);
        },
    ),
    (
        "directory 21 is not under the policy of directory 20 above it",
        Fixed,
        |txn| {
            inode(txn, INNER, |row| row.policy = None);
        },
    ),
    (
        "block 5 wants Wants { usual: true, most: 1 }",
        Fixed,
        |txn| {
            let row = txn.row::<BlockRow>(BLOCK).expect("reads").expect("there");
            let wants = Wants {
                usual: true,
                most: 1,
            };
            txn.put(BLOCK, &BlockRow { wants, ..row });
        },
    ),
    (
        "entry \"ghost\" of directory 20 names inode 95, which does not exist",
        Fixed,
        |txn| {
            let row = DirentRow {
                inode: InodeId(95),
                cookie: 77,
            };
            txn.put((FOLDER, &name("ghost")), &row);
        },
    ),
    (
        "entry \"second\" of directory 20 has no matching listing row",
        Fixed,
        |txn| {
            let row = txn.row::<DirentRow>((FOLDER, &name("second")));
            let row = row.expect("reads").expect("there");
            txn.delete::<ListingRow>((FOLDER, row.cookie));
        },
    ),
    (
        "entry \"small\" of directory 21 has no matching listing row",
        Fixed,
        |txn| {
            // The cookie belongs to another entry.
            let large = txn.row::<DirentRow>((INNER, &name("large")));
            let cookie = large.expect("reads").expect("there").cookie;
            let row = DirentRow {
                inode: SMALL,
                cookie,
            };
            txn.put((INNER, &name("small")), &row);
        },
    ),
    (
        "directory 21 has a listing 2 but its next cookie is 1",
        Fixed,
        |txn| {
            inode(txn, INNER, |row| row.next_cookie = 1);
        },
    ),
    (
        "directory 20 lists \"old\", which has no entry",
        Fixed,
        |txn| list(txn, (FOLDER, 60), "old", SMALL, FileKind::File),
    ),
    (
        "directory 20 lists \"nothing\", which has no entry",
        Fixed,
        |txn| list(txn, (FOLDER, 60), "nothing", InodeId(95), FileKind::File),
    ),
    (
        "directory 93 lists \"small\", which has no entry",
        Fixed,
        |txn| list(txn, (InodeId(93), 1), "small", SMALL, FileKind::File),
    ),
    ("directory 20 has 0 names", Fixed, |txn| {
        lose(txn, InodeId::ROOT, "folder");
    }),
    (
        "there are entries of directory 21, which does not exist",
        Fixed,
        |txn| txn.delete::<InodeRow>(INNER),
    ),
    (
        "there are entries of directory 20, which does not exist",
        Fixed,
        |txn| txn.delete::<InodeRow>(FOLDER),
    ),
    (
        "there are entries of directory 21, which does not exist",
        Fixed,
        |txn| inode(txn, INNER, |row| row.links = 0),
    ),
    ("directory 21 has 2 names", Reported, |txn| {
        let row = DirentRow {
            inode: INNER,
            cookie: 60,
        };
        txn.put((InodeId::ROOT, &name("again")), &row);
        list(
            txn,
            (InodeId::ROOT, 60),
            "again",
            INNER,
            FileKind::Directory,
        );
    }),
    ("inode 23 has 2 names but records 0", Fixed, |txn| {
        inode(txn, SMALL, |row| row.links = 0);
    }),
    (
        "inode 22 has None inline bytes and 1 extents, but records Empty",
        Fixed,
        |txn| inode(txn, LARGE, |row| row.body = Body::Empty),
    ),
    (
        "inode 24 has Some(5) inline bytes and 0 extents, but records Extents",
        Fixed,
        |txn| inode(txn, LINK, |row| row.body = Body::Extents),
    ),
    (
        "inode 22 has Some(1) inline bytes and 1 extents, but records Extents",
        Reported,
        |txn| txn.put(LARGE, &InlineRow(Bytes::from("x"))),
    ),
    ("link 24 has lost its target", Fixed, |txn| {
        inode(txn, LINK, |row| row.size = 3);
    }),
    (
        "session 50 holds inode 23 but does not exist",
        Fixed,
        |txn| {
            txn.put((SessionId(50), SMALL), &OpenRow::default());
            inode(txn, SMALL, |row| row.opens += 1);
        },
    ),
    (
        "block 9 is marked as unsettled but does not exist",
        Fixed,
        |txn| txn.put((SESSION, BlockId(9)), &WritingRow),
    ),
    (
        "block 9 is marked as having holes but does not exist",
        Fixed,
        |txn| {
            let ranges = vec![(0, 4096)];
            txn.put(BlockId(9), &HolesRow { ranges });
        },
    ),
    (
        "block 9 is marked fragmented but does not exist",
        Fixed,
        |txn| {
            txn.put(BlockId(9), &FragmentedRow::prompt(Timestamp::EPOCH));
        },
    ),
    ("block 6 has a wrong unused marker", Fixed, |txn| {
        let row = txn.row::<BlockRow>(EMPTY_BLOCK);
        let mut row = row.expect("reads").expect("there");
        row.state = BlockState::Collecting;
        txn.put(EMPTY_BLOCK, &row);
    }),
    ("block 5 has a wrong unused marker", Reported, |txn| {
        let mut row = txn.row::<BlockRow>(BLOCK).expect("reads").expect("there");
        row.state = BlockState::Collecting;
        txn.put(BLOCK, &row);
    }),
    (
        "directory 94 awaits counting but does not exist",
        Fixed,
        |txn| txn.put(InodeId(94), &UncountedRow::default()),
    ),
    (
        "directory 20 has a quota and is counted in None",
        Fixed,
        |txn| inode(txn, FOLDER, |row| row.quota = None),
    ),
    (
        "inodes are counted in the quota of directory 20, whose quota chain is broken",
        Reported,
        |txn| txn.delete::<QuotaRow>(FOLDER),
    ),
    (
        "inodes are counted in the quota of directory 20, whose quota chain is broken",
        Reported,
        |txn| {
            let mut row = txn.row::<QuotaRow>(FOLDER).expect("reads").expect("there");
            row.above = Some(FOLDER);
            txn.put(FOLDER, &row);
        },
    ),
    ("inode 25 has 40 bytes", Fixed, |txn| {
        txn.put(NOTE, &InlineRow(Bytes::from(vec![7; 40])));
    }),
    (
        "block 5 records that inode 25 has 77 of its bytes at 0, but no such extent exists",
        Fixed,
        |txn| claim(txn, NOTE, 0, 900),
    ),
    (
        "block 5 is marked for garbage collection, but is Open",
        Fixed,
        |txn| {
            let (since, collecting) = (Timestamp::EPOCH, true);
            txn.put(BLOCK, &UnusedRow { since, collecting });
        },
    ),
    (
        "inode 22 has 1000 bytes, 1 extents, 0 attributes, 1 handles, but records 1000 bytes, \
         0 extents",
        Fixed,
        |txn| inode(txn, LARGE, |row| row.extents = 0),
    ),
    (
        "directory 21 has 2 entries and 2 links, but records 0 and 2",
        Fixed,
        |txn| inode(txn, INNER, |row| row.size = 0),
    ),
    (
        "block 5 records that inode 22 has 77 of its bytes at 10, but no such extent exists",
        Fixed,
        |txn| claim(txn, LARGE, 10, 2000),
    ),
    (
        "inode 22 has bytes of block 5 at 0 that were punched",
        Reported,
        |txn| {
            let mut row = txn.row::<BlockRow>(BLOCK).expect("reads").expect("there");
            (row.state, row.punched) = (BlockState::Sealed(2000), 1);
            txn.put(BLOCK, &row);
            txn.delete::<WritingRow>((SESSION, BLOCK));
            let ranges = vec![(0, 1500)];
            txn.put(BLOCK, &HolesRow { ranges });
        },
    ),
];
