//! `dfs identity`: lists and adds identities, changes a client's rights, and confirms restored ones.

use crate::{
    args,
    shared::{
        failure::Failure,
        snapshots::local,
        text::{Table, print, printable},
        trust::{Trust, after_marking, select, soon},
    },
};
use dfs_proto::service::{IdentityState, IdentityStatus, Rights};
use dfs_trust::{IdentityId, Role};
use serde_json::{Value, json};
use std::io::Write;

/// Runs `dfs identity`.
pub(crate) async fn run(args: &args::Identity, out: &mut dyn Write) -> Result<(), Failure> {
    match args {
        args::Identity::List(args) => {
            let all = Trust::of(&args.master).await?.identities().await?;
            show(&all, args.json, out)
        }
        args::Identity::Add(args) => add(args, out).await,
        args::Identity::Set(args) => show(&set(args).await?, args.listing.json, out),
        args::Identity::Confirm(args) => show(&confirm(args).await?, args.listing.json, out),
    }
}

async fn add(args: &args::IdentityAdd, out: &mut dyn Write) -> Result<(), Failure> {
    let trust = Trust::of(&args.listing.master).await?;
    let default = Rights {
        squash: true,
        ..Rights::default()
    };
    let rights = trust.amend(default, &args.rights).await?;
    let call = trust
        .client
        .add_client(after_marking(), args.name.clone(), rights);
    let added = trust.call("add", call).await?;
    match args.listing.json {
        true => print(
            out,
            json!({ "identity": added.id.to_string(), "dns_name": added.dns_name() }),
        ),
        false => print(out, added.dns_name()),
    }
}

async fn set(args: &args::IdentitySet) -> Result<Vec<IdentityStatus>, Failure> {
    let trust = Trust::of(&args.listing.master).await?;
    let mut clients = trust.identities().await?;
    clients.retain(|one| one.principal.role == Role::Client && one.state != IdentityState::Revoked);
    let client = select(&clients, "client", std::slice::from_ref(&args.name))?[0];
    let rights = trust.amend(client.rights, &args.rights).await?;
    let id = client.principal.id;
    let call = trust.client.set_rights(after_marking(), id, rights);
    trust.call(&client.principal.to_string(), call).await?;
    current(&trust, &[id]).await
}

async fn confirm(args: &args::IdentityConfirm) -> Result<Vec<IdentityStatus>, Failure> {
    let trust = Trust::of(&args.listing.master).await?;
    let mut waiting = trust.identities().await?;
    waiting.retain(|one| one.state == IdentityState::Unconfirmed);
    let chosen = match args.all {
        true => waiting.iter().collect(),
        false => select(&waiting, "unconfirmed identity", &args.names)?,
    };
    let ids: Vec<_> = chosen.iter().map(|one| one.principal.id).collect();
    trust
        .call("confirm", trust.client.confirm(soon(), ids.clone()))
        .await?;
    current(&trust, &ids).await
}

async fn current(trust: &Trust, ids: &[IdentityId]) -> Result<Vec<IdentityStatus>, Failure> {
    let mut all = trust.identities().await?;
    all.retain(|one| ids.contains(&one.principal.id));
    Ok(all)
}

fn show(all: &[IdentityStatus], json: bool, out: &mut dyn Write) -> Result<(), Failure> {
    if json {
        return print(out, all.iter().map(as_json).collect::<Value>());
    }
    let mut table = Table::new(&[
        "IDENTITY", "MACHINE", "ROLE", "STATE", "LINKS", "JOINED", "RIGHTS",
    ]);
    for one in all {
        let role = one.principal.role;
        table.line(vec![
            one.principal.id.to_string(),
            printable(one.machine.as_bytes()),
            one.minion
                .map_or(role.to_string(), |number| format!("{role} {number}")),
            state(one).to_owned(),
            one.links.to_string(),
            local(one.joined),
            rights(one),
        ]);
    }
    print(out, table.render().trim_end())
}

fn state(one: &IdentityStatus) -> &'static str {
    match one.state {
        IdentityState::Active => "active",
        IdentityState::Unconfirmed => "unconfirmed",
        IdentityState::Revoked => "revoked",
    }
}

fn rights(one: &IdentityStatus) -> String {
    if one.principal.role != Role::Client {
        return String::new();
    }
    let below = match one.path.is_empty() {
        true => "below a removed directory".to_owned(),
        false => format!("below {}", printable(&one.path)),
    };
    let parts = [
        Some(if one.rights.read_only {
            "read-only"
        } else {
            "read-write"
        }),
        one.rights.below.map(|_| below.as_str()),
        one.rights.squash.then_some("root squashed"),
        one.external.then_some("external issuer"),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
}

fn as_json(one: &IdentityStatus) -> Value {
    json!({
        "identity": one.principal.id.to_string(),
        "machine": one.machine,
        "role": one.principal.role.as_str(),
        "minion": one.minion.map(|minion| minion.0),
        "state": state(one),
        "links": one.links,
        "joined_unix_s": one.joined.seconds,
        "below": one.rights.below.map(|_| String::from_utf8_lossy(&one.path)),
        "read_only": one.rights.read_only,
        "squash_root": one.rights.squash,
        "external": one.external,
    })
}
