//! Tests H6 against an oracle: random users ask about a tree with random modes, owners, moves and links.
//!
//! The oracle walks plain copies of the tree by path. No answer may have a name or a file that it forbids.

use super::{
    Historian,
    copy::{Copy, Seen},
    undo::name,
};
use crate::{
    command::{Act, Grant, SnapshotChange},
    snapshots::{plan::Plan, query},
    tables::rows::Job,
    tests::model::{driver::Driver, steps},
};
use dfs_proto::{
    attr::{AclKind, FileKind, SetAttr},
    change::{Caller, Change, Make, Remover, RemoverKind, RenameMode, Ticket, XattrMode},
    id::{InodeId, SessionId},
    service::{Asker, Retention, Subject, UndoRequest, UndoScope, User},
};
use std::collections::{BTreeMap, BTreeSet};

type Path = [Vec<u8>];

const LIST: u16 = User::READ | User::SEARCH;
const MODES: [u16; 10] = [
    0o777, 0o777, 0o775, 0o755, 0o755, 0o750, 0o711, 0o705, 0o700, 0o1777,
];
const SESSION: SessionId = SessionId(1);

fn pick<T: Clone>(driver: &mut Driver, all: &[T]) -> T {
    all[driver.up_to(u32::MAX - 1) as usize % all.len()].clone()
}

fn is_directory(seen: &Seen) -> bool {
    seen.attr.kind == FileKind::Directory
}

/// The rule of docs/reference/security.md for one user.
struct Oracle<'a> {
    user: &'a User,
    copies: &'a BTreeMap<u32, Copy>,
    present: &'a Copy,
}

impl Oracle<'_> {
    fn has(&self, seen: &Seen, wanted: u16) -> bool {
        let acl = seen
            .xattrs
            .iter()
            .find(|(name, _)| name == AclKind::Access.name());
        let (attr, acl) = (&seen.attr, acl.map_or(&[][..], |(_, acl)| acl));
        attr.uid == self.user.uid || self.user.may(wanted, (attr.uid, attr.gid, attr.mode), acl)
    }

    fn opens(&self, tree: &Copy, path: &Path, wanted: u16) -> bool {
        (0..path.len()).all(|above| self.has(&tree[&path[..above]], User::SEARCH))
            && self.has(&tree[path], wanted)
    }

    /// Whether the user could open a path in a snapshot, and can open its inodes in their latest states.
    fn allows(&self, tree: &Copy, path: &Path, wanted: u16) -> bool {
        let still = |length: usize| {
            let wanted = if length == path.len() {
                wanted
            } else {
                User::SEARCH
            };
            let inode = tree[&path[..length]].attr.inode;
            let mut names = self
                .present
                .iter()
                .filter(|(_, seen)| seen.attr.inode == inode)
                .peekable();
            match names.peek() {
                Some((_, seen)) if !is_directory(seen) && seen.attr.uid == self.user.uid => true,
                Some(_) => names.any(|(path, _)| self.opens(self.present, path, wanted)),
                None => {
                    let mut past = self.copies.values().rev().flat_map(Copy::values);
                    past.find(|seen| seen.attr.inode == inode)
                        .is_some_and(|seen| self.has(seen, wanted))
                }
            }
        };
        self.opens(tree, path, wanted) && (0..=path.len()).all(still)
    }

    fn may_learn(&self, name: &[u8]) -> bool {
        self.copies.values().any(|tree| {
            let mut paths = tree.keys().filter_map(|path| path.split_last());
            paths.any(|(last, above)| last == name && self.allows(tree, above, LIST))
        })
    }

    fn may_get(&self, snapshot: u32, inode: InodeId) -> bool {
        let tree = &self.copies[&snapshot];
        tree.iter().any(|(path, seen)| {
            let wanted = if is_directory(seen) { LIST } else { User::READ };
            seen.attr.inode == inode
                && self.allows(tree, &path[..path.len() - 1], LIST)
                && self.allows(tree, path, wanted)
                && (is_directory(seen) || self.may_have_withdrawn(tree, path))
        })
    }

    /// Whether a file still exists, or the user may change it or its directory in their latest states.
    fn may_have_withdrawn(&self, tree: &Copy, path: &Path) -> bool {
        let latest = |path: &Path| {
            let all = [self.present].into_iter().chain(self.copies.values().rev());
            let mut all = all.flat_map(Copy::values);
            all.find(|seen| seen.attr.inode == tree[path].attr.inode)
                .expect("its own snapshot has it")
        };
        let (file, directory) = (latest(path), latest(&path[..path.len() - 1]));
        let is_guarded = directory.attr.mode & 0o1000 != 0 && directory.attr.uid != self.user.uid;
        (self.present.values()).any(|seen| seen.attr.inode == file.attr.inode)
            || self.has(file, User::WRITE)
                && (file.attr.kind != FileKind::Symlink || file.attr.uid == self.user.uid)
            || self.has(directory, User::WRITE | User::SEARCH) && !is_guarded
    }
}

fn acl(driver: &mut Driver) -> Vec<u8> {
    let named = (0x02, pick(driver, &[0, 5, 7]), 1 + driver.up_to(2));
    let entries = [
        (0x01, 7, !0),
        named,
        (0x04, 5, !0),
        (0x10, 7, !0),
        (0x20, pick(driver, &[0, 5]), !0),
    ];
    let entry = |(tag, bits, id): (u16, u16, u32)| {
        [
            &tag.to_le_bytes()[..],
            &bits.to_le_bytes(),
            &id.to_le_bytes(),
        ]
        .concat()
    };
    [vec![2, 0, 0, 0], entries.map(entry).concat()].concat()
}

impl Historian {
    /// Makes a random change as root. Some are refused.
    fn shuffle(&mut self, driver: &mut Driver, present: &Copy, sequence: u64) {
        let paths: Vec<_> = present.keys().collect();
        let directories: Vec<_> = present.values().filter(|seen| is_directory(seen)).collect();
        let (path, new_parent) = (pick(driver, &paths), pick(driver, &directories).attr.inode);
        let (seen, id) = (&present[path], self.id());
        let (inode, parent) = (
            seen.attr.inode,
            present[&path[..path.len().max(1) - 1]].attr.inode,
        );
        let old = name(path.last().map_or(b"none", |last| last));
        let new_name = match driver.one_in(6) {
            true => old.clone(),
            false => name(id.to_string().as_bytes()),
        };
        let (uid, gid, mode) = (driver.up_to(3), 1 + driver.up_to(1), pick(driver, &MODES));
        let set = |set| Change::SetAttr { inode, set };
        let change = match driver.up_to(if present.len() > 30 { 30 } else { 19 }) {
            choice @ 0..8 => Change::Make {
                parent: new_parent,
                name: new_name,
                what: if choice < 4 {
                    Make::Directory
                } else {
                    Make::File { open: false }
                },
                mode,
                caller: Caller { uid, gid, umask: 0 },
            },
            8..10 => Change::Rename {
                parent,
                name: old,
                new_parent,
                new_name,
                mode: RenameMode::Replace,
            },
            10 => Change::Link {
                inode,
                parent: new_parent,
                name: new_name,
            },
            11..14 if !path.is_empty() => set(SetAttr {
                mode: Some(mode),
                ..SetAttr::default()
            }),
            14 => set(SetAttr {
                uid: Some(uid),
                gid: Some(gid),
                ..SetAttr::default()
            }),
            15 if !path.is_empty() => Change::SetXattr {
                inode,
                name: AclKind::Access.name().into(),
                value: acl(driver).into(),
                mode: XattrMode::Any,
                kill_set_group: false,
            },
            _ => {
                let (command, began, kind) = (sequence / 16, self.now, RemoverKind::Tool);
                let remover = Remover {
                    command,
                    began,
                    uid,
                    kind,
                    program: String::new(),
                };
                Change::removal(parent, old, is_directory(seen), Some(remover))
            }
        };
        self.request(change, id, sequence);
    }

    fn request(&mut self, change: Change, id: u64, sequence: u64) {
        let grant = match change {
            Change::Make { .. } => Grant::Inode(InodeId(id)),
            _ => Grant::Nothing,
        };
        let ticket = Ticket {
            session: SESSION,
            sequence,
            all_below: sequence,
        };
        self.act(Act::Change {
            ticket,
            change,
            grant,
        });
    }

    /// A random request about a present directory. Its name comes from any snapshot.
    fn question(&mut self, driver: &mut Driver, present: &Copy) -> (Asker, UndoRequest) {
        let uid = 1 + driver.up_to(2);
        let user = User {
            uid,
            gid: 1 + uid % 2,
            groups: Vec::new(),
        };
        let oracle = Oracle {
            user: &user,
            copies: &self.copies,
            present,
        };
        // Most requests are about a directory that the user may change, or else few would get far.
        let is_any = driver.one_in(4);
        let is_open = |path: &Path| {
            is_any || path.is_empty() || oracle.opens(present, path, LIST | User::WRITE)
        };
        let directories = present
            .iter()
            .filter(|(path, seen)| is_directory(seen) && is_open(path));
        let directories: Vec<_> = directories.collect();
        let (path, seen) = pick(driver, &directories);
        let mut names = vec![None];
        for tree in self.copies.values() {
            let inside = tree.keys().filter_map(|one| one.split_last());
            let inside = inside.filter(|(_, above)| {
                *above == &path[..] || tree[*above].attr.inode == seen.attr.inode
            });
            names.extend(inside.map(|(last, _)| Some(name(last))));
        }
        let subject = Subject {
            directory: seen.attr.inode,
            name: pick(driver, &names).filter(|_| !driver.one_in(3)),
        };
        let time = pick(driver, &self.history().snapshots).time;
        let token = self.id();
        let asker = Asker {
            user,
            is_privileged: false,
            root: InodeId::ROOT,
            path: path.iter().map(|one| name(one)).collect(),
        };
        let is_renamed = subject.name.is_some() && driver.one_in(2);
        let request = UndoRequest {
            token,
            subject,
            new_name: is_renamed.then(|| name(token.to_string().as_bytes())),
            scope: pick(
                driver,
                &[
                    UndoScope::Latest,
                    UndoScope::Since(time),
                    UndoScope::At(time),
                ],
            ),
            user: None,
        };
        (asker, request)
    }

    fn check_history(&self, oracle: &Oracle<'_>, asker: &Asker, subject: &Subject) {
        let (reader, mut entries) = (self.pair.reader(), Vec::new());
        let read = &reader.view_tables();
        let answered = match &subject.name {
            Some(name) => query::states(read, asker, subject.directory, name)
                .map(|found| entries = found.entries),
            None => Ok(()),
        };
        let mut removed = Vec::new();
        let answered = answered.and(query::removed(read, asker, subject, None, &mut removed));
        entries.extend(removed.into_iter().map(Into::into));
        let path: Vec<_> = asker
            .path
            .iter()
            .map(|one| one.as_bytes().to_vec())
            .collect();
        assert_eq!(answered.is_ok(), oracle.opens(oracle.present, &path, LIST));
        for entry in entries {
            assert!(oracle.may_learn(entry.name.as_bytes()), "{entry:?}");
        }
    }

    /// Returns the numbers of planned and of withheld names.
    fn check_plan(&self, oracle: &Oracle<'_>, job: &Job) -> (u64, u64) {
        let reader = self.pair.reader();
        let (read, mut learned) = (&reader.view_tables(), Vec::new());
        let mut plan = Plan::new(read, job, false).expect("reads");
        while !plan.is_done() {
            let Some(one) = plan.step(read).expect("reads") else {
                continue;
            };
            let live = oracle
                .present
                .values()
                .find(|seen| seen.attr.inode == one.inode);
            assert!(
                live.is_none_or(|seen| seen.attr.uid == oracle.user.uid),
                "{one:?}"
            );
            assert!(
                one.source
                    .is_none_or(|of| oracle.may_get(of.snapshot, of.inode)),
                "{one:?}"
            );
            learned.push(one.name.as_bytes().to_vec());
        }
        let notes = plan.notes();
        for path in [
            &notes.in_use,
            &notes.withheld,
            &notes.missing,
            &notes.others,
        ]
        .into_iter()
        .flat_map(|listed| &listed.paths)
        {
            learned.extend(
                path.split(|byte| *byte == b'/')
                    .rfind(|last| !last.is_empty())
                    .map(<[u8]>::to_vec),
            );
        }
        learned.retain(|one| job.request.new_name != Some(name(one)));
        for one in learned {
            assert!(oracle.may_learn(&one), "{}: {job:?}", one.escape_ascii());
        }
        (plan.report.names, notes.withheld.count)
    }

    /// Checks that the user can remove every name that an undo has added.
    fn check_removable(&self, oracle: &Oracle<'_>) {
        let after = self.present();
        let known: BTreeSet<_> = oracle.present.keys().collect();
        for (path, seen) in after.iter().filter(|(path, _)| !known.contains(path)) {
            let above = &after[&path[..path.len() - 1]];
            let is_sticky = above.attr.mode & 0o1000 != 0;
            let owns = [above.attr.uid, seen.attr.uid].contains(&oracle.user.uid);
            assert!(
                oracle.has(above, User::WRITE | User::SEARCH) && (owns || !is_sticky),
                "{path:?}"
            );
        }
    }
}

fn run(seed: u64, steps: u32) {
    let (mut driver, mut historian) = (Driver::new(seed), Historian::new(Retention::of(6, 0, 0)));
    let (session, host, purpose) = (SESSION, String::new(), String::new());
    historian.act(Act::OpenSession {
        session,
        host,
        purpose,
    });
    let set = SetAttr {
        mode: Some(0o777),
        ..SetAttr::default()
    };
    historian.request(
        Change::SetAttr {
            inode: InodeId::ROOT,
            set,
        },
        0,
        1,
    );
    historian.change(SnapshotChange::Index);
    historian.snapshot();
    let (mut planned, mut withheld, mut present) = (0, 0, historian.present());
    for step in 2..u64::from(steps) + 2 {
        historian.now.seconds += 1;
        historian.shuffle(&mut driver, &present, step);
        if driver.one_in(8) {
            historian.snapshot();
            historian.expire(historian.history().retention);
            historian.collect(driver.up_to(400) as usize);
        }
        present = historian.present();
        let (asker, request) = historian.question(&mut driver, &present);
        let (user, copies) = (asker.user.clone(), std::mem::take(&mut historian.copies));
        let oracle = Oracle {
            user: &user,
            copies: &copies,
            present: &present,
        };
        if step % 8 == 0 {
            historian.check_diff(&Asker {
                path: Vec::new(),
                ..asker.clone()
            });
        }
        historian.check_history(&oracle, &asker, &request.subject);
        if let Some(job) = historian.job(asker, request) {
            let counts = historian.check_plan(&oracle, &job);
            (planned, withheld) = (planned + counts.0, withheld + counts.1);
            if counts.0 > 0 && present.len() < 40 && driver.one_in(2) {
                historian.carry_out(&mut driver, &job);
                historian.check_removable(&oracle);
                present = historian.present();
            }
        }
        historian.copies = copies;
    }
    historian.compare_all();
    println!("seed {seed}: {planned} names planned, {withheld} withheld");
    let least = u64::from(steps) / 200;
    assert!(
        planned > least && withheld > least,
        "{planned} planned, {withheld} withheld"
    );
}

#[test]
fn no_user_learns_a_name_or_byte_beyond_the_rule() {
    run(38, steps(2_500));
}

#[test]
#[ignore = "the long run: some minutes"]
fn no_user_learns_a_name_or_byte_beyond_the_rule_in_a_hundred_thousand_steps() {
    for seed in 10..50 {
        run(seed, 2_500);
    }
}
