//! `dfs up --metrics`: the master serves at the chosen address, the other daemons on free ports.

use super::{cluster::Cluster, find};
use crate::{
    failure::{Failure, machine},
    launch::Detached,
    mounts::{self, State},
    network,
};
use dfs_host::monitor::{MetricsAddress, noted_url};
use std::{
    fs,
    io::ErrorKind,
    net::{TcpListener, ToSocketAddrs},
    path::Path,
};

/// The usual address of a master's page.
const DEFAULT: &str = "127.0.0.1:7480";

/// The metrics option of each daemon. Without an address, their own settings apply.
#[derive(Default)]
pub(super) struct Plan {
    page: Option<MetricsAddress>,
    /// Whether a running master must restart to serve there.
    pub(super) moves_page: bool,
}

impl Plan {
    /// The plan for `--metrics`. The option lasts until `dfs down`, so that a crash does not end the page.
    pub(super) fn of(
        cluster: &Cluster,
        option: Option<&Option<MetricsAddress>>,
    ) -> Result<Plan, Failure> {
        let file = cluster.data.join("run/metrics");
        let plan = match option {
            Some(named) => Plan::new(cluster, named.as_ref())?,
            None if cluster.is_started() => {
                let saved = match fs::read_to_string(&file) {
                    Err(error) if error.kind() == ErrorKind::NotFound => None,
                    read => Some(read.map_err(machine(format!("read {}", file.display())))?),
                };
                let page = saved.and_then(|line| line.trim().parse().ok());
                return Ok(Plan {
                    page,
                    moves_page: false,
                });
            }
            None => Plan::default(),
        };
        let line = plan.page.as_ref().map(|page| format!("{page}\n"));
        let doing = format!("write {}", file.display());
        fs::write(&file, line.unwrap_or_default()).map_err(machine(doing))?;
        Ok(plan)
    }

    /// Rejects an unusable address before a running master is stopped for it.
    fn new(cluster: &Cluster, named: Option<&MetricsAddress>) -> Result<Plan, Failure> {
        let url = cluster
            .master()
            .pid()
            .and_then(|_| noted_url(&cluster.data.join("master")));
        let current = url
            .as_deref()
            .map(|url| url.trim_start_matches("http://").trim_end_matches('/'));
        let moves_page = match named {
            None => current.is_none(),
            Some(MetricsAddress::Off) => current.is_some(),
            Some(MetricsAddress::At(wanted)) => {
                check_usable(wanted, current)?;
                let mut addresses = wanted.to_socket_addrs().into_iter().flatten();
                !addresses.any(|address| current == Some(&address.to_string()))
            }
        };
        let page = named
            .cloned()
            .unwrap_or_else(|| match TcpListener::bind(DEFAULT) {
                Ok(_) => MetricsAddress::At(DEFAULT.to_owned()),
                Err(_) => any_port(DEFAULT),
            });
        Ok(Plan {
            page: Some(page),
            moves_page,
        })
    }

    pub(super) fn with_page(&self, master: Detached) -> Detached {
        serving(master, self.page.clone())
    }

    pub(super) fn with_port(&self, daemon: Detached) -> Detached {
        match &self.page {
            Some(MetricsAddress::At(page)) => serving(daemon, Some(any_port(page))),
            other => serving(daemon, other.clone()),
        }
    }
}

fn check_usable(wanted: &str, current: Option<&str>) -> Result<(), Failure> {
    let port = |address: &str| network::split(address).map(|(_, port)| port);
    let is_own = port(wanted) == current.and_then(port);
    match TcpListener::bind(wanted) {
        Err(error) if is_own && error.kind() == ErrorKind::AddrInUse => Ok(()),
        bound => bound
            .map(drop)
            .map_err(machine(format!("use --metrics {wanted}"))),
    }
}

fn any_port(address: &str) -> MetricsAddress {
    let host = network::split(address).map_or(address, |(host, _)| host);
    MetricsAddress::At(format!("{host}:0"))
}

fn serving(mut daemon: Detached, address: Option<MetricsAddress>) -> Detached {
    daemon
        .arguments
        .extend(address.map(|address| format!("--metrics={address}").into()));
    daemon
}

/// Lines with the URL of the page and those of all running daemons that serve metrics.
pub(super) async fn urls(cluster: &Cluster, dir: &Path) -> Vec<String> {
    let Some(page) = noted_url(&cluster.data.join("master")) else {
        return Vec::new();
    };
    let mut lines = vec![
        format!("  page   {page}"),
        format!("  scrape {page}metrics (master)"),
    ];
    let line = |url: String, name: &str| format!("         {url}metrics ({name})");
    for minion in cluster.minions().filter(|minion| minion.pid().is_some()) {
        let url = noted_url(&cluster.data.join(&minion.name));
        lines.extend(url.map(|url| line(url, &minion.name)));
    }
    if let Some(mount) = find::mount_at(dir)
        && let State::Serves(report) = mounts::ask(&mount).await
    {
        lines.extend(report.metrics.map(|url| format!("         {url} (mount)")));
    }
    lines
}
