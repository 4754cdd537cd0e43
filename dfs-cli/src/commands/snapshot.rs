//! `dfs snapshot`: lists, takes and names snapshots, and sets their retention.

use crate::{
    args,
    shared::{
        admin::{Admin, PAGE_TIMEOUT, ask},
        failure::Failure,
        snapshots::{self, local},
        status::snapshots::{DEFAULT_FLOOR, eviction_json},
        text::{Table, count, print, printable, shell_word, verbatim},
        undo::OFF,
    },
};
use dfs_host::{
    clock::{Clock, SystemClock},
    report::{evicted, snapshot_time},
    settings::show_bytes,
};
use dfs_proto::{
    error::FsError,
    name::Name,
    service::{Fact, Retention, Snapshots},
    time::Timestamp,
};
use serde_json::{Value, json};
use std::{io::Write, time::Duration};

/// Runs `dfs snapshot`.
pub(crate) async fn run(
    args: &args::Snapshot,
    is_repeat: bool,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    match args {
        args::Snapshot::List(args) => show(args, out).await,
        args::Snapshot::Create(args::SnapshotCreate {
            master,
            name: Some(name),
        }) => create(master, name, is_repeat, out).await,
        args::Snapshot::Remove(args) => remove(args, is_repeat, out).await,
        args::Snapshot::Create(args) => {
            let admin = Admin::of(&args.master).await?;
            // The master waits up to ten seconds for the mounts.
            ask!(admin, "the snapshot", take_snapshot(), 3 * PAGE_TIMEOUT).await?;
            let Snapshots {
                retention, times, ..
            } = list(&admin).await?;
            match times.last().filter(|_| retention != Retention::NONE) {
                Some(time) => print(
                    out,
                    format!("the snapshot of {} has the present state", local(*time)),
                ),
                None => Err(Failure::NotUndone {
                    path: "no snapshot was taken".to_owned(),
                    why: OFF.to_owned(),
                }),
            }
        }
        args::Snapshot::Space(args) => list_space(args, out).await,
        args::Snapshot::Floor(args) => set_floor(&args.master, args.bytes, out).await,
        args::Snapshot::Keep(args) => {
            let admin = Admin::of(&args.master).await?;
            ask!(admin, "the retention", set_retention(args.retention)).await?;
            print(out, summary(&list(&admin).await?))
        }
    }
}

async fn show(args: &args::Listing, out: &mut dyn Write) -> Result<(), Failure> {
    let admin = Admin::of(&args.master).await?;
    let (snapshots, named) = (list(&admin).await?, admin.condition(false).await?.named.all);
    let names = |time| named.iter().filter(move |one| one.time == time);
    if args.json {
        let object = |time: &Timestamp| {
            json!({
                "at_unix_s": time.seconds,
                "directory": snapshot_time(*time),
                "names": Vec::from_iter(names(*time).map(|one| printable(one.name.as_bytes()))),
                "bytes": names(*time).next().map(|one| one.bytes),
            })
        };
        return print(out, snapshots.times.iter().map(object).collect::<Value>());
    }
    for time in &snapshots.times {
        let cost = names(*time)
            .next()
            .map(|one| format!("  holds {}", show_bytes(one.bytes)));
        let names = String::from_iter(
            names(*time).map(|one| format!("  {}", printable(one.name.as_bytes()))),
        );
        print(
            out,
            format!("{}{names}{}", local(*time), cost.unwrap_or_default()),
        )?;
    }
    print(out, summary(&snapshots))
}

/// A valid name: one that `--at` cannot take for a time.
fn valid(text: &str) -> Result<Name, Failure> {
    let text = text.trim();
    let is_time = !matches!(
        snapshots::parse_time(text, SystemClock.wall()),
        Err(Failure::Time(dfs_host::times::TimeError::NotATime(_)))
    );
    let name = Name::new(text.as_bytes())
        .ok()
        .filter(|_| !is_time && !text.contains(char::is_control));
    name.ok_or_else(|| {
        let why = match is_time {
            true => "it reads as a time",
            false => "a snapshot covers the whole file system, and takes no path",
        };
        Failure::Declined(format!(
            "{text:?} cannot name a snapshot: {why}; give only a name, such as before-upgrade"
        ))
    })
}

async fn create(
    master: &args::Master,
    text: &str,
    is_repeat: bool,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    let (name, admin) = (valid(text)?, Admin::of(master).await?);
    let shown = shell_word(text.trim());
    // The master waits for the mounts, and then for the minions.
    let late = match ask!(
        admin,
        "the snapshot",
        name_snapshot(name, is_repeat),
        6 * PAGE_TIMEOUT
    )
    .await
    {
        Err(Failure::Refused {
            source: FsError::Exists,
            ..
        }) => {
            return Err(Failure::Declined(format!(
                "a snapshot is named {shown} already; choose another name, or remove that one"
            )));
        }
        late => late?,
    };
    if !late.is_empty() {
        eprintln!(
            "dfs: it may lack the last changes on {}, whose mounts have not flushed in time",
            printable(late.join(", ").as_bytes())
        );
    }
    print(
        out,
        format!("{shown} has the present state, and stays until `dfs snapshot remove`"),
    )
}

async fn remove(
    args: &args::SnapshotRemove,
    is_repeat: bool,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    let (name, admin) = (valid(&args.name)?, Admin::of(&args.master).await?);
    let shown = shell_word(args.name.trim());
    match ask!(admin, "the snapshot", remove_snapshot(name)).await {
        Err(Failure::Refused {
            source: FsError::NotFound,
            ..
        }) if is_repeat => {}
        Err(Failure::Refused {
            source: FsError::NotFound,
            ..
        }) => {
            return Err(Failure::Declined(format!(
                "no snapshot is named {shown}; `dfs snapshot list` shows the names"
            )));
        }
        removed => removed?,
    }
    print(
        out,
        format!("{shown} has lost its name, and now expires like an automatic snapshot"),
    )
}

async fn list(admin: &Admin) -> Result<Snapshots, Failure> {
    admin.fact(&[Fact::Snapshots], |all| all.snapshots).await
}

fn summary(
    Snapshots {
        retention,
        times,
        has_changed,
    }: &Snapshots,
) -> String {
    let since = match (has_changed, times.is_empty()) {
        (_, true) => "",
        (true, false) => "; files have changed since the last",
        (false, false) => "; the last has the present state",
    };
    match *retention {
        Retention::NONE => OFF.to_owned(),
        _ => format!(
            "{}, keeping {retention}{since}",
            count(times.len() as u64, "snapshot")
        ),
    }
}

/// Timeout for the listing, which scans the whole namespace.
const LISTING_TIMEOUT: Duration = Duration::from_secs(600);

/// Runs `dfs snapshot space`.
pub(crate) async fn list_space(args: &args::Listing, out: &mut dyn Write) -> Result<(), Failure> {
    let admin = Admin::of(&args.master).await?;
    let what = "the space of snapshots";
    let directories = ask!(admin, what, snapshot_directories(), LISTING_TIMEOUT).await?;
    let causes = ask!(admin, what, snapshot_causes(), LISTING_TIMEOUT).await?;
    let evictions = admin.fact(&[Fact::Evictions], |all| all.evictions).await?;
    if args.json {
        let directories = directories.iter().map(|one| {
            let path = (!one.path.is_empty()).then(|| verbatim(&one.path));
            json!({ "path": path, "bytes": one.bytes })
        });
        let causes = causes.iter().map(|one| {
            let path = (!one.path.is_empty()).then(|| verbatim(&one.path));
            json!({ "path": path, "bytes": one.bytes, "bytes_bound": one.bound })
        });
        let object = json!({
            "metadata": causes.collect::<Value>(),
            "directories": directories.collect::<Value>(),
            "evictions": evictions.iter().map(eviction_json).collect::<Value>(),
        });
        return print(out, object);
    }
    let mut table = Table::new(&["OLD CONTENTS", "DIRECTORY"]);
    let shown = |path: &[u8]| match path {
        [] => "(elsewhere)".to_owned(),
        path => printable(path),
    };
    for one in &directories {
        table.line(vec![show_bytes(one.bytes), shown(&one.path)]);
    }
    let total = show_bytes(directories.iter().map(|one| one.bytes).sum());
    let table = table.render();
    print(
        out,
        format!("{table}only snapshots hold {total}; `dfs forget PATH` frees it"),
    )?;
    if !causes.is_empty() {
        let mut table = Table::new(&["OLD METADATA", "BOUND", "QUOTA OR FILE"]);
        for one in &causes {
            let bound = one.bound.map_or("-".to_owned(), show_bytes);
            table.line(vec![show_bytes(one.bytes), bound, shown(&one.path)]);
        }
        let remedy = "`dfs policy set DIR --snapshots none` stops most of it";
        print(
            out,
            format!("\n{}each master stores that; {remedy}", table.render()),
        )?;
    }
    for one in evictions {
        print(
            out,
            format!("evicted at {}: {}", local(one.at), evicted(&one)),
        )?;
    }
    Ok(())
}

/// Runs `dfs snapshot floor`.
pub(crate) async fn set_floor(
    master: &args::Master,
    bytes: u64,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    let admin = Admin::of(master).await?;
    ask!(admin, "the floor", set_snapshot_floor(bytes)).await?;
    if bytes == 0 {
        return print(
            out,
            format!("old contents are freed when space runs low; {DEFAULT_FLOOR}"),
        );
    }
    let floor = show_bytes(bytes);
    print(
        out,
        format!("old contents are freed when space runs low, but {floor} of them stay"),
    )
}
