//! Runs `dfs top`: polls the master, and shows its answers on the terminal or as a stream.

use super::{
    json,
    page::{self, Size},
    terminal::{Input, Terminal},
};
use crate::{
    admin::Admin,
    args,
    failure::{Failure, machine},
};
use dfs_proto::{
    activity::Overview,
    service::{Fact, Facts},
};
use futures::{Stream, StreamExt, stream};
use std::{io::Write, num::NonZeroUsize, pin::pin};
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
            Ok(overview) if args.json => json::render(&overview),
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
