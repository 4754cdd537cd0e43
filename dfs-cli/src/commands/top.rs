//! `dfs top`: operations, bytes and latency by mount, minion and directory.

mod page;
mod terminal;

use crate::{
    args,
    shared::{
        admin::Admin,
        failure::{Failure, machine},
        text::user_name,
    },
};
use dfs_proto::{
    activity::{DirectoryLoad, MinionLoad, MountLoad, Overview, Rates, UserLoad},
    service::{Fact, Facts},
};
use futures::{Stream, StreamExt, stream};
use page::Size;
use serde_json::{Value, json};
use std::{io::Write, num::NonZeroUsize, pin::pin, time::Duration};
use terminal::{Input, Terminal};
use tokio::time::sleep;

/// The outcome of one poll.
type Update = Result<Overview, Failure>;

/// Runs `dfs top`.
pub(crate) async fn run(args: &args::Top, out: &mut dyn Write) -> Result<(), Failure> {
    let admin = Admin::of(&args.master).await?;
    let first = overview(&admin).await?;
    let later = stream::unfold(admin, |mut admin| async move {
        sleep(args.interval).await;
        Some((poll(&mut admin, &args.master).await, admin))
    });
    match !args.json && args.count.is_none() && Terminal::is_present() {
        true => live(first, later).await,
        false => print(args, stream::iter([Ok(first)]).chain(later), out).await,
    }
}

async fn overview(admin: &Admin) -> Update {
    let overview = |all: Facts| {
        Some(Overview {
            users: all.users?,
            ..all.activity?
        })
    };
    admin.fact(&[Fact::Activity, Fact::Users], overview).await
}

/// Asks the master, over a new link if the old one has failed.
async fn poll(admin: &mut Admin, named: &args::Master) -> Update {
    match overview(admin).await {
        Err(Failure::Unreachable { .. }) => {
            *admin = Admin::reach(admin.masters.clone(), named.timeout).await?;
            overview(admin).await
        }
        answer => answer,
    }
}

/// Redraws the screen until the user quits.
async fn live(first: Overview, later: impl Stream<Item = Update>) -> Result<(), Failure> {
    let failed = || machine("use the terminal");
    let mut terminal = Terminal::open().map_err(failed())?;
    let (mut shown, mut later) = (Ok(first), pin!(later));
    loop {
        let size = terminal.size();
        let text = match shown {
            Ok(ref overview) => page::render(overview, size),
            Err(Failure::Unreachable { ref why, .. }) => page::outage(why),
            Err(failure) => return Err(failure),
        };
        terminal.draw(&text, size).map_err(failed())?;
        tokio::select! {
            Some(update) = later.next() => shown = update,
            input = terminal.input() => match input {
                Input::Quit => return Ok(()),
                Input::Suspend => terminal.suspend().map_err(failed())?,
                Input::Redraw => {}
            },
        }
    }
}

/// Prints each update. An endless stream outlasts an outage of the master; a counted one fails.
async fn print(
    args: &args::Top,
    updates: impl Stream<Item = Update>,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    let mut updates = pin!(updates.take(args.count.map_or(usize::MAX, NonZeroUsize::get)));
    let mut warned = false;
    while let Some(update) = updates.next().await {
        let text = match update {
            Ok(overview) if args.json => render(&overview),
            Ok(overview) => page::render(&overview, Size::UNLIMITED),
            Err(Failure::Unreachable { why, .. }) if args.count.is_none() => {
                if !std::mem::replace(&mut warned, true) {
                    eprintln!("dfs: {}", page::outage(&why));
                }
                continue;
            }
            Err(failure) => return Err(failure),
        };
        warned = false;
        let printed = writeln!(out, "{text}").and_then(|()| out.flush());
        printed.map_err(machine("print"))?;
    }
    Ok(())
}

/// The whole overview as one object.
fn render(overview: &Overview) -> String {
    let value = json!({
        "time": overview.now.seconds,
        "total": with_rates(json!({}), Some(overview.total)),
        "mounts": Value::from_iter(overview.mounts.iter().map(mount)),
        "minions": Value::from_iter(overview.minions.iter().map(minion)),
        "directories": Value::from_iter(overview.directories.iter().map(directory)),
        "users": Value::from_iter(overview.users.iter().map(user)),
    });
    value.to_string()
}

fn mount(mount: &MountLoad) -> Value {
    let waiting = mount.load.map(|load| load.waiting);
    let object = json!({
        "session": mount.session.to_string(),
        "host": mount.host,
        "purpose": mount.purpose,
        "waiting": waiting.map(|waiting| waiting.operations),
        "longest_wait_ms": waiting.map(|waiting| millis(waiting.longest)),
        "unsent_bytes": waiting.map(|waiting| waiting.unsent_bytes),
    });
    with_rates(object, mount.load.map(|load| load.rates))
}

fn minion(minion: &MinionLoad) -> Value {
    let object = json!({
        "minion": minion.minion.0,
        "host": minion.host,
        "waiting": minion.load.map(|load| load.waiting.operations),
    });
    with_rates(object, minion.load.map(|load| load.rates))
}

fn directory(directory: &DirectoryLoad) -> Value {
    let object = json!({
        "inode": directory.directory.0,
        "path": directory.path.as_deref().map(String::from_utf8_lossy),
    });
    with_rates(object, Some(directory.rates))
}

fn user(user: &UserLoad) -> Value {
    let (pid, program) = user.process.clone().unzip();
    let object = json!({
        "uid": user.uid,
        "name": user_name(user.uid),
        "mounts": user.mounts,
        "host": user.host,
        "pid": pid,
        "program": program,
    });
    with_rates(object, Some(user.rates))
}

/// Adds the rates to an object. Unknown rates are null.
fn with_rates(mut object: Value, rates: Option<Rates>) -> Value {
    let rounded = |rates: Rates| (rates.operations_per_s * 100.0).round() / 100.0;
    object["operations_per_s"] = json!(rates.map(rounded));
    object["read_bytes_per_s"] = json!(rates.map(|rates| rates.read_bytes_per_s));
    object["written_bytes_per_s"] = json!(rates.map(|rates| rates.written_bytes_per_s));
    object["latency_ms"] = json!(rates.and_then(|rates| rates.latency).map(millis));
    object
}

fn millis(time: Duration) -> f64 {
    time.as_micros() as f64 / 1000.0
}
