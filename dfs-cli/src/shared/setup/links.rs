//! Tries the links between a joining machine and the cluster, in both directions.
//!
//! The leader names only daemons that it reaches itself, so the outage of another machine fails no join.

use crate::shared::{
    failure::Failure,
    text::printable,
    trust::{DIAL_TIMEOUT, soon},
};
use dfs_proto::{
    id::MinionId,
    service::{Links, LocatorClient, TrustClient},
    wire::{Address, Client, DialError, Dialed, Greeting, Keyring, ServiceKind, dial_as, within},
};
use dfs_trust::{Credentials, IdentityId, Role};
use futures::{
    StreamExt,
    future::join_all,
    stream::{self, FuturesUnordered},
};
use std::{collections::BTreeMap, net::UdpSocket, time::Duration};
use tokio::time::{Instant, sleep};

/// The pause between two rounds.
const INTERVAL: Duration = Duration::from_millis(250);
/// A fault counts once it has lasted this long. Daemons need a moment to find a new one.
const FAULT_TIME: Duration = Duration::from_secs(8);
/// The wait for a leader.
const ELECTION: Duration = Duration::from_secs(60);
/// Minions that are dialed concurrently.
const AT_ONCE: usize = 128;

const REMEDY: &str = "Open these TCP ports in the firewalls, or add a route. If the machines share \
    another network, such as a VPN, add the address there to `advertise` in /etc/dfs/minion.toml \
    and master.toml of each unreachable machine, and restart its daemons.";

/// A missing link, and the cause.
type Fault = (String, String);

/// Requires each host of `--advertise` after the first to be this machine's, because no server tries those.
pub(crate) fn check_further(hosts: &[String]) -> Result<(), Failure> {
    for host in hosts.iter().skip(1) {
        UdpSocket::bind((host.trim_matches(['[', ']']), 0)).map_err(|error| {
            Failure::Declined(format!(
                "{host} is not an address of this machine: {error}\n\
                 Compare --advertise with `ip address`, or start the VPN. Add a forwarded address \
                 afterwards, to `advertise` in /etc/dfs/minion.toml and master.toml."
            ))
        })?;
    }
    Ok(())
}

/// Fails with the links that a machine with these identities lacks.
pub(crate) async fn check(identities: &[Credentials], masters: &[String]) -> Result<(), Failure> {
    let of = |role| identities.iter().find(|one| one.principal().role == role);
    // A mere administrator needs no link but the one to the leader.
    let Some(identity) = [Role::Minion, Role::Client, Role::Master]
        .into_iter()
        .find_map(of)
    else {
        return Ok(());
    };
    let (keyring, master) = (
        Keyring::of(identity.clone()),
        of(Role::Master).map(|own| own.principal().id),
    );
    let (mut since, mut answered) = (BTreeMap::new(), Instant::now());
    loop {
        let began = Instant::now();
        match ask(&keyring, masters).await {
            Ok(links) => {
                let faults = faults(&keyring, links, master).await;
                if faults.is_empty() {
                    return Ok(());
                }
                since.retain(|link, _| faults.contains_key(link));
                let starts = faults
                    .keys()
                    .map(|link| *since.entry(link.clone()).or_insert(began));
                if starts
                    .min()
                    .is_some_and(|first| began >= first + FAULT_TIME)
                {
                    let lines = Vec::from_iter(
                        faults
                            .iter()
                            .map(|(link, why)| printable(format!("{link}: {why}").as_bytes())),
                    );
                    return Err(Failure::Declined(format!(
                        "links are missing:\n  {}\n{REMEDY}",
                        lines.join("\n  ")
                    )));
                }
                answered = Instant::now();
            }
            Err(why) if began >= answered + ELECTION => return Err(Failure::NotJoined(why)),
            Err(_) => {}
        }
        sleep(INTERVAL).await;
    }
}

/// Awaits the admission of a daemon, unless a link is missing.
pub(crate) async fn unless_missing<T>(
    identity: &Credentials,
    masters: &[String],
    admission: impl Future<Output = T>,
) -> Result<T, Failure> {
    let missing = Box::pin(async {
        loop {
            sleep(4 * INTERVAL).await;
            if let Err(failure) = check(std::slice::from_ref(identity), masters).await {
                return failure;
            }
        }
    });
    tokio::select! {
        admitted = admission => Ok(admitted),
        failure = missing => Err(failure),
    }
}

/// Asks the leader, whose entry begins with the address that has answered.
pub(crate) async fn ask(keyring: &Keyring, masters: &[String]) -> Result<Links, String> {
    let (address, dialed) = dial_any(keyring, masters, ServiceKind::Trust, None).await?;
    let answer = TrustClient::over(dialed.link).links(soon()).await;
    let mut links = answer
        .map_err(|error| error.to_string())?
        .map_err(|error| error.to_string())?;
    if let Some((_, addresses)) = links.masters.first_mut() {
        // The first address of a lone master may be a wildcard.
        *addresses = [address]
            .into_iter()
            .chain(addresses.drain(..).skip(1))
            .collect();
    }
    Ok(links)
}

/// Tries each link once. `master` is this machine's.
async fn faults(
    keyring: &Keyring,
    links: Links,
    master: Option<IdentityId>,
) -> BTreeMap<String, String> {
    let masters = links
        .masters
        .iter()
        .map(|(name, addresses)| try_master(keyring, name, addresses, master));
    let minions = stream::iter(&links.minions).map(async |(minion, name, addresses)| {
        let why = dial_any(keyring, addresses, ServiceKind::Minion, Some(*minion))
            .await
            .err()?;
        Some((format!("from here to minion {minion} on {name}"), why))
    });
    let (masters, minions) = tokio::join!(
        join_all(masters),
        minions.buffered(AT_ONCE).collect::<Vec<_>>()
    );
    let inbound = links
        .inbound
        .iter()
        .map(|(name, why)| (format!("from {name} to this minion"), why.clone()));
    masters
        .into_iter()
        .chain(minions)
        .flatten()
        .chain(inbound)
        .collect()
}

async fn try_master(
    keyring: &Keyring,
    name: &str,
    addresses: &[String],
    own: Option<IdentityId>,
) -> Option<Fault> {
    let link = match dial_any(keyring, addresses, ServiceKind::Locator, None).await {
        Ok((_, dialed)) => dialed.link,
        Err(why) => return Some((format!("from here to the master on {name}"), why)),
    };
    let own = own?;
    let group = LocatorClient::over(link)
        .masters(within(DIAL_TIMEOUT))
        .await
        .ok()?
        .ok()?;
    let entries = group.masters.iter().filter(|one| one.identity == Some(own));
    let latest = entries.min_by_key(|one| one.silent_ms)?;
    latest.silent_ms.map(|_| {
        (
            format!("from {name} to this master"),
            format!("{} does not answer", latest.address),
        )
    })
}

/// Dials all addresses at once, and those that followers name. Returns the first link, or all causes.
async fn dial_any(
    keyring: &Keyring,
    addresses: &[String],
    service: ServiceKind,
    minion: Option<MinionId>,
) -> Result<(String, Dialed), String> {
    let greeting = &Greeting {
        service,
        filesystem: None,
    };
    let dial = |at: Address| async move {
        (
            at.to_string(),
            dial_as(keyring, &at, greeting, DIAL_TIMEOUT).await,
        )
    };
    let mut known: Vec<Address> = addresses.iter().flat_map(|at| at.parse()).collect();
    // The path of another machine's socket may exist here too.
    if known.iter().any(|at| matches!(at, Address::Tcp(_))) {
        known.retain(|at| matches!(at, Address::Tcp(_)));
    }
    let (mut dials, mut causes) = (
        FuturesUnordered::from_iter(known.iter().cloned().map(dial)),
        Vec::new(),
    );
    while let Some((at, dialed)) = dials.next().await {
        match dialed {
            Ok(dialed) if dialed.welcome.minion == minion => return Ok((at, dialed)),
            Ok(_) => causes.push(format!("another daemon answers at {at}")),
            Err(error) => {
                causes.push(error.to_string());
                if let DialError::NotLeader { mut masters, .. } = error {
                    masters.retain(|at| !known.contains(at));
                    known.extend_from_slice(&masters);
                    dials.extend(masters.into_iter().map(dial));
                }
            }
        }
    }
    Err(causes.join("; "))
}
