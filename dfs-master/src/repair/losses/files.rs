//! Lists the files that cannot be read, for `dfs check`.

use super::examine::Examiner;
use crate::repair::{
    findings::{Finding, victims},
    retire::NAMES_MAX,
    state::Repair,
};
use bytes::Bytes;
use dfs_meta::{
    cold::Form,
    reader::Reader,
    snapshots::{index, space::path_of},
    tables::{damage::Damage, txn::Rows},
};
use dfs_proto::{
    error::FsError,
    id::BlockId,
    service::{LossCursor, LostFile, LostFiles, SUSPECTS_MAX},
};
use std::{collections::BTreeSet, time::Duration};

/// A page ends once its files take this much of a reply, or after this time.
const PAGE_BYTES: usize = 512 << 10;
const PAGE_TIME: Duration = Duration::from_secs(5);
/// The encoded size of a file without its path, at most.
const FILE_BYTES: usize = 48;

/// Returns a page of the lost files. See `Admin::lost_files`.
pub(crate) async fn lost_files(
    repair: &Repair,
    from: LossCursor,
    suspects: Vec<BlockId>,
) -> Result<LostFiles, FsError> {
    if suspects.len() > SUSPECTS_MAX {
        return Err(FsError::Invalid(format!(
            "too many blocks at once: the limit is {SUSPECTS_MAX}"
        )));
    }
    let (suspects, examiner) = (BTreeSet::from_iter(suspects), Examiner::new(repair));
    let (mut page, until) = (LostFiles::default(), repair.now() + PAGE_TIME);
    let start_of = |block| LossCursor {
        block,
        ..LossCursor::FIRST
    };
    for form in repair
        .forms_after(BlockId(from.block.0.saturating_sub(1)))
        .await?
    {
        let block = form.block;
        let first = if block == from.block {
            from
        } else {
            start_of(block)
        };
        page.next = Some(start_of(BlockId(block.0.saturating_add(1))));
        let is_suspected =
            suspects.contains(&block) || form.files().any(|(file, ..)| suspects.contains(&file));
        // A page that continues a block needs no second examination.
        let known = repair.replicas.findings.lock().results.get(&block).cloned();
        let found = match known.filter(|_| first != start_of(block)) {
            None if is_suspected || is_doubtful(repair, &form) => {
                examiner.examine(block, is_suspected).await?
            }
            known => known,
        };
        if let Some(found) = found.filter(|found| !found.lost.is_empty()) {
            let next = page.next;
            let list = move |reader: &Reader| {
                Ok(list(&reader.view_tables(), (&form, &found), first, page)?)
            };
            page = repair.scan(list).await?;
            if page.next != next {
                break;
            }
        }
        if repair.now() >= until {
            break;
        }
    }
    Ok(page)
}

fn is_doubtful(repair: &Repair, form: &Form) -> bool {
    form.copies(|file, minion| repair.can_read(file, minion)) == 0
        || repair.replicas.findings.lock().concern(form.block)
}

/// Adds the files of a block from `first` on. If the page fills, its cursor names the next one.
fn list(
    read: &impl Rows,
    (form, found): (&Form, &Finding),
    first: LossCursor,
    mut page: LostFiles,
) -> Result<LostFiles, Damage> {
    let size = |file: &LostFile| FILE_BYTES + file.path.as_ref().map_or(0, Bytes::len);
    let (block, mut bytes): (_, usize) = (form.block, page.files.iter().map(size).sum());
    for (inode, is_present) in
        victims(read, block, &found.lost, usize::MAX)?.split_off(&first.inode)
    {
        let listed = if inode == first.inode { first.links } else { 0 };
        // Each name takes some bytes, so the page fills before these end.
        let names = index::some_names_of(
            read,
            inode,
            listed.saturating_add(PAGE_BYTES / FILE_BYTES + 1),
        )?;
        for links in listed..names.len().max(1) {
            if bytes >= PAGE_BYTES {
                page.next = Some(LossCursor {
                    block,
                    inode,
                    links,
                });
                return Ok(page);
            }
            let path = match names.get(links) {
                Some((parent, name)) => path_of(read, *parent, NAMES_MAX)?.map(|above| {
                    let above = above.strip_suffix(b"/").unwrap_or(&above);
                    Bytes::from([above, b"/", name.as_bytes()].concat())
                }),
                None => path_of(read, inode, NAMES_MAX)?,
            };
            let (stripe, is_awaited) = (form.row.stripe(), found.is_awaited);
            let file = LostFile {
                block,
                stripe,
                inode,
                path,
                is_present,
                is_awaited,
            };
            bytes += size(&file);
            page.files.push(file);
        }
    }
    Ok(page)
}
