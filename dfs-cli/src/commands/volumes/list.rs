//! `dfs volumes list`: shows the owner, the use and the past of each volume.

use super::{enable, plugin::saved_names};
use crate::{
    args,
    shared::{
        admin::{Admin, PAGE_TIMEOUT},
        failure::Failure,
        snapshots::local,
        text::{print, printable, table, verbatim},
    },
};
use dfs_host::settings::show_bytes;
use dfs_proto::{
    service::{Fact, Wanted},
    volume::VolumeStatus,
};
use serde_json::{Value, json};
use std::io::Write;

pub(super) async fn fetch(admin: &Admin) -> Result<Vec<VolumeStatus>, Failure> {
    let facts = admin
        .facts(Wanted::only(&[Fact::Volumes]), PAGE_TIMEOUT)
        .await?;
    facts.volumes.ok_or_else(|| {
        Failure::Declined("the masters do not list the volumes: run this with sudo, and upgrade all masters first".to_owned())
    })
}

pub(super) async fn run(args: &args::Listing, out: &mut dyn Write) -> Result<(), Failure> {
    let (_, all) = Admin::inquire(&args.master, fetch).await?;
    enable::warn_of_hidden(saved_names());
    if args.json {
        return print(out, all.iter().map(as_json).collect::<Value>());
    }
    let rows = all.iter().map(|one| {
        [
            printable(one.name()),
            one.ownership(),
            show_bytes(one.bytes),
            one.size.map_or("-".to_owned(), show_bytes),
            one.copies.to_string(),
            one.oldest.map_or("-".to_owned(), local),
            printable(&one.path),
        ]
    });
    print(
        out,
        table(
            [
                "NAME",
                "OWNER",
                "USED",
                "SIZE",
                "COPIES",
                "OLDEST INSTANT",
                "PATH",
            ],
            rows,
        ),
    )?;
    for (one, host) in all
        .iter()
        .flat_map(|one| one.fenced.iter().map(move |host| (one, host)))
    {
        let [host, name] = [host.as_bytes(), one.name()].map(printable);
        print(
            out,
            format!("{host} has lost {name}, and is fenced until its containers have stopped."),
        )?;
    }
    Ok(())
}

fn as_json(one: &VolumeStatus) -> Value {
    json!({
        "name": verbatim(one.name()),
        "path": verbatim(&one.path),
        "shared": one.is_shared,
        "owner": one.owner,
        "owner_silent": one.is_silent,
        "fenced": one.fenced,
        "bytes": one.bytes,
        "bytes_max": one.size,
        "copies": one.copies,
        "oldest_unix_s": one.oldest.map(|at| at.seconds),
    })
}
