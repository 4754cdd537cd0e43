//! Runs `dfs status`: fetches the status, probes the minions, prints, and sets the exit code.

use super::{
    health::{Health, health},
    json, page,
    reach::Reach,
};
use crate::{
    admin::Admin,
    args,
    failure::{Failure, machine},
};
use std::io::Write;

/// Runs `dfs status`.
pub(crate) async fn run(args: &args::Status, out: &mut dyn Write) -> Result<(), Failure> {
    let admin = Admin::of(&args.master).await?;
    let mut status = admin.status().await?;
    let reach = Reach::check(&admin, &mut status).await;
    let (health, sentence) = health(&status, &reach);
    let text = match args.json {
        true => json::render(&status, health, &sentence),
        false => page::render(&status, &admin.address.to_string(), &sentence),
    };
    writeln!(out, "{}", text.trim_end()).map_err(machine("print"))?;
    match args.check && health != Health::Well {
        true => Err(Failure::NeedsAttention),
        false => Ok(()),
    }
}
