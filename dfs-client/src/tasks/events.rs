//! Processes the master's events: commits writes, gives up leases and invalidates caches.
//!
//! A new leader recalls everything. The pages of unchanged open files stay, or a mapped model would be
//! fetched again after each failover.

use super::{RECONNECT_INTERVAL, window};
use crate::{
    file::{File, acquire, core::Core, table::Table},
    link::Session,
};
use dfs_proto::{
    id::InodeId,
    session::{Event, Recall, acquire::REVALIDATED_MAX},
};
use futures::future::{BoxFuture, Either, FutureExt, OptionFuture, join, join_all, select};
use std::{
    collections::{BTreeSet, HashMap, HashSet},
    pin::pin,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::{sync::watch, task::coop::unconstrained, time::sleep};
use tokio_util::sync::CancellationToken;

/// So many recalls of files at once come from an acquisition, which waits for their closes.
const BULK_RECALLS_MIN: usize = 8;

/// Most invalidations take less, and then need no further call. A longer time would only slow down readers.
const AHEAD_DELAY: Duration = Duration::from_millis(10);

/// Processes events. Returns only when all invalidations are complete, because the next poll
/// acknowledges them.
///
/// The cache holder may be waiting for a lookup of another client's file, and that client for a lookup
/// of ours. Write leases are therefore shared meanwhile (L3).
pub(super) async fn answer(
    core: &Core,
    table: &Table,
    (session, last): (&Session, u64),
    events: Vec<Event>,
    losses: watch::Receiver<u64>,
) {
    report_running(core, table, session, &events).await;
    let Some(forgetting) = give_up(core, table, (session, last), events, &losses).await else {
        return;
    };
    let is_done = CancellationToken::new();
    let sharing = async {
        is_done.run_until_cancelled(sleep(AHEAD_DELAY)).await?;
        let mut asked = Vec::new();
        loop {
            let next = core
                .master
                .share_ahead(session.id, std::mem::take(&mut asked));
            let Some(next) = is_done.run_until_cancelled(next).await? else {
                is_done
                    .run_until_cancelled(sleep(RECONNECT_INTERVAL))
                    .await?;
                continue;
            };
            let shares = Vec::from_iter(next.iter().map(|one| Event::Share(one.0, one.1)));
            // This must not be cancelled, because it blocks the files' writes. It invalidates no name.
            let rest = Box::pin(give_up(core, table, (session, last), shares, &losses)).await;
            OptionFuture::from(rest).await;
            asked = next;
        }
    };
    let ((), _): (_, Option<()>) = join(forgetting.map(|()| is_done.cancel()), sharing).await;
}

/// Commits the writes made under an earlier master, and reports that without waiting for
/// invalidations. Other clients' invalidations may wait for this data, while this client waits for
/// them.
pub(super) async fn commit_all(core: &Core, table: &Table, (session, last): (&Session, u64)) {
    core.blocks.probe_chains();
    // The new leader must check that it can replay the block.
    session.window.end_span();
    window::release(session, None).await;
    let mut files = table.all();
    files.iter().for_each(|file| file.claim_is_over());
    // The merge of mapped pages needs a view, which waits for this report of all other clients (L3).
    files.retain(|file| !file.has_only_pages());
    // Under tokio's budget, each poll of all files would advance only 128 of them.
    unconstrained(join_all(files.iter().map(|file| file.commit_for_recall()))).await;
    // The waits above also return at the session's end, when the log may still lack its redo commits.
    if !session.ended.is_cancelled() {
        core.master.committed(session, last).await;
    }
}

/// Names the contended files that this client executes, because a writer may be asking.
async fn report_running(core: &Core, table: &Table, session: &Session, events: &[Event]) {
    let runs = |inode| {
        table
            .get(inode)
            .is_some_and(|file| file.runners.load(Ordering::Relaxed) > 0)
    };
    for event in events {
        if let Event::LockContended(inode) = *event
            && runs(inode)
        {
            // The kernel releases the handle of a program only after its exit.
            core.cache_holder.deliver_releases().await;
            if runs(inode)
                && let Err(error) = Box::pin(core.master.note_running(session, inode)).await
            {
                tracing::debug!(%inode, "could not report a running program: {error}");
            }
        }
    }
}

fn note_rewrites(core: &Core, events: &[Event]) {
    for event in events {
        if let Event::Recall(recall) = event
            && recall.content
        {
            core.rewrites.lock().note(recall.inode, core.now());
        }
    }
}

/// Processes the events that concern no lease. Returns the recalls, the shares, and whether all is recalled.
async fn sort(
    core: &Core,
    session: &Session,
    events: Vec<Event>,
) -> (Vec<Recall>, Vec<(InodeId, u64)>, bool) {
    let mut recalls = Vec::new();
    let mut shares = Vec::new();
    let mut all = false;
    note_rewrites(core, &events);
    for event in events {
        match event {
            Event::Roster(roster) => core.minions.learn(roster),
            Event::SealSoon(block) if core.redo.retire(block) => {}
            Event::SealSoon(block) => core.blocks.seal_soon(block),
            Event::Recall(recall) => recalls.push(recall),
            Event::Share(inode, lease) => shares.push((inode, lease)),
            Event::ReturnSpace => core.grants.recall(),
            Event::LockContended(_) => {}
            Event::Drain { release } => window::drain(core, session, release).await,
            Event::ForgetAll => {
                core.grants.recall();
                all = true;
            }
        }
    }
    (recalls, shares, all)
}

/// Does all work of these events, except waiting for the cache holder's names and attributes.
/// Returns that wait, if any is left.
async fn give_up<'a>(
    core: &'a Core,
    table: &Table,
    (session, last): (&Session, u64),
    events: Vec<Event>,
    losses: &watch::Receiver<u64>,
) -> Option<BoxFuture<'a, ()>> {
    let (mut recalls, shares, all) = sort(core, session, events).await;
    let sent = recalls.len();
    if all {
        recalls.extend(recalls_of_all(core, table).await);
    }
    if recalls.is_empty() && shares.is_empty() && !all {
        return None;
    }
    // Wait for closes in progress: they release locks that the master may still consider held.
    let asked = recalls.iter().filter(|recall| recall.writes.is_some());
    let asked = asked.map(|recall| recall.inode);
    let mut asked: Vec<InodeId> = asked.chain(shares.iter().map(|share| share.0)).collect();
    if all {
        asked.extend(table.are_closing());
    }
    until_used(core, table, (&recalls, &shares), losses.clone()).await;
    let recalled = recalls.iter().map(|recall| recall.inode);
    let recalled: Vec<InodeId> = recalled.chain(shares.iter().map(|share| share.0)).collect();
    acquire::yield_to_visitor(core, table, session, &recalled);
    window::release(session, Some(&recalled)).await;
    let (mut file_recalls, with_bytes) = begin_recalls(table, &recalls, shares);
    if all {
        commit_all(core, table, (session, last)).await;
    }
    let changed = recalls.iter().filter(|recall| recall.content);
    let changed: Vec<InodeId> = changed.map(|recall| recall.inode).collect();
    let mut held = recalls.split_off(sent);
    held.retain(|recall| !with_bytes.contains(&recall.inode));
    let names = OptionFuture::from(all.then(|| forget_all_names(core, held)));
    let recalled_names = core.recalled(recalls, &with_bytes);
    let forgotten = names.then(|_| recalled_names).boxed();
    let recalled = HashSet::<InodeId>::from_iter(recalled);
    let logged = table.log_recalled_opens(|inode| all || recalled.contains(&inode));
    // An open in between has treated the file's pages as valid.
    for file in changed.into_iter().filter_map(|inode| table.get(inode)) {
        file.begin_recall(true);
        let one = file_recalls.entry(file.inode);
        let one = one.or_insert_with(|| FileRecall::of(file.clone()));
        // The file may have been closed and reopened.
        (one.file, one.changes) = (file, true);
    }
    let files = file_recalls.values();
    let files = files.map(|one| one.file.give_up(one.changes, one.lease));
    let given_up = async {
        join(logged, unconstrained(join_all(files))).await;
        if file_recalls.len() >= BULK_RECALLS_MIN {
            table.awaited.notify_one();
        }
        for inode in asked {
            table.until_closed(inode).await;
        }
    };
    match select(forgotten, pin!(given_up)).await {
        Either::Left(((), given_up)) => given_up.map(|()| None).await,
        Either::Right(((), forgotten)) => Some(forgotten),
    }
}

/// Invalidates all names and attributes, and settles the `held` files. Completes when a `ForgetAll` may be acknowledged.
///
/// The kernel expires a name only under its directory's lock. A change of this mount can hold that lock while it
/// waits for another mount's acknowledgement, and that mount can be in the same state. The client therefore
/// leases such names again instead of waiting. The recall of a later change then waits for them (L1).
fn forget_all_names(core: &Core, held: Vec<Recall>) -> impl Future<Output = ()> {
    let leased = async {
        let mut pause = AHEAD_DELAY;
        loop {
            sleep(std::mem::replace(&mut pause, RECONNECT_INTERVAL)).await;
            let places = HashSet::from_iter(core.cache_holder.expiring_names());
            let inodes = Vec::from_iter(core.attrs.behind(&places));
            let mut refused = BTreeSet::from_iter(&inodes);
            for some in inodes.chunks(REVALIDATED_MAX) {
                let reply = core.master.revalidate(some).await;
                let granted = reply.iter().flat_map(|reply| &reply.answer);
                granted.for_each(|attr| _ = refused.remove(&attr.inode));
            }
            if refused.is_empty() {
                return;
            }
            tracing::debug!(?refused, "names in a locked directory get no lease");
        }
    };
    let begun = core.begin_to_forget_names();
    join(begun, core.cache_holder.forget(held, Vec::new())).then(|_| async {
        tokio::select! {
            biased;
            () = core.cache_holder.until_names_expired() => {}
            () = leased => {}
        }
    })
}

/// Blocks writes to the recalled open files, and merges the recalls of each. Also returns the inodes
/// whose pages the kernel must invalidate.
fn begin_recalls(
    table: &Table,
    recalls: &[Recall],
    shares: Vec<(InodeId, u64)>,
) -> (HashMap<InodeId, FileRecall>, HashSet<InodeId>) {
    let mut file_recalls: HashMap<InodeId, FileRecall> = HashMap::new();
    let mut with_bytes = HashSet::new();
    for recall in recalls {
        if let Some(file) = table.get(recall.inode) {
            if file.begin_recall(recall.content) {
                with_bytes.insert(recall.inode);
            }
            file.is_contended.store(recall.content, Ordering::Relaxed);
            table.let_go(recall.inode);
            let one = file_recalls
                .entry(recall.inode)
                .or_insert(FileRecall::of(file));
            one.changes = true;
            one.lease = one.lease.max(recall.writes);
        }
    }
    for (inode, lease) in shares {
        if let Some(file) = table.get(inode) {
            file.begin_recall(false);
            let one = file_recalls.entry(inode).or_insert(FileRecall::of(file));
            one.lease = one.lease.max(Some(lease));
        }
    }
    (file_recalls, with_bytes)
}

/// Waits briefly for recalled write leases to be used.
async fn until_used(
    core: &Core,
    table: &Table,
    (recalls, shares): (&[Recall], &[(InodeId, u64)]),
    mut losses: watch::Receiver<u64>,
) {
    let recalled = recalls
        .iter()
        .filter_map(|recall| Some((recall.inode, recall.writes?, recall.content)));
    let shared = shares.iter().map(|(inode, lease)| (*inode, *lease, false));
    let used = recalled
        .chain(shared)
        .filter_map(|(inode, lease, claimed)| {
            let file = table.get(inode);
            if file.is_none() {
                core.attrs.share(inode);
            }
            Some((file?, lease, claimed))
        });
    let used = used.map(|(file, lease, claimed)| async move {
        match claimed {
            true => file.until_used_up(lease).await,
            false => file.until_used(lease).await,
        }
    });
    let used = join_all(used);
    tokio::select! {
        _ = used => {}
        // A grant in flight from a lost master will not arrive.
        _ = losses.changed() => {}
    }
}

/// The recall of one file.
struct FileRecall {
    file: Arc<File>,
    /// The file is about to change.
    changes: bool,
    /// The number of the recalled write lease.
    lease: Option<u64>,
}

impl FileRecall {
    fn of(file: Arc<File>) -> FileRecall {
        FileRecall {
            file,
            changes: false,
            lease: None,
        }
    }
}

/// Returns a recall for each held file. It omits the content if the leader has leased that again.
async fn recalls_of_all(core: &Core, table: &Table) -> Vec<Recall> {
    let only_read = table.all().into_iter().filter(|file| file.is_only_read());
    let paged = Vec::from_iter(only_read.map(|file| file.inode));
    let mut present = HashMap::new();
    for some in paged.chunks(REVALIDATED_MAX) {
        let Some(reply) = core.master.revalidate(some).await else {
            break;
        };
        present.extend(reply.answer.into_iter().map(|attr| (attr.inode, attr)));
    }
    let recall = |inode: InodeId, is_only_read: bool| Recall {
        inode,
        names: Vec::new(),
        whole: false,
        content: !is_only_read
            || !present
                .get(&inode)
                .is_some_and(|attr| core.attrs.has_pages(attr)),
        writes: None,
    };
    let files = table.all().into_iter();
    files
        .map(|file| recall(file.inode, file.is_only_read()))
        .collect()
}
