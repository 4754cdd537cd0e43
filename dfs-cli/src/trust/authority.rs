//! `dfs authority`: exports and renews the authority, and makes external issuers.

use super::link::{Trust, soon};
use crate::{
    args,
    failure::{Failure, machine},
    mounts,
    text::{print, printable},
};
use dfs_proto::service::{IdentityState, IdentityStatus, Renewal, RenewalStep, Unrenewed};
use dfs_trust::{Credentials, Role};
use serde_json::{Value, json};
use std::{
    fs::{self, DirBuilder, File},
    io::{self, Write},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::Path,
};

/// Runs `dfs authority`.
pub(crate) async fn run(args: &args::Authority, out: &mut dyn Write) -> Result<(), Failure> {
    match args {
        args::Authority::Export(args) => export(args, out).await,
        args::Authority::Issuer(args) => issuer(args, out).await,
        args::Authority::Status(args) => renew(args, RenewalStep::Query, out).await,
        args::Authority::Renew(args) => {
            let step = match (args.now, args.finish) {
                (true, _) => RenewalStep::Force,
                (_, true) => RenewalStep::Finish,
                _ => RenewalStep::Begin,
            };
            renew(&args.listing, step, out).await
        }
    }
}

async fn export(args: &args::AuthorityExport, out: &mut dyn Write) -> Result<(), Failure> {
    let file = Some(args.file.as_path()).filter(|file| *file != Path::new("-"));
    file.map_or(Ok(()), check_place)?;
    let trust = Trust::of(&args.master).await?;
    trust.require_socket().await?;
    let text = trust
        .call("export", trust.client.export_authority(soon()))
        .await?;
    let Some(file) = file else {
        return print(out, text.expose().trim_end());
    };
    create(file, text.expose())?;
    print(out, format!("saved the authority in {}", file.display()))?;
    print(
        out,
        "It opens the whole file system: move it to a safe place on another machine.",
    )
}

async fn issuer(args: &args::AuthorityIssuer, out: &mut dyn Write) -> Result<(), Failure> {
    let files = Credentials::FILES.map(|name| args.folder.join(name));
    files.iter().try_for_each(|file| check_place(file))?;
    let trust = Trust::of(&args.master).await?;
    trust.require_socket().await?;
    let issuer = trust.call("issuer", trust.client.issuer(soon())).await?;
    let made = DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(&args.folder);
    made.map_err(|error| unwritable(&args.folder, error))?;
    let [authorities, key, chain] = &files;
    create(authorities, &issuer.authorities)?;
    create(key, issuer.key.expose())?;
    create(chain, &issuer.chain)?;
    print(
        out,
        format!("saved an issuer for clients in {}", args.folder.display()),
    )?;
    print(
        out,
        "Import it into Vault or cert-manager, then: dfs identity add client NAME",
    )
}

/// A key replaces no file, and never goes where clients and minions could read it.
fn check_place(file: &Path) -> Result<(), Failure> {
    let mounts = mounts::table()?;
    let absolute = std::path::absolute(file).unwrap_or_default();
    let why = if mounts::enter(&absolute, &mounts, |at| fs::read_link(at).ok()).is_some() {
        "other machines can read a dfs mount; choose a local disk"
    } else if file.symlink_metadata().is_ok() {
        "it exists; remove it, or choose another name"
    } else {
        return Ok(());
    };
    Err(unwritable(file, io::Error::other(why)))
}

fn create(path: &Path, text: &str) -> Result<(), Failure> {
    let opened = File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path);
    let mut file = opened.map_err(|error| unwritable(path, error))?;
    // The user of sudo must be able to move the file away. A file system may refuse the change.
    let id = |name| std::env::var(name).ok()?.parse().ok();
    let _ = std::os::unix::fs::fchown(&file, id("SUDO_UID"), id("SUDO_GID"));
    let written = file
        .write_all(text.as_bytes())
        .and_then(|()| file.sync_all());
    written.map_err(|error| {
        fs::remove_file(path).ok();
        unwritable(path, error)
    })
}

fn unwritable(path: &Path, error: io::Error) -> Failure {
    machine(format!("write {}", path.display()))(error)
}

async fn renew(
    args: &args::Listing,
    step: RenewalStep,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    let trust = Trust::of(&args.master).await?;
    let (all, group) = (trust.identities().await?, trust.admin.group().await?);
    let call = trust.renewing(trust.client.renew_authority(soon(), step));
    let renewal = trust.call("authority", call).await?;
    if step == RenewalStep::Force {
        match group.masters.len() {
            2.. => eprintln!(
                "The masters' keys are STILL VALID. If a master's disk was stolen or copied, run \
                 `sudo dfs revoke` with the name of its machine."
            ),
            _ => warn_of_neighbours(
                &all,
                &Vec::from_iter(all.iter().filter(|one| is_master(one))),
            ),
        }
    }
    match args.json {
        true => print(out, as_json(&renewal)),
        false => print(out, as_text(&renewal)),
    }
}

/// Names the valid keys that share a disk with a `revoked` master. A renewal certifies them
/// again, also for a thief. Only the administrator knows whether the disk or an export was stolen.
pub(super) fn warn_of_neighbours(all: &[IdentityStatus], revoked: &[&IdentityStatus]) {
    let exposed = all.iter().filter(|one| {
        let beside = revoked
            .iter()
            .any(|other| is_master(other) && other.machine == one.machine);
        // A later machine of the same name has joined with a master of its own.
        let is_successor = all.iter().any(|other| {
            is_master(other) && other.joined == one.joined && !revoked.contains(&other)
        });
        let is_valid = one.state != IdentityState::Revoked && !revoked.contains(one);
        beside && !is_master(one) && is_valid && !is_successor
    });
    let numbers: Vec<_> = exposed.map(|one| one.principal.id.to_string()).collect();
    if !numbers.is_empty() {
        eprintln!(
            "The other keys on the master's machine are STILL VALID. If its disk was stolen or \
             copied, run:\n  sudo dfs revoke {}\nThen `sudo dfs init` makes new keys, and \
             `dfs audit` shows any machine that a thief has admitted.",
            numbers.join(" ")
        );
    }
}

fn is_master(one: &IdentityStatus) -> bool {
    one.principal.role == Role::Master
}

pub(super) fn as_text(renewal: &Renewal) -> String {
    let state = match (renewal.previous_counts, renewal.unrenewed.is_empty()) {
        (true, _) => "the previous one counts until these identities have changed over:",
        (false, false) => "the previous one has ended, and these identities are locked out:",
        (false, true) => "no other authority counts",
    };
    let new = if renewal.begun { "new " } else { "" };
    let mut lines = vec![format!("{new}authority {}; {state}", renewal.authority)];
    for one in &renewal.unrenewed {
        let remedy = match (one.external, renewal.previous_counts) {
            (true, _) => "needs a certificate from a new `dfs authority issuer`",
            _ if ["dfs-node", "dfs-provisioner"].contains(&&*one.machine) => {
                "needs the output of `dfs kubernetes` applied again, or a `helm upgrade`"
            }
            (false, true) => "changes when it next connects, if its folder is writable",
            (false, false) if one.principal.role == Role::Master => {
                "must join again (`dfs invite all`)"
            }
            (false, false) => "must join again (`dfs invite`); revoke this identity",
        };
        let machine = printable(one.machine.as_bytes());
        lines.push(format!("  {} on {machine} {remedy}", one.principal));
    }
    if renewal.previous_counts {
        lines.push(
            "Progress: dfs authority status. Stop waiting: dfs authority renew --finish".to_owned(),
        );
    }
    if renewal.begun {
        lines.push("Earlier exports are obsolete: sudo dfs authority export FILE".to_owned());
    }
    lines.join("\n")
}

pub(super) fn as_json(renewal: &Renewal) -> Value {
    let identity = |one: &Unrenewed| {
        json!({
            "identity": one.principal.id.to_string(),
            "role": one.principal.role.as_str(),
            "machine": one.machine,
            "external": one.external,
        })
    };
    json!({
        "authority": renewal.authority.to_string(),
        "previous_counts": renewal.previous_counts,
        "unrenewed": renewal.unrenewed.iter().map(identity).collect::<Value>(),
    })
}
