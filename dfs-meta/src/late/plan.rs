//! Turns late changes into the files that their writers receive. Changes nothing.
//!
//! Each inode appears once, in its last state and under its last name. A report lists the changes
//! that have no content.

use super::check;
use crate::{
    command::{Delivery, Folder, Item},
    namespace::directory,
    tables::{rows::InodeRow, txn::Rows},
};
use bytes::Bytes;
use dfs_proto::{
    attr::{SET_GROUP, SetTime},
    change::{Change, CommitBytes, FileCommit, Make},
    error::FsError,
    extent::INLINE_BYTES_MAX,
    id::InodeId,
    name::Name,
    session::late::{DEPTH_MAX, Late, REPORT_NAME, Step, Writer},
    time::Timestamp,
};
use std::collections::{BTreeMap, BTreeSet};

/// The bytes of a name that precede a number or a suffix.
const STEM_BYTES_MAX: usize = 220;
/// The characters of a path in a report or an alarm.
const SHOWN_MAX: usize = 300;
/// The paths that an alarm names for one folder.
const NAMED_MAX: usize = 3;
/// The user and group that replace a squashed root.
const SQUASHED_ID: u32 = 65534;

/// Returns `name`, then `name.1`, `name.2` and so on, each with the suffix.
pub(super) fn numbered(name: &Name, suffix: &str) -> impl Iterator<Item = Name> {
    (0u32..).filter_map(move |number| {
        let end = match number {
            0 if suffix.is_empty() => return Some(name.clone()),
            0 => suffix.to_owned(),
            _ => format!(".{number}{suffix}"),
        };
        let stem = &name.as_bytes()[..name.as_bytes().len().min(STEM_BYTES_MAX)];
        Name::new(&[stem, end.as_bytes()].concat()).ok()
    })
}

type Entry = (InodeId, Name);

/// An inode after the steps so far.
struct Subject {
    writer: Writer,
    item: Item,
    /// The names that the steps gave it, and that remain.
    names: Vec<Entry>,
    links: u32,
    has_lost_writes: bool,
}

/// The tree as the writers last saw it.
pub struct Plan<'a> {
    late: &'a Late,
    numbers: (u64, u64),
    places: BTreeMap<InodeId, Entry>,
    subjects: BTreeMap<InodeId, Subject>,
    /// The changes of existing inodes other than writes, each with its name if it has one.
    dropped: Vec<(InodeId, &'static str, Option<Entry>)>,
    /// The paths below the home of the inodes in [`Plan::unplaced`], as far as they are known.
    pub paths: BTreeMap<InodeId, Vec<Name>>,
}

impl<'a> Plan<'a> {
    /// Follows the undelivered steps, if there are any.
    pub fn of(read: &impl Rows, late: &'a Late) -> Result<Option<Plan<'a>>, FsError> {
        let steps = check::undelivered(read, late)?;
        let Some((first, last)) = steps.first().zip(steps.last()) else {
            return Ok(None);
        };
        let places = late
            .places
            .iter()
            .map(|(inode, place)| (*inode, (place.parent, place.name.clone())));
        let (subjects, dropped, paths) = Default::default();
        let mut plan = Plan {
            late,
            numbers: (first.number, last.number),
            places: places.collect(),
            subjects,
            dropped,
            paths,
        };
        for step in steps {
            plan.follow(step, check::visible(read, late, step.subject)?.as_ref());
        }
        let last_names = plan
            .subjects
            .iter()
            .filter_map(|(inode, one)| Some((*inode, one.names.last()?.clone())));
        plan.places.extend(last_names);
        for (inode, subject) in &plan.subjects {
            let further = subject.names.iter().rev().skip(1);
            plan.dropped
                .extend(further.map(|name| (*inode, "not linked", Some(name.clone()))));
        }
        Ok(Some(plan))
    }

    fn follow(&mut self, step: &Step, row: Option<&InodeRow>) {
        if let Change::Rename {
            parent,
            new_parent,
            new_name,
            ..
        } = &step.deferred.change
            && let Some(replaced) = step
                .inodes()
                .find(|one| ![step.subject, *parent, *new_parent].contains(one))
            && let Some(replaced) = self.subjects.get_mut(&replaced)
        {
            replaced.unlink(&(*new_parent, new_name.clone()));
        }
        let subject = self
            .subjects
            .entry(step.subject)
            .or_insert_with(|| Subject::before(step, row));
        let (verb, entry) = match &step.deferred.change {
            Change::Make { parent, name, .. } => return subject.link((*parent, name.clone())),
            Change::Commit { files, .. } => return subject.write(step, files),
            Change::Link { parent, name, .. } => {
                subject.link((*parent, name.clone()));
                ("not linked", Some((*parent, name.clone())))
            }
            Change::Unlink { parent, name }
            | Change::Rmdir { parent, name }
            | Change::Remove { parent, name, .. } => {
                subject.unlink(&(*parent, name.clone()));
                ("not removed", Some((*parent, name.clone())))
            }
            Change::Rename {
                parent,
                name,
                new_parent,
                new_name,
                ..
            } => {
                subject.unlink(&(*parent, name.clone()));
                subject.link((*new_parent, new_name.clone()));
                ("not renamed", Some((*parent, name.clone())))
            }
            Change::SetAttr { set, .. } => {
                subject.item.owner = (
                    set.uid.unwrap_or(subject.item.owner.0),
                    set.gid.unwrap_or(subject.item.owner.1),
                );
                subject.item.mode = set.mode.unwrap_or(subject.item.mode);
                if let Some(SetTime::At(mtime)) = set.mtime {
                    subject.item.mtime = mtime;
                }
                ("attributes not set", None)
            }
            _ => return,
        };
        if subject.item.base.is_some() {
            self.dropped.push((step.subject, verb, entry));
        }
    }

    /// The highest known ancestor of an inode, and the names below it.
    fn ancestry(&self, mut inode: InodeId) -> (InodeId, Vec<Name>) {
        let mut names = Vec::new();
        while inode != self.late.home
            && names.len() < DEPTH_MAX
            && let Some((parent, name)) = self.places.get(&inode)
        {
            names.insert(0, name.clone());
            inode = *parent;
        }
        (inode, names)
    }

    /// The inodes whose paths the client did not know.
    pub fn unplaced(&self) -> BTreeSet<InodeId> {
        let named = self
            .subjects
            .iter()
            .filter(|(_, one)| one.links > 0)
            .map(|(inode, _)| *inode);
        let parents = self
            .dropped
            .iter()
            .filter_map(|(.., entry)| Some(entry.as_ref()?.0));
        let tops = named.chain(parents).map(|inode| self.ancestry(inode).0);
        tops.filter(|top| *top != self.late.home).collect()
    }

    fn path(&self, inode: InodeId) -> Vec<Name> {
        let (top, names) = self.ancestry(inode);
        let unknown = Name::new(format!("inode-{top}").as_bytes())
            .ok()
            .filter(|_| top != self.late.home);
        [
            self.paths
                .get(&top)
                .map_or(unknown.as_slice(), Vec::as_slice),
            &names,
        ]
        .concat()
    }

    /// The delivery of a client on `host`, without ids.
    pub fn delivery(
        &self,
        read: &impl Rows,
        host: &str,
        now: Timestamp,
    ) -> Result<Delivery, FsError> {
        let is_plain = |c: &char| c.is_ascii_alphanumeric() || matches!(c, '-' | '.');
        let host: String = host
            .chars()
            .filter(is_plain)
            .take(STEM_BYTES_MAX / 2)
            .collect();
        let host = if host.is_empty() { "client" } else { &host };
        let (top, inside) = top(read, self.late.home)?;
        let owners: BTreeMap<u32, u32> =
            self.subjects.values().map(|one| self.owner(one)).collect();
        let mut folders = Vec::new();
        for owner in owners {
            let (summary, items) = self.content(owner, host, now);
            let stem = Name::new(format!("{host}-{}", owner.0).as_bytes())?;
            let is_free = |name: &Name| {
                inside.is_none_or(|top| !matches!(directory::entry(read, top, name), Ok(Some(_))))
            };
            let name = numbered(&stem, "")
                .find(is_free)
                .filter(|_| !items.is_empty());
            folders.extend(name.map(|name| Folder {
                name,
                owner,
                summary,
                items,
            }));
        }
        let (steps, places, open, ids) = Default::default();
        let late = Late {
            steps,
            places,
            open,
            synced: self.late.synced.clone(),
            ..*self.late
        };
        Ok(Delivery {
            late,
            numbers: self.numbers,
            top,
            folders,
            ids,
        })
    }

    fn squashed(&self, id: u32) -> u32 {
        if id == 0 && self.late.squash {
            SQUASHED_ID
        } else {
            id
        }
    }

    fn owner(&self, subject: &Subject) -> (u32, u32) {
        (
            self.squashed(subject.writer.uid),
            self.squashed(subject.writer.gid),
        )
    }

    /// The summary and the items of one user's folder.
    fn content(&self, (uid, gid): (u32, u32), host: &str, now: Timestamp) -> (String, Vec<Item>) {
        let (mut items, mut lost) = (Vec::new(), Vec::new());
        for (inode, subject) in self
            .subjects
            .iter()
            .filter(|(_, one)| self.owner(one).0 == uid && one.links > 0)
        {
            let (path, item) = (self.path(*inode), &subject.item);
            if subject.has_lost_writes {
                lost.push(shown(&path));
            }
            if !subject.names.is_empty() || !item.commits.is_empty() {
                let mode = match item.what {
                    Make::Directory => item.mode | 0o700,
                    _ => item.mode & 0o777 | 0o400,
                };
                // Only root could give a file away, and can read it then.
                let owner = (
                    if uid == 0 { item.owner.0 } else { uid },
                    self.squashed(item.owner.1),
                );
                items.push(Item {
                    path,
                    mode,
                    owner,
                    ..item.clone()
                });
            }
        }
        items.sort_by_key(|item| item.path.len());
        let mut changed: BTreeSet<String> = items.iter().map(|item| shown(&item.path)).collect();
        let mut lines: Vec<String> = lost
            .iter()
            .map(|path| format!("writes lost in a crash: {path}"))
            .collect();
        for (inode, verb, entry) in self
            .dropped
            .iter()
            .filter(|(inode, ..)| self.owner(&self.subjects[inode]).0 == uid)
        {
            let path = match entry {
                Some((parent, name)) => shown(&[self.path(*parent), vec![name.clone()]].concat()),
                None => shown(&self.path(*inode)),
            };
            let last = self.subjects[inode]
                .names
                .last()
                .filter(|last| entry.as_ref().is_some_and(|entry| entry != *last));
            let to = last.map(|_| format!(" -> {}", shown(&self.path(*inode))));
            lines.push(format!("{verb}: {path}{}", to.unwrap_or_default()));
            changed.insert(path);
        }
        lines.dedup();
        items.extend(reports(&lines, (uid, gid), now));
        let summary = match lost.is_empty() {
            true => format!(
                "Late changes of {} on {host} were set aside",
                listed(&Vec::from_iter(changed))
            ),
            false => format!(
                "A crash of the mount on {host} lost writes to {}",
                listed(&lost)
            ),
        };
        (summary, items)
    }
}

impl Subject {
    /// The subject of a step before it. `row` is its present state.
    fn before(step: &Step, row: Option<&InodeRow>) -> Subject {
        let stamp = step.found.iter().find(|stamp| stamp.inode == step.subject);
        let present = row.map_or((0o600, 0, 0), |row| (row.mode, row.uid, row.gid));
        let (what, links, (mode, uid, gid)) = match (
            &step.deferred.change,
            stamp.and_then(|stamp| stamp.attributes),
        ) {
            (
                Change::Make {
                    what, mode, caller, ..
                },
                _,
            ) => (
                Some(what),
                0,
                (mode & !caller.umask, caller.uid, caller.gid),
            ),
            (_, Some((_, links, permissions))) => (None, links, permissions),
            (_, None) => (None, 1, present),
        };
        let what = what
            .filter(|what| matches!(what, Make::Directory | Make::Symlink(_)))
            .cloned();
        let writer = step.writer.unwrap_or(Writer {
            uid,
            gid,
            reads: true,
        });
        // A file at version 0 has never had content.
        let is_empty = matches!(step.deferred.change, Change::Commit { .. }) && row.is_none();
        let base = stamp.filter(|stamp| !is_empty || stamp.version != Some(0));
        let above = step
            .found
            .first()
            .filter(|_| step.deferred.inode.is_some())
            .and_then(|parent| parent.attributes);
        let inherited =
            above.and_then(|(.., (mode, _, gid))| (mode & SET_GROUP != 0).then_some(gid));
        let mode = mode | inherited.map_or(0, |_| SET_GROUP);
        let item = Item {
            path: Vec::new(),
            owner: (uid, inherited.unwrap_or(gid)),
            what: what.unwrap_or(Make::File { open: false }),
            mode,
            mtime: step.deferred.time,
            base: base.map(|stamp| (*stamp, writer.reads)),
            commits: Vec::new(),
        };
        Subject {
            writer,
            item,
            names: Vec::new(),
            links,
            has_lost_writes: false,
        }
    }

    fn link(&mut self, entry: Entry) {
        self.links = self.links.saturating_add(1);
        self.names.push(entry);
    }

    fn unlink(&mut self, entry: &Entry) {
        self.links = self.links.saturating_sub(1);
        self.names.retain(|name| name != entry);
    }

    fn write(&mut self, step: &Step, files: &[FileCommit]) {
        // Another user may only have moved the file, and must not receive these bytes.
        if let Some(writer) = step
            .writer
            .filter(|writer| writer.reads || self.item.commits.is_empty())
        {
            self.writer = writer;
            self.item
                .base
                .iter_mut()
                .for_each(|(_, reads)| *reads = writer.reads);
        }
        for file in files {
            match &file.bytes {
                CommitBytes::Extents { extents, .. } if extents.is_empty() => {
                    self.has_lost_writes = true
                }
                _ => {
                    self.item.mtime = file.mtime;
                    self.item.commits.push(file.clone());
                }
            }
        }
    }
}

/// The name of the directory of conflicts, and its inode if it exists. Another user's would not be safe.
fn top(read: &impl Rows, home: InodeId) -> Result<(Name, Option<InodeId>), FsError> {
    let (owner, first) = (directory::growing(read, home)?.uid, Name::conflicts());
    for name in numbered(&first, "") {
        match directory::named(read, home, &name) {
            Err(FsError::NotFound) => return Ok((name, None)),
            Ok((entry, row))
                if row.is_directory()
                    && [0, owner].contains(&row.uid)
                    && row.mode & 0o077 == 0o055 =>
            {
                return Ok((name, Some(entry.inode)));
            }
            taken => _ = taken?,
        }
    }
    Err(FsError::Exists)
}

fn shown(path: &[Name]) -> String {
    let names: Vec<_> = path
        .iter()
        .map(|name| String::from_utf8_lossy(name.as_bytes()))
        .collect();
    format!("/{}", names.join("/"))
        .escape_debug()
        .take(SHOWN_MAX)
        .collect()
}

fn listed(paths: &[String]) -> String {
    match paths.split_at_checked(NAMED_MAX) {
        Some((named, more @ [_, ..])) => format!("{} and {} more", named.join(", "), more.len()),
        _ => paths.join(", "),
    }
}

/// The inline files with these lines.
fn reports(lines: &[String], owner: (u32, u32), mtime: Timestamp) -> impl Iterator<Item = Item> {
    let mut texts: Vec<String> = Vec::new();
    for line in lines {
        match texts.last_mut() {
            Some(text) if text.len() + line.len() < INLINE_BYTES_MAX as usize => {
                text.extend([line, "\n"])
            }
            _ => texts.push(format!("{line}\n")),
        }
    }
    texts.into_iter().map(move |text| {
        let bytes = CommitBytes::Inline {
            offset: 0,
            bytes: Bytes::from(text),
            data_version: 0,
        };
        let commits = vec![FileCommit {
            inode: InodeId(0),
            truncations: 0,
            mtime,
            kill_privileges: false,
            bytes,
        }];
        let path = Vec::from_iter(Name::new(REPORT_NAME.as_bytes()));
        Item {
            path,
            what: Make::File { open: false },
            owner,
            mode: 0o600,
            mtime,
            base: None,
            commits,
        }
    })
}
