//! `dfs invite`: obtains a token, and prints the command that redeems it.
//!
//! Only that command goes to standard output, so that `dfs join -` can read it from a pipe.

use crate::{
    args::{self, Guest},
    shared::{
        failure::{Failure, Obstacle},
        text::print,
        trust::{Trust, after_marking, join_line, master_address, roles},
    },
};
use dfs_host::report::{count, span};
use dfs_proto::service::{Invite, MasterRole, Rights};
use serde_json::json;
use std::{
    io::{IsTerminal, Write},
    time::Duration,
};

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
