//! Describes machines, drains, evictions and cold data for the command, the logs and the console.

use super::{
    health::is_full,
    problem::Problem,
    text::{count, printable, shell_word, span},
};
use crate::settings::show_bytes;
use dfs_proto::{
    minion::{DrainObstacle, Liveness},
    service::{
        Alarm, ColdAfter, ColdRule, ColdStatus, Eviction, EvictionCause, LastCopies, MachineStatus,
        MasterRole, MinionStatus, MountState, MountStatus, ShapeStatus, Status,
    },
};
use dfs_trust::Role;
use std::collections::BTreeSet;

/// The age, as `dfs cold after` takes it.
pub fn cold_after(after: ColdAfter) -> String {
    let ColdAfter::Age(age) = after else {
        return if after == ColdAfter::Auto {
            "auto"
        } else {
            "never"
        }
        .to_owned();
    };
    let seconds = age.as_secs();
    let units = [(86_400, 'd'), (3600, 'h'), (60, 'm')];
    match units
        .iter()
        .find(|(unit, _)| seconds > 0 && seconds % unit == 0)
    {
        Some((unit, letter)) => format!("{}{letter}", seconds / unit),
        None if age.subsec_millis() > 0 => span(u64::try_from(age.as_millis()).unwrap_or(u64::MAX)),
        None => format!("{seconds}s"),
    }
}

/// The rule, as `--cold` takes it.
pub fn cold_rule(rule: ColdRule) -> &'static str {
    match rule {
        ColdRule::Auto => "auto",
        ColdRule::Now => "now",
        ColdRule::Never => "never",
    }
}

/// One line with the stripes, their saving, the progress and any obstacle.
pub fn cold_line(cold: &ColdStatus, status: &Status) -> String {
    let sum = |bytes: fn(&ShapeStatus) -> u64| cold.shapes.iter().map(bytes).sum::<u64>();
    let mut clauses = Vec::new();
    if let Some(parity) = cold.shapes.iter().map(|one| one.shape.parity).min() {
        let shapes =
            Vec::from_iter(cold.shapes.iter().map(|one| one.shape.to_string())).join(" and ");
        let is_weakened = status.under_replicated.iter().any(|blocks| *blocks > 0)
            || status
                .minions
                .iter()
                .any(|one| one.liveness != Liveness::Alive);
        let survives = match parity {
            _ if is_weakened => "some shards may be out of reach now".to_owned(),
            0 => "some of it survives no loss".to_owned(),
            _ => format!(
                "it survives the loss of any {}",
                count(parity.into(), "minion")
            ),
        };
        clauses.push(format!(
            "{} of files take {} instead of {}, coded {shapes}: {survives}",
            show_bytes(sum(|one| one.file_bytes)),
            show_bytes(sum(|one| one.stored_bytes)),
            show_bytes(sum(|one| one.copied_bytes)),
        ));
    }
    clauses.extend((!cold.is_counted).then(|| "still counting".to_owned()));
    clauses.extend((cold.due_bytes > 0).then(|| format!("{} are due", show_bytes(cold.due_bytes))));
    clauses.extend(
        (cold.under_way > 0).then(|| format!("{} under way", count(cold.under_way, "conversion"))),
    );
    if clauses.is_empty() {
        clauses.push("none".to_owned());
    }
    let hosts = BTreeSet::from_iter(status.minions.iter().map(|one| &one.host)).len() as u64;
    clauses.extend(match (&cold.obstacle, cold.shape) {
        (Some(obstacle), _) => Some(printable(obstacle.as_bytes())),
        (None, Some(shape)) if shape.data == 1 => Some(format!(
            "compressed only: {} on {} allow no parity",
            count(status.minions.len() as u64, "minion"),
            count(hosts, "machine")
        )),
        (None, _) if cold.is_counted && cold.shapes.is_empty() && cold.due_bytes == 0 => Some(
            "each block is open, young or small, saves too little, or has `--cold never`"
                .to_owned(),
        ),
        (None, _) => None,
    });
    clauses.join("; ")
}

/// The note about a draining minion whose replicas cannot move. `is_cramped` says so of its shards.
pub fn minion_drain_note(
    status: &Status,
    minion: &MinionStatus,
    is_cramped: bool,
) -> Option<Alarm> {
    let repairs = &status.repairs;
    if !minion.drains || minion.replicas == 0 || repairs.wanting + repairs.under_way > 0 {
        return None;
    }
    let obstacle = |one: &MinionStatus| {
        let name = format!("minion {} on {}", one.minion, one.host);
        let mut working = one.disks.iter().filter(|disk| disk.failed.is_none());
        match one.liveness {
            Liveness::Suspect | Liveness::Dead => {
                Some((format!("{name} is silent"), format!("start {name}")))
            }
            Liveness::Alive if !one.drains && working.all(is_full) => Some((
                format!("{name} has no free space"),
                format!("add a disk on {}", one.host),
            )),
            Liveness::Alive => None,
        }
    };
    let involved = status
        .minions
        .iter()
        .filter(|one| !one.drains || one.minion == minion.minion);
    let (mut whys, mut cures): (Vec<_>, Vec<_>) = involved.filter_map(obstacle).unzip();
    if status.damaged_replicas > 0 {
        whys.push("some replicas are damaged".to_owned());
        cures.push("remove the files that have no intact copy".to_owned());
    }
    if is_cramped {
        whys.push("narrower stripes would fill the other disks".to_owned());
        cures.push("delete files, add disks".to_owned());
    }
    let problem = Problem::DrainWaits {
        subject: minion.minion.to_string(),
        drained: format!("minion {} on {}", minion.minion, minion.host),
        why: whys.join(", and "),
        cure: format!("{}, or add a machine", cures.join(", ")),
        undo: format!("minion undrain {}", minion.minion),
    };
    (!whys.is_empty()).then(|| problem.alarm())
}

/// The note about a disk whose minion cannot empty it.
pub fn disk_drain_note(minion: &MinionStatus, path: &str, obstacle: DrainObstacle) -> Alarm {
    let host = &minion.host;
    let (why, cure) = match obstacle {
        DrainObstacle::NoSpace => (
            "the other disks there lack space",
            format!("add a disk on {host}, or remove this one if other machines have its blocks"),
        ),
        DrainObstacle::Unreadable => (
            "some of its replicas cannot be read",
            "wait for their repair, or remove the files that have no intact copy".to_owned(),
        ),
    };
    Problem::DrainWaits {
        subject: format!("{}:{path}", minion.minion),
        drained: format!("disk {path} on {host}"),
        why: why.to_owned(),
        cure,
        undo: format!("disk undrain {}", shell_word(path)),
    }
    .alarm()
}

/// One line with the size, the files and the cause. Control characters in the path are escaped.
pub fn evicted(eviction: &Eviction) -> String {
    let largest = match std::str::from_utf8(&eviction.path) {
        Ok("") => format!("inode {}", eviction.largest),
        _ => printable(&eviction.path),
    };
    let size = show_bytes(eviction.bytes);
    if eviction.cause == EvictionCause::Quota(eviction.largest) {
        return format!("{size} of old metadata below {largest}");
    }
    let others = match eviction.files {
        0 | 1 => String::new(),
        files => format!(" and {}", count(files - 1, "smaller file")),
    };
    let cause = match eviction.cause {
        EvictionCause::Space => "for space",
        EvictionCause::Quota(_) => "for a quota on that path",
    };
    format!("{size} of {largest}{others}, {cause}")
}

/// Completes "it has ...": the number of blocks, and then a line for each file.
pub fn last_copies_lines(last: &LastCopies) -> String {
    let more = last
        .has_more
        .then_some("and more, which `dfs check --quick` lists once the minion is off");
    let lines = last.files.iter().map(String::as_str).chain(more);
    let files: String = lines.map(|line| format!("\n  {line}")).collect();
    format!(
        "the only copy of {}, with data of:{files}",
        count(last.blocks, "block")
    )
}

/// The build, which is unknown until the mount has reported.
pub fn mount_build(one: &MountStatus) -> &str {
    let build = Some(&*one.health.build).filter(|build| !build.is_empty());
    build.unwrap_or("unknown")
}

/// The builds of a machine's serving mounts.
pub fn mount_builds<'a>(machine: &MachineStatus, mounts: &'a [MountStatus]) -> BTreeSet<&'a str> {
    let own = mounts
        .iter()
        .filter(|one| one.machine == machine.name && one.state == MountState::Serves);
    own.map(mount_build).collect()
}

/// The name, state, roles, network hosts and builds: those of the daemons, then the other ones of the mounts.
pub fn machine_cells(one: &MachineStatus, mounts: &[MountStatus]) -> [String; 5] {
    let role = |role: &Role| match role {
        Role::Master if one.masters.values().any(|role| *role == MasterRole::Leader) => {
            "leader".to_owned()
        }
        Role::Master if one.masters.is_empty() => "former master".to_owned(),
        Role::Minion => one
            .minions
            .iter()
            .fold("minion".to_owned(), |all, minion| format!("{all} {minion}")),
        Role::Client if one.mounts > 0 => "mount".to_owned(),
        other => other.to_string(),
    };
    let hosts = one
        .addresses
        .iter()
        .filter_map(|at| Some(at.rsplit_once(':')?.0));
    let hosts: BTreeSet<&str> = hosts
        .filter(|host| !["unix", "[::]", "0.0.0.0"].contains(host))
        .collect();
    let others = mount_builds(one, mounts)
        .into_iter()
        .filter(|build| !one.builds.contains(*build))
        .map(|build| format!("mount {build}"));
    [
        one.name.clone(),
        one.away_ms.map_or(one.state().to_owned(), |left| {
            format!("away, {} left", span(left))
        }),
        Vec::from_iter(one.roles.iter().map(role)).join(", "),
        Vec::from_iter(hosts).join(", "),
        Vec::from_iter(one.builds.iter().cloned().chain(others)).join(", "),
    ]
}
