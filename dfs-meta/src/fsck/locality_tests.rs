//! Tests that the audit reads each table in order, however the inode numbers are scattered.

use super::{BLOCK, FOLDER, LARGE, UseId, UseRow, audit, inode, populated, use_id};
use crate::{
    command::Act,
    snapshots::SnapshotChange,
    tables::{
        damage::Damage,
        key::KeyRange,
        txn::{Direction, Each, Read},
    },
};
use dfs_proto::{
    change::{CommitBytes, Make},
    checksum::mix,
    extent::Extent,
    id::InodeId,
};
use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
};

/// Counts the lookups that go backwards in their table. Those within one directory are near enough.
struct Seeks<R> {
    read: R,
    last: RefCell<BTreeMap<u8, Vec<u8>>>,
    backwards: Cell<u32>,
}

impl<R: Read> Read for Seeks<R> {
    fn value(&self, key: &[u8]) -> Result<Option<&[u8]>, Damage> {
        let place = if b"DN".contains(&key[0]) {
            &key[..9]
        } else {
            key
        };
        let last = self.last.borrow_mut().insert(key[0], place.to_vec());
        let is_back = last.is_some_and(|last| *last > *place);
        self.backwards
            .set(self.backwards.get() + u32::from(is_back));
        self.read.value(key)
    }

    fn visit(
        &self,
        range: &KeyRange,
        direction: Direction,
        each: &mut Each<'_>,
    ) -> Result<(), Damage> {
        self.read.visit(range, direction, each)
    }
}

#[test]
fn an_audit_makes_no_random_read_for_a_sound_file() {
    let mut bench = populated();
    let file = |number: u32| InodeId(mix(number.into()) >> 8);
    for number in 0..500 {
        bench.make(
            FOLDER,
            &number.to_string(),
            Make::File { open: true },
            file(number),
        );
        let extents = vec![Extent {
            file_offset: 0,
            len: 10,
            block: BLOCK,
            block_offset: 2000 + 10 * number,
        }];
        bench.commit(
            file(number),
            CommitBytes::Extents {
                extents,
                from_inline: None,
            },
        );
    }
    for faults in [0, 1] {
        let (last, backwards) = Default::default();
        let seeks = Seeks {
            read: bench.machine.tables().view(),
            last,
            backwards,
        };
        assert_eq!(audit(&seeks, &mut |_| true).unwrap().listed.len(), faults);
        assert!(seeks.backwards.get() < 30, "{:?}", seeks.backwards);
        drop(seeks);
        bench.damage(|txn| inode(txn, file(7), |row| row.links = 5));
    }
}

#[test]
fn an_old_extent_and_its_reverse_row_must_match() {
    let mut bench = populated();
    bench.act(Act::Snapshots(SnapshotChange::Snapshot));
    let extents = vec![Extent {
        file_offset: 0,
        len: 1000,
        block: BLOCK,
        block_offset: 5000,
    }];
    bench.commit(
        LARGE,
        CommitBytes::Extents {
            extents,
            from_inline: None,
        },
    );
    assert_eq!(bench.audit().listed, []);
    let ending = |until| UseId {
        until: Some(until),
        ..use_id()
    };
    bench.damage(|txn| {
        txn.delete::<UseRow>(ending(1));
        txn.put(ending(2), &UseRow { len: 1000 });
    });
    let found = format!("{:?}", bench.audit());
    assert!(
        found.contains("lacks the reverse extent") && found.contains("records an old extent"),
        "{found}"
    );
}
