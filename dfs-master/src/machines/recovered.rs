//! Qualifies the status after a recovery, until the minions have found the master and shown their blocks.

use crate::leader::Leader;
use dfs_host::report::{advice, count, kind};
use dfs_proto::{id::BlockId, service::Alarm};
use std::collections::BTreeSet;

/// The kinds whose remedies remove minions or files.
const DESTRUCTIVE: [&str; 4] = [
    kind::MASTER_UNCONFIRMED,
    kind::MINION_DEAD,
    kind::BLOCKS_UNREADABLE,
    kind::PAST_UNREADABLE,
];
/// More machines than this are counted instead of named.
const NAMES_MAX: usize = 5;

/// The first epoch after a recovery whose unknown blocks are still spared.
pub(super) fn recent_epoch(leader: &Leader) -> Option<u64> {
    let epoch = leader.recovered?.epoch;
    leader.repair.may_be_lost(BlockId(0)).then_some(epoch)
}

/// Whether the tables may count copies that the minions have deleted since a backup.
pub(crate) fn may_hide_losses(leader: &Leader) -> bool {
    let lacks_report = || {
        let roster = leader.minions.roster.lock();
        let mut unreported = roster.iter().filter(|(_, member)| member.report_wanted);
        unreported.any(|(minion, _)| roster.is_alive(minion))
    };
    let are_pending = leader.repair.replicas.findings.lock().are_pending();
    are_pending || recent_epoch(leader).is_some() && lacks_report()
}

/// Withholds the destructive remedies, if a minion has never reached this recently recovered master.
pub(crate) fn qualify(leader: &Leader, mut alarms: Vec<Alarm>) -> Vec<Alarm> {
    if recent_epoch(leader).is_none() {
        return alarms;
    }
    let hosts: BTreeSet<String> = {
        let roster = leader.minions.roster.lock();
        let unheard = roster.iter().filter(|(_, member)| member.heartbeats == 0);
        unheard
            .map(|(_, member)| member.registration.host.clone())
            .collect()
    };
    let hosts = match hosts.len() {
        0 => return alarms,
        1..=NAMES_MAX => Vec::from_iter(hosts).join(", "),
        number => format!("the {}", count(number as u64, "silent machine")),
    };
    for alarm in &mut alarms {
        if DESTRUCTIVE.contains(&&*alarm.label.kind) {
            alarm.remedy = advice::redirect(&hosts);
        }
    }
    alarms
}
