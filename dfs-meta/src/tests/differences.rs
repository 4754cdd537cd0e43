//! The oracle of `dfs diff`: asks about every path of both trees, as a walk through `.snapshot` does.

use crate::{
    reader::Reader,
    snapshots::{
        diff::{Comparison, PRESENT, Side},
        read::answer,
    },
    tables::{
        key::{Key, all},
        rows::{SnapshotsRow, XattrRow},
        snapshot::SnapshotView,
        txn::Rows,
    },
};
use dfs_proto::{
    attr::{Attr, FileKind},
    error::FsError,
    name::Name,
    service::{
        Asker, Difference, DifferenceKind as Kind, SnapshotAnswer, SnapshotQuery, SnapshotRequest,
    },
};
use std::collections::BTreeSet;

struct Oracle<'a> {
    reader: &'a Reader,
    asker: &'a Asker,
    snapshots: [u32; 2],
    found: Vec<Difference>,
}

impl Oracle<'_> {
    fn ask(
        &self,
        snapshot: u32,
        path: &[Name],
        query: SnapshotQuery,
    ) -> Result<SnapshotAnswer, FsError> {
        let asker = Asker {
            path: [&self.asker.path, path].concat(),
            ..self.asker.clone()
        };
        let request = SnapshotRequest {
            base: asker.root,
            asker,
            knows_groups: true,
            snapshot,
            query,
        };
        Ok(answer(&self.reader.view_tables(), &request)?.0)
    }

    fn stat(&self, snapshot: u32, path: &[Name]) -> Result<Option<Attr>, Kind> {
        if snapshot == PRESENT {
            let root = self.reader.getattr(self.asker.root).unwrap().answer;
            let step = |at: Attr, name| Some(self.reader.lookup(at.inode, name).ok()?.answer);
            return Ok(self.asker.path.iter().chain(path).try_fold(root, step));
        }
        match self.ask(snapshot, path, SnapshotQuery::Stat) {
            Ok(SnapshotAnswer::Attr(attr)) => Ok(Some(attr)),
            Err(FsError::NotFound | FsError::NotDirectory) => Ok(None),
            Err(FsError::NotInSnapshot(_)) => Err(Kind::Missing),
            Err(FsError::Denied(_)) => Err(Kind::Denied),
            other => panic!("{other:?}"),
        }
    }

    /// The present needs no check, because H6 includes the present permissions of the path.
    fn list(&self, snapshot: u32, path: &[Name]) -> Option<Vec<Name>> {
        if snapshot == PRESENT {
            let inode = self.stat(snapshot, path).ok()??.inode;
            let page = self
                .reader
                .readdir(inode, 0, 1000, false, |_| false)
                .unwrap();
            return Some(
                page.answer
                    .entries
                    .into_iter()
                    .map(|one| one.name)
                    .collect(),
            );
        }
        match self.ask(snapshot, path, SnapshotQuery::List(None)).ok()? {
            SnapshotAnswer::Page(all, None) => Some(all.into_iter().map(|one| one.name).collect()),
            other => panic!("{other:?}"),
        }
    }

    fn xattrs(&self, snapshot: u32, of: &Attr) -> Vec<(Vec<u8>, Vec<u8>)> {
        let read = &self.reader.view_tables();
        let rows = SnapshotView { read, snapshot }.all::<XattrRow>(all::xattrs(of.inode));
        Vec::from_iter(rows.unwrap().iter().map(|one| match one.key() {
            Key::Xattr { name, .. } => (name.to_vec(), one.row.0.to_vec()),
            other => panic!("{other:?}"),
        }))
    }

    fn visit(&mut self, path: &[Name]) {
        let is_directory = |attr: &Attr| attr.kind == FileKind::Directory;
        let (mut own, mut names) = (Vec::new(), BTreeSet::new());
        match self.snapshots.map(|one| self.stat(one, path)) {
            [Err(Kind::Missing), Ok(new)] if self.snapshots[1] == PRESENT => {
                own.push((new.map_or(Kind::Removed, |_| Kind::Changed), false));
            }
            [Err(kind), _] | [_, Err(kind)] => own.push((kind, false)),
            [Ok(Some(old)), Ok(Some(new))] if is_directory(&old) && is_directory(&new) => {
                let lists = self.snapshots.map(|one| self.list(one, path));
                let is_readable = lists.iter().all(Option::is_some);
                let [old, new] = [(0, old), (1, new)].map(|(side, one)| {
                    let xattrs = is_readable.then(|| self.xattrs(self.snapshots[side], &one));
                    (one.mode, one.uid, one.gid, xattrs)
                });
                own.extend((old != new).then_some((Kind::Changed, true)));
                match lists {
                    [Some(old), Some(new)] => names.extend([old, new].concat()),
                    _ => own.push((Kind::Denied, true)),
                }
            }
            [Ok(Some(old)), Ok(Some(new))] if !is_directory(&old) && !is_directory(&new) => {
                let [old, new] = [old, new].map(|one| (one.kind, one.btime, one.size, one.ctime));
                own.extend((old != new).then_some((Kind::Changed, false)));
            }
            [Ok(old), Ok(new)] => {
                own.extend(old.map(|old| (Kind::Removed, is_directory(&old))));
                own.extend(new.map(|new| (Kind::Added, is_directory(&new))));
            }
        }
        let difference = |(kind, is_directory)| Difference {
            path: path.to_vec(),
            kind,
            is_directory,
        };
        self.found.extend(own.into_iter().map(difference));
        for name in names {
            self.visit(&[path, &[name]].concat());
        }
    }
}

fn expected(reader: &Reader, asker: &Asker, snapshots: [u32; 2]) -> Vec<Difference> {
    let mut oracle = Oracle {
        reader,
        asker,
        snapshots,
        found: Vec::new(),
    };
    oracle.visit(&[]);
    oracle.found
}

/// Compares two instants that `pick` chooses, with a random pace, memory and start. `pick` returns
/// a number below its argument.
pub(super) fn check(reader: &Reader, asker: &Asker, mut pick: impl FnMut(usize) -> usize) {
    let history = reader.view_tables().row::<SnapshotsRow>(()).unwrap();
    let mut all = Vec::from_iter(
        history
            .unwrap_or_default()
            .snapshots
            .iter()
            .map(|one| one.number),
    );
    if all.is_empty() {
        return;
    }
    let from = all[pick(all.len())];
    all.extend([PRESENT; 3]);
    let snapshots = [from, all[pick(all.len())]];
    let mut wanted = expected(reader, asker, snapshots);
    let after = wanted
        .get(pick(wanted.len() * 3 + 1))
        .map(|one| one.path.clone());
    wanted.retain(|one| Some(&one.path) > after.as_ref());
    let unlimited = Asker {
        is_privileged: true,
        ..asker.clone()
    };
    let changes = expected(reader, &unlimited, snapshots);

    let (read, past_names) = (&reader.view_tables(), asker.path.len());
    let sides = snapshots.map(|snapshot| Side {
        snapshot,
        past_names,
    });
    let bytes_max = [1 << 20, 400][pick(2)];
    let mut comparison =
        Comparison::new(read, asker.clone(), sides, after.as_deref(), bytes_max).unwrap();
    let rows = [0, 20, usize::MAX, usize::MAX][pick(4)];
    while !comparison.is_done() {
        comparison.search(read, rows).unwrap();
        comparison.walk(read, 1 + pick(3)).unwrap();
    }
    // The index may prove that an unreadable path is unchanged.
    let is_change = |one: &Difference| !matches!(one.kind, Kind::Denied | Kind::Missing);
    let has_change = |above: &[Name]| {
        changes
            .iter()
            .any(|one| is_change(one) && one.path.starts_with(above))
    };
    wanted.retain(|one| {
        rows == 0 || is_change(one) || has_change(&one.path) || comparison.found.contains(one)
    });
    assert_eq!(
        comparison.found, wanted,
        "{snapshots:?} after {after:?}, {asker:?}"
    );
}
