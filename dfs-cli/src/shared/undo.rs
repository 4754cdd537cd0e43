//! Follows an undo or a clone at the master, prints its result, and fails unless everything is back.

use super::{
    admin::{PAGE_TIMEOUT, retry::Retry},
    failure::Failure,
    snapshots::{Target, local},
    text::{count, print, printable, shell_word, thousands, user_and_program},
};
use crate::args;
use dfs_host::{
    progress::{Progress, Unit},
    settings::show_bytes,
};
use dfs_proto::{
    id::InodeId,
    name::Name,
    service::{
        Listed, Subject, UndoAnswer, UndoNotes, UndoRefusal, UndoReport, UndoRequest, UndoScope,
        UndoState,
    },
    time::Timestamp,
    wire::within,
};
use std::{
    ffi::OsStr,
    hash::{BuildHasher, RandomState},
    io::Write,
    os::unix::ffi::OsStrExt,
    path::Path,
};

/// The request whose answer is printed.
pub(crate) struct Outcome<'a> {
    pub(crate) target: &'a Target,
    pub(crate) new_name: Option<Name>,
    /// Whether the subject was the directory's contents, not its name.
    pub(crate) is_inside: bool,
    pub(crate) is_dry: bool,
    /// The time of the oldest removal that stays out, if several do.
    pub(crate) since: Option<Timestamp>,
}

pub(crate) fn explain(target: &Target, refusal: UndoRefusal) -> String {
    let path = &target.word;
    match refusal {
        UndoRefusal::Off => OFF.to_owned(),
        UndoRefusal::NothingRemoved if target.present.is_some() => format!(
            "no snapshot has a removed file there. For an earlier state, see `dfs history {path}` \
             and use --at TIME"
        ),
        UndoRefusal::NothingRemoved => {
            "no snapshot has a removed file of this name. It was moved or evicted, or a program removed \
             it between two snapshots. `dfs history` lists the removed names of a directory"
                .to_owned()
        }
        UndoRefusal::NameInUse => {
            "the name is in use again, perhaps by an earlier undo, or a database's log has changed beside it; \
             move it away, or repeat this command with --as NAME"
                .to_owned()
        }
        UndoRefusal::NoSnapshot(oldest) => format!(
            "no snapshot is that old; the oldest is from {}. Use that time, or keep more with `dfs \
             snapshot keep`",
            local(oldest)
        ),
        UndoRefusal::NotInSnapshot(time) => format!(
            "the snapshot from {} lacks it; `dfs history {path}` lists its times",
            local(time)
        ),
        UndoRefusal::NoRoom(names) => format!(
            "the master's disk has no room for {}; make space on it, then try again",
            count(names, "name")
        ),
        UndoRefusal::TooLarge => "the tree is too large; name a directory further down".to_owned(),
        UndoRefusal::NotOwner => {
            "it belongs to another user, and is or was closed to you; ask that user, or use sudo"
                .to_owned()
        }
    }
}

impl Outcome<'_> {
    pub(crate) fn conclude(&self, answer: &UndoAnswer, out: &mut dyn Write) -> Result<(), Failure> {
        let (target, notes) = (self.target, &answer.notes);
        let report = match &answer.state {
            UndoState::Refused(UndoRefusal::NothingRemoved)
                if self.is_inside && notes.others.count > 0 =>
            {
                self.others(notes, out)?;
                return Err(target.not_undone(
                    "nothing was restored. The last removal is already undone, or a program made it \
                     and files have changed since. Name the path that you want",
                ));
            }
            UndoState::Refused(refusal) => return Err(target.not_undone(explain(target, *refusal))),
            UndoState::Running(report) | UndoState::Ended(report) => report,
            UndoState::Waiting => unreachable!("the caller waits for the end"),
        };
        self.list(&notes.returning, None, out)?;
        self.summary(report, notes, out)?;
        let in_use = Listed {
            count: report.skipped,
            paths: report.skipped_paths.clone(),
        };
        let withheld = Listed {
            count: report.foreign,
            ..notes.withheld.clone()
        };
        let missing = Listed {
            count: report.lost,
            ..notes.missing.clone()
        };
        let sudo = match report.removed {
            None if !self.is_inside => "of other users; with sudo, a new copy includes them",
            _ => "of other users; `sudo dfs undo PATH` restores one",
        };
        let taken = self.taken(report);
        let left_out = [
            (&in_use, &*taken),
            (&withheld, sudo),
            (
                &missing,
                "whose content the snapshot lacks; `dfs history PATH` may show another version",
            ),
        ];
        for (listed, why) in left_out {
            self.list(
                listed,
                Some(format!("skipped {} {why}:", count(listed.count, "name"))),
                out,
            )?;
        }
        self.others(notes, out)?;
        match (
            &report.failure,
            in_use.count + withheld.count + missing.count,
        ) {
            (Some(why), _) => Err(target.not_undone(format!(
                "the undo is incomplete: {why}. Once that is solved, `dfs undo {}` continues it",
                self.restored_path()
            ))),
            (None, 0) => Ok(()),
            (None, names) => {
                Err(target.not_undone(format!("the undo leaves out {}", count(names, "name"))))
            }
        }
    }

    /// The reason and the remedy for names that another file has taken.
    fn taken(&self, report: &UndoReport) -> String {
        let mut text =
            "replaced or in use again; `dfs undo PATH --as NAME` restores one".to_owned();
        if self.is_inside && self.target.entry.is_some() && report.snapshot != Timestamp::EPOCH {
            let (path, time) = (&self.target.word, local(report.snapshot));
            text += &format!(", and `dfs undo {path} --at '{time}'` copies the earlier directory");
        }
        text
    }

    /// The path at which the subject returns, as a word of a shell command.
    fn restored_path(&self) -> String {
        match &self.new_name {
            Some(name) => shell_word(
                Path::new(&self.target.shown).with_file_name(OsStr::from_bytes(name.as_bytes())),
            ),
            None => self.target.word.clone(),
        }
    }

    fn summary(
        &self,
        report: &UndoReport,
        notes: &UndoNotes,
        out: &mut dyn Write,
    ) -> Result<(), Failure> {
        let mut restored = count(report.files, "file");
        if report.directories > 0 {
            let plural = if report.directories == 1 { "y" } else { "ies" };
            restored += &format!(" and {} director{plural}", thousands(report.directories));
        }
        let under = self
            .new_name
            .as_ref()
            .map_or(String::new(), |name| format!(" as {name}"));
        let verb = if self.is_dry {
            "would restore"
        } else {
            "restored"
        };
        let (path, bytes) = (&self.target.shown, show_bytes(report.bytes));
        print(out, format!("{path}: {verb} {restored} ({bytes}){under}"))?;
        if report.files + report.directories == 0 {
            return Ok(());
        }
        let by = notes.program.as_ref().map(|name| match notes.remover {
            Some(uid) => format!(" by {}", user_and_program(uid, name)),
            None => format!(" by {}", printable(name.as_bytes())),
        });
        let by = by.unwrap_or_default();
        match report
            .removed
            .map(|(first, last)| (local(first), local(last)))
        {
            Some((first, last)) if first == last => print(out, format!("removed{by} at {last}"))?,
            Some((first, last)) => print(out, format!("removed{by} from {first} to {last}"))?,
            None => {}
        }
        let snapshot = local(report.snapshot);
        print(
            out,
            format!("changes after the snapshot of {snapshot} are not included"),
        )
    }

    fn others(&self, notes: &UndoNotes, out: &mut dyn Write) -> Result<(), Failure> {
        let names = count(notes.others.count, "name");
        let title =
            format!("left out {names} that other commands removed; `dfs undo PATH` restores one:");
        self.list(&notes.others, Some(title), out)?;
        let Some(since) = self.since.map(local) else {
            return Ok(());
        };
        let all = format!("dfs undo {} --since '{since}'", self.target.word);
        print(
            out,
            format!("`{all}` restores all; try it with --dry-run first"),
        )
    }

    /// Prints paths as the user would type them.
    fn list(
        &self,
        listed: &Listed,
        title: Option<String>,
        out: &mut dyn Write,
    ) -> Result<(), Failure> {
        match title {
            Some(title) if listed.count > 0 => print(out, title)?,
            _ => {}
        }
        let path = self.target.shown.trim_end_matches('/');
        let above = match (self.is_inside, path.rfind('/')) {
            (true, _) if path == "." => String::new(),
            (true, _) => format!("{path}/"),
            (false, slash) => path[..slash.map_or(0, |at| at + 1)].to_owned(),
        };
        for one in &listed.paths {
            print(out, format!("  {above}{}", printable(one)))?;
        }
        match listed.count.saturating_sub(listed.paths.len() as u64) {
            more if more > 0 && !listed.paths.is_empty() => {
                print(out, format!("  and {} more", thousands(more)))
            }
            _ => Ok(()),
        }
    }
}

/// The variants of a request.
#[derive(Clone, Copy)]
pub(crate) enum Work<'a> {
    Undo,
    Dry,
    /// A copy into this directory, which has the new path.
    Clone(InodeId, &'a Target),
}

pub(crate) fn request(subject: Subject, new_name: Option<Name>, scope: UndoScope) -> UndoRequest {
    let token = RandomState::new().hash_one(std::process::id());
    UndoRequest {
        token,
        subject,
        new_name,
        scope,
        user: None,
    }
}

/// Repeats a request until the undo has ended, also across a restart of the master.
pub(crate) async fn follow(
    target: &mut Target,
    (master, path): (&args::Master, &Path),
    request: UndoRequest,
    work: Work<'_>,
) -> Result<UndoAnswer, Failure> {
    let searching = "searching the snapshots";
    let mut progress = (searching, Progress::begin(searching, Unit::Time, None));
    let mut show = |label, done, total| {
        if progress.0 != label {
            progress = (label, Progress::begin(label, Unit::Items, total));
        }
        progress.1.at(done);
    };
    let mut poll = async |is_repeat| {
        if is_repeat
            && let Ok(again) = Target::of(master, path).await
            && match work {
                Work::Clone(_, new) => again.include(new).await.is_ok(),
                Work::Undo | Work::Dry => true,
            }
        {
            target.admin = again.admin;
        }
        let (client, asker) = (&target.admin.client, target.asker(&request.subject));
        let (context, request) = (within(PAGE_TIMEOUT), request.clone());
        let answer = match work {
            Work::Clone(to, _) => client.clone_tree(context, asker, request, to).await,
            _ => {
                client
                    .undo_as(context, asker, request, matches!(work, Work::Dry))
                    .await
            }
        };
        target.admin.answer(&target.shown, answer)
    };
    loop {
        let answer = Retry::OUTAGE.run(&mut poll).await?;
        match (&answer.state, answer.notes.returning.count) {
            (UndoState::Ended(_) | UndoState::Refused(_), _) => return Ok(answer),
            (UndoState::Waiting, 0) => {}
            (UndoState::Waiting, names) => show("counting names", names, None),
            (UndoState::Running(report), _) => show("restoring", report.done, Some(report.names)),
        }
    }
}

/// The state and remedy under the retention `none`.
pub(crate) const OFF: &str = "snapshots are off; turn them on with `dfs snapshot keep 60m,24h,14d`";
