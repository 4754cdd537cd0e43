//! `dfs authority`: exports and renews the authority, and makes external issuers.

use crate::{
    args,
    shared::{
        failure::{Failure, machine},
        mounts,
        renewal::{as_json, as_text, is_master, warn_of_neighbours},
        text::print,
        trust::{Trust, soon},
    },
};
use dfs_proto::service::RenewalStep;
use dfs_trust::Credentials;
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
