//! The path of late changes: recall leases, apply a prefix, and set the other changes aside (W6).

use crate::{earlier, leader::Leader, leader_base::paths, sessions::footprint};
use dfs_host::report::Problem;
use dfs_meta::{
    command::{Act, LateChange},
    late::{self, plan::Plan},
    namespace::directory,
    tables::{rows::OutboxRow, txn::Rows},
    volumes::fence,
};
use dfs_proto::{
    change::Change,
    error::FsError,
    id::{InodeId, SessionId},
    name::Name,
    service::{Alarm, INODES_PER_QUESTION_MAX},
    session::late::{Late, STEPS_MAX, SetAside, Step},
};
use std::{collections::BTreeMap, time::Duration};

/// The folders of conflicts that the alarm describes.
const NAMED_MAX: usize = 3;
/// The time for finding paths. A client repeats its request after 15 s.
const PATHS_WAIT: Duration = Duration::from_secs(5);

impl Leader {
    /// Delivers late changes. Not cancellation-safe.
    pub(super) async fn late(
        &self,
        session: SessionId,
        mut late: Late,
    ) -> Result<Option<SetAside>, FsError> {
        self.standby.check_confirmed(&Change::Sync)?;
        self.check_reserve()?;
        if late.origin != session {
            // The stamps of these changes count the origin's redo commits.
            drop(self.sessions.replayed_soon(late.origin).await?);
        }
        let is_ordered = late
            .steps
            .is_sorted_by(|one, next| one.number < next.number);
        let Some(first) = late
            .steps
            .first()
            .map(|step| step.number)
            .filter(|_| is_ordered && late.steps.len() <= STEPS_MAX)
        else {
            return Err(FsError::Invalid(format!(
                "late changes must be 1 to {STEPS_MAX}, in order"
            )));
        };
        let last = late.steps.last().map_or(first, |step| step.number);
        late.steps
            .retain(|step| late::is_repeat(&self.reader.view_tables(), step) != Ok(true));
        fence::admit_late(&self.reader.view_tables(), session, &late)?;
        if directory::growing(&self.reader.view_tables(), late.home).is_err()
            || fence::check(
                &self.reader.view_tables(),
                session,
                late.home,
                fence::Need::Write,
            )
            .is_err()
        {
            // The mounted subdirectory is removed, or lies in another machine's volume.
            late.home = late.below.unwrap_or(InodeId::ROOT);
        }
        let late = &late;
        match self.apply_late(session, late).await {
            Err(error) if is_passing(&error) => return Err(error),
            Err(error) => tracing::info!(%session, "late changes cannot be applied: {error}"),
            Ok(()) => {}
        }
        let plan = Plan::of(&self.reader.view_tables(), late)?;
        match plan {
            Some(plan) => self.set_aside(session, late, plan).await?,
            // An earlier request may have been applied without a sync.
            None => _ = self.act(Act::Fix(Vec::new())).await?,
        }
        // The mount discards its journal after this reply.
        self.standby.cover(self.host.group.durable()).await;
        let view = self.reader.view_tables();
        if !late::undelivered(&view, late)?.is_empty() {
            return Err(FsError::Unavailable(
                "another request delivers these changes".to_owned(),
            ));
        }
        let aside = view
            .row::<OutboxRow>(late.origin)?
            .and_then(|row| row.aside);
        Ok(aside.filter(|aside| first <= aside.last && aside.first <= last))
    }

    async fn apply_late(&self, session: SessionId, late: &Late) -> Result<(), FsError> {
        // Newer work may still be in the buffers of other sessions.
        let relied = late
            .steps
            .iter()
            .flat_map(Step::inodes)
            .chain(late.places.iter().map(|(inode, _)| *inode));
        self.sessions.share(session, &Vec::from_iter(relied)).await;
        let Some(last) = late::applicable(&self.reader.view_tables(), session, late)?.last() else {
            return Ok(());
        };
        let mut prefix = late.clone();
        let mut changed = Vec::new();
        for step in &mut prefix.steps {
            step.is_void |= step.number > last.number;
            if !step.is_void {
                let names = footprint(&step.deferred.change).names.into_iter().flatten();
                changed.extend(names.map(|(parent, name)| (parent, Some(name.clone()))));
                changed.extend(step.inodes().map(|inode| (inode, None)));
            }
        }
        let act = Act::Late(session, LateChange::Apply(Box::new(prefix)));
        self.sessions
            .act_for(session, act, || Ok(changed.clone()))
            .await
    }

    async fn set_aside(
        &self,
        session: SessionId,
        late: &Late,
        mut plan: Plan<'_>,
    ) -> Result<(), FsError> {
        plan.paths = self
            .paths_below(late.home, plan.unplaced())
            .await
            .unwrap_or_default();
        let host = self
            .reader
            .session(session)?
            .map(|row| row.host)
            .unwrap_or_default();
        let mut delivery = plan.delivery(&self.reader.view_tables(), &host, self.proposer.now())?;
        let items = delivery.folders.iter().flat_map(|folder| &folder.items);
        let mut missing: u64 = items
            .map(|item| (item.path.len() + item.commits.len() + 3) as u64)
            .sum();
        while missing > 0 {
            let ids = self.new_inodes(missing).await?;
            missing = missing.saturating_sub(ids.end - ids.start);
            delivery.ids.push(ids);
        }
        let (top, names): (_, Vec<Name>) = (
            delivery.top.clone(),
            delivery
                .folders
                .iter()
                .map(|one| one.name.clone())
                .collect(),
        );
        let changed = || {
            let inside = self
                .reader
                .lookup(late.home, &top)
                .ok()
                .map(|found| found.answer.inode);
            let folders = names
                .iter()
                .filter_map(|name| Some((inside?, Some(name.clone()))));
            Ok(folders.chain([(late.home, Some(top.clone()))]).collect())
        };
        let act = Act::Late(session, LateChange::SetAside(Box::new(delivery)));
        match self.sessions.act_for(session, act, changed).await {
            Err(FsError::Exists | FsError::NotDirectory) => Err(FsError::Unavailable(
                "the folder's name was just taken".to_owned(),
            )),
            stored => stored,
        }
    }

    /// The names from `home` to those of the inodes that are below it.
    async fn paths_below(
        &self,
        home: InodeId,
        inodes: impl IntoIterator<Item = InodeId>,
    ) -> Option<BTreeMap<InodeId, Vec<Name>>> {
        let inodes: Vec<InodeId> = inodes
            .into_iter()
            .take(INODES_PER_QUESTION_MAX as usize)
            .collect();
        inodes.first()?;
        let names = |path: &[u8]| -> Vec<Name> {
            path.split(|byte| *byte == b'/')
                .flat_map(Name::new)
                .collect()
        };
        let home = names(
            paths::of_directories(self, vec![home])
                .await
                .ok()?
                .get(&home)?,
        );
        let is_indexed =
            dfs_meta::snapshots::index::is_complete(&self.reader.view_tables()).ok()?;
        // Without the index, the search for a file's name reads the checkpoint.
        let search = async {
            if !is_indexed {
                self.checkpoint().await?;
            }
            paths::of(self, inodes).await
        };
        let found = tokio::time::timeout(PATHS_WAIT, search).await.ok()?.ok()?;
        Some(
            found
                .iter()
                .filter_map(|(inode, path)| {
                    Some((*inode, names(path).strip_prefix(&home[..])?.to_vec()))
                })
                .collect(),
        )
    }

    /// Describes the folders of conflicts that are not empty.
    pub(super) fn conflicts_alarm(&self) -> Option<Alarm> {
        let mut folders = late::unsettled(&self.reader.view_tables()).ok()?;
        if folders.is_empty() {
            folders.push((
                earlier::unlisted_conflicts(&self.reader)?,
                "Late changes were set aside".to_owned(),
            ));
        }
        let (more, named) = folders.split_at(folders.len().saturating_sub(NAMED_MAX));
        let inodes = named.iter().map(|(inode, _)| *inode).collect();
        let paths = paths::paths(&self.reader, inodes, || false).unwrap_or_default();
        let sentence = |(inode, summary): &(InodeId, String)| match paths.get(inode) {
            Some(path) => format!(
                "{summary}; see {}.",
                String::from_utf8_lossy(path).escape_debug()
            ),
            None => format!("{summary}."),
        };
        let more =
            (!more.is_empty()).then(|| format!("Further folders of conflicts: {}.", more.len()));
        let folders = Vec::from_iter(named.iter().map(sentence).chain(more)).join(" ");
        Some(Problem::Conflicts { folders }.alarm())
    }
}

/// Whether a refusal says nothing about the changes, so that the client must send them again.
fn is_passing(error: &FsError) -> bool {
    use FsError::{
        BlockSealed, Damaged, Forfeited, NotLeader, NotYourBlock, SessionEnded, SyncFirst,
        Unavailable,
    };
    matches!(
        error,
        BlockSealed { .. }
            | Damaged(_)
            | Forfeited(_)
            | NotLeader { .. }
            | NotYourBlock(_)
            | SessionEnded(_)
            | SyncFirst(_)
            | Unavailable(_)
    )
}
