//! `dfs revoke`: cuts off identities, and reports which minions have confirmed it.

use crate::{
    args,
    shared::{
        failure::Failure,
        renewal,
        text::{count, print, printable, span},
        trust::{Trust, select, soon},
    },
};
use dfs_proto::service::{IdentityState, IdentityStatus, Revocation};
use dfs_trust::{IdentityId, Role};
use serde_json::{Value, json};
use std::io::Write;

/// Runs `dfs revoke`.
pub(crate) async fn run(args: &args::Revoke, out: &mut dyn Write) -> Result<(), Failure> {
    let trust = Trust::of(&args.master).await?;
    let all = trust.identities().await?;
    let group = trust.admin.group().await?;
    let members = group.masters.iter();
    let members: Vec<_> = members.filter_map(|one| one.identity).collect();
    let is_named = |one: &IdentityStatus| {
        let mut names = args.names.iter();
        names.any(|name| one.machine.eq_ignore_ascii_case(name.trim()))
    };
    let (replaced, current): (Vec<_>, Vec<_>) = all
        .iter()
        .cloned()
        .partition(|one| is_named(one) && is_replaced(&all, &members, one));
    let mut chosen = select(&current, "identity", &args.names)?;
    chosen.extend(&replaced);
    if args.lose_blocks {
        let minions = Vec::from_iter(chosen.iter().filter_map(|one| one.minion));
        trust.admin.announce_loss(&minions, true).await?;
    }
    let ids = chosen.iter().map(|one| one.principal.id).collect();
    let call = trust.client.revoke(soon(), ids, args.lose_blocks);
    let done = trust.call("revoke", trust.renewing(call)).await?;
    renewal::warn_of_neighbours(&all, &chosen);
    match args.json {
        true => print(out, as_json(&chosen, &done)),
        false => print(out, as_text(&chosen, &done)),
    }
}

/// Whether a later `dfs invite master` has replaced this admin or former master on its machine.
fn is_replaced(all: &[IdentityStatus], members: &[IdentityId], one: &IdentityStatus) -> bool {
    let is_successor = |other: &IdentityStatus| {
        other.principal.role == Role::Master
            && other.machine == one.machine
            && other.joined > one.joined
    };
    matches!(one.principal.role, Role::Admin | Role::Master)
        && one.state != IdentityState::Revoked
        && !members.contains(&one.principal.id)
        && all.iter().any(is_successor)
}

fn as_text(revoked: &[&IdentityStatus], done: &Revocation) -> String {
    let mut lines = Vec::new();
    for one in revoked {
        let machine = printable(one.machine.as_bytes());
        lines.push(format!("revoked {} on {machine}", one.principal));
    }
    let minions = done.confirmed.len() + done.unconfirmed.len();
    lines.push(format!(
        "cut off after {}, confirmed by {} of {}{}",
        span(done.took_ms),
        done.confirmed.len(),
        count(minions as u64, "minion"),
        if done.sessions > 0 {
            "; unflushed writes are lost"
        } else {
            ""
        }
    ));
    for (minion, host) in &done.unconfirmed {
        lines.push(format!(
            "minion {minion} on {} has not confirmed; it serves no blocks after 60 s without a master",
            printable(host.as_bytes())
        ));
    }
    lines.extend(done.renewal.as_ref().map(renewal::as_text));
    lines.join("\n")
}

fn as_json(revoked: &[&IdentityStatus], done: &Revocation) -> Value {
    json!({
        "revoked": revoked.iter().map(|one| one.principal.id.to_string()).collect::<Value>(),
        "renewal": done.renewal.as_ref().map(renewal::as_json),
        "sessions": done.sessions,
        "took_ms": done.took_ms,
        "confirmed": done.confirmed.iter().map(|minion| minion.0).collect::<Value>(),
        "unconfirmed": done.unconfirmed.iter().map(|(minion, _)| minion.0).collect::<Value>(),
    })
}
