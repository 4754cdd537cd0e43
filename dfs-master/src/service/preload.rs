//! Brings the rows of a client's request into memory before it is served (M21).
//!
//! Handlers read rows and grant leases without an await in between, so they cannot wait for the disk
//! themselves. A preload decides nothing. To its handler it looks like a delay of the network.

use crate::{leader_base::Leadership, paged};
use dfs_host::paging;
use dfs_meta::{
    command::{Act, Command, Grant},
    namespace::lookup,
    reader::Reader,
    snapshots::read,
};
use dfs_proto::{
    change::Change,
    error::FsError,
    id::InodeId,
    service::MasterRequest as Call,
    session::{ADDED_MAX, acquire::ACQUIRED_MAX, batch::BATCH_CHANGES_MAX, late::Step},
    time::Timestamp,
    view::ENTRIES_PER_ANSWER_MAX,
};

/// Maximum inodes in one page of holdings.
pub(super) const HOLDINGS_MAX: usize = 4096;
/// The id of the inode that a rehearsal creates. No epoch reaches it.
const UNUSED_INODE: InodeId = InodeId(u64::MAX - 1);

/// Returns the request once its rows are in memory.
pub(crate) async fn preloaded(leadership: &Leadership, request: Call) -> Result<Call, FsError> {
    let reader = &leadership.reader;
    let is_ready = match &request {
        // A session must stay alive beside a slow disk.
        Call::OpenSession { .. }
        | Call::Events { .. }
        | Call::BriefEvents { .. }
        | Call::Committed { .. }
        | Call::ShareAhead { .. }
        | Call::Confirm { .. }
        | Call::ShortenLeases { .. }
        | Call::DescribeMount { .. }
        | Call::ReportUsers { .. }
        | Call::Distances { .. }
        | Call::ReportBad { .. }
        | Call::Pin { .. } => true,
        // These read so many rows that they must notice the beginning of paging themselves.
        Call::Readdir { .. }
        | Call::Survey { .. }
        | Call::Holdings { .. }
        | Call::Revalidate { .. }
        | Call::View { .. }
        | Call::Locate { .. }
        | Call::Past { .. }
        | Call::Late { .. } => {
            paged::if_cached(|| load(reader, &request, Timestamp::EPOCH)).is_some()
        }
        Call::Batch { .. } if !paged::rehearses_batches(reader) => true,
        _ => !paging::is_active(),
    };
    if is_ready {
        return Ok(request);
    }
    let now = leadership.proposer.now();
    let loading = move |reader: &Reader| {
        // The handler reports any error.
        let _ = load(reader, &request, now);
        request
    };
    paged::aside(reader, loading).await
}

/// Reads the rows that the request's handler and command will read.
fn load(reader: &Reader, request: &Call, now: Timestamp) -> Result<(), FsError> {
    match request {
        Call::Lookup { parent, name, .. } => _ = reader.lookup(*parent, name)?,
        Call::Change {
            change: Change::OpenNamed { parent, name },
            ..
        } => _ = reader.view(reader.lookup(*parent, name)?.answer.inode)?,
        Call::Watch { request, .. } => {
            reader.load_inodes(request.added.iter().copied().take(ADDED_MAX))?
        }
        Call::Survey { request, .. } => {
            _ = super::listing::list(&reader.view_tables(), request, |_| true)?
        }
        Call::Parent { inode, .. } => _ = reader.parent(*inode)?,
        Call::Getattr { inode, .. }
        | Call::Statfs { inode }
        | Call::Change {
            change: Change::Allocate { inode, .. },
            ..
        } => _ = reader.quotas_of(*inode)?,
        Call::Acquire { request, .. } | Call::Preview { request, .. } => {
            _ = reader.quotas_of(request.directory)?
        }
        Call::View { inode, part, .. } => {
            _ = lookup::view_part(&reader.view_tables(), *inode, *part)?
        }
        Call::Claim { inode, .. } | Call::Unsynced { inode, .. } => _ = reader.view(*inode)?,
        Call::Locate { inode, from, .. } => _ = reader.locate(*inode, *from)?,
        Call::Readdir {
            inode,
            after,
            limit,
            attrs,
            ..
        } => {
            let limit = ENTRIES_PER_ANSWER_MAX.min(*limit);
            reader.readdir(*inode, *after, limit, *attrs, |_| false)?;
        }
        Call::Readlink { inode, .. } => _ = reader.readlink(*inode)?,
        Call::Getxattr { inode, name, .. } => _ = reader.getxattr(*inode, name)?,
        Call::Listxattr { inode, .. } => _ = reader.listxattr(*inode)?,
        Call::TestLock { inode, .. } | Call::AwaitLock { inode, .. } => _ = reader.locks(*inode)?,
        Call::Past { request, .. } => _ = read::answer(&reader.view_tables(), request)?,
        Call::GrantSpace { request, .. } => {
            if let Some((inode, range)) = request.write {
                lookup::view_part(&reader.view_tables(), inode, range)?;
            }
        }
        Call::Holdings { session, after } => {
            reader.load_inodes(reader.opens(*session, *after, HOLDINGS_MAX)?)?
        }
        Call::Hold { inodes, .. } => {
            reader.load_inodes(inodes.iter().copied().take(ACQUIRED_MAX as usize))?
        }
        Call::Revalidate { inodes, .. } => {
            _ = super::acquire::existing(&reader.view_tables(), inodes)?
        }
        Call::Late { late, .. } => reader.load_inodes(late.steps.iter().flat_map(Step::inodes))?,
        Call::Permissions { inode, .. } => {
            _ = super::hot::permissions(&reader.view_tables(), *inode)?
        }
        _ => load_change(reader, request, now)?,
    }
    Ok(())
}

/// Rehearses the command of a request, if it has one.
fn load_change(reader: &Reader, request: &Call, now: Timestamp) -> Result<(), FsError> {
    let rehearse = |act| paged::rehearse(reader, &Command { now, act });
    let rehearse_change = |&ticket, change: &Change, grant| {
        rehearse(Act::Change {
            ticket,
            change: change.clone(),
            grant,
        })
    };
    match request {
        Call::RenameAndOpen {
            ticket,
            change,
            file,
        } => {
            rehearse_change(ticket, change, Grant::Open(*file));
            reader.view(*file)?;
        }
        Call::Change { ticket, change } | Call::Create { ticket, change, .. } => {
            rehearse_change(ticket, change, Grant::Inode(UNUSED_INODE))
        }
        Call::Batch { ticket, changes } if changes.len() <= BATCH_CHANGES_MAX => {
            rehearse(Act::Batch(*ticket, changes.clone()))
        }
        _ => {}
    }
    Ok(())
}
