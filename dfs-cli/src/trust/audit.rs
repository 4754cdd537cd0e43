//! `dfs audit`: prints the master's record of joins, revocations and changed settings.

use super::link::{Trust, soon};
use crate::{
    args,
    failure::Failure,
    text::{Table, moment, print, printable},
};
use dfs_proto::service::AuditEntry;
use serde_json::{Value, json};
use std::io::Write;

/// The master's limit for one reply.
const PAGE_ENTRIES: u32 = 1000;

/// Runs `dfs audit`.
pub(crate) async fn run(args: &args::Listing, out: &mut dyn Write) -> Result<(), Failure> {
    let entries = entries(&Trust::of(&args.master).await?).await?;
    if args.json {
        return print(out, entries.iter().map(as_json).collect::<Value>());
    }
    let mut table = Table::new(&["TIME (UTC)", "BY", "ACTION", "DETAIL"]);
    for entry in entries {
        let cells = [
            moment(entry.at),
            entry.actor.to_string(),
            entry.action,
            entry.detail,
        ];
        table.line(cells.map(|cell| printable(cell.as_bytes())).into());
    }
    print(out, table.render().trim_end())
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
