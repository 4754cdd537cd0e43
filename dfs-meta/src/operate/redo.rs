//! Logs the commits of a redo block, whether its session sends them or the leader replays them.
//!
//! The block's synced length is the end of its last logged commit, so each one applies once and in order (R4).

use crate::{
    blocks::{commit, seal},
    namespace::outbox,
    quota::account::Growth,
    tables::{
        rows::{BlockRow, BlockState, Body, InodeRow, NumbersRow, OpenRow, RecoveredRow, RedoRow},
        txn::{Rows, Txn},
    },
};
use dfs_proto::{
    attr::{Attr, FILE_BYTES_MAX},
    change::{Changed, CommitBytes, FileCommit},
    error::FsError,
    extent::BLOCK_BYTES_MAX,
    id::{BlockId, InodeId, SessionId},
    session::redo::{FILES_MAX, Record, Redo},
    time::Timestamp,
};
use std::time::Duration;

/// How far the client's estimate of the master's time may be ahead.
const LEAD_MAX: Duration = Duration::from_secs(1);

type BlockEnd = (BlockId, u32);

/// Applies a session's step. On an error the caller must discard the transaction.
pub(super) fn apply(
    txn: &mut Txn<'_>,
    now: Timestamp,
    session: SessionId,
    redo: &Redo,
) -> Result<Changed, FsError> {
    let span = txn.row::<RedoRow>(session)?;
    match redo {
        Redo::Begin {
            block,
            length,
            files,
        } => begin(txn, session, (*block, *length), files)?,
        Redo::Log(record) => {
            let attr = log(txn, now, (session, span.as_ref()), record)?;
            return Ok(Changed::Committed(Vec::from_iter(attr)));
        }
        Redo::End(records) => {
            for record in records {
                log(txn, now, (session, span.as_ref()), record)?;
            }
            span.inspect(|_| txn.delete::<RedoRow>(session));
        }
    }
    Ok(Changed::Done)
}

/// Whether a span is older than a recovery. The lost end of the log may have moved or sealed its replicas.
pub fn is_recovered(read: &impl Rows, span: &RedoRow) -> Result<bool, FsError> {
    Ok(read
        .row::<RecoveredRow>(())?
        .is_some_and(|recovered| span.epoch < recovered.epoch))
}

/// Logs the commits that the leader has found in a fenced block, ends the span and seals the block.
pub(crate) fn replay(
    txn: &mut Txn<'_>,
    now: Timestamp,
    (session, block): (SessionId, BlockId),
    records: &[Record],
) -> Result<(), FsError> {
    let Some(span) = txn
        .row::<RedoRow>(session)?
        .filter(|span| span.block == block)
    else {
        return Ok(());
    };
    for record in records {
        // A false record must not keep the session's files closed for ever.
        if !is_logged(txn, record)? && next_commit(txn, (session, &span), record)?.is_none() {
            break;
        }
        log(txn, now, (session, Some(&span)), record)?;
    }
    txn.delete::<RedoRow>(session);
    match txn.row::<BlockRow>(block)? {
        // The session cannot seal it, because it does not know whether its last append counts. After a
        // recovery only a measure can, because a shorter seal would make sealed replicas worthless.
        Some(row) if row.state == BlockState::Open && !is_recovered(txn, &span)? => {
            seal::by_writer(txn, now, session, block, row.synced)
        }
        _ => Ok(()),
    }
}

fn begin(
    txn: &mut Txn<'_>,
    session: SessionId,
    (block, length): (BlockId, u32),
    files: &[InodeId],
) -> Result<(), FsError> {
    let is_own = |row: &BlockRow| row.session == session && row.state == BlockState::Open;
    let row = txn.row::<BlockRow>(block)?.filter(is_own);
    let synced = row.ok_or(FsError::NotYourBlock(block))?.synced;
    let mut span = match txn
        .row::<RedoRow>(session)?
        .filter(|span| span.block == block)
    {
        Some(span) => span,
        None if length < synced.max(1) => return Err(invalid("must follow synced bytes")),
        None => {
            outbox::require_replayed(txn, session, None)?;
            commit::note_synced(txn, session, &[(block, length)])?;
            let epoch = txn.row::<NumbersRow>(())?.unwrap_or_default().epoch;
            RedoRow {
                block,
                epoch,
                files: Vec::new(),
            }
        }
    };
    span.files.extend(files);
    span.files.sort_unstable();
    span.files.dedup();
    if span.files.len() > FILES_MAX {
        return Err(invalid("are for too many files"));
    }
    txn.put(session, &span);
    Ok(())
}

/// Logs a commit unless that has happened. Returns the file's attributes in both cases.
fn log(
    txn: &mut Txn<'_>,
    now: Timestamp,
    (session, span): (SessionId, Option<&RedoRow>),
    record: &Record,
) -> Result<Option<Attr>, FsError> {
    if is_logged(txn, record)? {
        // The reply must not reveal the file of another client.
        let is_open = txn.has::<OpenRow>((session, record.inode))?;
        let row = txn.row::<InodeRow>(record.inode)?.filter(|_| is_open);
        return Ok(row.map(|row| row.attr(record.inode)));
    }
    let next = span.map(|span| next_commit(txn, (session, span), record));
    let next = next.transpose()?.flatten();
    let (file, synced) = next.ok_or_else(|| invalid("must continue the session's redo block"))?;
    // Late changes build on the time that the client has predicted.
    let time = record.mtime.clamp(now, now.after(LEAD_MAX));
    // The commit is acknowledged, so no quota can refuse it.
    Ok(commit::commit(txn, time, session, &[file], &[synced], Growth::Counted)?.pop())
}

fn is_logged(txn: &Txn<'_>, record: &Record) -> Result<bool, FsError> {
    let Some((block, _, end)) = record.place() else {
        return Ok(false);
    };
    Ok(txn
        .row::<BlockRow>(block)?
        .is_none_or(|row| end <= row.synced))
}

/// The commit with its end in the block, if it is the next one of the span and nothing can refuse it.
fn next_commit(
    txn: &Txn<'_>,
    (session, span): (SessionId, &RedoRow),
    record: &Record,
) -> Result<Option<(FileCommit, BlockEnd)>, FsError> {
    let (inode, file) = (record.inode, txn.row::<InodeRow>(record.inode)?);
    let (Some((block, start, end)), Some(file)) = (record.place(), file) else {
        return Ok(None);
    };
    // A marker may lie in between.
    let is_next = |row: BlockRow| {
        row.state == BlockState::Open && matches!(start.checked_sub(row.synced), Some(0 | 1))
    };
    let fits = block == span.block
        && end <= BLOCK_BYTES_MAX
        && txn.row::<BlockRow>(block)?.is_some_and(is_next)
        && span.files.binary_search(&inode).is_ok()
        && txn.has::<OpenRow>((session, inode))?
        && commit::row_of(txn, inode).is_ok()
        && file.body != Body::Inline
        && record
            .extents
            .iter()
            .all(|one| one.range().end <= FILE_BYTES_MAX);
    let commit = FileCommit {
        inode,
        // A truncation follows the logging of all earlier commits (R2).
        truncations: file.truncations,
        mtime: record.mtime,
        kill_privileges: false,
        bytes: CommitBytes::Extents {
            extents: record.extents.clone(),
            from_inline: None,
        },
    };
    Ok(fits.then_some((commit, (block, end))))
}

fn invalid(fault: &str) -> FsError {
    FsError::Invalid(format!("redo commits {fault}"))
}
