//! Explains why a drain waits.

use super::{health::is_full, problem::Problem, text::shell_word};
use dfs_proto::{
    minion::{DrainObstacle, Liveness},
    service::{Alarm, MinionStatus, Status},
};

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
