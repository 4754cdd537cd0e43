//! `dfs machine can-stop`, `away` and `back`.

use super::reservation::{Subject, Wish};
use crate::{
    args,
    failure::Failure,
    text::{print, printable, span},
};
use dfs_proto::{error::FsError, service::Leave};
use serde_json::json;
use std::{io::Write, time::Duration};

/// `can-stop --wait` reserves this time, in which a shutdown announces its own.
const STOP_TIME: Duration = Duration::from_secs(300);

fn subject(named: &args::MachineNamed) -> Result<Subject, Failure> {
    Subject::of(&named.master, named.machine.as_ref())
}

pub(super) async fn can_stop(args: &args::CanStop, out: &mut dyn Write) -> Result<(), Failure> {
    let (subject, waits) = (subject(&args.one)?, args.wait);
    let question = Wish {
        waits,
        ..Wish::default()
    };
    let time = waits.then_some(STOP_TIME);
    let permission = match subject.request(Wish { time, ..question }).await {
        Err(
            Failure::Refused {
                source: FsError::Denied(_),
                ..
            }
            | Failure::Untrusted(_),
        ) if waits => {
            let answer = subject.request(question).await?;
            eprintln!(
                "dfs: this identity cannot reserve the stop, so another machine may get the same answer"
            );
            answer
        }
        answer => answer?,
    };
    let (name, reasons) = (&permission.name, &permission.reasons);
    if args.json {
        let answer = json!({ "machine": name, "can_stop": reasons.is_empty(), "reasons": reasons });
        print(out, answer)?;
    }
    match (reasons.is_empty(), args.json) {
        (true, true) => Ok(()),
        (true, false) => print(out, permission.verdict()),
        (false, _) => Err(Failure::Needed(permission.verdict())),
    }
}

pub(super) async fn away(args: &args::Away, out: &mut dyn Write) -> Result<(), Failure> {
    let subject = subject(&args.one)?;
    let name = match (args.at_shutdown, args.force) {
        (true, _) => subject.announce(Leave::Now(args.time)).await?,
        (_, true) => subject.announce(Leave::Planned(args.time)).await?,
        _ => {
            let wish = Wish {
                waits: args.wait,
                time: Some(args.time),
                is_forced: false,
            };
            let permission = subject.request(wish).await?;
            let verdict = permission.verdict();
            if !permission.reasons.is_empty() {
                return Err(Failure::Needed(format!(
                    "{verdict}\nTo announce it anyway, use --force."
                )));
            }
            if !permission.is_reserved {
                return print(out, format!("{verdict}: it has no master and no minion"));
            }
            printable(permission.name.as_bytes())
        }
    };
    let time = span(args.time.as_secs() * 1000);
    print(
        out,
        format!("{name} is away until it has stopped and returned, for at most {time}"),
    )
}

pub(super) async fn back(args: &args::MachineNamed, out: &mut dyn Write) -> Result<(), Failure> {
    let name = subject(args)?.announce(Leave::Cancelled).await?;
    print(out, format!("{name} is no longer away"))
}
