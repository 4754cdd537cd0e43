//! `dfs quota`: sets, shows and removes the byte and inode limits of directory trees.

use super::job::Job;
use crate::{
    admin::{Admin, ask_patiently},
    args,
    failure::{Failure, machine},
    text::{self, Table, printable, thousands, verbatim},
};
use dfs_host::settings::show_bytes;
use dfs_proto::{id::InodeId, service::QuotaStatus, view::Limits};
use serde_json::{Value, json};
use std::io::Write;

/// Runs `dfs quota`.
pub(crate) async fn run(args: &args::Quota, out: &mut dyn Write) -> Result<(), Failure> {
    match args {
        args::Quota::Set(args) => set(args, out).await,
        args::Quota::Show(args) => show(args, out).await,
        args::Quota::List(args) => list(args, out).await,
        args::Quota::Remove(args) => remove(args, out).await,
    }
}

/// Returns a connection to the path's master, the path's inode, and the path for display.
async fn find(args: &args::Named) -> Result<(Admin, InodeId, String), Failure> {
    let (admin, place, attr) = Admin::of_file(&args.master, &args.path).await?;
    Ok((admin, attr.inode, printable(&place.path)))
}

async fn set(args: &args::QuotaSet, out: &mut dyn Write) -> Result<(), Failure> {
    let (admin, place, attr) = Admin::of_file(&args.named.master, &args.named.path).await?;
    let (directory, path) = (attr.inode, printable(&place.path));
    let around = ask_patiently!(admin, "quotas", quotas_of(directory)).await?;
    let own = around.iter().find(|quota| quota.directory == directory);
    let mut limits = own.map_or(Limits::default(), |own| own.limits);
    if let Some(args::Limit(bytes)) = args.bytes {
        limits.bytes = bytes;
    }
    if let Some(args::Limit(inodes)) = args.inodes {
        limits.inodes = inodes;
    }
    let mut quota = ask_patiently!(admin, &path, set_quota(directory, limits)).await?;
    if quota.counting && !args.no_wait {
        let counted = async |admin: &Admin| {
            let around = ask_patiently!(admin, &path, quotas_of(directory)).await?;
            let own = around
                .into_iter()
                .find(|quota| quota.directory == directory);
            quota = own.ok_or_else(|| {
                Failure::Declined(format!("{path}: the quota was removed meanwhile"))
            })?;
            Ok(quota.counting.then_some(quota.inodes))
        };
        Job::new(admin, place, &args.named.master)
            .watch("counting files", counted)
            .await?;
    }
    print(&[quota], out)
}

async fn show(args: &args::Shown, out: &mut dyn Write) -> Result<(), Failure> {
    let (admin, inode, path) = find(&args.named).await?;
    let quotas = ask_patiently!(admin, "quotas", quotas_of(inode)).await?;
    if args.json {
        return text::print(out, quotas.iter().map(as_json).collect::<Value>());
    }
    if quotas.is_empty() {
        let none = format!("{path}: neither it nor a directory above it has a quota");
        return writeln!(out, "{none}").map_err(machine("print"));
    }
    print(&quotas, out)
}

async fn list(args: &args::QuotaList, out: &mut dyn Write) -> Result<(), Failure> {
    let admin = Admin::of(&args.listing.master).await?;
    let mut quotas = admin.quotas().await?;
    quotas.retain(|one| one.limits.percent_used(one.bytes, one.inodes) >= args.above.unwrap_or(0));
    match args.listing.json {
        true => text::print(out, quotas.iter().map(as_json).collect::<Value>()),
        false => print(&quotas, out),
    }
}

async fn remove(args: &args::Named, out: &mut dyn Write) -> Result<(), Failure> {
    let (admin, directory, path) = find(args).await?;
    ask_patiently!(admin, &path, remove_quota(directory)).await?;
    writeln!(out, "{path}: quota removed").map_err(machine("print"))
}

fn print(quotas: &[QuotaStatus], out: &mut dyn Write) -> Result<(), Failure> {
    write!(out, "{}", render(quotas)).map_err(machine("print"))
}

fn as_json(quota: &QuotaStatus) -> Value {
    json!({
        "path": (!quota.path.is_empty()).then(|| verbatim(&quota.path)),
        "inode": quota.directory.to_string(),
        "bytes": quota.bytes,
        "bytes_max": quota.limits.bytes,
        "inodes": quota.inodes,
        "inodes_max": quota.limits.inodes,
        "state": state(quota),
    })
}

fn render(quotas: &[QuotaStatus]) -> String {
    let mut table = Table::new(&["BYTES", "OF", "INODES", "OF", "STATE", "PATH"]);
    for quota in quotas {
        let limit = |limit: Option<u64>, show: fn(u64) -> String| {
            limit.map_or_else(|| "-".to_owned(), show)
        };
        let path = match quota.path.is_empty() {
            true => format!("(inode {}, without a name)", quota.directory),
            false => printable(&quota.path),
        };
        table.line(vec![
            show_bytes(quota.bytes),
            limit(quota.limits.bytes, show_bytes),
            thousands(quota.inodes),
            limit(quota.limits.inodes, thousands),
            state(quota).to_owned(),
            path,
        ]);
    }
    table.render()
}

/// Whether usage has reached the limit, if there is one.
pub(crate) fn reached(limit: Option<u64>, now: u64) -> bool {
    limit.is_some_and(|limit| now >= limit)
}

/// Returns the quota's state in one word.
fn state(quota: &QuotaStatus) -> &'static str {
    let full =
        reached(quota.limits.bytes, quota.bytes) || reached(quota.limits.inodes, quota.inodes);
    match (quota.counting, full) {
        (true, _) => "counting",
        (false, true) => "full",
        (false, false) => "ok",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotas_are_shown_with_their_usage() {
        let quota = QuotaStatus {
            directory: InodeId(7),
            path: "/home/ann".into(),
            limits: Limits {
                bytes: Some(10 << 30),
                inodes: None,
            },
            bytes: 3 << 30,
            inodes: 1234,
            counting: false,
        };
        let full = QuotaStatus {
            path: "".into(),
            bytes: 10 << 30,
            ..quota.clone()
        };
        let counting = QuotaStatus {
            counting: true,
            ..full.clone()
        };
        let page = render(&[quota, full, counting]);
        let lines: Vec<String> = page
            .lines()
            .map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "))
            .collect();
        assert_eq!(lines[0], "BYTES OF INODES OF STATE PATH");
        assert_eq!(lines[1], "3.00 GiB 10.0 GiB 1,234 - ok /home/ann");
        assert_eq!(
            lines[2],
            "10.0 GiB 10.0 GiB 1,234 - full (inode 7, without a name)"
        );
        assert!(lines[3].contains("counting"));
    }
}
