//! `dfs offsite init`, `join` and `stop`: the repository, the schedule, and this machine's key and timer.

use super::{
    key::{self, Key},
    masters::{change, details, state},
    private,
    restic::{NO_REPOSITORY, PROBE, Restic},
    save::mount_all,
};
use crate::{
    args,
    shared::{
        admin::Admin,
        failure::{Failure, machine},
        launch::Timer,
        place::{self, Place},
        text::{print, printable, shell_word, span},
    },
};
use dfs_host::settings::show_bytes;
use dfs_proto::service::{Offsite, OffsiteChange, OffsiteOptions, OffsitePlan};
use std::{fs, io::Write, os::unix::ffi::OsStringExt, path::Path, time::Duration};

const TIMER: Timer = Timer {
    name: "dfs-offsite",
    description: "dfs off-site backup",
};

const EVERY: Duration = Duration::from_secs(86_400);
const KEEP: [u16; 5] = [0, 7, 4, 12, 0];
/// The timer asks at this interval whether a backup is due.
const ASKING: Duration = Duration::from_secs(900);

/// The most excluded paths. Each backup's tags list them.
const EXCLUDED_MAX: usize = 64;

/// The path from the root for a path on a mount, or for one from the root.
async fn excluded(master: &args::Master, path: &Path) -> Result<String, Failure> {
    let admin = Admin::of(master).await?;
    let mut place = place::place(master, path).unwrap_or_else(|_| Place {
        masters: admin.masters.clone(),
        path: Path::new("/").join(path).into_os_string().into_vec(),
        mounted: None,
    });
    admin.check_top(&place, master.timeout).await?;
    admin.resolve(&mut place, true).await?;
    let text = String::from_utf8(place.path).unwrap_or_default();
    let names = Vec::from_iter(text.split('/').filter(|name| !["", "."].contains(name)));
    match names.is_empty() || names.contains(&"..") {
        true => Err(Failure::Declined(format!(
            "{} cannot be excluded; name a path below the root, in UTF-8 and without `..`",
            shell_word(path)
        ))),
        false => Ok(format!("/{}", names.join("/"))),
    }
}

/// The cluster's options with the changes in `args`.
async fn options(args: &args::OffsiteSchedule) -> Result<OffsiteOptions, Failure> {
    let mut options = details(&args.master).await?.options;
    if args.exclude.len() > EXCLUDED_MAX {
        return Err(Failure::Declined(format!(
            "at most {EXCLUDED_MAX} paths can be excluded; name a common parent"
        )));
    }
    options
        .excluded
        .retain(|_| args.exclude.is_empty() && !args.no_exclude);
    for path in &args.exclude {
        options.excluded.push(excluded(&args.master, path).await?);
    }
    options.upload_max = args.limit_upload.unwrap_or(options.upload_max);
    options.is_append_only = args.append_only || options.is_append_only && !args.no_append_only;
    Ok(options)
}

/// Stores the options, and prints those that are set.
async fn store(
    master: &args::Master,
    options: OffsiteOptions,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    change(master, OffsiteChange::Options(options.clone())).await?;
    for path in &options.excluded {
        print(
            out,
            format!("backups leave out {}", printable(path.as_bytes())),
        )?;
    }
    if options.upload_max > 0 {
        print(
            out,
            format!(
                "backups upload at most {}/s",
                show_bytes(options.upload_max)
            ),
        )?;
    }
    match options.is_append_only {
        true => print(out, "the storage is append-only, so dfs expires no backup"),
        false => Ok(()),
    }
}

/// Checks all that this machine needs. Returns the cluster's state.
async fn check_machine(
    args: &args::OffsiteSchedule,
    key: &Key,
) -> Result<Option<Offsite>, Failure> {
    let folder = private::folder()?;
    key.check_place()?;
    if !args.no_timer {
        Timer::require("`dfs offsite run --if-due`")?;
    }
    let state = state(&args.master).await?;
    mount_all(&Admin::of(&args.master).await?, &folder, "ro")
        .await?
        .end()
        .await;
    Ok(state)
}

pub(super) async fn init(args: &args::OffsiteInit, out: &mut dyn Write) -> Result<(), Failure> {
    let path = std::path::absolute(&args.key).map_err(machine("name the key"))?;
    let (shown, restic) = (
        shell_word(&args.key),
        Restic::as_in_timer(Key::generate(&args.repository)?)?,
    );
    place::refuse_mounted(&path).and_then(|()| place::refuse_bare(&path, None))?;
    if path.symlink_metadata().is_ok() || path == key::installed() {
        return Err(Failure::Declined(format!(
            "{shown} exists or is reserved. Name a new file, or use that key with `sudo dfs offsite join {shown}`"
        )));
    }
    if check_machine(&args.schedule, &restic.key).await?.is_some() {
        let why = "off-site backups are set up already. Add this machine with `sudo dfs offsite join KEY`, or first run `sudo dfs offsite stop`";
        return Err(Failure::Declined(why.to_owned()));
    }
    let options = options(&args.schedule).await?;
    restic
        .key
        .create(&path)
        .map_err(machine(format!("write {shown}")))?;
    if let Err(mut fault) = restic.call(&["init"], PROBE).await {
        // The key stays if it opens a repository that the failed call has made.
        let probed = match fault.code {
            Some(_) => restic.id().await.map_err(|fault| fault.code),
            None => Err(None),
        };
        if let Err(code) = probed {
            fs::remove_file(&path).map_err(machine(format!("remove {shown}")))?;
            if code.is_some_and(|code| code > NO_REPOSITORY) {
                fault.detail = format!(
                    "{} is a repository already. Name an empty place, or use its key with `sudo dfs offsite join KEY`",
                    restic.key.repository()
                );
            }
            return Err(fault.into());
        }
    }
    schedule(&args.schedule, &restic, (None, options), out).await?;
    print(
        out,
        format!("store {shown} away from these machines: no backup can be read without it"),
    )
}

pub(super) async fn join(args: &args::OffsiteJoin, out: &mut dyn Write) -> Result<(), Failure> {
    let restic = Restic::as_in_timer(Key::load(&args.key)?)?;
    let state = check_machine(&args.schedule, &restic.key).await?;
    let options = options(&args.schedule).await?;
    schedule(&args.schedule, &restic, (state, options), out).await
}

/// Sets the schedule, and installs the key and the timer.
async fn schedule(
    args: &args::OffsiteSchedule,
    restic: &Restic,
    (state, options): (Option<Offsite>, OffsiteOptions),
    out: &mut dyn Write,
) -> Result<(), Failure> {
    let (repository, earlier) = (restic.id().await?, state.as_ref().map(|state| &state.plan));
    if earlier.is_some_and(|plan| plan.repository != repository) {
        let why = "the cluster backs up to another repository. Use its key, or first run `sudo dfs offsite stop`";
        return Err(Failure::Declined(why.to_owned()));
    }
    let every = args
        .every
        .or(earlier.map(|plan| plan.every))
        .unwrap_or(EVERY);
    let keep = args.keep.or(earlier.map(|plan| plan.keep)).unwrap_or(KEEP);
    change(
        &args.master,
        OffsiteChange::Plan(Some(OffsitePlan {
            repository,
            every,
            keep,
        })),
    )
    .await?;
    store(&args.master, options, out).await?;
    install(&restic.key, &key::installed())
        .map_err(machine(format!("write {}", key::installed().display())))?;
    let kinds = keep
        .into_iter()
        .zip(["hourly", "daily", "weekly", "monthly", "yearly"]);
    let kept = kinds
        .filter(|(count, _)| *count > 0)
        .map(|(count, kind)| format!("{count} {kind}"));
    let plan = format!(
        "one backup every {}, keeping {} (--every, --keep)",
        span(every.as_secs() * 1000),
        Vec::from_iter(kept).join(", ")
    );
    if args.no_timer {
        return print(
            out,
            format!("{plan}\nrun `dfs offsite run --if-due` from cron, every 15 minutes"),
        );
    }
    let words = ["offsite", "run", "--if-due"].map(Into::into).to_vec();
    let (asking, service) = (
        ASKING.min(every),
        Timer::path_with(&["restic", "rclone", "ssh"]),
    );
    TIMER
        .install(
            (words, &args.master),
            &service,
            (Duration::from_secs(1), asking),
        )
        .await?;
    match state {
        None => print(out, format!("the first backup has started; then {plan}")),
        Some(_) => print(out, format!("this machine takes its turn at {plan}")),
    }
}

fn install(key: &Key, path: &Path) -> std::io::Result<()> {
    let new = path.with_extension("new");
    fs::create_dir_all(dfs_host::paths::settings())?;
    let _ = fs::remove_file(&new);
    key.create(&new)?;
    fs::rename(new, path)
}

pub(super) async fn stop(master: &args::Master, out: &mut dyn Write) -> Result<(), Failure> {
    if state(master).await?.is_some() {
        change(master, OffsiteChange::Plan(None)).await?;
    }
    TIMER.remove().await?;
    let key = Some(key::installed()).filter(|key| key.exists());
    let key = key
        .map(|key| format!(", and so does {}", key.display()))
        .unwrap_or_default();
    print(
        out,
        format!("no machine makes off-site backups any more; the repository stays{key}"),
    )
}
