//! Compares the final tree and the work that was set aside with the oracles of the shared tree.

use super::{
    cells::{Call, Cell, Value},
    model::{COUNTER_START, HEAD, Model},
    writes::{Write, runs},
};
use crate::{
    survey::{Found, survey},
    world::World,
};
use dfs_client::Dfs;
use dfs_proto::{attr::FileKind, id::InodeId};
use std::collections::BTreeMap;

/// A file with its runs of words.
struct Parsed<'a> {
    found: &'a Found,
    runs: Vec<(u64, usize, usize)>,
}

impl Parsed<'_> {
    fn holds(&self, write: &Write) -> bool {
        self.runs.iter().any(|run| run.0 == write.number)
    }
}

/// Checks both rules with a fresh client.
pub(crate) async fn check(world: &World, dfs: &Dfs) {
    let all = match survey(dfs, InodeId::ROOT, "").await {
        Ok(all) => all,
        Err(error) => {
            return world
                .book()
                .violated(format!("at the end, the tree cannot be read: {error}"));
        }
    };
    let model = &mut *world.shared();
    let mut wrong = check_cells(model, &all, Call::begin(world.clients() + 1));
    let (mut files, mut count) = (BTreeMap::new(), None);
    for found in all.iter().filter(|one| one.name != ".dfs-changes") {
        let (path, runs) = (&found.path, runs(&found.bytes));
        tracing::debug!(target: "sim", "at the end, {path} is inode {} with {runs:?}", found.attr.inode);
        if found.is_aside() && path.matches('/').count() == 2 && found.attr.mode != 0o700 {
            wrong.push(format!("{path} has mode {:o}", found.attr.mode));
        }
        if let [(value @ COUNTER_START.., 0, 8)] = runs[..] {
            count = count.or((path == "/counter").then_some(value));
        } else if found.attr.kind == FileKind::File {
            files.insert(found.attr.inode, Parsed { found, runs });
        }
    }
    if let Some(synced) = model.counts.last().filter(|last| count < Some(**last)) {
        wrong.push(format!(
            "rule A: the counter is {count:?}, but {synced} was synced"
        ));
    }
    let files: Vec<Parsed<'_>> = files.into_values().collect();
    for write in model.writes.all.values() {
        wrong.extend(check_write(model, write, &files).err());
    }
    for file in &files {
        let checked = check_content(model, file).and_then(|()| check_copy(model, file, &files));
        wrong.extend(
            checked
                .err()
                .map(|why| format!("rule B: {} {why}", file.found.path)),
        );
    }
    if model.writes.all.is_empty() {
        wrong.push("the clients have written nothing".to_owned());
    }
    for wrong in wrong {
        world.book().violated_late(format!("at the end, {wrong}"));
    }
}

fn check_cells(model: &mut Model, all: &[Found], read: Call) -> Vec<String> {
    let mut values = BTreeMap::new();
    for Found {
        parent, name, attr, ..
    } in all.iter().filter(|one| !one.is_aside())
    {
        values.insert(Cell::Mode(attr.inode), Value::Mode(attr.mode));
        if *parent != InodeId::ROOT {
            values.insert(Cell::Name(*parent, name.clone()), Value::Inode(attr.inode));
        }
    }
    for cell in model.cells.all() {
        if matches!(cell, Cell::Name(..)) {
            values.entry(cell).or_insert(Value::Absent);
        }
    }
    values
        .iter()
        .filter_map(|(cell, seen)| model.cells.observe(cell, read, *seen).err())
        .collect()
}

/// A write is in the tree, or with its writer. A synced one is in the tree.
fn check_write(model: &Model, write: &Write, files: &[Parsed<'_>]) -> Result<(), String> {
    let inode = InodeId(write.inode);
    let live = files
        .iter()
        .find(|one| one.found.attr.inode == inode && !one.found.is_aside());
    let mut places = files
        .iter()
        .filter(|one| one.holds(write))
        .map(|one| one.found);
    if places.any(|place| !place.is_aside() || !write.is_synced && place.is_with(write.call.client))
        || model.writes.may_be_gone(write, live.is_some())
        || model.cells.may_have_displaced(HEAD, inode)
    {
        return Ok(());
    }
    let lost = match write.is_synced {
        true => format!("{write} was synced, and is not in the tree"),
        false => format!("{write} is neither in the tree nor with its writer"),
    };
    let cover = live.and_then(|file| file.runs.iter().find(|run| run.2 >= write.len));
    Err(match cover.and_then(|run| model.writes.all.get(&run.0)) {
        Some(old) if !write.is_append => {
            format!("rule A or B: {lost}; its place has the older {old}")
        }
        _ => format!("rule B: {lost}"),
    })
}

/// A file consists of whole writes to one inode, each once.
fn check_content(model: &Model, file: &Parsed<'_>) -> Result<(), String> {
    let Parsed { found, runs } = file;
    let mut inode = (!found.is_aside()).then_some(found.attr.inode.0);
    for &(number, start, end) in runs {
        let Some(write) = model.writes.all.get(&number) else {
            if number == 0 && found.name.ends_with(".partial") {
                continue;
            }
            return Err(format!(
                "is not whole: {start}..{end} holds the word {number}"
            ));
        };
        if *inode.get_or_insert(write.inode) != write.inode {
            return Err(format!("is inode {}, but holds {write}", found.attr.inode));
        }
        let len = if write.is_append { end - start } else { end };
        if len != write.len || runs.iter().filter(|run| run.0 == number).count() > 1 {
            return Err(format!("holds {write} torn or twice, at {start}..{end}"));
        }
    }
    Ok(())
}

/// A file that was set aside shares its old content with the tree, but not its owner's last write.
fn check_copy(model: &Model, file: &Parsed<'_>, files: &[Parsed<'_>]) -> Result<(), String> {
    let Parsed { found, runs } = file;
    if !found.is_aside() || runs.is_empty() {
        return Ok(());
    }
    let writes = runs.iter().filter_map(|run| model.writes.all.get(&run.0));
    // A new name that is set aside gets a copy of the file, which stays in the tree under its old one.
    let renamers = writes
        .clone()
        .flat_map(|write| model.cells.renamers(&found.name, InodeId(write.inode)));
    let is_renamed = renamers.into_iter().any(|client| found.is_with(client));
    if is_renamed
        && !files.iter().any(|other| {
            !other.found.is_aside()
                && found.path.ends_with(&other.found.path)
                && other.runs == *runs
        })
    {
        return Ok(());
    }
    let own = writes.filter(|write| found.is_with(write.call.client));
    let last = own
        .max_by_key(|write| write.number)
        .ok_or("holds no write of the folder's owner")?;
    if found.attr.size < last.size && !found.name.ends_with(".partial") {
        return Err(format!(
            "has {} bytes, but had {} after {last}",
            found.attr.size, last.size
        ));
    }
    match files
        .iter()
        .find(|other| other.found.path != found.path && other.holds(last))
    {
        // A crash that ends the session can leave a saved copy of an open file's bytes that were committed just before.
        Some(other)
            if !last.call.is_doubtful && last.owed_since.is_some() && !last.may_stay_saved =>
        {
            Err(format!("and {} both hold {last}", other.found.path))
        }
        _ => Ok(()),
    }
}
