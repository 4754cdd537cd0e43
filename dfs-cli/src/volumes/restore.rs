//! `dfs volumes restore`: rolls a stopped volume back, or copies one of its states under a new name.
//!
//! The state is cloned to a draft, which then changes places with the volume. The former state stays as a
//! volume of its own, so that undoing a rollback depends on no snapshot.

use super::{
    error::Error,
    list,
    marks::Mark,
    programs::{dfs, is_admin, output, remove_tree},
    store::{Lock, Store},
};
use crate::{
    admin::{Admin, ask_patiently},
    args,
    failure::Failure,
    files::cold,
    history::{instant::Instant, times::local},
    text::print,
};
use chrono::Local;
use dfs_proto::{
    id::InodeId,
    service::ColdSetting,
    volume::{Force, Standing, VolumeCall},
};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use std::{
    io::{self, Write},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

pub(super) async fn run(
    store: &Store,
    args: &args::VolumesRestore,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    let (name, source) = (&*args.name, args.from.as_deref().unwrap_or(&args.name));
    args.at.as_deref().map(Instant::parse).transpose()?;
    let volume = store.find(name)?;
    store.find(source)?;
    store.register(name, volume)?.ok_or(Error::Outdated)?;
    if !is_admin() {
        return Err(Failure::Declined(
            "a restore needs an administrator: run it on a master's machine, or run `sudo dfs invite admin` there and paste its line here".to_owned(),
        ));
    }
    if let Some(new) = &args.new_name {
        let lock = store.lock(new).map_err(Error::from)?;
        if store.lookup(new)?.is_some() {
            return Err(Error::Exists(new.clone()).into());
        }
        let (draft, _) = prepare(store, args, (new, &lock)).await?;
        store.publish(&draft, new)?;
        return print(
            out,
            format!("The volume {new} is a copy of {source}, with the options of {name}."),
        );
    }
    let running = |name| {
        Error::Program(format!(
            "a container on this machine uses {name}: stop it, or restore a copy with --as"
        ))
    };
    if store.is_used(name)? {
        return Err(running(name).into());
    }
    let (lock, standing) = store.await_claim(name, Force::IfSilent)?;
    let rolled = async {
        if store.is_used(name)? {
            return Err(running(name).into());
        }
        let is_shared = standing == Some(Standing::Shared);
        let is_other =
            |mark: &Mark| is_shared && mark.is_running() && mark.machine != store.marks.machine;
        store.marks.refuse(name, is_other)?;
        let (draft, new) = prepare(store, args, (name, &lock)).await?;
        // The new directory names this machine as its last owner, so no other one revives a container on it.
        store
            .ask(VolumeCall::Claim(new, Force::Never))
            .map_err(Error::from)?;
        Ok::<_, Failure>(exchange(store, &draft, name)?)
    };
    let rolled = rolled.await;
    if !store.is_used(name)? {
        store
            .ask(VolumeCall::Release(volume))
            .map_err(Error::from)?;
        store.release(name, store.lookup(name)?, &lock)?;
    }
    let former = rolled?;
    print(
        out,
        format!(
            "The volume {name} is restored. Its former state is the volume {former}, until you remove that."
        ),
    )?;
    print(
        out,
        format!("To undo this, run: sudo dfs volumes restore {name} --from {former}"),
    )
}

/// Puts a draft in the place of a volume, and returns the new name of the former state.
fn exchange(store: &Store, draft: &Path, name: &str) -> Result<String, Error> {
    let (stem, now) = (
        &name[..name.len().min(100)],
        Local::now().format("%Y%m%d-%H%M%S"),
    );
    let mut former = format!("{stem}.before-{now}");
    while store.lookup(&former)?.is_some() {
        former.push('_');
    }
    // In this order, the former state never has the name of a draft, which a later command would remove.
    store.publish(draft, &former)?;
    let [one, other] = [name, &former].map(|name| store.directory.join(name));
    renameat_with(CWD, one, CWD, other, RenameFlags::EXCHANGE).map_err(io::Error::from)?;
    Ok(store.sync().map(|()| former)?)
}

/// Clones the wanted state to the draft of `target`, with the options of the named volume.
async fn prepare(
    store: &Store,
    args: &args::VolumesRestore,
    (target, lock): (&str, &Lock),
) -> Result<(PathBuf, InodeId), Failure> {
    let draft = store.draft(target, lock)?;
    let source = store
        .directory
        .join(args.from.as_deref().unwrap_or(&args.name));
    let master = args::Master {
        master: Vec::new(),
        timeout: crate::admin::PAGE_TIMEOUT,
    };
    let prepared = async {
        let mut clone = dfs(&store.directory);
        clone
            .arg("clone")
            .args(args.at.iter().map(|at| format!("--at={at}")));
        // A clone that omits a file fails.
        if let Err(why) = output(clone.args([&source, &draft])) {
            let (admin, _, attr) = Admin::of_file(&master, &source).await?;
            let own = list::fetch(&admin)
                .await?
                .into_iter()
                .find(|one| one.directory == attr.inode);
            let reach = own
                .and_then(|one| one.oldest)
                .map_or("No snapshot has the whole volume".to_owned(), |oldest| {
                    format!("The oldest instant that restores is {}", local(oldest))
                });
            let why = why.to_string();
            return Err(Failure::Declined(format!(
                "nothing was changed: {}\n{reach}.",
                why.trim_start_matches("dfs: ")
            )));
        }
        let new = InodeId(draft.metadata().map_err(Error::from)?.ino());
        let tenure = store
            .ask(VolumeCall::Inspect(store.find(&args.name)?))
            .map_err(Error::from)?;
        let is_shared = tenure.map(|one| one.standing == Standing::Shared);
        store
            .ask(VolumeCall::Define(new, is_shared))
            .map_err(Error::from)?;
        copy_rules(&master, &store.directory.join(&args.name), new).await?;
        Ok(new)
    };
    match prepared.await {
        Ok(new) => Ok((draft, new)),
        Err(failure) => remove_tree(&draft).map_err(Failure::from).and(Err(failure)),
    }
}

/// Gives a directory the quota and the policies that another one has of its own.
async fn copy_rules(master: &args::Master, from: &Path, to: InodeId) -> Result<(), Failure> {
    let (admin, place, attr) = Admin::of_file(master, from).await?;
    let what = "the volume's options";
    let quotas = ask_patiently!(admin, what, quotas_of(attr.inode)).await?;
    if let Some(own) = quotas
        .iter()
        .find(|one| one.directory == attr.inode && one.limits != Default::default())
    {
        ask_patiently!(admin, what, set_quota(to, own.limits)).await?;
    }
    if let Some(own) = admin
        .policies()
        .await?
        .iter()
        .find(|one| one.directory == attr.inode)
    {
        ask_patiently!(admin, what, set_policy(to, Some(own.copies))).await?;
    }
    if let Some((_, rule)) = cold::rules(&admin)
        .await?
        .iter()
        .find(|(path, _)| *path == place.path)
    {
        cold::set(&admin, what, ColdSetting::Rule(to, Some(*rule))).await?;
    }
    if ask_patiently!(admin, what, exclusions())
        .await?
        .iter()
        .any(|path| *path == place.path)
    {
        ask_patiently!(admin, what, set_exclusion(to, true)).await?;
    }
    Ok(())
}
