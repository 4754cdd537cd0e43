//! Finds the leading master and asks it for [`Facts`], or describes the group if none leads.

use super::{Admin, PAGE_TIMEOUT, ask};
use crate::shared::{
    failure::{Cause, Failure, Outage},
    place::Masters,
    text::{Table, printable, span, thousands},
};
use dfs_host::paths;
use dfs_proto::{
    error::FsError,
    service::{
        Condition, Fact, Facts, Findings, Fleet, GroupStatus, LocatorClient, Status, Wanted,
    },
    wire::{
        self, Address, Client, DialError, Greeting, Keyring, Link, Remembered, ServiceKind,
        dial_as, within,
    },
};
use dfs_trust::Role;
use futures::{StreamExt, stream::FuturesUnordered};
use std::{collections::VecDeque, time::Duration};
use tokio::time::{Instant, sleep, timeout};

/// The wait while masters answer, but none leads.
const ELECTION: Duration = Duration::from_secs(4);
/// The wait for one master of a group before the next one is dialed too.
const STAGGER: Duration = Duration::from_millis(200);
/// The pause before all masters are dialed again.
const RETRY: Duration = Duration::from_millis(50);
/// Timeout of a dial that `--timeout` does not cover. A dial takes up to five round trips, which
/// must fit several times on a link of 400 ms with loss.
pub(crate) const DIAL_TIMEOUT: Duration = Duration::from_secs(10);

/// The state of a search among the masters of a group.
struct Search<'a> {
    keyring: &'a Keyring,
    known: Vec<Address>,
    /// The masters that answered without leading.
    followers: Vec<Address>,
    errors: Vec<DialError>,
}

const fn greeting(service: ServiceKind) -> Greeting {
    Greeting {
        service,
        filesystem: None,
    }
}

/// The named masters, and then the others that this machine remembers of their group.
pub(crate) fn known(masters: &Masters, keyring: &Keyring) -> Vec<Address> {
    let listed = &masters.addresses;
    let identities = keyring
        .folder()
        .into_iter()
        .chain([paths::identity(Role::Client)]);
    let group = Remembered::find(listed, &Vec::from_iter(identities));
    let remembered = group.into_iter().flat_map(|group| group.masters);
    let further = remembered.filter(|address| !listed.contains(address));
    listed.iter().cloned().chain(further).collect()
}

/// Connects to the admin service within `patience`. Also returns the time that an election has taken.
pub(super) async fn dial(
    masters: &Masters,
    keyring: &Keyring,
    patience: Duration,
) -> Result<(Address, Link, Duration), Failure> {
    let listed = &masters.addresses;
    let mut search = Search {
        keyring,
        known: known(masters, keyring),
        followers: Vec::new(),
        errors: Vec::new(),
    };
    let started = Instant::now();
    loop {
        let until = Instant::now() + patience;
        if let Some((address, link)) = search.round(until).await {
            let is_group = !search.followers.is_empty() || search.known.len() > listed.len();
            return Ok((
                address,
                link,
                if is_group {
                    started.elapsed()
                } else {
                    Duration::ZERO
                },
            ));
        }
        let is_final =
            search.followers.is_empty() || search.errors.iter().any(DialError::is_refusal);
        if is_final || started.elapsed() >= ELECTION {
            return Err(search.failure(masters).await);
        }
        sleep(RETRY).await;
    }
}

impl Search<'_> {
    /// Adds addresses, and returns those that are new.
    fn learn(&mut self, mut addresses: Vec<Address>) -> Vec<Address> {
        addresses.retain(|address| !self.known.contains(address));
        self.known.extend_from_slice(&addresses);
        addresses
    }

    /// Dials each address, and the leader through each follower. A frozen master delays the others only briefly.
    async fn round(&mut self, until: Instant) -> Option<(Address, Link)> {
        let (mut waiting, mut dials) =
            (VecDeque::from(self.known.clone()), FuturesUnordered::new());
        let (keyring, greeting) = (self.keyring, &const { greeting(ServiceKind::Admin) });
        self.errors.clear();
        let mut followers = Vec::new();
        loop {
            dials.extend(waiting.pop_front().map(|address| async move {
                let dialed = dial_as(
                    keyring,
                    &address,
                    greeting,
                    until.duration_since(Instant::now()),
                )
                .await;
                (address, dialed)
            }));
            match timeout(STAGGER, dials.next()).await {
                // One of the followers may be elected while a dial hangs.
                Err(_) if waiting.is_empty() && Instant::now() + STAGGER < until => {
                    waiting.extend(followers.drain(..))
                }
                Err(_) => {}
                Ok(None) => return None,
                // All masters have answered directly, and one was elected since.
                Ok(Some((Address::Relayed(_), Ok(_))))
                    if dials.is_empty() && self.errors.is_empty() =>
                {
                    return None;
                }
                Ok(Some((address, Ok(dialed)))) => return Some((address, dialed.link)),
                Ok(Some((Address::Relayed(_), Err(_)))) => {}
                Ok(Some((address, Err(DialError::NotLeader { masters, .. })))) => {
                    waiting.push_back(address.relayed());
                    followers.push(address.clone());
                    if !self.followers.contains(&address) {
                        self.followers.push(address);
                    }
                    let leader = masters.first().cloned();
                    waiting.extend(self.learn(masters));
                    waiting
                        .make_contiguous()
                        .sort_by_key(|one| (Some(one) != leader.as_ref(), one.is_relayed()));
                }
                Ok(Some((_, Err(error)))) => self.errors.push(error),
            }
        }
    }

    async fn failure(self, masters: &Masters) -> Failure {
        let errors: Vec<_> = self.errors.iter().map(DialError::to_string).collect();
        let mut why = errors.join("; ");
        // Only the sender knows of an image.
        let asked = self.followers.iter().map(|one| alarms(self.keyring, one));
        let mut all = futures::future::join_all(asked).await.into_iter();
        let alarms = all.find(|one| !one.is_empty()).unwrap_or_default();
        // A follower takes masters of an old release for silent, although one of them may lead.
        let is_unheard = alarms.is_empty() || self.errors.iter().any(DialError::is_other_release);
        if is_unheard && self.errors.iter().any(DialError::is_refusal) {
            return Failure::Untrusted(why);
        }
        let mut outage = Outage::Silent(masters.because.clone());
        if let Some(follower) = self.followers.first() {
            (why, outage) = match describe(self.keyring, follower).await {
                Some(group) if group.leader().is_some() => (why, outage),
                Some(group) if group.voters().1 == 0 => (
                    format!("{why}; the master at {follower} is a spare without data"),
                    outage,
                ),
                Some(group) => {
                    // If a majority answers, the alarms have the reason.
                    let reason = match !alarms.is_empty() && has_majority(&group) {
                        true => ", as far as this machine sees".to_owned(),
                        false => format!(": {}", margin(&group)),
                    };
                    let why = format!("no master leads{reason}\n{}", table(&group).trim_end());
                    (why, Outage::Leaderless)
                }
                None => (format!("no master leads: {why}"), Outage::Leaderless),
            };
        }
        if !alarms.is_empty() {
            outage = Outage::Explained;
        }
        Failure::Unreachable {
            why: why + &alarms,
            outage,
            cause: Cause::Silence,
        }
    }
}

/// Asks any master for its view of the group.
async fn describe(keyring: &Keyring, master: &Address) -> Option<GroupStatus> {
    let dialed = dial_as(
        keyring,
        master,
        &greeting(ServiceKind::Locator),
        DIAL_TIMEOUT,
    )
    .await;
    let locator = LocatorClient::over(dialed.ok()?.link);
    locator.masters(within(DIAL_TIMEOUT)).await.ok()?.ok()
}

/// The view of the first of these masters that answers. A frozen one delays the others only briefly.
pub(crate) async fn describe_any(keyring: &Keyring, masters: &[Address]) -> Option<GroupStatus> {
    let (mut waiting, mut asked) = (masters.iter(), FuturesUnordered::new());
    loop {
        asked.extend(waiting.next().map(|master| describe(keyring, master)));
        if let Ok(answer) = timeout(STAGGER, asked.next()).await
            && let Some(group) = answer?
        {
            return Some(group);
        }
    }
}

/// Asks any master for the faults that it sees.
pub(crate) async fn findings(keyring: &Keyring, master: &Address) -> Findings {
    match dial_as(
        keyring,
        master,
        &greeting(ServiceKind::Locator),
        DIAL_TIMEOUT,
    )
    .await
    {
        Ok(dialed) => wire::findings(dialed, DIAL_TIMEOUT).await,
        Err(_) => Findings::default(),
    }
}

/// The alarms of [`findings`], as further lines of a failure.
pub(crate) async fn alarms(keyring: &Keyring, master: &Address) -> String {
    let alarms = findings(keyring, master).await.alarms.into_iter();
    alarms
        .map(|one| {
            format!(
                "\nALARM  {}\n       {}",
                printable(one.what.as_bytes()),
                printable(one.remedy.as_bytes())
            )
        })
        .collect()
}

fn has_majority(group: &GroupStatus) -> bool {
    let (answering, all) = group.voters();
    answering > all / 2
}

/// Says how many voters answer, and what further losses would mean.
pub(crate) fn margin(group: &GroupStatus) -> String {
    let (answering, all) = group.voters();
    match group.keeping_up() {
        fewer if fewer < answering => format!("{fewer} of {all} keep up; {}", group.margin()),
        _ => format!("{answering} of {all} answer; {}", group.margin()),
    }
}

/// A table of the masters.
pub(crate) fn table(group: &GroupStatus) -> String {
    let mut table = Table::new(&[
        "MASTER", "ROLE", "STATE", "LAG", "SYNC", "ID", "BUILD", "ADDRESS",
    ]);
    for master in &group.masters {
        let measured = |text: String| {
            if master.silent_ms.is_none() {
                text
            } else {
                "-".to_owned()
            }
        };
        let state = if master.keeps_up() {
            "answers"
        } else {
            "behind"
        };
        let cells = [
            group.name(master),
            master.role.word().to_owned(),
            master
                .silent_ms
                .map_or(state.to_owned(), |ms| format!("silent for {}", span(ms))),
            measured(thousands(master.lag)),
            measured(format!(
                "{}.{} ms",
                master.sync_us / 1000,
                master.sync_us / 100 % 10
            )),
            master.member.to_string(),
            master.build.clone(),
            master.address.clone(),
        ];
        table.line(
            cells
                .iter()
                .map(|cell| printable(cell.as_bytes()))
                .collect(),
        );
    }
    let mut text = table.render();
    for master in &group.masters {
        if let Some(why) = &master.behind {
            text += &printable(format!("{} {why}", group.name(master)).as_bytes());
            text.push('\n');
        }
    }
    text
}

/// The timeout of a call that makes the daemons try their disks.
const TRIAL_TIMEOUT: Duration = Duration::from_secs(30);

impl Admin {
    /// Those of the wanted facts that this identity may see.
    pub(crate) async fn facts(&self, wanted: Wanted, timeout: Duration) -> Result<Facts, Failure> {
        ask!(self, "status", facts(wanted), timeout).await
    }

    /// Extracts a value from some facts. It is absent only if this identity may not see it.
    pub(crate) async fn fact<T>(
        &self,
        facts: &[Fact],
        value: impl FnOnce(Facts) -> Option<T>,
    ) -> Result<T, Failure> {
        self.fact_within(facts, PAGE_TIMEOUT, value).await
    }

    async fn fact_within<T>(
        &self,
        facts: &[Fact],
        timeout: Duration,
        value: impl FnOnce(Facts) -> Option<T>,
    ) -> Result<T, Failure> {
        let wanted = Wanted {
            is_command: Some(()),
            ..Wanted::only(facts)
        };
        let why = "this identity may not do this; run `sudo dfs` on a master's machine, or join with a token of `dfs invite admin`";
        match (value(self.facts(wanted, timeout).await?), &self.relayed) {
            (Some(value), _) => Ok(value),
            (None, Some(why)) => Err(Failure::Untrusted(why.clone())),
            (None, None) => self.answer("status", Ok(Err(FsError::Denied(why.to_owned())))),
        }
    }

    /// Whether the leader or a relaying mount runs the previous release.
    pub(crate) async fn is_previous(&self) -> Result<bool, Failure> {
        let facts = self.facts(Wanted::only(&[Fact::IsCurrent]), PAGE_TIMEOUT);
        Ok(facts.await?.is_current.is_none())
    }

    /// The time that `--timeout` leaves for the first reply.
    fn left(&self) -> Duration {
        self.first.duration_since(Instant::now())
    }

    /// The facts of `dfs status`, after a trial of all disks.
    pub(crate) async fn summary(&self) -> Result<Facts, Failure> {
        // The trial may take longer than `--timeout`, so a cheap call first shows that the leader answers.
        self.facts(Wanted::default(), self.left()).await?;
        let wanted = Wanted {
            tries_disks: Some(()),
            ..Wanted::summary_and(&[Fact::Sessions])
        };
        self.facts(wanted, TRIAL_TIMEOUT).await
    }

    /// The cluster's health. The first request of a link must be answered within `--timeout`.
    pub(crate) async fn condition(&self, is_first: bool) -> Result<Condition, Failure> {
        let timeout = if is_first { self.left() } else { PAGE_TIMEOUT };
        (self.fact_within(&[Fact::Condition], timeout, |all| all.condition)).await
    }

    /// The state of the cluster, as the first request of a link.
    pub(crate) async fn status(&self) -> Result<Status, Failure> {
        Ok(self.condition(true).await?.status)
    }

    /// The state of the cluster with its sessions, at any time after the first request.
    pub(crate) async fn status_again(&self) -> Result<Status, Failure> {
        let status = |all: Facts| {
            let sessions = all.sessions.unwrap_or_default();
            Some(Status {
                sessions,
                ..all.condition?.status
            })
        };
        self.fact(&[Fact::Condition, Fact::Sessions], status).await
    }

    /// The machines.
    pub(crate) async fn fleet(&self) -> Result<Fleet, Failure> {
        Ok(self.condition(false).await?.fleet)
    }

    /// The masters. Those of a group try their disks first.
    pub(crate) async fn group(&self) -> Result<GroupStatus, Failure> {
        let group = self.fact(&[Fact::Masters], |all| all.masters).await?;
        if group.masters.len() <= 1 {
            return Ok(group);
        }
        (self.fact(&[Fact::Masters, Fact::MastersBehind], |all| {
            Some(all.group())
        }))
        .await
    }
}
