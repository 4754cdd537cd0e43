//! `dfs machine` and `dfs events`: the cluster by host names.

pub(super) mod reboot;
pub(crate) mod reservation;
pub(super) mod retire;

use crate::{
    args,
    shared::{
        admin::{Admin, ask},
        failure::Failure,
        snapshots::local,
        text::{print, printable, table},
    },
};
use chrono::NaiveDateTime;
use dfs_host::report::{machine_cells, mount_builds};
use dfs_proto::{
    service::{ClusterEvent, MachineStatus, MasterRole, MountState, MountStatus},
    time::Timestamp,
};
use serde_json::{Value, json};
use std::{collections::BTreeSet, io::Write};

/// Runs `dfs machine`.
pub(crate) async fn run(args: &args::Machines, out: &mut dyn Write) -> Result<(), Failure> {
    match args {
        args::Machines::List(args) => list(args, out).await,
        args::Machines::Reboot(args) => reboot::reboot(args, out).await,
        args::Machines::Run(args) => reboot::run(args, out).await,
        args::Machines::CanStop(args) => reservation::can_stop(args, out).await,
        args::Machines::Away(args) => reservation::away(args, out).await,
        args::Machines::Back(args) => reservation::back(args, out).await,
        args::Machines::Retire(args) => retire::run(args, out).await,
    }
}

async fn list(args: &args::MachineList, out: &mut dyn Write) -> Result<(), Failure> {
    let admin = Admin::of(&args.listing.master).await?;
    let all = admin.fleet().await?.machines;
    let mut mounts = admin.condition(false).await?.mounts;
    mounts.retain(|one| one.state == MountState::Serves);
    let headings = ["MACHINE", "STATE", "ROLES", "ADDRESS", "BUILD"];
    match args.listing.json {
        true => print(
            out,
            all.iter()
                .map(|one| as_json(one, &mounts))
                .collect::<Value>(),
        )?,
        false => print(
            out,
            table(headings, all.iter().map(|one| machine_cells(one, &mounts))),
        )?,
    }
    if !args.check {
        return Ok(());
    }
    let builds = all.iter().flat_map(|one| &one.builds);
    let builds = BTreeSet::from_iter(builds.chain(mounts.iter().map(|one| &one.health.build)));
    let why = match all
        .iter()
        .find(|one| !["up", "idle"].contains(&one.state()))
    {
        Some(one) => format!("{} is {}", one.name, one.state()),
        None if builds.len() > 1 => "the builds differ; see also `dfs mounts --all`".to_owned(),
        None => return Ok(()),
    };
    Err(Failure::Needed(printable(why.as_bytes())))
}

fn as_json(one: &MachineStatus, mounts: &[MountStatus]) -> Value {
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
        "mount_builds": mount_builds(one, mounts),
    })
}

/// Runs `dfs events`.
pub(crate) async fn events(args: &args::Events, out: &mut dyn Write) -> Result<(), Failure> {
    let admin = Admin::of(&args.listing.master).await?;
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
                ["TIME", "KIND", "EVENT"],
                all.map(|one| [local(one.at), one.kind, with_local_time(one.text)]),
            ),
        ),
    }
}

/// Converts the end of an absence, which the master records in UTC.
fn with_local_time(event: String) -> String {
    let converted = event
        .rsplit_once(" is away until ")
        .and_then(|(name, rest)| {
            let until = NaiveDateTime::parse_from_str(rest, "%F %T UTC at most").ok()?;
            let until = local(Timestamp {
                seconds: until.and_utc().timestamp(),
                nanos: 0,
            });
            Some(format!("{name} is away until {until} at most"))
        });
    converted.unwrap_or(event)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_proto::mount::MountHealth;

    #[test]
    fn a_machine_shows_the_builds_of_its_mounts() {
        let machine = MachineStatus {
            name: "a".to_owned(),
            builds: ["0.4.0".to_owned()].into(),
            ..MachineStatus::default()
        };
        let mounts =
            [("a", "0.4.0"), ("a", "0.3.0"), ("b", "0.5.0")].map(|(machine, build)| MountStatus {
                machine: machine.to_owned(),
                state: MountState::Serves,
                health: MountHealth {
                    build: build.to_owned(),
                    ..MountHealth::default()
                },
                crashes: 0,
                has_aborted: false,
            });
        assert_eq!(machine_cells(&machine, &mounts)[4], "0.4.0, mount 0.3.0");
        assert_eq!(
            as_json(&machine, &mounts)["mount_builds"],
            json!(["0.3.0", "0.4.0"])
        );
    }

    #[test]
    fn an_absence_ends_at_a_local_time() {
        let event = "a is away until 1970-01-02 00:00:00 UTC at most".to_owned();
        let until = local(Timestamp {
            seconds: 86_400,
            nanos: 0,
        });
        assert_eq!(
            with_local_time(event),
            format!("a is away until {until} at most")
        );
    }
}
