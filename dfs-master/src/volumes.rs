//! Volumes: gives each to one mount at a time, and fences its former owners.
//!
//! The applier refuses changes by itself (`volumes` in dfs-meta). The leader adds the decisions that need
//! a clock, and the checks of calls that are not logged.
//!
//! One log entry changes the owner and fences the former one (V6). All waits around it only spare work:
//! they decide whether a claim is refused, and let an owner that answers commit its writes.

mod status;

use crate::{leader::Leader, leader_base::paths, trust::Access};
use dfs_meta::{
    command::{Act, Claim, VolumeChange},
    tables::{
        rows::{Holder, InodeRow, VolumeRow},
        txn::{Rows, View},
    },
    volumes::{
        fence::{self, Need},
        rows,
    },
};
use dfs_proto::{
    change::Logged,
    error::FsError,
    id::{InodeId, SessionId},
    service::{AdminRequest, MasterRequest},
    volume::{Force, Standing, TENURES_MAX, Tenure, VolumeCall},
    wire::Caller,
};
use futures::future::join_all;
use std::ops::ControlFlow;

pub(crate) use status::{describe, findings};

/// Serves a call. Not cancellation-safe.
pub(crate) async fn serve(
    leader: &Leader,
    session: SessionId,
    call: VolumeCall,
) -> Result<Logged<Vec<Tenure>>, FsError> {
    // The drivers take this error for an upgrade in progress.
    let logged = leader.require_latest_level().await;
    logged.map_err(|error| match error {
        FsError::Invalid(_) => FsError::NotPermitted,
        other => other,
    })?;
    let caller = Holder::of(&leader.reader.view_tables(), session)?;
    let volume = match call {
        VolumeCall::List(after) => {
            return leader
                .scan(move |reader| reader.lent(|view| own(view, &caller, after), |_| false))
                .await;
        }
        VolumeCall::Inspect(volume)
        | VolumeCall::Define(volume, _)
        | VolumeCall::Claim(volume, _)
        | VolumeCall::Release(volume)
        | VolumeCall::Surrender(volume) => volume,
    };
    let log = async |change| leader.act(Act::Volume(volume, change)).await.map(drop);
    let tenure = |view: &View| fence::tenure(view, &caller, volume);
    match (call, tenure(&leader.reader.view_tables())?.standing) {
        (VolumeCall::Define(_, is_shared), _) => define(leader, volume, is_shared).await?,
        (VolumeCall::Claim(_, force), standing) => {
            if standing == Standing::Plain {
                define(leader, volume, None).await?;
            }
            claim(leader, &caller, volume, force).await?;
        }
        (VolumeCall::Release(_), Standing::Owned) => log(VolumeChange::Release(session)).await?,
        (VolumeCall::Surrender(_), Standing::Lost) => log(VolumeChange::Surrender(session)).await?,
        _ => {}
    }
    leader
        .reader
        .lent(|view| Ok(vec![tenure(view)?]), |_| false)
}

/// A page of the volumes that a session owns or has lost.
fn own(view: &View, caller: &Holder, after: InodeId) -> Result<Vec<Tenure>, FsError> {
    let mut concerned = Vec::new();
    rows::each(view, after, |volume, row| {
        let mut holders = row.fenced.iter().map(|one| &one.holder).chain(row.owner());
        concerned.extend(holders.any(|one| caller.is_mount_of(one)).then_some(volume));
        ControlFlow::Continue(())
    })?;
    let mut own = Vec::new();
    for volume in concerned {
        let tenure = fence::tenure(view, caller, volume)?;
        if matches!(tenure.standing, Standing::Owned | Standing::Lost) && own.len() < TENURES_MAX {
            own.push(tenure);
        }
    }
    Ok(own)
}

async fn define(leader: &Leader, volume: InodeId, is_shared: Option<bool>) -> Result<(), FsError> {
    if leader.space.mark_subtree(volume).await?.is_none() {
        return Err(FsError::Invalid("the root cannot be a volume".to_owned()));
    }
    let change = VolumeChange::Define(is_shared);
    leader.act(Act::Volume(volume, change)).await.map(drop)
}

/// The open sessions that stand for an owner.
fn sessions_of(leader: &Leader, owner: &Holder) -> Result<Vec<SessionId>, FsError> {
    if leader.sessions.table.lock().is_open(owner.session) {
        return Ok(vec![owner.session]);
    }
    let mut found = Vec::new();
    for (session, row) in leader.reader.sessions(SessionId(0), usize::MAX)? {
        if !row.ended && Holder::of(&leader.reader.view_tables(), session)?.is_mount_of(owner) {
            found.push(session);
        }
    }
    Ok(found)
}

/// Waits until each of these sessions has answered or has been silent. Returns whether one has answered.
async fn any_answers(leader: &Leader, sessions: &[SessionId], volume: InodeId) -> bool {
    let answers = sessions
        .iter()
        .map(|one| leader.sessions.answers(*one, volume));
    join_all(answers).await.contains(&true)
}

async fn claim(
    leader: &Leader,
    caller: &Holder,
    volume: InodeId,
    force: Force,
) -> Result<(), FsError> {
    let (sessions, session) = (&leader.sessions, caller.session);
    let row = leader.reader.view_tables().row::<VolumeRow>(volume)?;
    let row = row.ok_or(FsError::Stale(volume))?;
    let standing = fence::standing(&leader.reader.view_tables(), caller, &row)?;
    let owner = match (standing, row.owner()) {
        (Standing::Owned, Some(owner)) if owner.session == session => return Ok(()),
        (Standing::Free | Standing::Owned, _) => None,
        (Standing::Foreign, Some(owner)) if force != Force::Never => Some(owner),
        _ => return Ok(()),
    };
    let lapsing = owner.map_or(Ok(Vec::new()), |owner| sessions_of(leader, owner))?;
    let answers = any_answers(leader, &lapsing, volume).await;
    if answers && force == Force::IfSilent {
        return Ok(());
    }
    let paths = paths::of_directories(leader, vec![volume]).await?;
    let name = paths
        .get(&volume)
        .and_then(|path| path.rsplit(|byte| *byte == b'/').next());
    let change = VolumeChange::Claim(Claim {
        session,
        name: name.map_or(row.name.clone(), |name| {
            String::from_utf8_lossy(name).into_owned()
        }),
        from: owner.map(|owner| owner.session),
        lapsing: lapsing.clone(),
        is_silent: !answers,
    });
    // Writes that other mounts have acknowledged arrive first. No new ones are deferred meanwhile.
    let no_new_leases = sessions.rule_changes.clone();
    sessions.share_quota(session, volume).await?;
    let mut replayed = Vec::new();
    for one in &lapsing {
        replayed.push(sessions.replayed_soon(*one).await?);
        sessions.table.lock().note_lapse(*one);
    }
    leader.act(Act::Volume(volume, change)).await?;
    drop((no_new_leases, replayed));
    // An owner that answers has dropped its caches afterwards. A silent one no longer uses them.
    any_answers(leader, &lapsing, volume).await;
    sessions.share_quota(session, volume).await
}

/// Refuses the queries of a former owner, and the write leases of all but the owner.
///
/// A takeover may follow this check. Its lapse then withholds the reply, or voids its lease (W8).
/// The calls about many inodes omit those of a lost volume themselves.
pub(crate) fn admit(
    leader: &Leader,
    session: SessionId,
    request: &MasterRequest,
) -> Result<(), FsError> {
    use MasterRequest as Call;
    let view = || leader.reader.view_tables();
    let (inode, need) = match request {
        Call::Claim { inode, .. } => (inode, Need::Write),
        // A former owner still lists its volumes, and compares them with its binds.
        Call::Getattr { inode, .. }
        | Call::Permissions { inode, .. }
        | Call::Getxattr { inode, .. }
            if view().has::<VolumeRow>(*inode)? =>
        {
            return Ok(());
        }
        Call::Lookup { parent: inode, .. }
        | Call::Getattr { inode, .. }
        | Call::Permissions { inode, .. }
        | Call::Getxattr { inode, .. }
        | Call::Listxattr { inode, .. }
        | Call::View { inode, .. }
        | Call::Locate { inode, .. }
        | Call::Unsynced { inode, .. }
        | Call::Readdir { inode, .. }
        | Call::Readlink { inode, .. }
        | Call::TestLock { inode, .. }
        | Call::AwaitLock { inode, .. } => (inode, Need::Read),
        _ => return Ok(()),
    };
    fence::check(&view(), session, *inode, need)
}

/// Refuses an undo or a clone into a volume that another machine owns.
pub(crate) fn admit_undo(
    leader: &Leader,
    access: &Access,
    request: &AdminRequest,
) -> Result<(), FsError> {
    let directory = match request {
        AdminRequest::UndoAs {
            request,
            is_dry: false,
            ..
        } => request.subject.directory,
        AdminRequest::CloneTree { to, .. } => *to,
        _ => return Ok(()),
    };
    let machine_of = |identity| Some(leader.trust.identity(identity)?.machine);
    let machine = match *access.caller() {
        Caller::Certified { principal, .. } => machine_of(principal.id),
        Caller::Local { .. } => Some(leader.host.name.clone()),
        Caller::Open | Caller::Anonymous => None,
    };
    let view = leader.reader.view_tables();
    let quota = view.row::<InodeRow>(directory)?.and_then(|row| row.quota);
    for (_, row) in rows::above(&view, quota)? {
        if let Some(owner) = row.owner()
            && machine.as_ref() != Some(&owner.host)
            && (machine.is_none() || machine != owner.identity.and_then(machine_of))
        {
            return Err(fence::owned(&row.name, owner));
        }
    }
    Ok(())
}
