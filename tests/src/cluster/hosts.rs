//! Simulates hosts as bridged network namespaces, with partitions and bandwidth limits.
//!
//! A partition drops packets silently, so connections stay open.

use crate::shell;
use std::{
    process,
    sync::atomic::{AtomicU8, Ordering},
};

/// A MAC address that no host has.
const BLACK_HOLE: &str = "02:00:00:00:00:01";

/// The hosts of one test, deleted on drop.
#[derive(Debug)]
pub(super) struct Hosts {
    bridge: String,
    network: String,
    hosts: Vec<Host>,
}

/// One host.
#[derive(Debug, Clone)]
pub struct Host {
    namespace: String,
    /// The bridge's end of its veth pair.
    port: String,
    address: String,
}

impl Hosts {
    /// A network without hosts. Needs root.
    pub(super) fn new() -> Hosts {
        static NUMBER: AtomicU8 = AtomicU8::new(0);
        let (pid, number) = (process::id(), NUMBER.fetch_add(1, Ordering::Relaxed));
        let bridge = format!("dfs{pid}b{number}");
        let network = format!("10.213.{}", (pid + u32::from(number)) % 256);
        shell::ok(&format!(
            "ip link add {bridge} type bridge && ip addr add {network}.254/24 dev {bridge} \
             && ip link set {bridge} up"
        ));
        Hosts {
            bridge,
            network,
            hosts: Vec::new(),
        }
    }

    /// Adds a host.
    pub(super) fn add(&mut self) -> Host {
        let number = self.hosts.len() + 1;
        let Hosts {
            bridge, network, ..
        } = self;
        let (namespace, address) = (format!("{bridge}h{number}"), format!("{network}.{number}"));
        let port = format!("{bridge}p{number}");
        self.hosts.push(Host {
            namespace: namespace.clone(),
            port: port.clone(),
            address: address.clone(),
        });
        shell::ok(&format!(
            "ip netns add {namespace} \
             && ip link add {port} type veth peer name eth0 netns {namespace} \
             && ip link set {port} master {bridge} up \
             && ip -n {namespace} addr add {address}/24 dev eth0 \
             && ip -n {namespace} link set eth0 up && ip -n {namespace} link set lo up"
        ));
        self.hosts[number - 1].clone()
    }
}

impl Default for Hosts {
    fn default() -> Hosts {
        Hosts::new()
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        for host in &self.hosts {
            shell::run(&format!("ip netns del {}", host.namespace));
        }
        shell::run(&format!("ip link del {}", self.bridge));
    }
}

impl Host {
    /// Its address.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Returns the command prefix that runs a program on this host. Files and mounts stay shared.
    pub fn runs(&self) -> [String; 2] {
        let namespace = format!("--net=/run/netns/{}", self.namespace);
        ["nsenter".to_owned(), namespace]
    }

    /// The processes that run on this host.
    pub(super) fn processes(&self) -> Vec<u32> {
        let listed = shell::run(&format!("ip netns pids {}", self.namespace)).output;
        listed.lines().flat_map(str::parse).collect()
    }

    /// Starts dropping the packets from this host to `other`.
    pub fn lose(&self, other: &Host) {
        let Host { namespace, .. } = self;
        let to = &other.address;
        shell::ok(&format!(
            "ip -n {namespace} neigh replace {to} lladdr {BLACK_HOLE} dev eth0 nud permanent"
        ));
    }

    /// Limits both directions to `megabits` per second.
    pub fn narrow(&self, megabits: u32) {
        let Host {
            namespace, port, ..
        } = self;
        let slow = format!("root tbf rate {megabits}mbit burst 32kb latency 400ms");
        shell::ok(&format!(
            "tc -n {namespace} qdisc replace dev eth0 {slow} && tc qdisc replace dev {port} {slow}"
        ));
    }

    /// Removes the bandwidth limit.
    pub fn widen(&self) {
        let Host {
            namespace, port, ..
        } = self;
        shell::ok(&format!(
            "tc -n {namespace} qdisc del dev eth0 root && tc qdisc del dev {port} root"
        ));
    }

    /// Stops dropping the packets from this host to `other`.
    pub fn find(&self, other: &Host) {
        let Host { namespace, .. } = self;
        let to = &other.address;
        shell::ok(&format!("ip -n {namespace} neigh del {to} dev eth0"));
    }
}
