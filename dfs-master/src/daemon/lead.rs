//! The leaderships of one master: each begins with an election and a new epoch, and owns its links
//! and tasks (M3).

use super::{error::DaemonError, listen::Services};
use crate::{
    config::Settings,
    folder::{self, Home, Outdated},
    leader::{self, Leader},
    leader_base::{Leadership, Proposer, unexpected},
    members::{self, Member},
    paged,
    raft::Term,
    sessions::Sessions,
    snapshots::resume_undo,
    standby::inquire_of_silent,
    trust::{HEARTBEAT_MAX, renewal, resume},
};
use dfs_host::task;
use dfs_meta::{
    command::{Act, Outcome},
    tables::level::{self, Level},
};
use dfs_proto::error::FsError;
use futures::future::OptionFuture;
use std::{
    os::unix::fs::MetadataExt,
    sync::{Arc, atomic::Ordering},
};
use tokio_util::sync::CancellationToken;

/// Logs a new epoch, and builds the leader's state. `founded` is the marker of a new file system.
pub(super) async fn begin(
    member: &Arc<Member>,
    term: Arc<Term>,
    founded: Option<Home>,
) -> Result<Arc<Leader>, DaemonError> {
    let (host, is_shared) = (&member.host, member.host.group.is_shared());
    // No earlier leader has renewed a lease after the election (M6).
    let since = if is_shared || member.has_led.swap(true, Ordering::Relaxed) {
        member.now()
    } else {
        host.started
    };
    let (log_end, latest) = term.inherited(is_shared).await?;
    let latest = Some(latest).filter(|_| is_shared).unwrap_or_default();
    let reader = host.group.reader();
    let (clock, metrics) = (Arc::clone(&host.clock), Arc::clone(&host.metrics));
    let proposer = Proposer::start(Arc::clone(&term), reader.clone(), clock, metrics, latest);
    // There is no deadline, because the log replay comes first and may be long.
    let apply = async |act| match proposer.submit(act).await?.outcome().await?.1 {
        Outcome::Refused(error) => Err(error),
        outcome => Ok(outcome),
    };
    let filesystem = host.filesystem;
    if founded.is_some() {
        let (uid, gid) = owner(&host.settings);
        apply(Act::Format {
            filesystem,
            uid,
            gid,
            mode: 0o755,
        })
        .await?;
    }
    if host.group.peers.history.lock().has_begun() {
        apply(Act::BeginChapter {
            after: log_end,
            process: host.group.peers.process,
        })
        .await?;
    }
    let epoch = match apply(Act::BeginEpoch { log_end }).await? {
        Outcome::EpochBegun(epoch) => epoch,
        other => return Err(unexpected(&other).into()),
    };
    match reader.filesystem()? {
        Some(theirs) if theirs == filesystem => {}
        Some(theirs) => {
            return Err(FsError::WrongFilesystem {
                ours: filesystem,
                theirs,
            }
            .into());
        }
        None => {
            return Err(FsError::Damaged("log and tables name no file system".to_owned()).into());
        }
    }
    if !level::has(&reader.view_tables(), Level::PREVIOUS).map_err(FsError::from)? {
        apply(Act::Level(Level::PREVIOUS)).await?;
    }
    founded.map_or(Ok(()), |home| folder::made(&*host.disk, home))?;
    paged::preload(&reader, Sessions::load).await;
    let leadership = Leadership::new(host.clone(), term, proposer, epoch, since)?;
    host.group
        .peers
        .raise_lineage(leadership.recovered.map_or(0, |recovered| recovered.epoch));
    let leader = Arc::new(Leader::new(leadership, member)?);
    leader.reserve_inodes().await?;
    if leader.trust.is_secured() {
        if host.settings.beat_every > HEARTBEAT_MAX {
            return Err(DaemonError::SlowHeartbeat);
        }
        resume(&leader.trust).await?;
    }
    Ok(leader)
}

/// Returns the owner of a new root directory: the user running the master. A system user maps to
/// root, because its uid may belong to a different user on other hosts. The private cluster of `dfs up`
/// has no other user that could write.
fn owner(settings: &Settings) -> (u32, u32) {
    const FIRST_REGULAR_UID: u32 = 1000;
    let is_private = settings.socket.as_deref() == Some("none")
        && settings.listen.iter().all(|one| one.starts_with("unix:"));
    let us = std::fs::metadata("/proc/self").map(|us| (us.uid(), us.gid()));
    us.ok()
        .filter(|us| is_private || us.0 >= FIRST_REGULAR_UID)
        .unwrap_or((0, 0))
}

/// Leads whenever this master is elected, until `shutdown`. `first` is a leadership that has begun.
/// Returns the reason if a standby copy shows that this master is outdated.
pub(super) async fn run(
    services: Arc<Services>,
    mut first: Option<Arc<Leader>>,
    shutdown: CancellationToken,
) -> Result<Option<Outdated>, DaemonError> {
    let host = &services.member.host;
    while !shutdown.is_cancelled() {
        let term = match &first {
            Some(leader) => Arc::clone(&leader.term),
            None => match shutdown
                .run_until_cancelled(host.group.elected(shutdown.child_token()))
                .await
            {
                Some(elected) => Arc::new(elected?),
                None => break,
            },
        };
        let ended = tokio::select! {
            biased;
            () = term.ended.cancelled() => Ok("it has resigned"),
            why = term.hold() => Ok(why),
            why = members::stay_useful(&services.member, &term) => Ok(why),
            failed = serve(&services, &term, first.take()) => Err(failed),
        };
        term.ended.cancel();
        services.withdraw();
        let must_leave = ended.is_err() || shutdown.is_cancelled();
        match ended {
            Err(Ok(outdated)) => return Ok(Some(outdated)),
            Err(Err(error)) if !host.group.has_several_voters() => return Err(error),
            Err(Err(error)) => tracing::warn!("this master was elected, but cannot lead: {error}"),
            Ok(_) if shutdown.is_cancelled() => {}
            Ok(why) => tracing::info!("this master no longer leads: {why}"),
        }
        if let Some(successor) = members::successor(host, &term).filter(|_| must_leave) {
            term.resign(successor);
        }
        term.hand_over().await;
        // The only voter would elect itself again and again.
        if !host.group.may_lead() && host.group.latest_membership().voters.len() == 1 {
            shutdown.cancelled().await;
        }
        if term.is_current() && !shutdown.is_cancelled() {
            host.group.reopen().await?;
        }
    }
    Ok(None)
}

/// Serves one leadership. Returns only if it cannot begin, or the master proves outdated.
async fn serve(
    services: &Services,
    term: &Arc<Term>,
    first: Option<Arc<Leader>>,
) -> Result<Outdated, DaemonError> {
    let leader = match first {
        Some(leader) => leader,
        None => {
            let leader = begin(&services.member, Arc::clone(term), None).await?;
            tracing::info!(epoch = leader.ids.epoch(), "this master leads");
            services.publish(&leader);
            leader
        }
    };
    let (ended, own, inquires) = (&term.ended, Arc::clone(&leader), services.inquires);
    task::spawn(leader::run(Arc::clone(&leader), ended.clone()));
    task::spawn(ended.clone().run_until_cancelled_owned(async move {
        let renewing = async {
            if let Err(error) = renewal::complete_forced(&own.trust).await {
                tracing::warn!("a revoked master's authority still counts; run `dfs authority renew --now`: {error}");
            }
        };
        let inquiring = OptionFuture::from(inquires.then(|| inquire_of_silent(Arc::clone(&own.standby))));
        let (undoing, reviewing) = (resume_undo(Arc::clone(&own.snapshots)), members::review(&own.member, &own.space));
        tokio::join!(renewing, inquiring, undoing, reviewing, super::watch::watch(&own, inquires));
    }));
    let mut outdated = leader.standby.outdated.subscribe();
    let how = outdated
        .wait_for(Option::is_some)
        .await
        .expect("the leader is borrowed");
    Ok(how.expect("checked above"))
}
