//! `dfs volumes restore`: rolls a stopped volume back, or copies one of its states under a new name.
//!
//! The state is cloned to a draft, which then changes places with the volume. The former state stays as a
//! volume of its own, so that undoing a rollback depends on no snapshot.

use super::{
    engine::{dfs, is_admin, output, output_for, remove_tree},
    error::Error,
    list,
    marks::Mark,
    ownership::TAKEN,
    store::{Lock, Store, set_access},
    uses,
};
use crate::{
    args,
    shared::{
        admin::{Admin, PAGE_TIMEOUT, ask_patiently},
        failure::Failure,
        rules,
        snapshots::{Instant, local},
        text::print,
    },
};
use chrono::Local;
use dfs_host::{report::shell_word, volume::Terms};
use dfs_proto::{
    id::InodeId,
    service::ColdSetting,
    volume::{Force, Standing, VolumeCall},
};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use std::{
    ffi::OsStr,
    fs::Metadata,
    io::{self, Write},
    os::unix::{ffi::OsStrExt, fs::MetadataExt},
    path::Path,
};

pub(super) async fn run(
    store: &Store,
    args: &args::VolumesRestore,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    let (name, source) = (&*args.name, args.from.as_deref().unwrap_or(&args.name));
    args.at.as_deref().map(Instant::parse).transpose()?;
    if store.lookup(name)?.is_none() {
        let path = shell_word(store.directory.join(name));
        return Err(Failure::Declined(format!(
            "there is no volume {name}; if it was removed, run `sudo dfs undo {path}`"
        )));
    }
    store.find(source)?;
    store
        .register(name, store.find(name)?)?
        .ok_or(Error::Outdated)?;
    if !is_admin() {
        return Err(Failure::Declined(
            "a restore needs an administrator: run it on a master's machine, or run `sudo dfs invite admin` there and paste its line here".to_owned(),
        ));
    }
    match &args.new_name {
        Some(new) => store.require_free(new)?,
        None => require_stopped(store, name)?,
    }
    // The claim comes last, so that a wrong time takes the volume from no machine.
    let (draft, lock) = store.draft(args.new_name.as_deref().unwrap_or(name))?;
    let restored = async {
        let new = prepare(store, args, (&draft, &lock)).await?;
        let Some(copy) = &args.new_name else {
            let former = roll_back(store, name, (&draft, new))?;
            return Ok(format!(
                "The volume {name} is restored. Its former state is the volume {former}, until you remove that.\n\
                 To undo this, run: sudo dfs volumes restore {name} --from {former}"
            ));
        };
        store.publish(&draft, copy)?;
        Ok(format!(
            "The volume {copy} is a copy of {source}, with the options of {name}."
        ))
    };
    match restored.await {
        Ok(message) => print(out, message),
        Err(failure) => remove_tree(&draft).map_err(Failure::from).and(Err(failure)),
    }
}

fn require_stopped(store: &Store, name: &str) -> Result<(), Error> {
    uses::end(name, TAKEN)?;
    match store.is_used(name)? {
        true => Err(Error::Program(format!(
            "a container on this machine uses {name}: stop it, or restore a copy with --as"
        ))),
        false => Ok(()),
    }
}

/// Puts a draft in the place of a volume, and returns the new name of the former state.
fn roll_back(store: &Store, name: &str, (draft, new): (&Path, InodeId)) -> Result<String, Error> {
    let (lock, standing) = store.await_claim(name, Force::IfSilent)?;
    require_stopped(store, name)?;
    let (old, is_shared) = (store.find(name)?, standing == Some(Standing::Shared));
    let is_other =
        |mark: &Mark| is_shared && mark.is_running() && mark.machine != store.marks.machine;
    store.marks.refuse(name, is_other)?;
    // The new directory names this machine as its last owner, so no other one revives a container on it.
    store.ask(VolumeCall::Claim(new, Force::Never))?;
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
    renameat_with(CWD, one, CWD, &other, RenameFlags::EXCHANGE).map_err(io::Error::from)?;
    store.sync()?;
    store.ask(VolumeCall::Release(old))?;
    store.release(name, Some(new), &lock)?;
    // With its size, an unused copy of a full volume would raise an alarm.
    let _ = output(dfs(&store.directory).args(["quota", "remove"]).arg(other));
    Ok(former)
}

/// Clones the wanted state to a draft, with the options of the named volume.
async fn prepare(
    store: &Store,
    args: &args::VolumesRestore,
    (draft, lock): (&Path, &Lock),
) -> Result<InodeId, Failure> {
    let source = store
        .directory
        .join(args.from.as_deref().unwrap_or(&args.name));
    let master = args::Master {
        master: Vec::new(),
        timeout: PAGE_TIMEOUT,
    };
    let mut clone = dfs(&store.directory);
    clone
        .arg("clone")
        .args(args.at.iter().map(|at| format!("--at={at}")));
    // A clone that omits a file fails.
    if let Err(why) = output_for(
        clone.args([&source, draft]),
        lock.share().map_err(Error::from)?,
    ) {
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
        return Err(Failure::Declined(format!(
            "nothing was changed. {reach}. The copy has failed with:\n{why}"
        )));
    }
    let path = store.directory.join(&args.name);
    let adopt = || {
        let (new, found) = (InodeId(draft.metadata()?.ino()), path.metadata()?);
        let tenure = store.ask(VolumeCall::Inspect(InodeId(found.ino())))?;
        store.ask(VolumeCall::Define(
            new,
            tenure.map(|one| one.standing == Standing::Shared),
        ))?;
        let (uid, gid, mode) = (
            Some(found.uid()),
            Some(found.gid()),
            (found.mode() & 0o7777).try_into().ok(),
        );
        set_access(
            draft,
            &Terms {
                uid,
                gid,
                mode,
                copies: None,
            },
        )
        .map(|()| new)
    };
    let new = adopt().map_err(Error::from)?;
    copy_rules(&master, &path, new).await?;
    copy_inner_policies(&master, &path, draft)
        .await
        .map(|()| new)
}

/// Gives the subdirectories of `to` the numbers of copies that those of `from` have of their own.
async fn copy_inner_policies(master: &args::Master, from: &Path, to: &Path) -> Result<(), Failure> {
    let (admin, place, _) = Admin::of_file(master, from).await?;
    let top = [&place.path[..], b"/"].concat();
    for own in admin.policies().await? {
        let Some(below) = own.path.strip_prefix(&*top) else {
            continue;
        };
        // The restored state may lack the directory, or have a symbolic link on its path.
        let mut twin = Some((to.to_owned(), InodeId(0)));
        for name in Path::new(OsStr::from_bytes(below)) {
            twin = twin.and_then(|(above, _)| {
                let path = above.join(name);
                let found = path.symlink_metadata().ok().filter(Metadata::is_dir)?;
                Some((path, InodeId(found.ino())))
            });
        }
        if let Some((_, twin)) = twin {
            ask_patiently!(
                admin,
                "the volume's policies",
                set_policy(twin, Some(own.copies))
            )
            .await?;
        }
    }
    Ok(())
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
    if let Some((_, rule)) = rules::cold_rules(&admin)
        .await?
        .iter()
        .find(|(path, _)| *path == place.path)
    {
        rules::set_cold(&admin, what, ColdSetting::Rule(to, Some(*rule))).await?;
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
