//! `dfs invite`: obtains a token, and prints the command that redeems it.
//!
//! Only that command goes to standard output, so that `dfs join -` can read it from a pipe.

use super::link::{Trust, after_marking};
use crate::{
    args::{self, Guest},
    failure::Failure,
    network::{self, is_loopback, is_wildcard, split},
    obstacle::Obstacle,
    text::print,
};
use dfs_host::report::{count, span};
use dfs_proto::service::MasterRole;
use dfs_proto::service::{Invite, Rights, Status};
use dfs_trust::{Role, Secret};
use serde_json::json;
use std::io::{IsTerminal, Write};
use std::time::Duration;

/// The lifetime of a token by default.
const LIFETIME: Duration = Duration::from_secs(3600);

/// Runs `dfs invite`.
pub(crate) async fn run(args: &args::Invite, out: &mut dyn Write) -> Result<(), Failure> {
    let is_client = args.role == Guest::Client;
    if !is_client && args.rights != args::Rights::default() {
        return Err(Obstacle::RightsNeedClient.into());
    }
    let trust = Trust::of(&args.master).await?;
    let is_stored = args.machines.is_some() || args.lifetime.is_some();
    if args.cancel {
        trust
            .call("invite", trust.client.cancel_invites(after_marking()))
            .await?;
        return print(out, "all tokens are void");
    }
    let status = trust.admin.status_again().await?;
    let dialed = trust.admin.address.first_hop().to_string();
    let rights = Rights {
        squash: is_client,
        ..Rights::default()
    };
    let mut invite = Invite {
        roles: roles(args.role),
        rights: trust.amend(rights, &args.rights).await?,
        addresses: vec![master_address(&status, &dialed, args.advertise.as_deref())?],
        machine: None,
    };
    let (machines, lifetime) = (
        args.machines.unwrap_or(1),
        args.lifetime.unwrap_or(LIFETIME),
    );
    let token = if is_stored {
        // The token must outlast its first master.
        let followers = trust.admin.group().await?.masters.into_iter();
        invite.addresses.extend(
            followers
                .filter(|one| one.role == MasterRole::Follower)
                .map(|one| one.address),
        );
        trust
            .client
            .invite_many(after_marking(), invite, machines, lifetime)
            .await
    } else {
        trust.client.invite(after_marking(), invite).await
    };
    let token = trust.admin.answer("invite", token)?;
    if args.json {
        return print(out, json!({ "token": token.expose() }));
    }
    if std::io::stdout().is_terminal() {
        eprintln!(
            "On {}, within {}:",
            count(machines.into(), "machine"),
            span(lifetime.as_secs().saturating_mul(1000))
        );
    }
    print(out, join_line(&token))
}

pub(crate) fn roles(guest: Guest) -> Vec<Role> {
    match guest {
        Guest::Machine => vec![Role::Minion, Role::Client],
        Guest::Minion => vec![Role::Minion],
        Guest::Client => vec![Role::Client],
        Guest::Admin => vec![Role::Admin],
        Guest::Master => vec![Role::Master, Role::Admin],
        Guest::All => vec![Role::Minion, Role::Client, Role::Master, Role::Admin],
    }
}

/// The command to paste. Quotes protect the brackets of an IPv6 address from the shell.
pub(crate) fn join_line(token: &Secret<String>) -> String {
    let quote = if token.expose().contains('[') {
        "'"
    } else {
        ""
    };
    format!("sudo dfs join {quote}{}{quote}", token.expose())
}

/// The address under which other machines reach the master that this command has `dialed`.
///
/// Minions have no say in it: a malicious one could redirect the joining machines.
pub(crate) fn master_address(
    status: &Status,
    dialed: &str,
    advertise: Option<&str>,
) -> Result<String, Obstacle> {
    let bound = status.security.listen.iter().map(String::as_str);
    let known = [dialed].into_iter().chain(bound).filter_map(split);
    let best = known.min_by_key(|(host, _)| (is_loopback(host), is_wildcard(host)));
    let (host, port) = best.ok_or(Obstacle::NotSecured)?;
    let host = match advertise {
        Some(named) => named.to_owned(),
        None if is_wildcard(host) => network::current_host(status).ok_or(Obstacle::NoAddress)?,
        None => host.to_owned(),
    };
    Ok(format!("{host}:{port}"))
}
