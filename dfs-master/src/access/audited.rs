//! Describes the administrative calls that belong in the audit log.

use dfs_host::report::{cold_after, cold_rule};
use dfs_proto::service::{ColdSetting, Erasing, Leave, OffsiteChange};
use dfs_proto::{
    service::{AdminRequest as Call, AdminResponse as Reply},
    view::Limits,
};

fn shown(Limits { bytes, inodes }: Limits) -> String {
    let limit = |limit: Option<u64>| limit.map_or("unlimited".to_owned(), |most| most.to_string());
    format!("{} bytes, {} inodes", limit(bytes), limit(inodes))
}

/// The action and detail of a call that changes a setting or copies all metadata.
pub(crate) fn audited(call: &Call) -> Option<(&'static str, String)> {
    Some(match call {
        Call::SetQuota { directory, limits } => {
            ("quota", format!("inode {directory}: {}", shown(*limits)))
        }
        Call::SetDefaultQuota { directory, each } => {
            let each = each.map_or("removed".to_owned(), shown);
            ("quota", format!("each in inode {directory}: {each}"))
        }
        Call::RemoveQuota { directory } => ("quota", format!("inode {directory}: removed")),
        Call::SetPolicy { directory, copies } => {
            let copies = copies.map(|to| format!("{} copies, at least {}", to.wanted, to.least));
            (
                "policy",
                format!(
                    "inode {directory}: {}",
                    copies.as_deref().unwrap_or("removed")
                ),
            )
        }
        Call::SetExclusion {
            directory,
            is_excluded,
        } => {
            let snapshots = if *is_excluded { "none" } else { "keep" };
            (
                "policy",
                format!("inode {directory}: snapshots {snapshots}"),
            )
        }
        Call::SetSnapshotFloor { bytes } => ("snapshots", format!("floor of {bytes} bytes")),
        Call::Drain { minion, drains } => {
            let state = if *drains { "started" } else { "cancelled" };
            ("drain", format!("minion {minion}: {state}"))
        }
        Call::RemoveMinion { minion, .. } => ("remove", format!("minion {minion}")),
        Call::RemoveMaster { member } => ("remove", format!("master {member:08x}")),
        Call::SetRetention { retention } => ("snapshots", format!("keep {retention}")),
        Call::Forget { subject }
        | Call::ForgetAs { subject, .. }
        | Call::Erase { subject, .. }
        | Call::PollErase { subject, .. } => {
            let name = subject.name.as_ref().map(ToString::to_string);
            let name = name.as_deref().unwrap_or("all names");
            ("forget", format!("inode {}: {name}", subject.directory))
        }
        Call::Leave {
            machine,
            leave: Leave::Planned(time) | Leave::IfSafe(time) | Leave::IfSafest(time),
        } => ("away", format!("{machine}: {} s", time.as_secs())),
        Call::NameSnapshot { name, .. } => ("snapshots", format!("created {name}")),
        Call::RemoveSnapshot { name } => ("snapshots", format!("removed {name}")),
        Call::Offsite {
            change: OffsiteChange::Plan(plan),
        } => (
            "offsite",
            plan.as_ref().map_or("stopped", |_| "scheduled").to_owned(),
        ),
        Call::SetCold { setting } => ("cold", cold(*setting)),
        Call::Backup { at: None } => ("backup", "started".to_owned()),
        _ => return None,
    })
}

fn cold(setting: ColdSetting) -> String {
    match setting {
        ColdSetting::After(after) => format!("after {}", cold_after(after)),
        ColdSetting::RackLosses(losses) => format!(
            "rack losses {}",
            losses.map_or("auto".to_owned(), |most| most.to_string())
        ),
        ColdSetting::Rule(directory, rule) => {
            format!("inode {directory}: {}", rule.map_or("removed", cold_rule))
        }
    }
}

/// Whether an audited call took effect.
pub(crate) fn took_effect(reply: &Reply) -> bool {
    matches!(
        reply,
        Reply::SetQuota(Ok(_))
            | Reply::RemoveQuota(Ok(()))
            | Reply::SetDefaultQuota(Ok(()))
            | Reply::SetPolicy(Ok(()))
            | Reply::SetExclusion(Ok(()))
            | Reply::SetSnapshotFloor(Ok(()))
            | Reply::Drain(Ok(()))
            | Reply::RemoveMinion(Ok(()))
            | Reply::RemoveMaster(Ok(()))
            | Reply::SetRetention(Ok(()))
            | Reply::Forget(Ok(_))
            | Reply::ForgetAs(Ok(_))
            | Reply::Erase(Ok(_))
            | Reply::PollErase(Ok(Erasing::Done(_)))
            | Reply::NameSnapshot(Ok(_))
            | Reply::RemoveSnapshot(Ok(()))
            | Reply::Offsite(Ok(_))
            | Reply::SetCold(Ok(()))
            | Reply::Backup(Ok(_))
            | Reply::Leave(Ok(()))
    )
}
