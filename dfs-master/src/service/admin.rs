//! The master's admin RPC service, called by the `dfs` command.

use super::overview::{AdminService, TRIAL_AGE_MAX};
use crate::{
    fsck::{blocks, tables},
    leader_base::paths,
    machines::{self, absence, mounts},
    members, paged,
    repair::{cold, losses, policies, retire},
    sessions::inquiry,
    snapshots::{offsite, pins, requests, undo},
    space::{propagated, quotas},
    standby::stream,
};
use bytes::Bytes;
use dfs_meta::{
    command::BackupChange,
    machines::{MachinesChange, events},
    snapshots::space::SpaceChange,
};
use dfs_proto::{
    activity::{Overview, UserLoad},
    attr::Attr,
    block::{Capability, Copies, ReplicaState},
    error::FsError,
    id::{BlockId, InodeId, MinionId},
    log::{BackupPart, StreamSpot},
    minion::DiskNote,
    name::Name,
    service::{
        Admin, Asker, BlockRecord, CauseSpace, ClusterEvent, ColdRule, ColdSetting, Condition,
        DiffPage, DiffRequest, DirectorySpace, EVENTS_PER_ANSWER_MAX, Erasing, Eviction, Fact,
        Facts, Fleet, GroupStatus, Hindrances, Holders, LastCopies, Leave, LossCursor, LostFiles,
        Offsite, OffsiteChange, OffsiteDetails, PolicyStatus, QuotaRule, QuotaStatus, Removals,
        RemovedNames, Retention, SnapshotEntries, SnapshotSpace, Snapshots, Status, Subject,
        TablesCheck, TablesCheckRequest, UndoAnswer, UndoRequest, UsagePart, UsageRequest, Wanted,
    },
    session::BadReplica,
    view::{Content, Cookie, ENTRIES_PER_ANSWER_MAX, Layout, Limits, Listing},
};
use std::time::Duration;
use tarpc::context::Context;

macro_rules! retired {
    ($($call:ident)+) => {$(
        async fn $call(self, _: Context) -> Result<(), FsError> {
            Err(dfs_host::admin_calls::too_old())
        }
    )+};
}

impl Admin for AdminService {
    retired!(retired_history retired_undo retired_forget retired_forget_as retired_erase);
    retired!(retired_offsite_progress retired_occupancy retired_backup_space);

    async fn facts(self, _: Context, wanted: Wanted) -> Result<Facts, FsError> {
        self.answer(&wanted).await
    }

    // Only a peer that is_previous asks for single facts, with the following calls.

    async fn status(self, _: Context) -> Result<Status, FsError> {
        self.report()
    }

    async fn condition(self, _: Context, lists_sessions: bool) -> Result<Condition, FsError> {
        match lists_sessions {
            true => self.assess(true),
            false => self.one(Fact::Condition, |all| all.condition).await,
        }
    }

    async fn masters(self, _: Context) -> Result<GroupStatus, FsError> {
        self.one(Fact::Masters, |all| all.masters).await
    }

    async fn masters_behind(self, _: Context) -> Result<Vec<(u32, String)>, FsError> {
        self.leader.member.try_disks(TRIAL_AGE_MAX).await;
        self.one(Fact::MastersBehind, |all| all.masters_behind)
            .await
    }

    async fn disk_notes(self, _: Context) -> Result<Vec<(MinionId, String, DiskNote)>, FsError> {
        self.one(Fact::DiskNotes, |all| all.disk_notes).await
    }

    async fn activity(self, _: Context) -> Result<Overview, FsError> {
        self.one(Fact::Activity, |all| all.activity).await
    }

    async fn users(self, _: Context) -> Result<Vec<UserLoad>, FsError> {
        self.one(Fact::Users, |all| all.users).await
    }

    async fn snapshots(self, _: Context) -> Result<Snapshots, FsError> {
        self.one(Fact::Snapshots, |all| all.snapshots).await
    }

    async fn snapshot_space(self, _: Context) -> Result<SnapshotSpace, FsError> {
        self.one(Fact::SnapshotSpace, |all| all.snapshot_space)
            .await
    }

    async fn evictions(self, _: Context) -> Result<Vec<Eviction>, FsError> {
        self.one(Fact::Evictions, |all| all.evictions).await
    }

    // The other calls change the cluster, or ask about its files.

    async fn lead(self, _: Context, member: u32) -> Result<(), FsError> {
        members::hand_over(&self.leader, member).await
    }

    async fn remove_master(self, _: Context, member: u32) -> Result<(), FsError> {
        members::remove(&self.leader, member).await
    }

    async fn holders(self, _: Context, inode: InodeId, detailed: bool) -> Result<Holders, FsError> {
        inquiry::holders(&self.leader.sessions, inode, detailed).await
    }

    async fn removals(
        self,
        _: Context,
        asker: Asker,
        subject: Subject,
        after: Option<Name>,
    ) -> Result<Removals, FsError> {
        let page = requests::removed(&self.leader.snapshots, asker, subject, after).await?;
        let (removers, next) = (
            page.all.iter().map(|one| one.remover.clone()).collect(),
            page.next,
        );
        let entries = page.all.into_iter().map(Into::into).collect();
        Ok((SnapshotEntries { entries, next }, removers))
    }

    async fn removed_names(
        self,
        _: Context,
        asker: Asker,
        subject: Subject,
        after: Option<Name>,
    ) -> Result<RemovedNames, FsError> {
        requests::removed(&self.leader.snapshots, asker, subject, after).await
    }

    async fn remover(self, _: Context, token: u64) -> Result<Option<u32>, FsError> {
        undo::remover(&self.leader.snapshots, token)
    }

    async fn find(self, _: Context, path: Bytes) -> Result<Attr, FsError> {
        if path.first() != Some(&b'/') {
            return Err(FsError::Invalid("the path must begin with /".to_owned()));
        }
        paged::query(&self.leader.reader, move |reader| {
            let mut attr = reader.getattr(InodeId::ROOT)?.answer;
            for part in path
                .split(|byte| *byte == b'/')
                .filter(|part| !part.is_empty())
            {
                attr = match part {
                    b"." => attr,
                    b".." => reader.parent(attr.inode)?.answer,
                    name => reader.lookup(attr.inode, &Name::new(name)?)?.answer,
                };
            }
            Ok(attr)
        })
        .await
    }

    async fn list(
        self,
        _: Context,
        inode: InodeId,
        after: Cookie,
        limit: u32,
    ) -> Result<Listing, FsError> {
        let limit = limit.min(ENTRIES_PER_ANSWER_MAX);
        paged::query(&self.leader.reader, move |reader| {
            Ok(reader.readdir(inode, after, limit, true, |_| false)?.answer)
        })
        .await
    }

    async fn layout(
        self,
        _: Context,
        inode: InodeId,
        from: u64,
    ) -> Result<Option<Layout>, FsError> {
        paged::query(&self.leader.reader, move |reader| {
            match reader.view(inode)?.answer.content {
                Content::Inline(_) => Ok(None),
                Content::Extents(_) => Ok(Some(reader.locate(inode, from)?.answer)),
            }
        })
        .await
    }

    async fn target(self, _: Context, inode: InodeId) -> Result<Bytes, FsError> {
        paged::query(&self.leader.reader, move |reader| {
            Ok(reader.readlink(inode)?.answer)
        })
        .await
    }

    async fn set_quota(
        self,
        _: Context,
        directory: InodeId,
        limits: Limits,
    ) -> Result<QuotaStatus, FsError> {
        quotas::set(&self.leader.space, directory, limits).await
    }

    async fn remove_quota(self, _: Context, directory: InodeId) -> Result<(), FsError> {
        quotas::remove(&self.leader.space, directory).await
    }

    async fn set_default_quota(
        self,
        _: Context,
        directory: InodeId,
        each: Option<Limits>,
    ) -> Result<(), FsError> {
        quotas::set_default(&self.leader.space, directory, each).await
    }

    async fn quota_rules(self, _: Context, after: InodeId) -> Result<Vec<QuotaRule>, FsError> {
        quotas::rules(&self.leader.space, after).await
    }

    async fn quotas_of(self, _: Context, inode: InodeId) -> Result<Vec<QuotaStatus>, FsError> {
        quotas::of(&self.leader.space, inode).await
    }

    async fn quotas(
        self,
        _: Context,
        after: InodeId,
        limit: u32,
    ) -> Result<Vec<QuotaStatus>, FsError> {
        quotas::page(&self.leader.space, after, limit).await
    }

    async fn set_policy(
        self,
        _: Context,
        directory: InodeId,
        copies: Option<Copies>,
    ) -> Result<(), FsError> {
        policies::set(&self.leader.repair, directory, copies).await
    }

    async fn policies(
        self,
        _: Context,
        after: InodeId,
        limit: u32,
    ) -> Result<Vec<PolicyStatus>, FsError> {
        policies::page(&self.leader.repair, after, limit).await
    }

    async fn take_snapshot(self, _: Context) -> Result<(), FsError> {
        requests::take_snapshot(&self.leader.snapshots).await
    }

    async fn set_retention(self, _: Context, retention: Retention) -> Result<(), FsError> {
        requests::set_retention(&self.leader.snapshots, retention).await
    }

    async fn history_as(
        self,
        _: Context,
        asker: Asker,
        subject: Subject,
        _: Option<Name>,
    ) -> Result<SnapshotEntries, FsError> {
        requests::versions(&self.leader.snapshots, asker, subject).await
    }

    async fn undo_as(
        self,
        _: Context,
        asker: Asker,
        request: UndoRequest,
        is_dry: bool,
    ) -> Result<UndoAnswer, FsError> {
        let mode = if is_dry {
            undo::Mode::Dry
        } else {
            undo::Mode::Restore
        };
        undo::request(&self.leader.snapshots, asker, request, mode).await
    }

    async fn poll_erase(
        self,
        _: Context,
        asker: Asker,
        subject: Subject,
        below: Vec<Name>,
        token: u64,
    ) -> Result<Erasing, FsError> {
        requests::poll_forget(&self.leader.snapshots, asker, (subject, below), token).await
    }

    async fn diff(
        self,
        _: Context,
        asker: Asker,
        request: DiffRequest,
    ) -> Result<DiffPage, FsError> {
        requests::page(&self.leader.snapshots, asker, request).await
    }

    async fn name_snapshot(
        self,
        _: Context,
        name: Name,
        is_repeat: bool,
    ) -> Result<Vec<String>, FsError> {
        pins::name(&self.leader.snapshots, name, is_repeat).await
    }

    async fn remove_snapshot(self, _: Context, name: Name) -> Result<(), FsError> {
        pins::unname(&self.leader.snapshots, name).await
    }

    async fn clone_tree(
        self,
        _: Context,
        asker: Asker,
        request: UndoRequest,
        to: InodeId,
    ) -> Result<UndoAnswer, FsError> {
        undo::request(
            &self.leader.snapshots,
            asker,
            request,
            undo::Mode::Clone(to),
        )
        .await
    }

    async fn offsite(self, _: Context, change: OffsiteChange) -> Result<Option<Offsite>, FsError> {
        offsite::change(&self.leader.snapshots, change).await
    }

    async fn offsite_details(self, _: Context) -> Result<Option<OffsiteDetails>, FsError> {
        offsite::details(&self.leader.snapshots).map(Some)
    }

    async fn drain(self, _: Context, minion: MinionId, drains: bool) -> Result<(), FsError> {
        retire::drain(&self.leader.repair, minion, drains).await
    }

    async fn remove_minion(self, _: Context, minion: MinionId, lose: bool) -> Result<(), FsError> {
        retire::remove(&self.leader.repair, minion, lose).await
    }

    async fn blocks(
        self,
        _: Context,
        after: BlockId,
        limit: u32,
    ) -> Result<Vec<BlockRecord>, FsError> {
        blocks::blocks(&self.leader.repair, after, limit).await
    }

    async fn lost_files(
        self,
        _: Context,
        from: LossCursor,
        suspects: Vec<BlockId>,
    ) -> Result<LostFiles, FsError> {
        losses::lost_files(&self.leader.repair, from, suspects).await
    }

    async fn blocks_of(
        self,
        _: Context,
        blocks: Vec<BlockId>,
    ) -> Result<Vec<BlockRecord>, FsError> {
        blocks::blocks_of(&self.leader.repair, blocks).await
    }

    async fn paths_of(
        self,
        _: Context,
        inodes: Vec<InodeId>,
    ) -> Result<Vec<(InodeId, Bytes)>, FsError> {
        paths::of(&self.leader, inodes).await
    }

    async fn heal(self, _: Context, bad: Vec<BadReplica>) -> Result<(), FsError> {
        blocks::heal(&self.leader.repair, bad).await
    }

    async fn compare(
        self,
        _: Context,
        minion: MinionId,
        held: Vec<ReplicaState>,
    ) -> Result<(), FsError> {
        blocks::compare(&self.leader.repair, minion, held).await
    }

    async fn inspect(self, _: Context, minion: MinionId) -> Result<Capability, FsError> {
        // Like all capabilities, this one is signed as the reply leaves.
        let known = self.leader.minions.roster.lock().get(minion).is_some();
        known
            .then(Capability::default)
            .ok_or(FsError::UnknownMinion(minion))
    }

    async fn check_tables(
        self,
        _: Context,
        wish: TablesCheckRequest,
    ) -> Result<TablesCheck, FsError> {
        tables::tables(&self.leader.sessions, &self.leader.checks, wish).await
    }

    async fn backup(self, _: Context, at: Option<StreamSpot>) -> Result<BackupPart, FsError> {
        if at.is_none() {
            self.leader.sessions.drain_patiently().await?;
        }
        stream::backup(&self.leader.standby, at).await
    }

    async fn confirm_backup(self, _: Context, number: u64) -> Result<(), FsError> {
        stream::change_backups(&self.leader.standby, BackupChange::Stored(number)).await
    }

    async fn snapshot_directories(self, _: Context) -> Result<Vec<DirectorySpace>, FsError> {
        requests::directories(&self.leader.snapshots).await
    }

    async fn snapshot_causes(self, _: Context) -> Result<Vec<CauseSpace>, FsError> {
        requests::causes(&self.leader.snapshots).await
    }

    async fn set_snapshot_floor(self, _: Context, bytes: u64) -> Result<(), FsError> {
        self.leader
            .snapshots
            .change_space(SpaceChange::Floor(bytes))
            .await?;
        self.leader.space.grants.lock().shortage.hope();
        Ok(())
    }

    async fn set_exclusion(
        self,
        _: Context,
        directory: InodeId,
        is_excluded: bool,
    ) -> Result<(), FsError> {
        requests::exclude(&self.leader.snapshots, directory, is_excluded).await
    }

    async fn exclusions(self, _: Context) -> Result<Vec<Bytes>, FsError> {
        requests::excluded(&self.leader.snapshots).await
    }

    async fn fleet(self, _: Context) -> Result<Fleet, FsError> {
        machines::fleet(&self.leader)
    }

    async fn leave(self, _: Context, machine: String, leave: Leave) -> Result<(), FsError> {
        absence::announce(&self.leader, machine, leave).await
    }

    async fn hindrances(self, _: Context, machine: String) -> Result<Hindrances, FsError> {
        machines::hindrances(&self.leader, &machine, false).await
    }

    async fn events(
        self,
        _: Context,
        before: u64,
        limit: u32,
    ) -> Result<Vec<ClusterEvent>, FsError> {
        events(
            &self.leader.reader.view_tables(),
            before,
            limit.min(EVENTS_PER_ANSWER_MAX) as usize,
        )
    }

    async fn expect_backup(self, _: Context, within: Option<Duration>) -> Result<(), FsError> {
        self.leader
            .change_machines(MachinesChange::Backup(within))
            .await
    }

    async fn last_copies(
        self,
        _: Context,
        minions: Vec<MinionId>,
        leave: bool,
    ) -> Result<LastCopies, FsError> {
        retire::last_copies(&self.leader.repair, &minions, leave).await
    }

    async fn set_cold(self, _: Context, setting: ColdSetting) -> Result<(), FsError> {
        cold::requests::set(&self.leader.repair, setting).await
    }

    async fn cold_rules(self, _: Context) -> Result<Vec<(Bytes, ColdRule)>, FsError> {
        cold::requests::rules(&self.leader.repair).await
    }

    async fn usage(
        self,
        _: Context,
        asker: Asker,
        request: UsageRequest,
    ) -> Result<UsagePart, FsError> {
        let space = &self.leader.space;
        space.walks.next(&space.sessions, (asker, request)).await
    }

    async fn propagated(self, _: Context) -> Result<Option<u64>, FsError> {
        propagated(&self.leader.space).await
    }

    async fn clear_mounts(self, _: Context, machine: String) -> Result<(), FsError> {
        mounts::clear(&self.leader, &machine).await
    }
}
