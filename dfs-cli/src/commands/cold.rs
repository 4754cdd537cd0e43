//! `dfs cold`, and the parts of `dfs policy` and `dfs status` about cold data.

use crate::{
    args,
    shared::{
        admin::Admin,
        failure::Failure,
        rules::{cold_json, set_cold},
        text::print,
    },
};
use dfs_host::report::{cold_after, cold_line};
use dfs_proto::service::{ColdSetting, Condition};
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
        set_cold(&admin, "cold data", setting).await?;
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
                return print(out, cold_json(&cold));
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
