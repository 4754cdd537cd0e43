//! Completes the settings of a further master, starts it, and waits for its admission.

use super::{
    disks,
    enrol::group_of,
    links,
    site::{Installation, Part},
    start::{Route, advertise},
};
use crate::shared::{
    admin::leader,
    failure::{Failure, Obstacle},
    network::{self, MASTER_PORT},
    trust::DIAL_TIMEOUT,
};
use dfs_host::paths;
use dfs_master::folder::{self, Leftover};
use dfs_proto::{
    service::{GroupStatus, MasterRole},
    wire::{Greeting, ServiceKind, dial},
};
use dfs_trust::Credentials;
use std::time::Duration;
use tokio::time::{Instant, interval};

/// Time for a started master to reach the leader.
const ENLIST_TIMEOUT: Duration = Duration::from_secs(30);
/// The wait for a promotion that is due. A large file system takes longer, and needs no command.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between checks of the group.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Whether this machine's master serves.
pub(crate) async fn leads(site: &Installation) -> bool {
    let greeting = Greeting {
        service: ServiceKind::Admin,
        filesystem: None,
    };
    site.master.daemon.runs()
        && dial(&site.master_socket(), &greeting, DIAL_TIMEOUT)
            .await
            .is_ok()
}

/// Returns the group once it lists this machine's master.
pub(crate) async fn start(
    part: &mut Part,
    identity: &Credentials,
    route: &Route,
) -> Result<GroupStatus, Failure> {
    let unreachable = || Failure::TokenUnreachable(route.masters.join(", "));
    let group = group_of(identity, &route.masters)
        .await
        .ok_or_else(unreachable)?;
    part.daemon.stop().await?;
    clear(part, &group)?;
    let listen = part.settings.list("listen");
    let port = match listen.iter().find_map(|address| network::split(address)) {
        Some((_, port)) => port,
        None => {
            let port = network::free_port(MASTER_PORT);
            part.settings.set("listen", vec![network::wildcard(port)]);
            port
        }
    };
    if route.overrides {
        advertise(part, &route.hosts, port);
    }
    part.settings.set("join", route.masters.clone());
    for (key, value) in group.settings {
        part.settings.set(&key, value);
    }
    for folder in [&part.data[0], &paths::authority()] {
        disks::hand_over(folder, part.owner())?;
    }
    part.apply().await?;
    links::unless_missing(identity, &route.masters, admitted(identity, route))
        .await?
        .ok_or_else(|| Obstacle::NotEnlisted(part.daemon.log()).into())
}

/// Gives the master several addresses. The administrator restarts one that runs, because it may lead.
pub(crate) fn advertise_several(part: &mut Part, hosts: &[String]) -> Result<(), Failure> {
    if hosts.len() < 2 {
        return Ok(());
    }
    let before = part.settings.list("advertise");
    let known = [before.clone(), part.settings.list("listen")].concat();
    let port = known.iter().find_map(|at| network::split(at));
    advertise(part, hosts, port.map_or(MASTER_PORT, |(_, port)| port));
    if part.daemon.runs() && part.settings.list("advertise") != before {
        eprintln!("dfs: the master advertises its new addresses once you restart it");
    }
    part.save()
}

/// Deletes the log of a former member, and an authority that the group may have renewed since.
fn clear(part: &Part, group: &GroupStatus) -> Result<(), Failure> {
    let data = &part.data[0];
    match folder::leftover(data) {
        Leftover::Nothing => {}
        Leftover::Member(id)
            if group.masters.iter().any(|one| one.member == id) && group.leader().is_some() => {}
        // Only a leader can confirm that the group has continued without this member.
        Leftover::Member(_) if group.leader().is_some() => {
            folder::MEMBER_ENTRIES
                .iter()
                .try_for_each(|name| disks::remove(&data.join(name)))?;
        }
        Leftover::Member(_) | Leftover::Outdated => {
            return Err(Obstacle::EarlierMaster(data.display().to_string()).into());
        }
    }
    match *data == paths::master_data() {
        true => disks::entries(&paths::authority())?
            .iter()
            .try_for_each(|path| disks::remove(path)),
        false => disks::remove(&data.join("authority")),
    }
}

async fn admitted(identity: &Credentials, route: &Route) -> Option<GroupStatus> {
    let (started, mut poll) = (Instant::now(), interval(POLL_INTERVAL));
    while started.elapsed() < ENLIST_TIMEOUT {
        poll.tick().await;
        let Some(group) = group_of(identity, &route.masters).await else {
            continue;
        };
        let mut all = group.masters.iter();
        let Some(own) = all
            .find(|one| one.identity == Some(identity.principal().id) && one.silent_ms.is_none())
        else {
            continue;
        };
        let is_due = !own.role.votes()
            && group.masters.len() > 2
            && (group.voters().1 < 3 || group.masters.len() == 5);
        let is_admitted = own.role != MasterRole::Spare || group.masters.len() <= 2;
        if is_admitted && !is_due || started.elapsed() >= PROMOTION_TIMEOUT {
            return Some(group);
        }
    }
    None
}

/// Says what the group survives now, or what it waits for.
pub(crate) fn as_text(group: &GroupStatus) -> String {
    match (group.voters(), group.masters.len()) {
        ((_, 1), 2) => "It waits for a third master: two would survive no loss.".to_owned(),
        ((_, 1), _) => {
            "It fetches the metadata; `dfs master list` shows when it is a follower.".to_owned()
        }
        ((answering, all), _) if answering < all => {
            "It takes the place of a master that is silent for 60 s; see `dfs master list`."
                .to_owned()
        }
        _ => format!("Masters: {}.", leader::margin(group)),
    }
}
