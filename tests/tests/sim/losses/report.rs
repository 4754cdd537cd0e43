//! Compares the status and the list of lost files with the results of reading every file.

use super::{FOLDER, LIMIT, Loss, POLL_INTERVAL, REMOVED, connect, content};
use crate::{
    client::{name, read},
    invariants::copies::{self, PATIENCE},
    run::Run,
    survey::{Found, names},
    world::World,
};
use dfs_client::{Dfs, Error, OpenHow};
use dfs_host::report::kind;
use dfs_proto::{
    attr::FileKind,
    id::InodeId,
    minion::Liveness,
    service::{LossCursor, MinionStatus, Status},
    volume::{Force, VolumeCall},
    wire::within,
};
use std::{cell::Cell, collections::BTreeSet, rc::Rc, time::Duration};
use tokio::time::sleep;

/// The time in which the cluster must find the loss by itself, without a read or a check.
const DISCOVERY: Duration = Duration::from_secs(15);
/// A read of lost bytes asks each minion twice, and waits for no timer.
const AT_ONCE: Duration = Duration::from_secs(2);

/// Checks the report, and follows the remedy. Returns the number of lost names.
pub(super) fn check(run: &mut Run, loss: Loss) -> Option<usize> {
    let lost = Rc::new(Cell::new(0));
    let counted = Rc::clone(&lost);
    run.errand(
        "the inspector",
        3 * LIMIT,
        async move |world| match inspect(&world, loss).await {
            Ok(names) => counted.set(names),
            Err(wrong) => world.book().violated(format!("after {loss:?}: {wrong}")),
        },
    )?;
    tracing::info!(target: "sim", ?loss, names = lost.get(), "the loss was reported");
    Some(lost.get())
}

/// Whether the minions and the blocks allow the verdict "healthy". A storm can leave other alarms.
fn is_healthy(status: &Status) -> bool {
    let is_up = |one: &MinionStatus| one.liveness == Liveness::Alive && one.confirmed;
    status.surveyed
        && status.minions.iter().all(is_up)
        && status.damaged_replicas + status.under_replicated.iter().sum::<u64>() == 0
        && status.alarms.iter().all(|alarm| !alarm.label.is_failure)
}

async fn status() -> Option<Status> {
    let condition = copies::admin()
        .await
        .ok()?
        .condition(within(PATIENCE), false)
        .await;
    Some(condition.ok()?.ok()?.status)
}

async fn inspect(world: &World, loss: Loss) -> Result<usize, String> {
    while status().await.is_none() {
        sleep(POLL_INTERVAL / 10).await;
    }
    let (until, mut was_healthy, mut last) = (world.elapsed() + DISCOVERY, false, None);
    while world.elapsed() < until {
        last = status().await.or(last);
        was_healthy |= last.as_ref().is_some_and(is_healthy);
        sleep(POLL_INTERVAL).await;
    }
    let (listed, dfs) = (listed().await?, connect(world).await);
    let lost = unreadable(world, &dfs, loss).await?;
    let paths = BTreeSet::from_iter(lost.iter().map(|one| one.path.clone()));
    let mut alarms = last.iter().flat_map(|status| &status.alarms);
    let has_alarm = alarms.any(|alarm| alarm.label.kind == kind::BLOCKS_UNREADABLE);
    if has_alarm == paths.is_empty() || was_healthy && has_alarm {
        return Err(format!(
            "{paths:?} cannot be read; healthy meanwhile: {was_healthy}; the alarm stands: {has_alarm}"
        ));
    }
    if listed != paths {
        return Err(format!(
            "{paths:?} cannot be read, but the check names {listed:?}"
        ));
    }
    for one in &lost {
        // The owner of the volume has crashed, so only a takeover permits the removal.
        if one.path.starts_with("/volume/") {
            let taken = dfs
                .volume(VolumeCall::Claim(one.parent, Force::Always))
                .await;
            taken.map_err(|error| format!("taking the volume of {}: {error}", one.path))?;
        }
        let removed = dfs.unlink(one.parent, &name(&one.name)).await;
        removed.map_err(|error| format!("removing {}: {error}", one.path))?;
    }
    dfs.shutdown(LIMIT)
        .await
        .map_err(|error| error.to_string())?;
    let until = world.elapsed() + LIMIT;
    loop {
        sleep(POLL_INTERVAL).await;
        match status().await {
            Some(status) if is_healthy(&status) && status.minions.len() == world.minions() => break,
            status if world.elapsed() > until => {
                let listed = self::listed().await;
                return Err(format!("the remedy leaves {listed:?}, and {status:?}"));
            }
            _ => {}
        }
    }
    let rest = (
        self::listed().await?,
        unreadable(world, &connect(world).await, loss).await?,
    );
    match rest.0.is_empty() && rest.1.is_empty() {
        true => Ok(lost.len()),
        false => Err(format!(
            "after the remedy, {} reads fail, and the check names {:?}",
            rest.1.len(),
            rest.0
        )),
    }
}

/// The present files that `dfs check` names.
async fn listed() -> Result<BTreeSet<String>, String> {
    let (admin, mut paths) = (copies::admin().await?, BTreeSet::new());
    let mut next = Some(LossCursor::FIRST);
    while let Some(from) = next {
        let page = admin.lost_files(within(LIMIT), from, Vec::new()).await;
        let page = page
            .map_err(|error| error.to_string())?
            .map_err(|error| error.to_string())?;
        for file in page.files.into_iter().filter(|file| file.is_present) {
            let path = file
                .path
                .ok_or(format!("inode {} has no path", file.inode))?;
            paths.insert(String::from_utf8_lossy(&path).into_owned());
        }
        next = page.next;
    }
    Ok(paths)
}

/// Reads all files, and returns those that fail.
async fn unreadable(world: &World, dfs: &Dfs, loss: Loss) -> Result<Vec<Found>, String> {
    let all = names(dfs, InodeId::ROOT, "").await;
    let mut lost = Vec::new();
    for one in all.map_err(|error| format!("the listing: {error}"))? {
        if one.attr.kind != FileKind::File {
            continue;
        }
        let wrong = |what: String| Err(format!("{}: {what}", one.path));
        let file = match dfs.open(one.attr.inode, OpenHow::default()).await {
            Ok(opened) => opened.file,
            Err(error) => return wrong(error.to_string()),
        };
        let number = one.path.strip_prefix(&format!("/{FOLDER}/"));
        let number = number.map(|number| number.parse().unwrap_or(REMOVED[0]));
        let (len, began) = (
            usize::try_from(one.attr.size).expect("is small"),
            world.elapsed(),
        );
        let result = read(&file, 0, len).await;
        file.release();
        let took = world.elapsed() - began;
        let is_unchanged = number.is_some_and(|number| !REMOVED.contains(&number));
        match result {
            Ok(bytes) if number.is_none_or(|number| bytes == content(number)) => {}
            Ok(_) => return wrong("it has wrong bytes".to_owned()),
            Err(error) if loss == Loss::Restore && is_unchanged => {
                return wrong(format!("it has not changed since the backup, but {error}"));
            }
            Err(Error::NoReplica { .. }) if took < AT_ONCE => lost.push(one),
            Err(error) => return wrong(format!("a read fails after {took:?}: {error}")),
        }
    }
    Ok(lost)
}
