//! `dfs undo`: restores removed files or an earlier state, and follows the master's progress.

use super::{
    snapshot::OFF,
    target::{Target, name_of},
    times::{self, local},
};
use crate::{
    admin::PAGE_TIMEOUT,
    args,
    failure::Failure,
    text::{count, print, printable, thousands},
};
use dfs_host::{
    clock::{Clock, SystemClock},
    progress::{Progress, Unit},
    settings::show_bytes,
};
use dfs_proto::{
    error::FsError,
    name::Name,
    service::{
        Subject, UNDO_NAMES_MAX, UndoRefusal, UndoReport, UndoRequest, UndoScope, UndoState,
    },
    wire::within,
};
use std::{
    hash::{BuildHasher, RandomState},
    io::Write,
    os::unix::ffi::OsStrExt,
    time::Duration,
};
use tokio::time::{Instant, sleep};

/// How long the command waits for a master that has stopped during the undo.
const MASTER_WAIT: Duration = Duration::from_secs(75);
/// The pause between two attempts to reach it.
const REDIAL: Duration = Duration::from_millis(200);

/// Runs `dfs undo`.
pub(crate) async fn run(args: &args::Undo, out: &mut dyn Write) -> Result<(), Failure> {
    let time = |text| times::parse(text, SystemClock.wall());
    let scope = match (&args.at, &args.since) {
        (Some(at), _) => UndoScope::At(*time(at)?.end()),
        (None, Some(since)) => UndoScope::Since(*time(since)?.start()),
        (None, None) => UndoScope::Latest,
    };
    let mut target = Target::of(&args.named.master, &args.named.path).await?;
    if let Some(text) = args.at.as_ref().or(args.since.as_ref())
        && *time(text)?.start() > SystemClock.wall()
    {
        return Err(target.not_undone("this time is in the future; name an earlier one"));
    }
    let new_name = new_name(args, &target, scope)?;
    let is_in_place = new_name.is_none() && args.at.is_none();
    // A directory without removals may itself have replaced a removed one.
    let subjects = [
        target.contents().filter(|_| is_in_place),
        target.entry.clone(),
    ];
    let mut refusal = None;
    for subject in subjects.into_iter().flatten() {
        let is_inside = subject.name.is_none();
        let followed = follow(&mut target, args, request(subject, new_name.clone(), scope)).await;
        match followed {
            Ok(Ok(report)) => return conclude(&target, (new_name, is_inside), &report, out),
            Ok(Err(UndoRefusal::NothingRemoved)) => refusal = Some(UndoRefusal::NothingRemoved),
            Ok(Err(other)) => return Err(target.not_undone(explain(&target, other))),
            Err(Failure::Refused {
                source: FsError::Denied(_),
                ..
            }) if refusal.is_some() => {}
            Err(failure) => return Err(failure),
        }
    }
    Err(target.not_undone(match refusal {
        Some(refusal) => explain(&target, refusal),
        None => "the root cannot be copied; name a directory below it".to_owned(),
    }))
}

fn request(subject: Subject, new_name: Option<Name>, scope: UndoScope) -> UndoRequest {
    let token = RandomState::new().hash_one(std::process::id());
    UndoRequest {
        token,
        subject,
        new_name,
        scope,
        user: None,
    }
}

/// The name that the user chose, or that of a copy beside an existing path.
fn new_name(args: &args::Undo, target: &Target, scope: UndoScope) -> Result<Option<Name>, Failure> {
    let name = target.entry.as_ref().and_then(|entry| entry.name.as_ref());
    let chosen = match (&args.new_name, scope, name) {
        (Some(chosen), ..) => chosen.as_bytes().to_vec(),
        (None, UndoScope::At(time), Some(name)) if target.present.is_some() => {
            // The extension stays last, so that programs still open the copy.
            let name = name.as_bytes();
            let dot = name.iter().rposition(|byte| *byte == b'.');
            let dot = dot.filter(|dot| *dot > 0 && target.contents().is_none());
            let (stem, extension) = name.split_at(dot.unwrap_or(name.len()));
            let time = local(time).replace(' ', "-").replace(':', "");
            [stem, b".at-", time.as_bytes(), extension].concat()
        }
        _ => return Ok(None),
    };
    name_of("the new name (--as)", &chosen).map(Some)
}

/// Repeats a request until the undo has ended, also across a restart of the master.
async fn follow(
    target: &mut Target,
    args: &args::Undo,
    request: UndoRequest,
) -> Result<Result<UndoReport, UndoRefusal>, Failure> {
    let mut progress = (
        false,
        Progress::begin("searching the snapshots", Unit::Time, None),
    );
    let mut answered = Instant::now();
    loop {
        let admin = &target.admin;
        let state = admin
            .client
            .undo(within(PAGE_TIMEOUT), request.clone())
            .await;
        match admin.answer(&target.shown, state) {
            Ok(UndoState::Ended(report)) => return Ok(Ok(report)),
            Ok(UndoState::Refused(refusal)) => return Ok(Err(refusal)),
            Ok(UndoState::Waiting) => answered = Instant::now(),
            Ok(UndoState::Running(report)) => {
                if !progress.0 {
                    progress = (
                        true,
                        Progress::begin("restoring", Unit::Items, Some(report.names)),
                    );
                }
                progress.1.at(report.done);
                answered = Instant::now();
            }
            Err(
                Failure::Unreachable { .. }
                | Failure::Refused {
                    source: FsError::Unavailable(_),
                    ..
                },
            ) if answered.elapsed() < MASTER_WAIT => {
                sleep(REDIAL).await;
                if let Ok(again) = Target::of(&args.named.master, &args.named.path).await {
                    target.admin = again.admin;
                }
            }
            Err(failure) => return Err(failure),
        }
    }
}

fn explain(target: &Target, refusal: UndoRefusal) -> String {
    let path = &target.word;
    match refusal {
        UndoRefusal::Off => OFF.to_owned(),
        UndoRefusal::NothingRemoved if target.present.is_some() => format!(
            "no snapshot has a removed file there. For an earlier state, see `dfs history {path}` \
             and use --at TIME"
        ),
        UndoRefusal::NothingRemoved => {
            "no snapshot has a removed file of this name. It was moved, or it existed only between \
             two snapshots. `dfs history` lists the removed names of a directory"
                .to_owned()
        }
        UndoRefusal::NameInUse => format!(
            "the name is in use again; move it away, or choose another: dfs undo {path} --as NAME"
        ),
        UndoRefusal::NoSnapshot(oldest) => format!(
            "no snapshot is that old; the oldest is from {}. Use that time, or keep more with `dfs \
             snapshot keep`",
            local(oldest)
        ),
        UndoRefusal::NotInSnapshot(time) => format!(
            "the snapshot from {} lacks it; `dfs history {path}` lists its times. If its directory was \
             replaced or restored since, use --at on that directory",
            local(time)
        ),
        UndoRefusal::NoRoom(names) => format!(
            "the master's disk has no room for {}; make space on it, then undo again",
            count(names, "name")
        ),
        UndoRefusal::TooLarge => format!(
            "one undo covers at most {} names; name a directory further down",
            thousands(UNDO_NAMES_MAX as u64)
        ),
        UndoRefusal::NotOwner => {
            "it belongs to another user; ask that user, or use sudo".to_owned()
        }
    }
}

/// Prints the report, and fails if the undo is incomplete.
fn conclude(
    target: &Target,
    (new_name, is_inside): (Option<Name>, bool),
    report: &UndoReport,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    let mut restored = count(report.files, "file");
    if report.directories > 0 {
        let plural = if report.directories == 1 { "y" } else { "ies" };
        restored += &format!(" and {} director{plural}", thousands(report.directories));
    }
    let under = new_name.map_or(String::new(), |name| format!(" as {name}"));
    let (path, bytes, snapshot) = (
        &target.shown,
        show_bytes(report.bytes),
        local(report.snapshot),
    );
    print(out, format!("{path}: restored {restored} ({bytes}){under}"))?;
    match report
        .removed
        .map(|(first, last)| (local(first), local(last)))
    {
        Some((first, last)) if first == last => print(out, format!("removed at {last}"))?,
        Some((first, last)) => print(out, format!("removed from {first} to {last}"))?,
        None => {}
    }
    print(
        out,
        format!("changes after the snapshot of {snapshot} are not included"),
    )?;
    if report.skipped > 0 {
        let skipped = count(report.skipped, "name");
        print(
            out,
            format!("skipped {skipped} in use again; `dfs undo PATH --as NAME` restores one:"),
        )?;
        let above = if is_inside {
            format!("{}/", path.trim_end_matches('/'))
        } else {
            String::new()
        };
        for skipped in &report.skipped_paths {
            print(out, format!("  {above}{}", printable(skipped)))?;
        }
    }
    if report.foreign > 0 {
        let foreign = count(report.foreign, "name");
        print(
            out,
            format!("passed over {foreign} of other users; use sudo to include them"),
        )?;
    }
    match (&report.failure, report.lost) {
        (Some(why), _) => Err(target.not_undone(format!(
            "the undo is incomplete: {why}. Once that is solved, --at with a time before the \
             loss makes a whole copy"
        ))),
        (None, 0) => Ok(()),
        (None, lost) => Err(target.not_undone(format!(
            "{} lost unsynced bytes in a crash and did not return; --at TIME may find an older state",
            count(lost, "file")
        ))),
    }
}
