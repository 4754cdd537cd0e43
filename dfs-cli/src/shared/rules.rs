//! Reads and sets the rules of directories: quotas, and the form of cold data.

use super::{
    admin::{Admin, PAGE_TIMEOUT, ask, ask_patiently},
    failure::Failure,
};
use dfs_host::report::cold_after;
use dfs_proto::{
    id::InodeId,
    service::{ColdRule, ColdSetting, ColdStatus, QuotaRule},
    view::Limits,
};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Changes a setting; `what` names its subject in an error.
pub(crate) async fn set_cold(
    admin: &Admin,
    what: &str,
    setting: ColdSetting,
) -> Result<(), Failure> {
    // The master first waits for the mounts.
    ask!(admin, what, set_cold(setting), 3 * PAGE_TIMEOUT).await
}

/// The directories with a rule.
pub(crate) async fn cold_rules(admin: &Admin) -> Result<Vec<(Vec<u8>, ColdRule)>, Failure> {
    let all = ask!(admin, "policies", cold_rules()).await?;
    Ok(all
        .into_iter()
        .map(|(path, rule)| (path.into(), rule))
        .collect())
}

/// The effect of a rule.
pub(crate) fn cold_effect(rule: ColdRule) -> &'static str {
    match rule {
        ColdRule::Auto => "coded when cold, as everywhere in the cluster",
        ColdRule::Now => "coded at any age",
        ColdRule::Never => {
            "never coded; its stripes become copies again, as far as the disks have room"
        }
    }
}

/// `dfs cold show --json`, and the key `cold` of `dfs status --json`.
pub(crate) fn cold_json(cold: &ColdStatus) -> Value {
    let shapes = cold.shapes.iter().map(|one| {
        json!({
            "shape": one.shape.to_string(),
            "file_bytes": one.file_bytes,
            "stored_bytes": one.stored_bytes,
            "copied_bytes": one.copied_bytes,
        })
    });
    json!({
        "after": cold_after(cold.after),
        "rack_losses": cold.rack_losses,
        "shape": cold.shape.map(|shape| shape.to_string()),
        "shapes": shapes.collect::<Value>(),
        "due_bytes": cold.due_bytes,
        "under_way": cold.under_way,
        "counted": cold.is_counted,
        "obstacle": cold.obstacle,
        "failed_verifications": cold.failed_verifications,
    })
}

/// All quota rules by their directory.
pub(crate) async fn quota_rules(admin: &Admin) -> Result<BTreeMap<InodeId, QuotaRule>, Failure> {
    let (mut rules, mut after) = (BTreeMap::new(), InodeId(0));
    loop {
        let page = ask_patiently!(admin, "quotas", quota_rules(after)).await?;
        let Some(last) = page.last() else { break };
        after = last.directory;
        rules.extend(page.into_iter().map(|rule| (rule.directory, rule)));
    }
    Ok(rules)
}

/// Sets or removes the default quota below a directory.
pub(crate) async fn send_default(
    admin: &Admin,
    (path, directory): (&str, InodeId),
    each: Option<Limits>,
) -> Result<(), Failure> {
    ask_patiently!(admin, path, set_default_quota(directory, each)).await
}

/// Whether usage has reached the limit, if there is one.
pub(crate) fn is_reached(limit: Option<u64>, now: u64) -> bool {
    limit.is_some_and(|limit| now >= limit)
}
