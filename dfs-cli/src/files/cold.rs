//! `dfs cold`, and the parts of `dfs policy` and `dfs status` about cold data.

use crate::{
    admin::{Admin, PAGE_TIMEOUT, ask},
    args,
    failure::Failure,
    text::print,
};
use dfs_host::report::{cold_after, cold_line};
use dfs_proto::service::{ColdRule, ColdSetting, ColdStatus, Condition};
use serde_json::{Value, json};
use std::{io::Write, time::Duration};
use tokio::time::interval;

/// The interval between two questions of `--wait`. The master's scan takes two per second.
const POLL_INTERVAL: Duration = Duration::from_millis(600);

/// Runs `dfs cold`.
pub(crate) async fn run(args: &args::Cold, out: &mut dyn Write) -> Result<(), Failure> {
    let (master, setting, waits) = match args {
        args::Cold::Show(args) => (&args.master, None, args.wait),
        args::Cold::After(args) => (&args.master, Some(ColdSetting::After(args.age)), false),
        args::Cold::RackLosses(args) => (
            &args.master,
            Some(ColdSetting::RackLosses(args.racks.0)),
            false,
        ),
    };
    let is_json = matches!(args, args::Cold::Show(args) if args.json);
    let admin = Admin::of(master).await?;
    if let Some(setting) = setting {
        set(&admin, "cold data", setting).await?;
    }
    // One quiet answer may fall between two scans.
    let (mut poll, mut quiet, mut said) = (interval(POLL_INTERVAL), 0, None);
    loop {
        poll.tick().await;
        let Condition { status, cold, .. } = admin.condition(false).await?;
        let cold = cold.unwrap_or_default();
        quiet = if cold.is_counted && cold.due_bytes + cold.under_way == 0 {
            quiet + 1
        } else {
            0
        };
        if !waits || quiet == 3 {
            if is_json {
                return print(out, json(&cold));
            }
            let racks = cold
                .rack_losses
                .map(|losses| format!("racks     stripes survive the loss of {losses}\n"));
            let shape = cold
                .shape
                .map_or("none is possible now".to_owned(), |shape| {
                    format!("{shape} for new stripes")
                });
            let (after, line) = (cold_after(cold.after), cold_line(&cold, &status));
            return print(
                out,
                format!(
                    "after     {after}\n{}shape     {shape}\ncold      {line}",
                    racks.unwrap_or_default()
                ),
            );
        }
        if cold.obstacle.is_some() && cold.due_bytes > 0 && said != cold.obstacle {
            eprintln!("dfs: {}", cold_line(&cold, &status));
            said = cold.obstacle;
        }
    }
}

/// Changes a setting; `what` names its subject in an error.
pub(crate) async fn set(admin: &Admin, what: &str, setting: ColdSetting) -> Result<(), Failure> {
    // The master first waits for the mounts.
    ask!(admin, what, set_cold(setting), 3 * PAGE_TIMEOUT).await
}

/// The directories with a rule.
pub(crate) async fn rules(admin: &Admin) -> Result<Vec<(Vec<u8>, ColdRule)>, Failure> {
    let all = ask!(admin, "policies", cold_rules()).await?;
    Ok(all
        .into_iter()
        .map(|(path, rule)| (path.into(), rule))
        .collect())
}

/// The effect of a rule.
pub(super) fn effect(rule: ColdRule) -> &'static str {
    match rule {
        ColdRule::Auto => "coded when cold, as everywhere in the cluster",
        ColdRule::Now => "coded at any age",
        ColdRule::Never => {
            "never coded; its stripes become copies again, as far as the disks have room"
        }
    }
}

/// `dfs cold show --json`, and the key `cold` of `dfs status --json`.
pub(crate) fn json(cold: &ColdStatus) -> Value {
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
