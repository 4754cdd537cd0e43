//! Creates small files with their content in shared batches, for a client without write-behind.

use crate::{
    error::Error,
    file::{
        acquire,
        draft::{self, WholeFile, WholeReplies},
    },
    fs::Dfs,
    link::Session,
};
use dfs_proto::{
    change::RenameMode,
    session::acquire::Intent,
    view::{Content, View},
};
use std::sync::Arc;

impl Dfs {
    /// Defers the creation of a file, and returns `false` if that is impossible now. If the caller `insists`,
    /// this first asks for the missing leases. Call it inside [`draft::deferring`].
    pub(crate) async fn defer_whole(
        &self,
        file: &WholeFile<'_>,
        insists: bool,
    ) -> Result<bool, Error> {
        let core = &self.core;
        let old = file
            .replaced
            .as_ref()
            .and_then(|(old, _)| self.table.get(old.inode));
        // The trash needs the buffered writes of the old file.
        if old.is_some_and(|old| old.is_unsent()) {
            return Ok(false);
        }
        draft::lease_ids(core, file.parent, insists).await?;
        draft::make_room(core, file.parent).await?;
        let attempt = || {
            draft::attempt(core, |draft| {
                let replies = draft.defer_whole(file)?;
                Some(self.learn_whole(draft.session, file, replies))
            })
        };
        let mut deferred = attempt();
        if deferred.is_none() && insists {
            core.demand.lock().of(Intent::Change).insist(self.now());
            let change = match file.replaced {
                Some(_) => file.rename(),
                None => file.make(),
            };
            Box::pin(acquire::before_change(core, &self.table, &change)).await;
            draft::make_room(core, file.parent).await?;
            deferred = attempt();
        }
        Ok(deferred.transpose()?.is_some())
    }

    fn learn_whole(
        &self,
        session: &Arc<Session>,
        file: &WholeFile<'_>,
        replies: WholeReplies,
    ) -> Result<(), Error> {
        let WholeReplies {
            made,
            filled: (attr, source),
            renamed,
        } = replies;
        let (parent, writes) = (file.parent, made.writes);
        let (_, created) = self.made(parent, file.first_name(), Ok(made))?;
        self.core.attrs.open_anew(&attr, source, self.now());
        self.core.attrs.learn_place(attr.inode, parent, file.name);
        let view = View {
            attr: attr.clone(),
            content: Content::Inline(file.content.clone()),
        };
        // The master opens the file, so the table must close it.
        let held = self.table.add(&self.core, session, view, source.index);
        held.0.heard(&attr, source);
        held.0.note_claim(created, writes);
        drop(self.fresh_handle(held)?);
        renamed.map_or(Ok(()), |reply| {
            let (from, to) = ((parent, file.first_name()), (parent, file.name));
            self.renamed(from, to, RenameMode::Replace, Ok((reply, None)))
        })
    }
}
