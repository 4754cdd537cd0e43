//! `dfs why`: explains why access to a file is blocked, and suggests a remedy.

mod facts;
mod holders;

use crate::{
    admin::{Admin, PAGE_TIMEOUT, ask},
    args,
    failure::{Failure, machine},
    mounts,
    place::{self, Place},
    setup::own_name,
    status::check_reach,
    text::{print, printable, verbatim},
};
use dfs_proto::{
    attr::FileKind,
    service::{Fact, QuotaStatus, Wanted},
};
use facts::Facts;
use serde_json::json;
use std::{io::Write, time::Duration};

/// Runs `dfs why`.
pub(crate) async fn run(args: &args::Shown, out: &mut dyn Write) -> Result<(), Failure> {
    let (is_json, args) = (args.json, &args.named);
    let place = place::place(&args.master, &args.path)?;
    let mounted = place.mounted.as_deref();
    let (sentences, failed) = match diagnose(&place, args.master.timeout).await {
        Ok(sentences) => (sentences, Ok(())),
        // The mount can report its pending requests without a master.
        Err(failure @ (Failure::Unreachable { .. } | Failure::SilentMount(_))) => {
            (mounts::waiting(mounted, None).await, Err(failure))
        }
        Err(failure) => return Err(failure),
    };
    if is_json {
        print(
            out,
            json!({ "path": verbatim(&place.path), "findings": sentences }),
        )?;
        return failed;
    }
    if !sentences.is_empty() {
        writeln!(out, "{}", printable(&place.path)).map_err(machine("print"))?;
    }
    for sentence in sentences {
        writeln!(out, "  {sentence}").map_err(machine("print"))?;
    }
    failed
}

/// Describes those of the `quotas` that are volumes of other machines.
async fn foreign_volumes(admin: &Admin, quotas: &[QuotaStatus]) -> Result<Vec<String>, Failure> {
    if quotas.is_empty() {
        return Ok(Vec::new());
    }
    let facts = admin
        .facts(Wanted::only(&[Fact::Volumes]), PAGE_TIMEOUT)
        .await?;
    let volumes = facts.volumes.into_iter().flatten();
    let above = volumes.filter(|one| quotas.iter().any(|quota| quota.directory == one.directory));
    let owners = above
        .filter_map(|one| one.owner)
        .filter(|owner| *owner != own_name());
    let describe = |owner: String| {
        format!(
            "its volume belongs to {}, so other machines can only read it",
            printable(owner.as_bytes())
        )
    };
    Ok(owners.map(describe).collect())
}

/// Diagnoses a path. Requires a reachable master.
async fn diagnose(place: &Place, within: Duration) -> Result<Vec<String>, Failure> {
    let admin = Admin::of_place(place, within).await?;
    let mut condition = admin.condition(true).await?;
    check_reach(&admin, &mut condition).await;
    let attr = admin.find_present(place, true).await?;
    let mut facts = Facts::of(&condition.status, attr.policy);
    let shown = printable(&place.path);
    let quotas = ask!(admin, &shown, quotas_of(attr.inode)).await?;
    quotas.iter().for_each(|quota| facts.quota(quota));
    let mut from = 0;
    while attr.kind == FileKind::File && from < attr.size {
        let Some(layout) = ask!(admin, "the layout", layout(attr.inode, from)).await? else {
            break;
        };
        facts.layout(&layout);
        if layout.until <= from {
            break;
        }
        from = layout.until;
    }
    let mut sentences = mounts::waiting(place.mounted.as_deref(), Some(attr.inode)).await;
    let found = holders::find(&admin, place, attr.inode).await?;
    sentences.extend(holders::obstacles(&found, place));
    sentences.extend(foreign_volumes(&admin, &quotas).await?);
    sentences.extend(facts.sentences(sentences.is_empty()));
    sentences.extend(holders::notes(&found, attr.kind == FileKind::File));
    Ok(sentences)
}
