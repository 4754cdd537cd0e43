//! The master's RPC service for clients: sessions, events, metadata reads and changes.

use super::{caller::MasterService, preload::HOLDINGS_MAX};
use crate::{minions::limits, sessions::locks, volumes};
use bytes::Bytes;
use dfs_host::task;
use dfs_meta::{
    command::Act,
    namespace::{lookup, xattr},
    quota::query,
    tables::txn::View as TablesView,
};
use dfs_proto::{
    activity::{ActivityReport, Users},
    attr::Attr,
    change::{Change, Changed, Logged, Ticket},
    error::FsError,
    extent::FileRange,
    id::{BlockId, InodeId, SessionId},
    name::Name,
    service::{Master, SnapshotAnswer, SnapshotRequest, Taken},
    session::{
        BadReplica, Events, Holdings, LockHeld, LockWish, Notices, SessionGrant, SessionHello,
        SpaceGrant, SpaceRequest, Watch,
        acquire::{Acquired, Acquisition, Distances, EpochTimes, Survey},
        batch::Deferred,
        late::{Late, SetAside},
    },
    view::{Cookie, Layout, Listing, Permissions, Space, View},
    volume::{Tenure, VolumeCall},
};
use std::time::Duration;
use tarpc::context::Context;
use tokio::task::JoinError;
use tokio_util::sync::CancellationToken;

fn unfinished(error: JoinError) -> FsError {
    FsError::Unavailable(format!("a change was not finished: {error}"))
}

fn millis(time: Duration) -> u32 {
    u32::try_from(time.as_millis()).unwrap_or(u32::MAX)
}

impl Master for MasterService {
    async fn open_session(
        self,
        _: Context,
        mut hello: SessionHello,
    ) -> Result<SessionGrant, FsError> {
        limits::hello(&mut hello);
        let leader = self.leader;
        let session = leader.ids.session();
        let SessionHello { host, purpose } = hello;
        leader
            .act(Act::OpenSession {
                session,
                host,
                purpose,
            })
            .await?;
        leader.sessions.table.lock().open(session, leader.now());
        let roster = leader.minions.roster_entries();
        Ok(SessionGrant {
            read_only: false,
            squash: false,
            session,
            filesystem: leader.host.filesystem,
            term_ms: millis(leader.timing().session),
            lease_ms: millis(leader.timing().lease),
            roster,
            now: leader.proposer.now(),
        })
    }

    async fn events(
        self,
        _: Context,
        session: SessionId,
        after: u64,
        seen: u64,
        activity: Option<ActivityReport>,
    ) -> Result<Events, FsError> {
        self.poll(session, after, seen, activity).await
    }

    async fn share_ahead(
        self,
        _: Context,
        session: SessionId,
        shared: Vec<(InodeId, u64)>,
    ) -> Result<Vec<(InodeId, u64)>, FsError> {
        self.check(session).await?;
        self.leader.sessions.share_ahead(session, &shared).await
    }

    async fn committed(self, _: Context, session: SessionId, number: u64) -> Result<(), FsError> {
        self.leader.sessions.note_flush(session, number);
        Ok(())
    }

    async fn brief_events(
        self,
        _: Context,
        session: SessionId,
        after: u64,
        seen: u64,
    ) -> Result<Events, FsError> {
        self.leader.sessions.table.lock().note_brief(session);
        self.poll(session, after, seen, None).await
    }

    async fn shorten_leases(self, _: Context, session: SessionId) -> Result<(), FsError> {
        self.check(session).await?;
        self.leader.act(Act::ShortenLeases(session)).await?;
        self.leader.sessions.table.lock().shorten_leases(session);
        Ok(())
    }

    async fn confirm(self, _: Context, session: SessionId) -> Result<(), FsError> {
        let mut table = self.leader.sessions.table.lock();
        table.set_checks_replies(session, true);
        Ok(())
    }

    async fn past(
        self,
        _: Context,
        session: SessionId,
        request: SnapshotRequest,
    ) -> Result<Logged<SnapshotAnswer>, FsError> {
        self.read_past(session, request).await
    }

    async fn pin(
        self,
        _: Context,
        session: SessionId,
        snapshots: Vec<u32>,
    ) -> Result<Logged<()>, FsError> {
        self.pin_snapshots(session, snapshots).await
    }

    async fn watch(
        self,
        _: Context,
        session: SessionId,
        request: Watch,
    ) -> Result<Option<Notices>, FsError> {
        self.notices(session, request).await
    }

    async fn survey(
        self,
        _: Context,
        session: SessionId,
        request: Survey,
    ) -> Result<Logged<Vec<Acquired>>, FsError> {
        self.surveyed(session, &request).await
    }

    async fn distances(
        self,
        _: Context,
        session: SessionId,
        distances: Distances,
    ) -> Result<Logged<()>, FsError> {
        self.check(session).await?;
        self.leader.sessions.remotes.lock().set(session, distances);
        Ok(self.with_position(self.leader.reader.lent(|_| Ok(()), |()| false)?))
    }

    async fn report_users(self, _: Context, id: SessionId, users: Users) -> Result<(), FsError> {
        let leader = self.leader;
        leader.activity.note_users(id, users, leader.now());
        Ok(())
    }

    async fn epoch_times(
        self,
        _: Context,
        session: SessionId,
    ) -> Result<Logged<EpochTimes>, FsError> {
        use dfs_meta::tables::{rows::EpochTimesRow, txn::Rows};
        self.check(session).await?;
        let read = |view: &TablesView| {
            Ok(EpochTimes(
                view.row::<EpochTimesRow>(())?.unwrap_or_default().0,
            ))
        };
        Ok(self.with_position(self.leader.reader.lent(read, |_| true)?))
    }

    /// The guard answers for a squashed client.
    async fn squashes_root(self, _: Context) -> Result<bool, FsError> {
        Ok(false)
    }

    async fn describe_mount(
        self,
        _: Context,
        session: SessionId,
        health: dfs_proto::mount::MountHealth,
    ) -> Result<(), FsError> {
        crate::machines::mounts::record(&self.leader, session, health).await
    }

    async fn change(
        self,
        _: Context,
        ticket: Ticket,
        change: Change,
    ) -> Result<Logged<Changed>, FsError> {
        self.check(ticket.session).await?;
        // A separate task runs the change to its outcome, even if the request is cancelled.
        let leader = self.leader;
        let gone = CancellationToken::new();
        let _until_this_ends = gone.clone().drop_guard();
        let changing = task::spawn(async move { leader.change(ticket, change, gone).await });
        changing.await.map_err(unfinished)?
    }

    async fn rename_and_open(
        self,
        _: Context,
        ticket: Ticket,
        change: Change,
        file: InodeId,
    ) -> Result<(Logged<Changed>, Taken), FsError> {
        self.check(ticket.session).await?;
        let gone = CancellationToken::new();
        let _until_this_ends = gone.clone().drop_guard();
        let taking = task::spawn(async move { self.take(ticket, change, file, gone).await });
        taking.await.map_err(unfinished)?
    }

    async fn create(
        self,
        _: Context,
        ticket: Ticket,
        change: Change,
        after: u64,
    ) -> Result<(Logged<Changed>, bool), FsError> {
        self.check(ticket.session).await?;
        let gone = CancellationToken::new();
        let _until_this_ends = gone.clone().drop_guard();
        let making =
            task::spawn(async move { self.leader.create(ticket, change, after, gone).await });
        making.await.map_err(unfinished)?
    }

    async fn batch(
        self,
        _: Context,
        ticket: Ticket,
        changes: Vec<Deferred>,
    ) -> Result<Logged<Vec<Attr>>, FsError> {
        self.check(ticket.session).await?;
        let applying = task::spawn(async move { self.leader.batch(ticket, changes).await });
        applying.await.map_err(unfinished)?
    }

    async fn late(
        self,
        _: Context,
        session: SessionId,
        late: Late,
    ) -> Result<Option<SetAside>, FsError> {
        self.check(session).await?;
        let delivering = task::spawn(async move { self.leader.late(session, late).await });
        delivering.await.map_err(unfinished)?
    }

    async fn acquire(
        self,
        _: Context,
        ticket: Ticket,
        request: Acquisition,
    ) -> Result<Logged<Vec<Acquired>>, FsError> {
        self.check(ticket.session).await?;
        let acquiring = task::spawn(async move { self.leader.acquire(ticket, &request).await });
        acquiring.await.map_err(unfinished)?
    }

    async fn preview(
        self,
        _: Context,
        session: SessionId,
        request: Acquisition,
    ) -> Result<Logged<Vec<Acquired>>, FsError> {
        self.check(session).await?;
        self.reveal(session, self.leader.preview(session, request).await)
    }

    async fn hold(
        self,
        _: Context,
        ticket: Ticket,
        inodes: Vec<InodeId>,
    ) -> Result<Logged<Vec<InodeId>>, FsError> {
        self.check(ticket.session).await?;
        let holding = task::spawn(async move { self.leader.hold_files(ticket, inodes).await });
        holding.await.map_err(unfinished)?
    }

    async fn revalidate(
        self,
        _: Context,
        session: SessionId,
        inodes: Vec<InodeId>,
    ) -> Result<Logged<Vec<Attr>>, FsError> {
        self.check(session).await?;
        self.reveal(session, self.leader.revalidate(session, &inodes))
    }

    async fn holdings(
        self,
        _: Context,
        session: SessionId,
        after: InodeId,
    ) -> Result<Logged<Holdings>, FsError> {
        self.check(session).await?;
        let open = self.leader.reader.opens(session, after, HOLDINGS_MAX)?;
        let roster = self.leader.minions.roster_entries();
        let read = |view: &TablesView| {
            let attrs = open.iter().map(|inode| lookup::getattr(view, *inode));
            let attrs = attrs.filter(|attr| !matches!(attr, Err(FsError::Stale(_))));
            Ok(Holdings {
                open: attrs.collect::<Result<_, _>>()?,
                next: open.get(HOLDINGS_MAX - 1).copied(),
                roster: roster.clone(),
            })
        };
        Ok(self.with_position(self.leader.reader.lent(read, |_| false)?))
    }

    async fn lookup(
        self,
        _: Context,
        session: SessionId,
        parent: InodeId,
        name: Name,
    ) -> Result<Logged<Option<Attr>>, FsError> {
        let read = |view: &TablesView| match lookup::lookup(view, parent, &name) {
            Ok(attr) => Ok(Some(attr)),
            Err(FsError::NotFound) => Ok(None),
            Err(error) => Err(error),
        };
        let of = |found: &Option<Attr>| [parent].into_iter().chain(found.as_ref().map(|a| a.inode));
        self.read(session, read, of).await
    }

    async fn parent(
        self,
        _: Context,
        session: SessionId,
        inode: InodeId,
    ) -> Result<Logged<Attr>, FsError> {
        self.read(
            session,
            |view| lookup::parent(view, inode),
            |above| [above.inode],
        )
        .await
    }

    async fn getattr(
        self,
        _: Context,
        session: SessionId,
        inode: InodeId,
    ) -> Result<Logged<Attr>, FsError> {
        let read = || self.read(session, |view| lookup::getattr(view, inode), |_| [inode]);
        match read().await {
            // A file handle can name an inode whose creation is still deferred.
            Err(FsError::Stale(_)) => {
                self.leader.sessions.drain_creator(inode).await?;
                read().await
            }
            found => found,
        }
    }

    async fn view(
        self,
        _: Context,
        session: SessionId,
        inode: InodeId,
        part: FileRange,
        heard: u64,
    ) -> Result<Logged<View>, FsError> {
        self.check(session).await?;
        let view = |view: &TablesView| lookup::view_part(view, inode, part);
        let read = self
            .leader
            .sessions
            .read(session, Some(heard), view, |_| [inode]);
        self.reveal(session, read.await)
    }

    async fn claim(
        self,
        _: Context,
        session: SessionId,
        inode: InodeId,
    ) -> Result<Logged<View>, FsError> {
        self.check(session).await?;
        self.leader.sessions.check_lapse(session)?;
        // A separate task finishes the claim, even if the request is cancelled.
        let leader = self.leader.clone();
        let claiming = task::spawn(async move { leader.sessions.claim(session, inode).await });
        let claimed = claiming.await.map_err(unfinished)??;
        let quota = self.leader.space.quota_of(inode)?;
        self.reveal(session, Ok(Logged { quota, ..claimed }))
    }

    async fn grant_space(
        self,
        _: Context,
        session: SessionId,
        request: SpaceRequest,
    ) -> Result<Logged<SpaceGrant>, FsError> {
        self.check(session).await?;
        if request.write.is_some() {
            // The tables have the free space of earlier registrations.
            self.leader.minions.await_registrations().await;
        }
        let answer = self.leader.space.grant_space(session, &request);
        let answer = answer.inspect_err(|error| self.leader.space.note_refusal(error))?;
        // A grant reveals no log entry that a power cut could take back.
        Ok(Logged {
            index: 0,
            leased: false,
            writes: None,
            quota: None,
            answer,
        })
    }

    async fn locate(
        self,
        _: Context,
        session: SessionId,
        inode: InodeId,
        from: u64,
    ) -> Result<Logged<Layout>, FsError> {
        self.read(session, |view| lookup::locate(view, inode, from), |_| [])
            .await
    }

    async fn unsynced(
        self,
        _: Context,
        session: SessionId,
        inode: InodeId,
        reported: Vec<(BlockId, u32)>,
    ) -> Result<Logged<Vec<(BlockId, u32)>>, FsError> {
        let sessions = &self.leader.sessions;
        sessions.await_invalidations(session, inode).await;
        let policy = self.leader.reader.policy(inode)?;
        let least = usize::try_from(self.leader.minions.copies(policy).least).unwrap_or(usize::MAX);
        let read = |view: &TablesView| lookup::unsynced(view, inode, &reported, least);
        self.read(session, read, |_| []).await
    }

    async fn readdir(
        self,
        _: Context,
        session: SessionId,
        inode: InodeId,
        after: Cookie,
        limit: u32,
        attrs: bool,
    ) -> Result<Logged<Listing>, FsError> {
        self.list(session, inode, (after, limit), attrs).await
    }

    async fn permissions(
        self,
        _: Context,
        session: SessionId,
        inode: InodeId,
    ) -> Result<Logged<Permissions>, FsError> {
        self.lease_permissions(session, inode).await
    }

    async fn readlink(
        self,
        _: Context,
        session: SessionId,
        inode: InodeId,
    ) -> Result<Logged<Bytes>, FsError> {
        self.read(session, |view| lookup::readlink(view, inode), |_| [])
            .await
    }

    async fn getxattr(
        self,
        _: Context,
        session: SessionId,
        inode: InodeId,
        name: Bytes,
    ) -> Result<Logged<Bytes>, FsError> {
        self.read(session, |view| xattr::get(view, inode, &name), |_| [inode])
            .await
    }

    async fn listxattr(
        self,
        _: Context,
        session: SessionId,
        inode: InodeId,
    ) -> Result<Logged<Vec<Bytes>>, FsError> {
        self.read(session, |view| xattr::list(view, inode), |_| [])
            .await
    }

    async fn statfs(self, _: Context, inode: InodeId) -> Result<Space, FsError> {
        let quotas = match self.leader.reader.quotas_of(inode) {
            // A process may call statfs from a removed directory.
            Err(FsError::Stale(_)) => Vec::new(),
            quotas => quotas?,
        };
        let policy = self.leader.reader.policy(inode)?;
        Ok(query::within(self.leader.statfs(policy)?, &quotas))
    }

    async fn report_bad(
        self,
        _: Context,
        session: SessionId,
        mut bad: Vec<BadReplica>,
    ) -> Result<(), FsError> {
        self.check(session).await?;
        limits::bad_replicas(&mut bad);
        for one in bad {
            self.leader.repair.replicas.note_report(one);
        }
        Ok(())
    }

    async fn is_running(
        self,
        _: Context,
        session: SessionId,
        inode: InodeId,
    ) -> Result<bool, FsError> {
        self.check(session).await?;
        Ok(self.leader.sessions.is_running(session, inode).await)
    }

    async fn note_running(self, _: Context, _: SessionId, inode: InodeId) -> Result<(), FsError> {
        self.leader.sessions.note_running(inode);
        Ok(())
    }

    async fn volume(
        self,
        _: Context,
        session: SessionId,
        call: VolumeCall,
    ) -> Result<Logged<Vec<Tenure>>, FsError> {
        self.check(session).await?;
        let leader = self.leader.clone();
        let serving = task::spawn(async move { volumes::serve(&leader, session, call).await });
        Ok(self.with_position(serving.await.map_err(unfinished)??))
    }

    async fn test_lock(
        self,
        _: Context,
        session: SessionId,
        inode: InodeId,
        wish: LockWish,
    ) -> Result<Logged<Option<LockHeld>>, FsError> {
        self.check(session).await?;
        let found = locks::test(&self.leader.sessions, session, inode, &wish).await;
        found.map(|found| self.with_position(found))
    }

    async fn await_lock(
        self,
        context: Context,
        session: SessionId,
        inode: InodeId,
        wish: LockWish,
    ) -> Result<bool, FsError> {
        self.check(session).await?;
        let left = dfs_proto::wire::time_left(&context);
        locks::wait(&self.leader.sessions, session, inode, wish, left).await
    }
}
