//! `dfs undo`: restores removed files or an earlier state, and follows the master's progress.

use crate::{
    args,
    shared::{
        admin::ask,
        failure::Failure,
        snapshots::{self, Instant, Target, local, name_of},
        undo::{Outcome, Work, explain, follow, request},
    },
};
use dfs_host::{
    clock::{Clock, SystemClock},
    times::parse_exact,
};
use dfs_proto::{
    error::FsError,
    name::{NAME_BYTES_MAX, Name},
    service::{Subject, UndoAnswer, UndoRefusal, UndoScope, UndoState},
    time::Timestamp,
};
use std::{io::Write, os::unix::ffi::OsStrExt};

/// Runs `dfs undo`.
pub(crate) async fn run(args: &args::Undo, out: &mut dyn Write) -> Result<(), Failure> {
    let (mut target, scope) = target_and_scope(args).await?;
    let (named, work) = (
        (&args.named.master, &*args.named.path),
        if args.dry_run { Work::Dry } else { Work::Undo },
    );
    let new_name = new_name(args, &target, scope)?;
    let is_in_place = args.new_name.is_none() && args.at.is_none();
    // A directory without removals may itself have replaced a removed one.
    let subjects = [
        target.contents().filter(|_| is_in_place),
        target.entry.clone().filter(|_| !target.is_top),
    ];
    let mut first: Option<UndoAnswer> = None;
    for subject in subjects.into_iter().flatten() {
        let is_inside = subject.name.is_none();
        let new_name = new_name.clone().filter(|_| !is_inside);
        let request = request(subject.clone(), new_name.clone(), scope);
        let token = request.token;
        let mut answer = match follow(&mut target, named, request, work).await {
            Err(Failure::Refused {
                source: FsError::Denied(_),
                ..
            }) if first.is_some() => continue,
            answer => answer?,
        };
        // The removals inside a directory are more likely meant than an earlier directory of its name.
        let is_empty = answer.state == UndoState::Refused(UndoRefusal::NothingRemoved);
        if !is_empty || answer.notes.others.count > 0 && scope == UndoScope::Latest {
            let since = match is_in_place && new_name.is_none() && answer.notes.others.count > 1 {
                true => oldest_removal(&mut target, args, subject).await,
                false => None,
            };
            // The files are back, so a missing name must not fail the command.
            let remover = ask!(target.admin, "the remover", remover(token)).await;
            answer.notes.remover = remover.unwrap_or_default();
            let outcome = Outcome {
                target: &target,
                new_name,
                is_inside,
                is_dry: args.dry_run,
                since,
            };
            return outcome.conclude(&answer, out);
        }
        first.get_or_insert(answer);
    }
    Err(target.not_undone(match first {
        Some(_) if args.removed.is_some() => format!(
            "no snapshot has a removal of that time; `dfs history {}` lists them",
            target.word
        ),
        Some(_) => explain(&target, UndoRefusal::NothingRemoved),
        None => "the root cannot be copied; name a directory below it".to_owned(),
    }))
}

/// Reads the times before it connects, so that a mistyped one fails at once.
async fn target_and_scope(args: &args::Undo) -> Result<(Target, UndoScope), Failure> {
    let at = args.at.as_deref().map(Instant::parse).transpose()?;
    let since = args
        .since
        .as_ref()
        .map(|since| snapshots::parse_time(since, SystemClock.wall()))
        .transpose()?;
    let removed = args
        .removed
        .as_ref()
        .map(|time| parse_exact(time, SystemClock.wall()));
    let removed = removed.transpose()?;
    let target = Target::of(&args.named.master, &args.named.path).await?;
    let scope = match (at, since) {
        (Some(at), _) => UndoScope::At(at.time(&target.admin).await?),
        (None, Some(since)) if *since.start() > SystemClock.wall() => {
            return Err(target.not_undone("this time is in the future; name an earlier one"));
        }
        (None, Some(since)) => UndoScope::Since(*since.start()),
        (None, None) => match removed {
            Some(_) if target.admin.is_previous().await? => {
                let why = "--removed needs the masters and this machine's mount to run this release; finish the upgrade";
                return Err(target.not_undone(why));
            }
            Some(times) => UndoScope::Removed(*times.start(), *times.end()),
            None => UndoScope::Latest,
        },
    };
    Ok((target, scope))
}

/// The time from which `--since` restores every removed name of a subject.
async fn oldest_removal(
    target: &mut Target,
    args: &args::Undo,
    subject: Subject,
) -> Option<Timestamp> {
    let request = request(subject, None, UndoScope::Since(Timestamp::EPOCH));
    match follow(
        target,
        (&args.named.master, &args.named.path),
        request,
        Work::Dry,
    )
    .await
    .ok()?
    .state
    {
        UndoState::Ended(report) => report.removed.map(|(first, _)| first),
        _ => None,
    }
}

/// The name that the user chose, or that of a copy beside an existing path.
fn new_name(args: &args::Undo, target: &Target, scope: UndoScope) -> Result<Option<Name>, Failure> {
    let name = target.entry.as_ref().and_then(|entry| entry.name.as_ref());
    let label = |kind, time| format!(".{kind}-{}", local(time).replace(' ', "-").replace(':', ""));
    let label = match scope {
        UndoScope::At(time) => Some(label("at", time)),
        // A script may have removed the name twice in one second.
        UndoScope::Removed(time, last) if time == last => {
            Some(label("removed", time) + &format!("-{}", time.nanos))
        }
        UndoScope::Removed(time, _) => Some(label("removed", time)),
        UndoScope::Latest | UndoScope::Since(_) => None,
    };
    let chosen = match (&args.new_name, label, name) {
        (Some(chosen), ..) => chosen.as_bytes().to_vec(),
        (None, Some(label), Some(name)) if target.present.is_some() => {
            // The extension stays last, so that programs still open the copy.
            let name = name.as_bytes();
            let dot = name.iter().rposition(|byte| *byte == b'.');
            let dot = dot.filter(|dot| *dot > 0 && target.contents().is_none());
            let (stem, extension) = name.split_at(dot.unwrap_or(name.len()));
            let room = NAME_BYTES_MAX.saturating_sub(label.len() + extension.len());
            [&stem[..stem.len().min(room)], label.as_bytes(), extension].concat()
        }
        _ => return Ok(None),
    };
    name_of("the new name (--as)", &chosen).map(Some)
}
