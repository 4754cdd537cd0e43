//! Renders the cluster status as JSON. Keys are never renamed. Ids that may exceed 2^53 are
//! strings, because some JSON parsers round larger numbers.

use super::{page::cold, snapshots::Summary};
use dfs_host::report::{Health, minion_state};
use dfs_proto::{
    log::StandbyStatus,
    minion::DiskState,
    service::{
        Alarm, Facts, Fleet, GroupStatus, MinionStatus, Occupancy, Protection, Security,
        SessionStatus, Status,
    },
};
use serde_json::{Value, json};

/// The whole status as one object.
pub(crate) fn render(
    status: &Status,
    fleet: &Fleet,
    (health, sentence): (Health, &str),
    facts: &Facts,
) -> String {
    let (summary, occupancy) = (Summary::of(facts), facts.occupancy);
    let snapshots = summary.as_ref();
    let advice = |one: &Alarm| {
        let (kind, subject) = one.key();
        json!({ "what": one.what, "remedy": one.remedy, "kind": kind, "subject": subject })
    };
    let (last, applied, synced) = status.log;
    let value = json!({
        "health": health.word(),
        "sentence": sentence,
        "filesystem": status.filesystem.to_string(),
        "security": security(&status.security),
        "build": status.build,
        "page": status.page,
        "up_ms": status.up_ms,
        "space": {
            "bytes_total": status.space.bytes_total,
            "bytes_free": status.space.bytes_free,
            "file_bytes": occupancy.map(|all| all.file_bytes),
            "inodes_used": status.space.inodes_used,
            "inodes_free": status.space.inodes_free,
        },
        "quotas": occupancy.map(quotas),
        "snapshots": snapshots.map(Summary::json),
        "backup": snapshots.and_then(Summary::backup_json),
        "offsite": snapshots.and_then(Summary::offsite_json),
        "cold": cold(facts).map(crate::shared::rules::cold_json),
        "copies": status.copies,
        "copies_min": status.copies_min,
        "masters": masters(&facts.group()),
        "minions": minions(status),
        "sessions": status.sessions.iter().map(session).collect::<Vec<_>>(),
        "blocks": status.blocks,
        "endangered": status.under_replicated,
        "healing": {
            "wanting": status.repairs.wanting,
            "moving": status.repairs.moving,
            "under_way": status.repairs.under_way,
            "copies": status.repairs.copies,
            "bytes": status.repairs.bytes,
            "failures": status.repairs.failures,
            "bytes_per_s": status.repairs.bytes_per_s,
            "left_ms": status.repairs.left_ms,
        },
        "damaged_replicas": status.damaged_replicas,
        "surveyed": status.surveyed,
        "log": { "last": last, "applied": applied, "synced": synced },
        "keepsakes": status.standby_copies.iter().map(standby).collect::<Vec<_>>(),
        "alarms": status.alarms.iter().map(advice).collect::<Value>(),
        "notes": fleet.notes.iter().map(advice).collect::<Value>(),
    });
    format!("{value:#}")
}

/// The masters as an array.
pub(crate) fn masters(group: &GroupStatus) -> Value {
    let masters = group.masters.iter().map(|one| {
        json!({
            "member": one.member,
            "name": group.name(one),
            "machine": one.machine,
            "address": one.address,
            "role": one.role.word(),
            "silent_ms": one.silent_ms,
            "pid": one.pid,
            "build": one.build,
            "lag": one.lag,
            "behind": one.behind,
            "sync_us": one.sync_us,
            "page": one.page,
        })
    });
    masters.collect()
}

fn quotas(all: Occupancy) -> Value {
    json!({ "all": all.quotas, "full": all.full_quotas, "nearly_full": all.nearly_full_quotas })
}

fn security(security: &Security) -> Value {
    let protection = match security.protection {
        Protection::Local => "local",
        Protection::Open => "open",
        Protection::Insecure => "insecure",
        Protection::Securing => "securing",
        Protection::Secured => "secured",
    };
    json!({
        "protection": protection,
        "notice": security.notice(),
        "listen": security.listen,
        "awaited": security.awaited,
    })
}

/// The minions as an array.
pub(crate) fn minions(status: &Status) -> Value {
    status
        .minions
        .iter()
        .map(|one| minion(one, status))
        .collect()
}

fn minion(minion: &MinionStatus, status: &Status) -> Value {
    json!({
        "minion": minion.minion.0,
        "host": minion.host,
        "rack": minion.rack,
        "addresses": minion.addresses,
        "state": minion_state(minion, status),
        "beat_age_ms": minion.heartbeat_age_ms,
        "up_ms": minion.up_ms,
        "disks": minion.disks.iter().map(disk).collect::<Vec<_>>(),
        "replicas": minion.replicas,
        "build": minion.build,
    })
}

fn disk(disk: &DiskState) -> Value {
    json!({
        "disk": disk.disk.to_string(),
        "path": disk.path,
        "bytes_total": disk.bytes_total,
        "bytes_free": disk.bytes_free,
        "bytes_used": disk.bytes_used,
        "blocks": disk.blocks,
        "failed": disk.failed,
    })
}

fn standby(standby: &StandbyStatus) -> Value {
    json!({
        "minion": standby.minion.0,
        "host": standby.host,
        "whole": standby.whole,
        "behind": standby.behind,
        "behind_ms": standby.behind_ms,
        "bytes": standby.bytes,
    })
}

fn session(session: &SessionStatus) -> Value {
    json!({
        "session": session.session.to_string(),
        "host": session.host,
        "purpose": session.purpose,
        "renewed_age_ms": session.renewed_age_ms,
        "open_inodes": session.open_inodes,
        "calls": session.calls,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shared::status::health_tests::cluster;
    use dfs_host::report::health;

    #[test]
    fn json_has_the_stable_keys() {
        let status = cluster();
        let (health, sentence) = health(&status, &Default::default());
        let text = render(
            &status,
            &Fleet::default(),
            (health, &sentence),
            &Facts::default(),
        );
        let value: Value = serde_json::from_str(&text).expect("is JSON");
        assert_eq!(value["health"], "healthy");
        assert_eq!(value["filesystem"], "00000000000000000000000000000abc");
        assert_eq!(value["minions"][2]["state"], "alive");
        assert_eq!(value["minions"][0]["disks"][0]["bytes_free"], 60u64 << 30);
        assert_eq!(value["sessions"][0]["session"], "12");
        assert_eq!(value["sessions"][0]["calls"]["lookup"], 7);
        assert_eq!(value["log"]["synced"], 88);
        assert_eq!(value["keepsakes"][0]["behind"], 4);
    }
}
