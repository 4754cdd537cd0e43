//! Renders the cluster status as text.

use super::snapshots::Summary;
use crate::shared::{
    admin::leader,
    text::{Table, count, printable, shell_word, span, thousands},
};
use dfs_host::{
    report::{Health, cold_line, health, minion_state},
    settings::show_bytes,
};
use dfs_proto::{
    log::StandbyStatus,
    service::{Alarm, ColdStatus, Facts, Fleet, GroupStatus, MinionStatus, Occupancy, Status},
};
use std::{collections::BTreeSet, fmt::Write};

/// The notes that the page of a healthy cluster has room for.
const NOTES_MAX: usize = 3;

/// The whole page. Without details, only a cluster that needs attention gets tables.
pub(crate) fn render(
    status: &Status,
    fleet: &Fleet,
    address: &str,
    facts: &Facts,
    has_details: bool,
) -> String {
    let group = &facts.group();
    let (health, sentence) = health(status, fleet);
    let has_tables = has_details || health != Health::Well;
    let mut page = String::new();
    let mut section = |text: String| {
        if !text.is_empty() {
            page.push_str(text.trim_end());
            page.push_str("\n\n");
        }
    };
    section(
        status
            .security
            .notice()
            .map(|notice| printable(notice.as_bytes()))
            .unwrap_or_default(),
    );
    section(sentence);
    section(match has_details {
        true => summary(status, group, address, facts),
        false => brief(status, (group, fleet), address, facts),
    });
    if has_tables {
        if group.masters.len() > 1 {
            section(leader::table(group));
        }
        section(minions(status));
        section(failed_disks(status));
        section(under_replicated(status));
    }
    section(repairs(status));
    if has_details {
        if group.voters().1 <= 1 {
            section(standby_copies(status));
        }
        section(sessions(status));
    }
    section(advice("ALARM", &status.alarms));
    let room = if has_tables { usize::MAX } else { NOTES_MAX };
    let (notes, hidden) = fleet.notes.split_at(fleet.notes.len().min(room));
    section(advice("NOTE", notes));
    if !has_tables {
        section(match hidden.len() as u64 {
            0 => "`dfs status --details` lists the masters, minions and mounts.".to_owned(),
            more => format!("`dfs status --details` has {}.", count(more, "more note")),
        });
    }
    page
}

/// The summary in everyday words. Its length does not depend on the cluster's size.
fn brief(
    status: &Status,
    (group, fleet): (&GroupStatus, &Fleet),
    address: &str,
    facts: &Facts,
) -> String {
    let (snapshots, cold, occupancy) = (Summary::of(facts), cold(facts), facts.occupancy);
    let space = &status.space;
    let mut text = format!(
        "space     {} used, {} free of {}\n\
         files     {} including directories; new data is stored {}\n",
        show_bytes(used(status, occupancy)),
        show_bytes(space.bytes_free),
        show_bytes(space.bytes_total),
        thousands(space.inodes_used),
        times(status.copies),
    );
    let cold = cold.filter(|cold| !cold.shapes.is_empty() || cold.due_bytes > 0);
    text.extend(cold.map(|cold| format!("cold      {}\n", cold_line(cold, status))));
    text.extend(snapshots.map(|snapshots| snapshots.lines(false)));
    text.extend(occupancy.and_then(quotas_line));
    let hosts = BTreeSet::from_iter(status.minions.iter().map(|one| &one.host));
    let draining = match status.minions.iter().filter(|one| one.drains).count() {
        0 => String::new(),
        number => format!(", {number} draining or drained"),
    };
    let (minions, hosts) = (status.minions.len(), count(hosts.len() as u64, "machine"));
    text += &format!("minions   {minions} on {hosts}{draining}\n");
    let mounts: u32 = fleet.machines.iter().map(|one| one.mounts).sum();
    text.extend((mounts > 0).then(|| format!("mounts    {mounts}\n")));
    text += &format!("master    {address}\n");
    text.extend((group.voters().1 > 1).then(|| format!("masters   {}\n", leader::margin(group))));
    text += &format!("build     {}, up {}\n", status.build, span(status.up_ms));
    text.extend(status.page.as_deref().map(page_line));
    text
}

fn summary(status: &Status, group: &GroupStatus, address: &str, facts: &Facts) -> String {
    let (snapshots, cold, occupancy) = (Summary::of(facts), cold(facts), facts.occupancy);
    let snapshots = snapshots.map(|all| all.lines(true)).unwrap_or_default();
    let cold = cold
        .map(|cold| format!("cold      {}\n", cold_line(cold, status)))
        .unwrap_or_default();
    let space = &status.space;
    let used = used(status, occupancy);
    let quotas = occupancy.and_then(quotas_line).unwrap_or_default();
    let (last, applied, synced) = status.log;
    let page = status.page.as_deref().map(page_line).unwrap_or_default();
    let (logs, margin) = match group.voters().1 {
        0 | 1 => (
            "log of the one master, and in its standby copies",
            String::new(),
        ),
        _ => (
            "logs of the masters",
            format!("masters   {}\n", leader::margin(group)),
        ),
    };
    format!(
        "space     {} used, {} free of {} (as files; every byte is kept {})\n\
         {cold}{snapshots}{quotas}files     {}\n\
         copies    {} of each new block, at least {}; names, and files up to 4 KiB, are in the \
         {logs}\n\
         master    {address}, up {}, build {}, log {last} (applied {applied}, synced {synced})\n\
         {margin}{page}system    {}",
        show_bytes(used),
        show_bytes(space.bytes_free),
        show_bytes(space.bytes_total),
        times(status.copies),
        count(space.inodes_used, "inode"),
        status.copies,
        status.copies_min,
        span(status.up_ms),
        status.build,
        status.filesystem,
    )
}

/// The state of erasure coding, unless the master is too old.
pub(crate) fn cold(facts: &Facts) -> Option<&ColdStatus> {
    facts.condition.as_ref()?.cold.as_ref()
}

/// The bytes of the files. The figure of `df` is only a substitute, because it falls with each lost copy.
fn used(Status { space, .. }: &Status, occupancy: Option<Occupancy>) -> u64 {
    let taken = space.bytes_total.saturating_sub(space.bytes_free);
    occupancy.map_or(taken, |all| all.file_bytes)
}

/// The line about quotas, if any is full or nearly so.
fn quotas_line(all: Occupancy) -> Option<String> {
    let percent = Occupancy::NEARLY_FULL_PERCENT;
    let [number, full, nearly] =
        [all.quotas, all.full_quotas, all.nearly_full_quotas].map(thousands);
    (all.full_quotas > 0 || all.nearly_full_quotas > 0).then(|| format!(
        "quotas    {number}; {full} full, {nearly} more above {percent} %: `sudo dfs quota list --above {percent}`\n"
    ))
}

fn page_line(url: &str) -> String {
    let is_loopback = url.starts_with("http://127.") || url.starts_with("http://[::1]");
    let reach = if is_loopback {
        " (on the master's machine)"
    } else {
        ""
    };
    format!("page      {}{reach}\n", printable(url.as_bytes()))
}

fn times(copies: u32) -> String {
    match copies {
        1 => "once".to_owned(),
        2 => "twice".to_owned(),
        many => format!("{many} times"),
    }
}

/// A table of the minions; empty if there are none.
pub(crate) fn minions(status: &Status) -> String {
    let mut table = Table::new(&[
        "MINION",
        "STATE",
        "HEARTBEAT",
        "FREE",
        "OF",
        "REPLICAS",
        "DISKS",
        "UP",
        "HOST",
        "ADDRESS",
    ]);
    for minion in &status.minions {
        let sum = |part: fn(&_) -> u64| show_bytes(minion.disks.iter().map(part).sum());
        let rack = match minion.rack.as_str() {
            "" => String::new(),
            rack => format!(" ({rack})"),
        };
        table.line(vec![
            minion.minion.to_string(),
            minion_state(minion, status).to_owned(),
            span(minion.heartbeat_age_ms),
            sum(|disk| disk.bytes_free * u64::from(disk.failed.is_none())),
            sum(|disk| disk.bytes_total),
            thousands(minion.replicas),
            disks(minion),
            span(minion.up_ms),
            format!("{}{rack}", minion.host),
            minion.addresses.first().cloned().unwrap_or_default(),
        ]);
    }
    match status.minions.is_empty() {
        true => String::new(),
        false => table.render(),
    }
}

/// Formats the number of working disks, with the total if any have failed.
fn disks(minion: &MinionStatus) -> String {
    let all = minion.disks.len();
    let serve = minion.disks.iter().filter(|disk| disk.failed.is_none());
    match serve.count() {
        serve if serve == all => all.to_string(),
        serve => format!("{serve} of {all}"),
    }
}

/// Returns a line with a remedy for each failed disk.
pub(crate) fn failed_disks(status: &Status) -> String {
    let mut text = String::new();
    for minion in &status.minions {
        for disk in &minion.disks {
            if let Some(why) = &disk.failed {
                let (minion, path, word) = (minion.minion, &disk.path, shell_word(&disk.path));
                writeln!(
                    text,
                    "disk {path} of minion {minion} is out of service: {why}; repair it or \
                     replace it with an empty disk, then run `sudo dfs disk add {word}` there"
                )
                .expect("writes to a String succeed");
            }
        }
    }
    text
}

fn under_replicated(status: &Status) -> String {
    let mut text = String::new();
    for (left, blocks) in status
        .under_replicated
        .iter()
        .enumerate()
        .filter(|(_, n)| **n > 0)
    {
        let left = match left {
            0 => "no good copy".to_owned(),
            1 => "1 good copy left".to_owned(),
            left => format!("{left} good copies left"),
        };
        writeln!(text, "  {} with {left}", count(*blocks, "block"))
            .expect("writes to a String succeed");
    }
    if status.damaged_replicas > 0 {
        let damaged = count(status.damaged_replicas, "damaged replica");
        writeln!(text, "  {damaged}").expect("writes to a String succeed");
    }
    match (text.is_empty(), status.surveyed) {
        (true, true) => format!(
            "under-replicated blocks: none of {}",
            thousands(status.blocks)
        ),
        (true, false) => "under-replicated blocks: none so far; still counting".to_owned(),
        (false, true) => format!(
            "under-replicated, of {} blocks:\n{text}",
            thousands(status.blocks)
        ),
        (false, false) => format!("under-replicated, so far (still counting):\n{text}"),
    }
}

fn repairs(status: &Status) -> String {
    let repairs = &status.repairs;
    if repairs.wanting + repairs.moving == 0 {
        return String::new();
    }
    let blocks = |number, what: &str| match number {
        0 => String::new(),
        number => format!("{} {what}, ", count(number, "block")),
    };
    let pace = match repairs.left_ms {
        None => String::new(),
        Some(left) if repairs.wanting > 0 => format!(
            ", {}/s, protected again in about {}",
            show_bytes(repairs.bytes_per_s),
            span(left)
        ),
        Some(left) => format!(
            ", {}/s, about {} left",
            show_bytes(repairs.bytes_per_s),
            span(left)
        ),
    };
    format!(
        "repair: {}{}{} under way{pace}; {} made since the master started ({})",
        blocks(repairs.wanting, "to be copied"),
        blocks(repairs.moving, "to be moved"),
        thousands(repairs.under_way),
        thousands(repairs.copies),
        show_bytes(repairs.bytes),
    )
}

fn standby_copies(status: &Status) -> String {
    let one = |standby: &StandbyStatus| {
        let how = match (standby.whole, standby.behind) {
            (false, _) => "not complete yet".to_owned(),
            (true, 0) => "up to date".to_owned(),
            (true, behind) => format!(
                "{} behind, for {}",
                count(behind, "record"),
                span(standby.behind_ms)
            ),
        };
        let (minion, host) = (standby.minion, &standby.host);
        format!(
            "  minion {minion} on {host}: {how}, {}",
            show_bytes(standby.bytes)
        )
    };
    let all: Vec<String> = status.standby_copies.iter().map(one).collect();
    match all.is_empty() {
        true => "standby copies of the master's log: none".to_owned(),
        false => format!("standby copies of the master's log:\n{}", all.join("\n")),
    }
}

fn sessions(status: &Status) -> String {
    let mut table = Table::new(&["SESSION", "RENEWED", "OPEN", "HOST", "PURPOSE"]);
    for session in &status.sessions {
        table.line(vec![
            session.session.to_string(),
            span(session.renewed_age_ms),
            thousands(session.open_inodes),
            session.host.clone(),
            session.purpose.clone(),
        ]);
    }
    match status.sessions.is_empty() {
        true if status.security.protection == dfs_proto::service::Protection::Secured => {
            "no sessions listed: only an administrator sees them; `dfs mounts` shows this machine's"
                .to_owned()
        }
        true => "no sessions: nothing is mounted".to_owned(),
        false => table.render(),
    }
}

/// Alarms or notes, each with its remedy.
fn advice(label: &str, alarms: &[Alarm]) -> String {
    let mut text = String::new();
    for alarm in alarms {
        writeln!(text, "{label:7}{}\n       {}", alarm.what, alarm.remedy)
            .expect("writes to a String succeed");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shared::status::health_tests::cluster;
    use dfs_proto::{minion::Liveness, service::Alarm};

    fn page(status: &Status, fleet: &Fleet, has_details: bool) -> String {
        render(
            status,
            fleet,
            "10.0.0.9:7400",
            &Facts::default(),
            has_details,
        )
    }

    #[test]
    fn a_healthy_cluster_of_any_size_fits_a_small_screen() {
        let mut status = cluster();
        status.minions = vec![status.minions[0].clone(); 50];
        status.sessions = vec![status.sessions[0].clone(); 50];
        let fleet = Fleet {
            notes: vec![Alarm::default(); 50],
            ..Fleet::default()
        };
        assert_eq!(page(&status, &fleet, true).matches("NOTE").count(), 50);
        let page = page(&status, &fleet, false);
        assert!(
            page.starts_with("healthy: all 50 minions are alive"),
            "{page}"
        );
        assert!(page.contains("47 more notes"), "{page}");
        assert!(page.lines().count() < 24, "{page}");
        assert!(page.lines().all(|line| line.len() <= 80), "{page}");
        for word in ["log", "session", "inode", "replica"] {
            assert!(!page.to_lowercase().contains(word), "{word} in\n{page}");
        }
    }

    #[test]
    fn the_details_of_a_healthy_cluster_are_rendered() {
        let page = page(&cluster(), &Fleet::default(), true);
        let first = page.lines().next().expect("has a line");
        assert!(first.starts_with("healthy: "), "{page}");
        for part in [
            "40.0 GiB used, 60.0 GiB free of 100 GiB",
            "5,312 inodes",
            "3 of each new block, at least 2",
            "10.0.0.9:7400, up 2 h 5 min",
            "     1  alive     400 ms  60.0 GiB  100 GiB       640",
            "host3  10.0.0.3:7500",
            "under-replicated blocks: none of 640",
            "     12    2.1 s     3  desk  mount of /home/ann/dfs",
        ] {
            assert!(page.contains(part), "{part:?} in\n{page}");
        }
    }

    #[test]
    fn trouble_is_shown_with_its_remedy() {
        let mut status = cluster();
        status.minions[0].liveness = Liveness::Dead;
        status.minions[1].disks[0].failed = Some("input/output error".to_owned());
        status.under_replicated = vec![1, 12, 600];
        status.damaged_replicas = 2;
        status.minions[2].drains = true;
        status.repairs.wanting = 1;
        status.repairs.under_way = 1;
        status.repairs.copies = 77;
        status.repairs.bytes = 3 << 30;
        status.repairs.bytes_per_s = 40 << 20;
        status.repairs.left_ms = Some(200_000);
        status.sessions.clear();
        status.alarms.push(Alarm {
            what: "The disk of the master is full.".to_owned(),
            remedy: "Delete files or give it space.".to_owned(),
            ..Alarm::default()
        });
        assert!(page(&status, &Fleet::default(), true).contains("no sessions"));
        let page = page(&status, &Fleet::default(), false);
        for part in [
            "1  dead",
            "disk /data of minion 2 is out of service: input/output error",
            "  1 block with no good copy\n  12 blocks with 1 good copy left\n  600 blocks with 2 good copies left\n  2 damaged replicas",
            "3  draining",
            "repair: 1 block to be copied, 1 under way, 40.0 MiB/s, protected again in about 3 min; 77 made \
             since the master started (3.00 GiB)",
            "ALARM  The disk of the master is full.\n       Delete files",
        ] {
            assert!(page.contains(part), "{part:?} in\n{page}");
        }
    }
}
