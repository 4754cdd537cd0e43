//! `dfs quota`: sets, shows and removes the byte and inode limits of directory trees.

use crate::{
    args,
    shared::{
        admin::{Admin, ask_patiently},
        failure::{Failure, machine},
        job::Job,
        rules::{is_reached, quota_rules, send_default},
        text::{self, Table, printable, thousands, verbatim},
    },
};
use dfs_host::settings::show_bytes;
use dfs_proto::{
    id::InodeId,
    service::{QuotaOrigin, QuotaRule, QuotaStatus},
    view::Limits,
};
use serde_json::{Value, json};
use std::{ffi::OsStr, io::Write, os::unix::ffi::OsStrExt, path::Path};

/// Runs `dfs quota`.
pub(crate) async fn run(args: &args::Quota, out: &mut dyn Write) -> Result<(), Failure> {
    match args {
        args::Quota::Set(args) if args.each => set_default(args, out).await,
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
    let limits = changed(args, own.map(|own| own.limits));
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

/// The limits of the command line, and otherwise the `present` ones.
fn changed(args: &args::QuotaSet, present: Option<Limits>) -> Limits {
    let present = present.unwrap_or_default();
    for (option, limit) in [("bytes", &args.bytes), ("inodes", &args.inodes)] {
        if limit.as_ref().is_some_and(|limit| limit.0 == Some(0)) {
            eprintln!(
                "dfs: a limit of 0 allows no new {option}; for no limit, write --{option} none"
            );
        }
    }
    Limits {
        bytes: args.bytes.as_ref().map_or(present.bytes, |limit| limit.0),
        inodes: args.inodes.as_ref().map_or(present.inodes, |limit| limit.0),
    }
}

async fn set_default(args: &args::QuotaSet, out: &mut dyn Write) -> Result<(), Failure> {
    let (admin, place, attr) = Admin::of_file(&args.named.master, &args.named.path).await?;
    let (directory, path) = (attr.inode, printable(&place.path));
    let present = quota_rules(&admin).await?.remove(&directory);
    let each = changed(args, present.and_then(|rule| rule.each));
    send_default(&admin, (&path, directory), Some(each)).await?;
    if each.inodes.is_none() {
        eprintln!("dfs: without --inodes, one user's empty files can fill the masters");
    }
    text::print(out, default_line(&path, each))?;
    if args.no_wait {
        return Ok(());
    }
    let mut job = Job::new(admin, place, &args.named.master);
    let passed = async |admin: &Admin| ask_patiently!(admin, &path, propagated()).await;
    job.watch("counting files", passed).await?;
    let both = async |admin: &Admin| Ok((admin.quotas().await?, quota_rules(admin).await?));
    let (quotas, rules) = job.poll(both).await?;
    let parent = quotas
        .iter()
        .find(|one| one.directory == directory)
        .map(path_of);
    let below = quotas.iter().filter(|one| path_of(one).parent() == parent);
    let (with, without): (Vec<_>, Vec<_>) =
        below.partition(|one| is_default(rules.get(&one.directory)));
    let [with, without] = [with, without].map(|all| thousands(all.len() as u64));
    text::print(
        out,
        format!("directories with this quota: {with}; with their own: {without}"),
    )
}

fn path_of(quota: &QuotaStatus) -> &Path {
    Path::new(OsStr::from_bytes(&quota.path))
}

fn is_default(rule: Option<&QuotaRule>) -> bool {
    rule.is_some_and(|rule| rule.origin == QuotaOrigin::Default)
}

fn default_line(path: &str, each: Limits) -> String {
    let bytes = each.bytes.map_or("unlimited bytes".to_owned(), show_bytes);
    let inodes = each.inodes.map_or("unlimited".to_owned(), thousands);
    format!("{path}: each subdirectory gets {bytes} and {inodes} inodes")
}

async fn show(args: &args::Shown, out: &mut dyn Write) -> Result<(), Failure> {
    let (admin, inode, path) = find(&args.named).await?;
    let quotas = ask_patiently!(admin, &path, quotas_of(inode)).await?;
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
    let rules = quota_rules(&admin).await?;
    let each = |quota: &QuotaStatus| rules.get(&quota.directory)?.each;
    if args.listing.json {
        let described = quotas.iter().map(|quota| {
            let mut value = as_json(quota);
            if is_default(rules.get(&quota.directory)) {
                value["default"] = json!(true);
            }
            if let Some(each) = each(quota) {
                value["each"] = json!({"bytes_max": each.bytes, "inodes_max": each.inodes});
            }
            value
        });
        return text::print(out, described.collect::<Value>());
    }
    print(&quotas, out)?;
    quotas
        .iter()
        .filter_map(|quota| Some(default_line(&printable(&quota.path), each(quota)?)))
        .try_for_each(|line| text::print(out, line))
}

async fn remove(args: &args::QuotaRemove, out: &mut dyn Write) -> Result<(), Failure> {
    let (admin, directory, path) = find(&args.named).await?;
    if args.each {
        send_default(&admin, (&path, directory), None).await?;
        return text::print(out, format!("{path}: default quota removed"));
    }
    ask_patiently!(admin, &path, remove_quota(directory)).await?;
    let rest = match quota_rules(&admin).await?.get(&directory) {
        rule if is_default(rule) => "; its parent's default applies",
        Some(rule) if rule.each.is_some() => {
            "; add --each to remove the default of its subdirectories"
        }
        _ => "",
    };
    text::print(out, format!("{path}: quota removed{rest}"))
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

/// Returns the quota's state in one word.
fn state(quota: &QuotaStatus) -> &'static str {
    let full = is_reached(quota.limits.bytes, quota.bytes)
        || is_reached(quota.limits.inodes, quota.inodes);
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
