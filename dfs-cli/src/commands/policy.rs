//! `dfs policy`: sets, shows and removes the policies of directory trees: copies, snapshots and coding.

use crate::{
    args,
    shared::{
        admin::{Admin, ask, ask_patiently, if_offered},
        failure::{Failure, machine},
        job::Job,
        place::Place,
        rules,
        text::{self, Table, printable, verbatim},
    },
};
use dfs_host::report::cold_rule;
use dfs_proto::{
    attr::Attr,
    block::Copies,
    service::{ColdRule, ColdSetting, PolicyStatus},
};
use serde_json::{Value, json};
use std::{collections::BTreeSet, io::Write};

/// A directory, and its setting of `--cold`.
type Rule = (Vec<u8>, ColdRule);

/// The effect of `--snapshots none`.
const EXCLUDED: &str = "no snapshots, so changes and removals of files cannot be undone";

/// Runs `dfs policy`.
pub(crate) async fn run(args: &args::Policy, out: &mut dyn Write) -> Result<(), Failure> {
    match args {
        args::Policy::Set(args) => set(args, out).await,
        args::Policy::Show(args) => show(args, out).await,
        args::Policy::List(args) => list(args, out).await,
        args::Policy::Remove(args) => remove(args, out).await,
    }
}

async fn set(args: &args::PolicySet, out: &mut dyn Write) -> Result<(), Failure> {
    let (admin, place, attr) = Admin::of_file(&args.named.master, &args.named.path).await?;
    let path = printable(&place.path);
    if let Some(snapshots) = &args.snapshots {
        let is_excluded = snapshots == "none";
        exclude(&admin, &path, &attr, is_excluded).await?;
        let state = if is_excluded {
            EXCLUDED
        } else {
            "snapshots as usual"
        };
        text::print(out, format!("{path}: {state}"))?;
    }
    if let Some(rule) = args.cold {
        rules::set_cold(&admin, &path, ColdSetting::Rule(attr.inode, Some(rule))).await?;
        text::print(
            out,
            format!(
                "{path}: {}; `dfs cold show` has the progress",
                rules::cold_effect(rule)
            ),
        )?;
    }
    if let Some(wanted) = args.copies {
        let copies = match args.copies_min {
            Some(least) => Copies { wanted, least },
            None => admin.status_again().await?.policy_for(wanted),
        };
        ask_patiently!(admin, &path, set_policy(attr.inode, Some(copies))).await?;
    }
    let mut job = Job::new(admin, place, &args.named.master);
    if !args.no_wait && (args.copies.is_some() || args.snapshots.is_some()) {
        job.watch("updating files", propagated).await?;
    }
    if args.copies.is_none() {
        return Ok(());
    }
    let all = job.poll(Admin::policies).await?;
    let own = all.into_iter().filter(|one| one.directory == attr.inode);
    print(&own.collect::<Vec<_>>(), out)
}

/// The progress of the master's propagation, if one runs and this identity may see it.
async fn propagated(admin: &Admin) -> Result<Option<u64>, Failure> {
    Ok(if_offered(ask!(admin, "policies", propagated()).await)?.flatten())
}

async fn exclude(admin: &Admin, path: &str, attr: &Attr, is_excluded: bool) -> Result<(), Failure> {
    ask_patiently!(admin, path, set_exclusion(attr.inode, is_excluded)).await
}

/// The directories with `--snapshots none`.
async fn exclusions(admin: &Admin) -> Result<Vec<Vec<u8>>, Failure> {
    let paths = ask!(admin, "policies", exclusions()).await?;
    Ok(paths.into_iter().map(Vec::from).collect())
}

async fn show(args: &args::Shown, out: &mut dyn Write) -> Result<(), Failure> {
    let (admin, place, attr) = Admin::of_file(&args.named.master, &args.named.path).await?;
    if args.json {
        return text::print(out, effective_json(&admin, &place.path, &attr).await?);
    }
    show_copies(&admin, &place, &attr, out).await?;
    let rules = if_offered(rules::cold_rules(&admin).await)?;
    let (Some(rules), Some(all)) = (rules, if_offered(exclusions(&admin).await)?) else {
        eprintln!("dfs: only an administrator sees the policies of --snapshots and --cold");
        return Ok(());
    };
    if let Some((above, rule)) = nearest_rule(&rules, &place.path) {
        let (path, above) = (printable(&place.path), printable(above));
        text::print(
            out,
            format!(
                "{path}: {}, by the policy of {above}",
                rules::cold_effect(*rule)
            ),
        )?;
    }
    let Some(above) = all.iter().find(|one| is_below(&place.path, one)) else {
        return Ok(());
    };
    let (path, above) = (printable(&place.path), printable(above));
    text::print(out, format!("{path}: {EXCLUDED}, by the policy of {above}"))
}

/// The policy that applies to a path. `snapshots` and `cold` are null if the caller may not see them.
async fn effective_json(admin: &Admin, path: &[u8], attr: &Attr) -> Result<Value, Failure> {
    let (wanted, least, from) = match attr.policy {
        Some(copies) => {
            let all = admin.policies().await?;
            let from = nearest(&all, path, copies).map(|one| verbatim(&one.path));
            (copies.wanted, copies.least, from)
        }
        None => {
            let status = admin.status_again().await?;
            (status.copies, status.copies_min, None)
        }
    };
    let rules = if_offered(rules::cold_rules(admin).await)?;
    let rule = rules.as_ref().map(|all| nearest_rule(all, path));
    let excluded = if_offered(exclusions(admin).await)?;
    let excluded = excluded
        .as_ref()
        .map(|all| all.iter().find(|one| is_below(path, one)));
    Ok(json!({
        "path": verbatim(path),
        "copies": wanted,
        "copies_min": least,
        "copies_from": from,
        "snapshots": excluded.map(|above| above.map_or("keep", |_| "none")),
        "snapshots_from": excluded.flatten().map(|above| verbatim(above)),
        "cold": rule.map(|rule| cold_rule(rule.map_or(ColdRule::Auto, |(_, rule)| *rule))),
        "cold_from": rule.flatten().map(|(above, _)| verbatim(above)),
    }))
}

async fn show_copies(
    admin: &Admin,
    place: &Place,
    attr: &Attr,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    let path = printable(&place.path);
    let Some(copies) = attr.policy else {
        let status = admin.status_again().await?;
        let usual = Copies {
            wanted: status.copies,
            least: status.copies_min,
        };
        let said = format!("{path}: {}, as everywhere in the cluster", spelled(usual));
        return writeln!(out, "{said}").map_err(machine("print"));
    };
    let all = admin.policies().await?;
    let said = match nearest(&all, &place.path, copies) {
        Some(above) => format!(
            "{path}: {}, by the policy of {}",
            spelled(copies),
            printable(&above.path)
        ),
        // The file was created or linked elsewhere, or a policy is still propagating.
        None => format!("{path}: {}", spelled(copies)),
    };
    writeln!(out, "{said}").map_err(machine("print"))
}

async fn list(args: &args::Listing, out: &mut dyn Write) -> Result<(), Failure> {
    let admin = Admin::of(&args.master).await?;
    if args.json {
        let (copies, excluded) = (admin.policies().await?, exclusions(&admin).await?);
        return text::print(
            out,
            list_json(&copies, &excluded, &rules::cold_rules(&admin).await?),
        );
    }
    print(&admin.policies().await?, out)?;
    for path in exclusions(&admin).await? {
        text::print(out, format!("{}: {EXCLUDED}", printable(&path)))?;
    }
    for (path, rule) in rules::cold_rules(&admin).await? {
        text::print(
            out,
            format!("{}: {}", printable(&path), rules::cold_effect(rule)),
        )?;
    }
    Ok(())
}

/// One object for each directory. A part of the policy that the directory inherits is null.
fn list_json(copies: &[PolicyStatus], excluded: &[Vec<u8>], rules: &[Rule]) -> Value {
    let object = |path: &[u8], own: Option<&PolicyStatus>| {
        let is_own = |other: &[u8]| !path.is_empty() && other == path;
        json!({
            "path": (!path.is_empty()).then(|| verbatim(path)),
            "copies": own.map(|own| own.copies.wanted),
            "copies_min": own.map(|own| own.copies.least),
            "copies_now": own.map(|own| own.now.wanted),
            "writable": own.map(|own| own.writable),
            "propagating": own.map(|own| own.passing_on),
            "snapshots": excluded.iter().any(|one| is_own(one)).then_some("none"),
            "cold": rules.iter().find(|(of, _)| is_own(of)).map(|(_, rule)| cold_rule(*rule)),
        })
    };
    let mut others = BTreeSet::from_iter(excluded.iter().chain(rules.iter().map(|(path, _)| path)));
    others.retain(|path| copies.iter().all(|one| one.path[..] != path[..]));
    let with_copies = copies.iter().map(|one| object(&one.path, Some(one)));
    with_copies
        .chain(others.iter().map(|path| object(path, None)))
        .collect()
}

async fn remove(args: &args::Named, out: &mut dyn Write) -> Result<(), Failure> {
    let (admin, place, attr) = Admin::of_file(&args.master, &args.path).await?;
    let path = printable(&place.path);
    let removed = ask_patiently!(admin, &path, set_policy(attr.inode, None)).await;
    let is_excluded = exclusions(&admin).await?.contains(&place.path);
    let has_rule = rules::cold_rules(&admin)
        .await?
        .iter()
        .any(|(of, _)| *of == place.path);
    // The directory need not have a replication policy too.
    if !((is_excluded || has_rule) && matches!(removed, Err(Failure::Refused { .. }))) {
        removed?;
    }
    if is_excluded {
        exclude(&admin, &path, &attr, false).await?;
    }
    if has_rule {
        rules::set_cold(&admin, &path, ColdSetting::Rule(attr.inode, None)).await?;
    }
    writeln!(out, "{path}: policy removed").map_err(machine("print"))
}

/// Returns the nearest policy at or above `path`, if it specifies `copies`.
fn nearest<'a>(all: &'a [PolicyStatus], path: &[u8], copies: Copies) -> Option<&'a PolicyStatus> {
    let above = all.iter().filter(|one| is_below(path, &one.path));
    let nearest = above.max_by_key(|one| one.path.len());
    nearest.filter(|one| one.copies == copies)
}

/// Returns the nearest rule at or above `path`.
fn nearest_rule<'a>(all: &'a [Rule], path: &[u8]) -> Option<&'a Rule> {
    let above = all.iter().filter(|(above, _)| is_below(path, above));
    above.max_by_key(|(above, _)| above.len())
}

/// Whether `path` is `directory` or lies below it.
fn is_below(path: &[u8], directory: &[u8]) -> bool {
    match path.strip_prefix(directory) {
        Some(rest) => {
            !directory.is_empty() && (directory == b"/" || rest.is_empty() || rest[0] == b'/')
        }
        None => false,
    }
}

/// `2 copies of each block, at least 1`.
fn spelled(copies: Copies) -> String {
    let Copies { wanted, least } = copies;
    match wanted {
        1 => "1 copy of each block".to_owned(),
        many => format!("{many} copies of each block, at least {least}"),
    }
}

fn print(policies: &[PolicyStatus], out: &mut dyn Write) -> Result<(), Failure> {
    write!(out, "{}", render(policies)).map_err(machine("print"))
}

fn render(policies: &[PolicyStatus]) -> String {
    let mut table = Table::new(&["COPIES", "AT LEAST", "STATE", "PATH"]);
    for policy in policies {
        let path = match policy.path.is_empty() {
            true => format!("(inode {}, without a name)", policy.directory),
            false => printable(&policy.path),
        };
        let state = match policy.passing_on {
            _ if !policy.writable => "too few minions alive: writes wait".to_owned(),
            true => "propagating".to_owned(),
            false if policy.now == policy.copies => "ok".to_owned(),
            false => format!("too few minions: now {}", spelled(policy.now)),
        };
        table.line(vec![
            policy.copies.wanted.to_string(),
            policy.copies.least.to_string(),
            state,
            path,
        ]);
    }
    table.render()
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_proto::id::InodeId;

    fn policy(path: &'static str, wanted: u32) -> PolicyStatus {
        let copies = Copies { wanted, least: 1 };
        PolicyStatus {
            directory: InodeId(7),
            path: path.into(),
            copies,
            now: copies.on(3),
            writable: true,
            passing_on: false,
        }
    }

    #[test]
    fn policies_are_shown_with_their_effective_copies() {
        let passing_on = PolicyStatus {
            passing_on: true,
            ..policy("", 2)
        };
        let waiting = PolicyStatus {
            writable: false,
            ..policy("/w", 3)
        };
        let page = render(&[
            policy("/scratch", 1),
            policy("/home", 4),
            passing_on,
            waiting,
        ]);
        let lines: Vec<String> = page
            .lines()
            .map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "))
            .collect();
        assert_eq!(lines[0], "COPIES AT LEAST STATE PATH");
        assert_eq!(lines[1], "1 1 ok /scratch");
        assert_eq!(
            lines[2],
            "4 1 too few minions: now 3 copies of each block, at least 1 /home"
        );
        assert_eq!(lines[3], "2 1 propagating (inode 7, without a name)");
        assert_eq!(lines[4], "3 1 too few minions alive: writes wait /w");
    }

    #[test]
    fn the_policy_of_the_nearest_ancestor_applies() {
        let all = [policy("/", 2), policy("/a", 1), policy("/a/b", 3)];
        let of = |path: &[u8], wanted| {
            let copies = Copies { wanted, least: 1 };
            nearest(&all, path, copies).map(|one| one.path.clone())
        };
        assert_eq!(of(b"/a/b/c", 3), Some("/a/b".into()));
        assert_eq!(of(b"/a/bc", 1), Some("/a".into()));
        assert_eq!(of(b"/x", 2), Some("/".into()));
        assert_eq!(of(b"/a/b", 1), None, "the policy has not propagated yet");
    }
}
