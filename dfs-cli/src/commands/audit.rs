//! `dfs audit`: prints the master's record of joins, revocations and changed settings.

use crate::{
    args,
    shared::{
        admin::ask,
        failure::Failure,
        snapshots::local,
        text::{Table, print, printable},
        trust::{Trust, soon},
    },
};
use dfs_proto::{
    id::InodeId,
    service::{AuditEntry, INODES_PER_QUESTION_MAX},
};
use serde_json::{Value, json};
use std::io::Write;

/// The master's limit for one reply.
const PAGE_ENTRIES: u32 = 1000;

/// Runs `dfs audit`.
pub(crate) async fn run(args: &args::Listing, out: &mut dyn Write) -> Result<(), Failure> {
    let trust = Trust::of(&args.master).await?;
    let mut entries = entries(&trust).await?;
    if args.json {
        return print(out, entries.iter().map(as_json).collect::<Value>());
    }
    name_directories(&trust, &mut entries).await;
    let mut table = Table::new(&["TIME", "BY", "ACTION", "DETAIL"]);
    for entry in entries {
        let cells = [
            local(entry.at),
            entry.actor.to_string(),
            entry.action,
            entry.detail,
        ];
        table.line(cells.map(|cell| printable(cell.as_bytes())).into());
    }
    print(out, table.render().trim_end())
}

/// The directory that an entry names by its inode.
fn directory(entry: &AuditEntry) -> Option<InodeId> {
    let digits = entry
        .detail
        .split_once("inode ")?
        .1
        .split(|next: char| !next.is_ascii_digit())
        .next()?;
    digits.parse().ok().map(InodeId)
}

/// Replaces inode numbers with present paths. Removed directories retain their numbers.
async fn name_directories(trust: &Trust, entries: &mut [AuditEntry]) {
    let inodes: Vec<_> = entries
        .iter()
        .rev()
        .flat_map(directory)
        .take(INODES_PER_QUESTION_MAX as usize)
        .collect();
    if inodes.is_empty() {
        return;
    }
    for (inode, path) in ask!(trust.admin, "paths", paths_of(inodes))
        .await
        .unwrap_or_default()
    {
        for entry in entries
            .iter_mut()
            .filter(|entry| directory(entry) == Some(inode))
        {
            entry.detail = entry.detail.replacen(
                &format!("inode {inode}"),
                &String::from_utf8_lossy(&path),
                1,
            );
        }
    }
}

async fn entries(trust: &Trust) -> Result<Vec<AuditEntry>, Failure> {
    let mut entries: Vec<AuditEntry> = Vec::new();
    loop {
        let after = entries.last().map_or(0, |last| last.number);
        let call = trust.client.audit(soon(), after, PAGE_ENTRIES);
        let page = trust.call("the audit log", call).await?;
        if page.is_empty() {
            return Ok(entries);
        }
        entries.extend(page);
    }
}

fn as_json(entry: &AuditEntry) -> Value {
    json!({
        "number": entry.number,
        "at_unix_s": entry.at.seconds,
        "actor": entry.actor.to_string(),
        "action": entry.action,
        "detail": entry.detail,
    })
}
