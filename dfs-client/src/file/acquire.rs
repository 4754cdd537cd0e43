//! Acquires existing inodes in bulk, so that a walk over an old tree needs no round trip for each.
//!
//! A caller reports each request that an acquisition would have saved. Nothing depends on the outcome:
//! without a lease, the caller makes its request.
//!
//! Each inode has its own lease. One for a whole subtree would miss hard links and file handles.

use crate::{
    error::Error,
    file::{core::Core, draft, table::Table},
    link::{Reply, Session, Source},
    outbox::Terms,
};
use dfs_host::task;
use dfs_proto::{
    attr::FileKind,
    change::Change,
    id::InodeId,
    name::Name,
    session::acquire::{Acquired, Acquisition, Intent},
    view::View,
};
use std::{sync::Arc, time::Duration};
use tokio::time::timeout;

/// How long a caller waits for an acquisition, which then continues in the background.
const WAIT_MAX: Duration = Duration::from_millis(500);

/// A directory, and perhaps an entry of it.
type Place = (InodeId, Option<Name>);

/// Reports an open of a file that the session does not hold. A program that `reads_only` needs no open files.
pub(crate) async fn before_open(
    core: &Arc<Core>,
    table: &Arc<Table>,
    inode: InodeId,
    reads_only: bool,
) {
    if let Some((directory, name)) = core.attrs.place(inode) {
        missed(
            core,
            table,
            (Intent::Read, reads_only),
            (directory, Some(name)),
        )
        .await;
    }
}

/// Reports a change whose write leases may be missing.
pub(crate) async fn before_change(core: &Arc<Core>, table: &Arc<Table>, change: &Change) {
    let Some(session) = draft::current(core) else {
        return;
    };
    let lacks = |inode| {
        let window = session.window.lock();
        window.ids.is_some() && !window.leases.holds(inode)
    };
    let of_entry = |parent: InodeId, name: &Name| {
        let is_lacking = lacks(parent) || core.attrs.old_name(parent, name).is_some_and(lacks);
        is_lacking.then(|| (parent, Some(name.clone())))
    };
    let of_inode = |inode| match core.attrs.old_attr(inode).filter(|_| lacks(inode))?.kind {
        FileKind::Directory => Some((inode, None)),
        _ => core
            .attrs
            .place(inode)
            .map(|(parent, name)| (parent, Some(name))),
    };
    let first_lacking = || match change {
        Change::Make { parent, .. } => of_inode(*parent),
        Change::Unlink { parent, name }
        | Change::Rmdir { parent, name }
        | Change::Remove { parent, name, .. } => of_entry(*parent, name),
        Change::Link { inode, parent, .. } => of_inode(*parent).or_else(|| of_inode(*inode)),
        Change::Rename {
            parent,
            name,
            new_parent,
            new_name,
            ..
        } => of_entry(*new_parent, new_name).or_else(|| of_entry(*parent, name)),
        Change::SetAttr { inode, .. } => of_inode(*inode),
        _ => None,
    };
    let Some(first) = first_lacking() else {
        return;
    };
    missed(core, table, (Intent::Change, false), first.clone()).await;
    if let Some(second) = first_lacking().filter(|second| second.0 != first.0) {
        missed(core, table, (Intent::Change, false), second).await;
    }
}

/// Returns all unused acquisitions if one of them is `recalled`. A visitor then needs no further recalls.
pub(crate) fn yield_to_visitor(
    core: &Core,
    table: &Table,
    session: &Session,
    recalled: &[InodeId],
) {
    session.window.update_leases(|leases| {
        if recalled.iter().any(|inode| leases.is_acquired(*inode)) {
            leases.release_acquired(Duration::MAX);
            table.expire_acquired();
            core.demand.lock().of(Intent::Change).contended();
        }
    });
}

async fn missed(
    core: &Arc<Core>,
    table: &Arc<Table>,
    (intent, previews): (Intent, bool),
    (directory, name): Place,
) {
    let (master, now) = (&core.master, core.now());
    let Some(session) = master
        .live_session()
        .filter(|live| master.expects_delivery(live, now))
    else {
        return;
    };
    let Ok(only_one) = core.acquiring.clone().try_lock_owned() else {
        return drop(timeout(WAIT_MAX, core.acquiring.lock()).await);
    };
    if master.is_distant() || core.minions.are_remote() {
        core.demand.lock().of(intent).waited(now);
    }
    let Some((most, previous)) = core.demand.lock().of(intent).missed(directory, now) else {
        return;
    };
    let request = Acquisition {
        intent,
        directory,
        name,
        previous,
        most,
        root: InodeId::ROOT,
        squash: session.squash,
    };
    let (shared, table) = (core.clone(), table.clone());
    let acquiring = master
        .stopped
        .clone()
        .run_until_cancelled_owned(async move {
            if previews && preview(&shared, &table, &session, &request).await.is_some() {
                return;
            }
            let acquired = acquire(&shared, &table, &session, &request).await;
            tracing::debug!(?request, ?acquired, "acquisition");
            shared
                .demand
                .lock()
                .of(intent)
                .acquired(acquired.unwrap_or(0));
            drop(only_one);
        });
    let _ = timeout(
        WAIT_MAX,
        task::spawn_on(&core.runtime, draft::carry(acquiring)),
    )
    .await;
}

/// Caches the layouts of files without opening them. Returns `None` if the master cannot do that.
async fn preview(
    core: &Arc<Core>,
    table: &Table,
    session: &Arc<Session>,
    request: &Acquisition,
) -> Option<()> {
    let master = &core.master;
    master.drain(session, Some(request.directory)).await.ok()?;
    let Reply { source, answer, .. } = master.preview(request).await?;
    // Unsent changes build on the cached state (W8).
    let is_usable = source.stamp.is_some_and(|stamp| master.lease.keeps(stamp))
        && !master.backlog.is_pending()
        && !session.ended.is_cancelled();
    let (mut sent, mut count) = (0, 0);
    for mut item in answer.into_iter().filter(|item| item.leased && is_usable) {
        cache(core, &item, source);
        let (content, inode) = (item.content.take(), item.attr.inode);
        let is_held = item.is_open || session.window.lock().leases.holds(inode);
        if let Some(file) = table.get(inode) {
            file.heard(&item.attr, source);
        } else if let Some(content) = content.filter(|_| !is_held) {
            let attr = item.attr;
            count +=
                u32::from(table.add_previewed(core, session, View { attr, content }, source.index));
        } else {
            count += 1;
        }
        sent += 1;
    }
    tracing::debug!(?request, sent, count, "preview");
    core.demand.lock().of(Intent::Read).previewed(sent, count);
    table.released.notify_one();
    Some(())
}

/// Returns the number of inodes that the master has leased as requested.
async fn acquire(
    core: &Arc<Core>,
    table: &Table,
    session: &Arc<Session>,
    request: &Acquisition,
) -> Result<u32, Error> {
    if request.intent == Intent::Change {
        draft::lease_ids(core, request.directory, true).await?;
    }
    core.master.drain(session, Some(request.directory)).await?;
    let _no_closes = core.closing.write().await;
    let generation = {
        let leases = &mut session.window.lock().leases;
        leases.begin_acquisition();
        leases.generation()
    };
    let reply = core.master.acquire(session, request).await;
    // Under this lock, a recall either has disturbed an inode already, or will find its lease.
    let mut window = session.window.lock();
    let disturbed = window.leases.end_acquisition();
    let Reply { source, answer, .. } = reply?;
    if session.ended.is_cancelled() {
        return Err(Error::SessionLost);
    }
    let is_current = window.leases.generation() == generation
        && source
            .stamp
            .is_some_and(|stamp| core.master.lease.keeps(stamp));
    let mut count = 0;
    for mut item in answer {
        let (inode, quota) = (item.attr.inode, item.quota);
        let source = Source {
            stamp: source.stamp.filter(|_| item.leased),
            quota,
            ..source
        };
        let mut writes = item
            .writes
            .filter(|_| is_current && !disturbed.contains(&inode));
        count += u32::from(writes.is_some() || item.leased && request.intent == Intent::Read);
        if item.leased {
            cache(core, &item, source);
        }
        if !item.is_open || window.leases.holds(inode) {
            continue;
        }
        if item.attr.kind == FileKind::File {
            let content = item.content.take().filter(|_| !disturbed.contains(&inode));
            let Some(file) = table.add_acquired(core, session, (&item.attr, content), source.index)
            else {
                continue;
            };
            file.heard(&item.attr, source);
            writes = writes.filter(|_| file.attr().data_version == item.attr.data_version);
            file.note_claim(source, writes.filter(|_| file.is_leased()));
        } else if writes.is_none() {
            window.leases.close_later([inode]);
        }
        if writes.is_some() {
            let terms = Terms {
                changed_at: source.index,
                quota,
                is_acquired: true,
            };
            window.leases.add(&item.attr, terms, core.now());
        }
    }
    session.window.closable.notify_one();
    table.released.notify_one();
    Ok(count)
}

/// Caches the attributes, name and entries of a leased inode.
pub(crate) fn cache(core: &Core, item: &Acquired, source: Source) {
    let (attrs, inode, now) = (&core.attrs, item.attr.inode, core.now());
    if attrs.learn(&item.attr, source, now).is_some() {
        return;
    }
    if let Some((parent, name)) = &item.place {
        attrs.learn_name(*parent, name, Some(inode), source, now);
        attrs.learn_parent(inode, *parent);
        attrs.learn_place(inode, *parent, name);
    }
    if let Some(listing) = item
        .listing
        .as_ref()
        .filter(|_| attrs.keeps(inode, source, now))
    {
        core.listings.learn(&item.attr, 0, listing);
        core.negative_cache
            .listed(&item.attr, listing.entries.iter().map(|entry| &entry.name));
    }
}
