//! Finds this machine's name, address and free ports. No function here sends a packet.

use dfs_host::{paths, settings::SettingsFile};
use dfs_proto::service::Status;
use std::{
    fs,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, TcpListener, UdpSocket},
};

/// The positions of the host names that match best: exactly, in any case, or without a domain.
pub(crate) fn named(hosts: &[&str], typed: &str) -> Vec<usize> {
    let typed = typed.trim();
    let is_short_of = |short: &str, long: &str| {
        long.split('.')
            .next()
            .is_some_and(|first| first.eq_ignore_ascii_case(short))
    };
    let rank = |host: &str| {
        (
            host == typed,
            host.eq_ignore_ascii_case(typed),
            is_short_of(host, typed) || is_short_of(typed, host),
        )
    };
    let best = hosts
        .iter()
        .map(|host| rank(host))
        .max()
        .filter(|best| best.1 || best.2);
    (0..hosts.len())
        .filter(|at| Some(rank(hosts[*at])) == best)
        .collect()
}

pub(crate) use dfs_proto::mount::MASTER_PORT;
/// The default port of a minion.
pub(crate) const MINION_PORT: u16 = 7500;
/// An address for documentation (RFC 3849), which only a default route covers.
const DISTANT_IPV6: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 0xffff, 0, 0, 0, 0, 1);

pub(crate) fn host_name() -> String {
    dfs_host::procfs::host_name().unwrap_or_else(|| "localhost".to_owned())
}

/// The listen address for all interfaces, with IPv6 if one socket can serve both families.
pub(crate) fn wildcard(port: u16) -> String {
    match fs::read("/proc/sys/net/ipv6/bindv6only").is_ok_and(|only| only.starts_with(b"0")) {
        true => format!("[::]:{port}"),
        false => format!("0.0.0.0:{port}"),
    }
}

/// The first free port from `first` on.
pub(crate) fn free_port(first: u16) -> u16 {
    let is_free = |port: &u16| TcpListener::bind(wildcard(*port)).is_ok();
    (first..u16::MAX).find(is_free).unwrap_or(first)
}

/// The host and port of a TCP address.
pub(crate) fn split(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    Some((host, port.parse().ok()?)).filter(|_| !address.starts_with("unix:"))
}

pub(crate) fn is_wildcard(host: &str) -> bool {
    ip_of(host).is_some_and(|ip| ip.is_unspecified())
}

pub(crate) fn is_loopback(host: &str) -> bool {
    ip_of(host).map_or(host == "localhost", |ip| ip.is_loopback())
}

fn ip_of(host: &str) -> Option<IpAddr> {
    host.trim_matches(['[', ']']).parse().ok()
}

/// Formats an IP address so that a port can follow.
pub(crate) fn host_of(ip: IpAddr) -> String {
    match ip.to_canonical() {
        IpAddr::V4(ip) => ip.to_string(),
        IpAddr::V6(ip) => format!("[{ip}]"),
    }
}

/// The host that the installed minion advertises, or else a detected address.
pub(crate) fn own_host() -> Option<String> {
    let minion = SettingsFile::open(&paths::settings().join("minion.toml")).ok();
    let advertised =
        minion.and_then(|file| Some(split(file.list("advertise").first()?)?.0.to_owned()));
    advertised
        .filter(|host| !is_wildcard(host))
        .or_else(detected_host)
}

/// Like [`own_host`], without an IP address that neither this machine nor any minion still has.
pub(crate) fn current_host(status: &Status) -> Option<String> {
    let addresses = || {
        status
            .minions
            .iter()
            .flat_map(|one| &one.addresses)
            .flat_map(|at| split(at))
    };
    let is_gone = |host: &String| {
        ip_of(host).is_some_and(|ip| UdpSocket::bind((ip, 0)).is_err())
            && !status.minions.is_empty()
            && addresses().all(|(other, _)| other != host)
    };
    own_host()
        .filter(|host| !is_gone(host))
        .or_else(detected_host)
}

/// The source address of a default route of either family, or of another route, or a global IPv6 address.
fn detected_host() -> Option<String> {
    let routes = fs::read_to_string("/proc/net/route").unwrap_or_default();
    let source = |any: IpAddr, to: IpAddr| {
        let socket = UdpSocket::bind((any, 0)).ok()?;
        socket.connect((to, MASTER_PORT)).ok()?;
        Some(socket.local_addr().ok()?.ip())
    };
    let best = neighbour(&routes);
    let ipv4 = best.and_then(|(_, to)| source(Ipv4Addr::UNSPECIFIED.into(), to.into()));
    let ipv6 = source(Ipv6Addr::UNSPECIFIED.into(), DISTANT_IPV6.into()).filter(
        |ip| matches!(ip, IpAddr::V6(ip) if !ip.is_unicast_link_local() && !ip.is_loopback()),
    );
    let default = ipv4.filter(|_| best.is_some_and(|(is_default, _)| is_default));
    default.or(ipv6).or(ipv4).or_else(global_ipv6).map(host_of)
}

/// Whether the best route is a default route, and its gateway or the first host of its network.
fn neighbour(routes: &str) -> Option<(bool, Ipv4Addr)> {
    let ip = |hex| Some(u32::from_be(u32::from_str_radix(hex, 16).ok()?));
    let routes = routes.lines().filter_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [_, network, gateway, _, _, _, metric, ..] = fields[..] else {
            return None;
        };
        let (network, gateway) = (ip(network)?, ip(gateway)?);
        let neighbour = if gateway == 0 { network | 1 } else { gateway };
        Some((network != 0, metric.parse::<u32>().ok()?, neighbour))
    });
    routes
        .min()
        .map(|(is_narrow, _, neighbour)| (!is_narrow, neighbour.into()))
}

fn global_ipv6() -> Option<IpAddr> {
    let addresses = fs::read_to_string("/proc/net/if_inet6").ok()?;
    let global = |line: &&str| line.split_whitespace().nth(3) == Some("00");
    let hex = addresses.lines().find(global)?.get(..32)?;
    Some(Ipv6Addr::from(u128::from_str_radix(hex, 16).ok()?).into())
}

#[cfg(all(test, target_endian = "little"))]
mod tests {
    use super::*;

    #[test]
    fn the_default_route_with_the_lowest_metric_decides() {
        let bridge = "Iface Destination Gateway Flags RefCnt Use Metric\nbr0 000011AC 0 1 0 0 0\n";
        assert_eq!(
            neighbour(bridge),
            Some((false, Ipv4Addr::new(172, 17, 0, 1)))
        );
        let all = format!("{bridge}wlan0 0 0100000A 3 0 0 600\neth0 0 0101A8C0 3 0 0 100\n");
        assert_eq!(neighbour(&all), Some((true, Ipv4Addr::new(192, 168, 1, 1))));
        assert_eq!(neighbour(""), None);
    }
}
