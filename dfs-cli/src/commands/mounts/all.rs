//! `dfs mounts --all` and `--clear`: the mounts of all machines, as the masters know them.

use crate::{
    args,
    shared::{
        admin::{Admin, ask},
        failure::Failure,
        network,
        text::{print, printable, table},
    },
};
use dfs_host::report::mount_build;
use dfs_proto::{mount::Starter, service::MountStatus};
use serde_json::{Value, json};
use std::{collections::BTreeSet, io::Write};

/// Runs `dfs mounts` for the whole cluster.
pub(crate) async fn mounts(args: &args::Mounts, out: &mut dyn Write) -> Result<(), Failure> {
    let admin = Admin::of(&args.master).await?;
    if let Some(remedy) = &admin.relayed {
        return Err(Failure::Declined(remedy.clone()));
    }
    let all = admin.condition(true).await?.mounts;
    if let Some(typed) = &args.clear {
        let names = Vec::from_iter(BTreeSet::from_iter(all.iter().map(|one| &*one.machine)));
        let name = match network::named(&names, typed)[..] {
            [at] => names[at],
            _ => typed,
        };
        let shown = printable(name.as_bytes());
        ask!(admin, &shown, clear_mounts(name.to_owned())).await?;
        return print(
            out,
            format!("the alarms about the mounts of {shown} are cleared"),
        );
    }
    let headings = ["MACHINE", "MOUNT", "STATE", "AT BOOT", "CRASHES", "BUILD"];
    match args.json {
        true => print(out, all.iter().map(as_json).collect::<Value>()),
        false if all.is_empty() => {
            print(out, "no mounts are listed; only an administrator sees them")
        }
        false => print(out, table(headings, all.iter().map(cells))),
    }
}

fn starter(one: &MountStatus) -> Option<&'static str> {
    one.health.starter.map(|starter| match starter {
        Starter::Unit => "unit",
        Starter::Fstab => "fstab",
    })
}

fn cells(one: &MountStatus) -> [String; 6] {
    let unsent = if one.health.has_unsent {
        ", with unsent changes"
    } else {
        ""
    };
    [
        one.machine.clone(),
        one.health.point.clone(),
        format!("{}{unsent}", one.state.word()),
        starter(one).unwrap_or("no").to_owned(),
        one.crashes.to_string(),
        mount_build(one).to_owned(),
    ]
}

fn as_json(one: &MountStatus) -> Value {
    json!({
        "machine": one.machine,
        "point": one.health.point,
        "state": one.state.word(),
        "at_boot": starter(one),
        "build": Some(&one.health.build).filter(|build| !build.is_empty()),
        "reloads": one.health.reloads,
        "crashes": one.crashes,
        "aborted": one.has_aborted,
        "unsent": one.health.has_unsent,
    })
}
