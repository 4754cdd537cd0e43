//! `dfs minion`: lists, drains and removes minions.

use crate::{
    args,
    shared::{
        admin::{Admin, SCAN_TIMEOUT, ask},
        failure::{Failure, machine},
        network,
        relief::{await_drained, set_draining},
        status::{failed_disks, minions, minions_json},
        text::print,
    },
};
use dfs_host::report::last_copies_lines;
use dfs_proto::id::MinionId;
use std::io::Write;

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
