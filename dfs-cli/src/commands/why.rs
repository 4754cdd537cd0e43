//! `dfs why`: explains why access to a file is blocked, and suggests a remedy.

mod facts;

use crate::{
    args,
    shared::{
        admin::{Admin, PAGE_TIMEOUT, SCAN_TIMEOUT, ask, if_offered},
        failure::{Failure, machine},
        mounts::{
            self,
            relay::{self, Root},
        },
        place::{self, Place},
        setup::own_name,
        status::check_reach,
        text::{count, print, printable, verbatim},
    },
};
use dfs_host::settings::show_bytes;
use dfs_proto::{
    attr::FileKind,
    id::InodeId,
    service::{Fact, Holders, QuotaStatus, Wanted},
    wire::within,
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
            (mounts::ask::waiting(mounted, None).await, Err(failure))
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
    let mut sentences = mounts::ask::waiting(place.mounted.as_deref(), Some(attr.inode)).await;
    let found = find(&admin, place, attr.inode).await?;
    sentences.extend(obstacles(&found, place));
    sentences.extend(foreign_volumes(&admin, &quotas).await?);
    sentences.extend(facts.sentences(sentences.is_empty()));
    sentences.extend(notes(&found, attr.kind == FileKind::File));
    Ok(sentences)
}

/// The most hosts or processes in a sentence.
const LISTED_MAX: usize = 10;

/// Returns no holders for a file that this user may not read.
async fn find(admin: &Admin, place: &Place, inode: InodeId) -> Result<Holders, Failure> {
    let asked = ask!(admin, "the holders", holders(inode, true), SCAN_TIMEOUT);
    let mut found = if_offered(asked.await)?.unwrap_or_default();
    // The mount may have another identity than this command.
    if let (Some(point), None) = (&place.mounted, &admin.relayed)
        && let Root::Found(mount, root, _) = relay::root(point, PAGE_TIMEOUT).await
        && let Ok(Ok(own)) = mount.holders(within(PAGE_TIMEOUT), root.inode, false).await
    {
        found.is_read_only = own.is_read_only;
    }
    Ok(found)
}

/// The findings that can block a program.
fn obstacles(found: &Holders, place: &Place) -> Vec<String> {
    let mut said = Vec::new();
    let has_ro = |options: &str| options.split(',').any(|option| option == "ro");
    if found.is_read_only {
        said.push("writes are refused (EROFS): this client is read-only; on a master's machine, run `dfs identity set NAME --read-only=no`".to_owned());
    } else if place
        .mount()
        .is_some_and(|mount| mount.is_read_only || has_ro(&mount.options))
    {
        said.push("writes are refused (EROFS): the mount has the option ro".to_owned());
    }
    for ((is_exclusive, host), processes) in &found.locks {
        let kind = if *is_exclusive { "writing" } else { "reading" };
        let by = match processes.len() {
            0 => String::new(),
            1 => format!(", by process {}", listed(processes)),
            _ => format!(", by processes {}", listed(processes)),
        };
        said.push(format!("locked for {kind} on {}{by}", listed([host])));
    }
    if found.is_locked && found.locks.is_empty() {
        said.push("locked by a program; `sudo dfs why` on a master's machine names it".to_owned());
    }
    if found.is_locked && found.is_unconfirmed {
        said.push("the lock may have changed, because its mount does not answer".to_owned());
    }
    if found.waiting > 0 {
        said.push(format!(
            "waiting for a lock: {}",
            count(found.waiting, "request")
        ));
    }
    said
}

/// The findings about open files.
fn notes(found: &Holders, is_file: bool) -> Vec<String> {
    let mut said = Vec::from_iter(found.removed.iter().map(|(host, (files, bytes))| {
        let (bytes, files) = (show_bytes(*bytes), count(*files, "removed file"));
        format!(
            "{bytes} of the quota are in {files}, open on {}",
            listed([host])
        )
    }));
    if is_file && !found.open.is_empty() {
        said.push(format!("open on {}", listed(&found.open)));
    }
    if let Some(last) = said.last_mut() {
        *last += " (a mount retains a closed file for about 30 s)";
    }
    said
}

fn listed(all: impl IntoIterator<Item: ToString>) -> String {
    let mut all = all.into_iter().map(|one| one.to_string());
    let first = Vec::from_iter(all.by_ref().take(LISTED_MAX)).join(", ");
    match (printable(first.as_bytes()), all.count()) {
        (first, 0) => first,
        (first, more) => format!("{first} and {more} more"),
    }
}
