//! `dfs minion`: lists, drains and removes minions.

use crate::network;
use crate::{
    admin::{Admin, SCAN_TIMEOUT, ask, retry::Retry},
    args,
    failure::{Failure, machine},
    place,
    status::{failed_disks, minions, minions_json},
    text::{count, print},
};
use dfs_host::progress::{Progress, Unit};
use dfs_host::report::{is_drained, kind, last_copies_lines, minion_drain_note};
use dfs_proto::{id::MinionId, service::Alarm};
use std::{
    io::{self, IsTerminal, Write},
    time::Duration,
};
use tokio::time::sleep;

/// Interval between polls of a drain's progress.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The longest master outage that `drain --wait` tolerates: the start timeout of dfs-master.service.
pub(crate) const OUTAGE_MAX: Duration = Duration::from_secs(600);

/// Runs `dfs minion`.
pub(crate) async fn run(args: &args::Minion, out: &mut dyn Write) -> Result<(), Failure> {
    match args {
        args::Minion::List(args) => list(args, out).await,
        args::Minion::Drain(args) => drain(args, out).await,
        args::Minion::Undrain(args) => undrain(args, out).await,
        args::Minion::Remove(args) => remove(args, out).await,
    }
}

async fn list(args: &args::Listing, out: &mut dyn Write) -> Result<(), Failure> {
    let status = Admin::of(&args.master).await?.status().await?;
    if args.json {
        return print(out, minions_json(&status));
    }
    let page = [minions(&status), failed_disks(&status)].concat();
    out.write_all(page.as_bytes()).map_err(machine("print"))
}

async fn drain(args: &args::MinionDrain, out: &mut dyn Write) -> Result<(), Failure> {
    // Select the masters once: during an outage, discovery could find another cluster.
    let admin = Admin::of(&args.one.master).await?;
    let minion = choose(&admin, &args.one.minion).await?;
    set_draining(&admin, minion, true).await?;
    if args.wait {
        await_drained(&admin.masters, args.one.master.timeout, minion, out).await?;
        let admin = Admin::reach(admin.masters, args.one.master.timeout).await?;
        if let Some(last) = admin.last_copies(&[minion], true).await? {
            return Err(Failure::Needed(format!(
                "minion {minion} is not drained: its failed disks have {}\nReturn those disks with `sudo dfs disk add`",
                last_copies_lines(&last)
            )));
        }
    }
    let state = match args.wait {
        true => "drained: it may be stopped, and removed",
        false => {
            "gets no more blocks, and its replicas move to other minions; `dfs minion list` shows when it is drained"
        }
    };
    writeln!(out, "minion {minion}: {state}").map_err(machine("print"))
}

/// Finds a minion by its number or host name.
async fn choose(admin: &Admin, name: &str) -> Result<MinionId, Failure> {
    if let Ok(number) = name.trim().parse() {
        return Ok(MinionId(number));
    }
    let status = admin.status().await?;
    let hosts: Vec<_> = status.minions.iter().map(|one| one.host.as_str()).collect();
    match network::named(&hosts, name)[..] {
        [at] => Ok(status.minions[at].minion),
        ref found => Err(Failure::Declined(format!(
            "{name:?} has {} minions; name one by its number:\n{}",
            found.len(),
            minions(&status).trim_end()
        ))),
    }
}

/// Shows the progress of a drain until its end.
pub(crate) async fn await_drained(
    masters: &place::Masters,
    timeout: Duration,
    minion: MinionId,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    let connect = || Admin::reach(masters.clone(), timeout);
    let mut say = |what: &str| {
        let said = writeln!(out, "minion {minion}: {what}").and_then(|()| out.flush());
        said.map_err(machine("print"))
    };
    let (mut printed, mut progress, mut obstacles) = (None, None, Obstacles::default());
    loop {
        // Reconnect for each poll, because the master may have been replaced.
        let ask = async || {
            let all = connect().await?.condition(false).await?;
            Ok((all.status, all.fleet.notes))
        };
        let (status, notes) = through_outage(OUTAGE_MAX, ask).await?;
        let found = status.minions.iter().find(|one| one.minion == minion);
        let Some(one) = found.filter(|one| one.drains) else {
            return Err(Failure::NotDrained(minion));
        };
        if is_drained(one, &status) {
            return Ok(());
        }
        let own = (kind::DRAIN_WAITS.to_owned(), minion.to_string());
        let note = notes.into_iter().find(|note| note.key() == own);
        let note = note.or_else(|| minion_drain_note(&status, one, false));
        obstacles.observe(note.filter(|_| status.surveyed));
        let left = status.surveyed.then_some(one.replicas);
        if let Some(left) = left.filter(|left| printed != Some(*left)) {
            let begin = || Progress::begin("replicas moved", Unit::Items, Some(left));
            let progress = progress.get_or_insert_with(begin);
            progress.left(left);
            // On a shared terminal, the bar replaces these lines.
            if !(progress.is_drawn() && io::stdout().is_terminal()) {
                say(&format!("{} left", count(left, "replica")))?;
            }
            printed = Some(left);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Prints each lasting obstacle of a drain once.
#[derive(Default)]
pub(crate) struct Obstacles {
    last: Option<Alarm>,
    polls: u32,
}

impl Obstacles {
    /// The successive polls that must find an obstacle. Copies pause briefly between two scans.
    const POLLS: u32 = 3;

    pub(crate) fn observe(&mut self, note: Option<Alarm>) {
        self.polls = if note == self.last {
            self.polls.saturating_add(1)
        } else {
            1
        };
        if let Some(note) = note.as_ref().filter(|_| self.polls == Obstacles::POLLS) {
            eprintln!("dfs: {} {}", note.what, note.remedy);
        }
        self.last = note;
    }
}

/// Retries `poll` while the master is unavailable, for at most `timeout`.
pub(crate) async fn through_outage<T>(
    timeout: Duration,
    mut poll: impl AsyncFnMut() -> Result<T, Failure>,
) -> Result<T, Failure> {
    let attempt = async |is_repeat: bool| {
        let outcome = poll().await;
        if !is_repeat
            && outcome
                .as_ref()
                .is_err_and(|failure| failure.cause().is_some())
        {
            eprintln!(
                "dfs: the master is unavailable; retrying for up to {} s",
                timeout.as_secs()
            );
        }
        outcome
    };
    Retry::OUTAGE.within(timeout).run(attempt).await
}

pub(crate) async fn set_draining(
    admin: &Admin,
    minion: MinionId,
    drains: bool,
) -> Result<(), Failure> {
    ask!(admin, &format!("minion {minion}"), drain(minion, drains)).await
}

async fn undrain(args: &args::MinionNamed, out: &mut dyn Write) -> Result<(), Failure> {
    let admin = Admin::of(&args.master).await?;
    let minion = choose(&admin, &args.minion).await?;
    set_draining(&admin, minion, false).await?;
    writeln!(out, "minion {minion}: is no longer draining").map_err(machine("print"))
}

async fn remove(args: &args::MinionRemove, out: &mut dyn Write) -> Result<(), Failure> {
    let admin = Admin::of(&args.one.master).await?;
    let minion = choose(&admin, &args.one.minion).await?;
    let what = format!("minion {minion}");
    if args.lose_blocks {
        admin.announce_loss(&[minion], true).await?;
    }
    ask!(
        admin,
        &what,
        remove_minion(minion, args.lose_blocks),
        SCAN_TIMEOUT
    )
    .await?;
    writeln!(out, "minion {minion}: removed").map_err(machine("print"))
}
