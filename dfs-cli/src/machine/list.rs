//! Dispatches `dfs machine`, and lists the machines and the events.

use super::{maintenance, retire};
use crate::{
    admin::{Admin, ask},
    args,
    failure::Failure,
    text::{Table, print, printable},
};
use dfs_host::report::{machine_cells, moment};
use dfs_proto::service::{ClusterEvent, MachineStatus, MasterRole};
use serde_json::{Value, json};
use std::io::Write;

/// Runs `dfs machine`.
pub(crate) async fn run(args: &args::Machines, out: &mut dyn Write) -> Result<(), Failure> {
    match args {
        args::Machines::List(args) => list(args, out).await,
        args::Machines::CanStop(args) => maintenance::can_stop(args, out).await,
        args::Machines::Away(args) => maintenance::away(args, out).await,
        args::Machines::Back(args) => maintenance::back(args, out).await,
        args::Machines::Retire(args) => retire::run(args, out).await,
    }
}

fn table<const N: usize>(
    headings: [&'static str; N],
    rows: impl Iterator<Item = [String; N]>,
) -> String {
    let mut table = Table::new(&headings);
    rows.for_each(|cells| table.line(cells.map(|cell| printable(cell.as_bytes())).into()));
    table.render().trim_end().to_owned()
}

async fn list(args: &args::Listing, out: &mut dyn Write) -> Result<(), Failure> {
    let all = Admin::of(&args.master).await?.fleet().await?.machines;
    match args.json {
        true => print(out, all.iter().map(as_json).collect::<Value>()),
        false => print(
            out,
            table(
                ["MACHINE", "STATE", "ROLES", "ADDRESS", "BUILD"],
                all.iter().map(machine_cells),
            ),
        ),
    }
}

fn as_json(one: &MachineStatus) -> Value {
    json!({
        "name": one.name,
        "state": one.state(),
        "away_ms": one.away_ms,
        "roles": one.roles.iter().map(|role| role.as_str()).collect::<Value>(),
        "leads": one.masters.values().any(|role| *role == MasterRole::Leader),
        "minions": one.minions.iter().map(|minion| minion.0).collect::<Value>(),
        "mounts": one.mounts,
        "addresses": one.addresses,
        "builds": one.builds,
    })
}

/// Runs `dfs events`.
pub(crate) async fn events(args: &args::Events, out: &mut dyn Write) -> Result<(), Failure> {
    let admin = Admin::of(&args.listing.master).await?;
    admin.require_machines()?;
    let mut all: Vec<ClusterEvent> = Vec::new();
    loop {
        let before = all.last().map_or(u64::MAX, |oldest| oldest.number);
        let left = u32::try_from(args.count.saturating_sub(all.len())).unwrap_or(u32::MAX);
        let page = ask!(admin, "the events", events(before, left)).await?;
        if page.is_empty() {
            break;
        }
        all.extend(page);
    }
    let as_json = |one: ClusterEvent| json!({ "number": one.number, "at_unix_s": one.at.seconds, "kind": one.kind, "text": one.text });
    let all = all.into_iter().rev();
    match args.listing.json {
        true => print(out, all.map(as_json).collect::<Value>()),
        false => print(
            out,
            table(
                ["TIME (UTC)", "KIND", "EVENT"],
                all.map(|one| [moment(one.at), one.kind, one.text]),
            ),
        ),
    }
}
