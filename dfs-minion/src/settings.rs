//! Minion settings, from flags, `DFS_MINION_*` environment variables and a TOML file.

use clap::Parser;
use dfs_host::{
    logs::LogSettings,
    monitor::MetricsAddress,
    settings::{
        Finding, parse_address, parse_bytes, parse_listen, parse_long_period, parse_master,
        parse_name, parse_path, parse_rate, parse_socket,
    },
};
use std::{path::PathBuf, time::Duration};

/// Stores blocks of a dfs file system on the disks of this machine.
#[derive(Clone, Debug, Parser)]
#[command(name = "dfs-minion", version = dfs_host::version::get())]
pub struct Settings {
    /// Data directories, one for each disk, separated by commas
    #[arg(long, value_delimiter = ',', default_values_os_t = [dfs_host::paths::minion_data()], value_parser = parse_path)]
    pub data: Vec<PathBuf>,

    /// Addresses of the masters, separated by commas
    #[arg(long, value_delimiter = ',', default_value = "127.0.0.1:7400", value_parser = parse_master)]
    pub master: Vec<String>,

    /// Where to listen: HOST:PORT (port 0 picks a free one) or unix:PATH
    #[arg(long, default_value = "127.0.0.1:7500", value_parser = parse_listen)]
    pub listen: String,

    /// Addresses for peers to dial, separated by commas [default: the listen address; for 0.0.0.0 the host name]
    #[arg(long, value_delimiter = ',', value_parser = parse_address)]
    pub advertise: Vec<String>,

    /// Unix socket for local peers, or "none" [default: `socket` in the first data directory]
    #[arg(long, value_parser = parse_socket)]
    pub socket: Option<String>,

    /// Folder with this minion's tls.crt, tls.key and ca.crt, or "none" [default:
    /// $CREDENTIALS_DIRECTORY, then /var/lib/dfs/identity/minion]
    #[arg(long, value_name = "DIR", value_parser = dfs_host::identity::parse)]
    pub identity: Option<PathBuf>,

    /// Name of this machine; replicas of a block go to different machines [default: the host name]
    #[arg(long, value_parser = parse_name)]
    pub host: Option<String>,

    /// Rack of this machine, if any
    #[arg(long, default_value = "", value_parser = parse_name)]
    pub rack: String,

    /// Space to leave free on each disk, in bytes or as a share like 20% [default: 2 % of it, 16 MiB to 1 GiB]
    #[arg(long, value_name = "BYTES", value_parser = parse_reserve)]
    pub reserve: Option<Reserve>,

    /// Threads for the blocking calls to each disk
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u16).range(2..=64))]
    pub disk_threads: u16,

    /// Threads for everything else [default: half of the processors, 1 to 8]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=64))]
    pub threads: Option<u16>,

    /// Maximum bytes of appends in flight, per chain position
    #[arg(long, value_name = "BYTES", default_value = "48MiB", value_parser = parse_bytes)]
    pub flight: u64,

    /// Most bytes per second for re-replication, scrubbing and other background work [default: a
    /// share of each disk and of the network]
    #[arg(long, value_name = "BYTES", value_parser = parse_rate)]
    pub background_rate: Option<u64>,

    /// Period in which every block is read and verified once
    #[arg(long, value_name = "TIME", default_value = "14d", value_parser = parse_long_period)]
    pub scrub_period: Duration,

    /// Accept empty data directories as new disks even if known disks of this minion are missing
    #[arg(long)]
    pub accept_new_disks: bool,

    /// Where to serve Prometheus metrics: HOST:PORT, PORT or "off"
    /// [default: 127.0.0.1:7481 if free; off with Unix sockets only]
    #[arg(long, value_name = "ADDRESS")]
    pub metrics: Option<MetricsAddress>,

    /// Log settings.
    #[command(flatten)]
    pub logs: LogSettings,
}

/// Minimum background rate in bytes per second.
const BACKGROUND_RATE_MIN: u64 = 8 << 20;

/// The space that a minion leaves free on a disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reserve {
    /// The same on each disk.
    Bytes(u64),
    /// A share of its file system.
    Percent(u8),
}

impl Reserve {
    /// The bytes on a file system of `total` bytes.
    pub(crate) fn of(self, total: u64) -> u64 {
        match self {
            Reserve::Bytes(bytes) => bytes,
            Reserve::Percent(share) => total / 100 * u64::from(share),
        }
    }
}

fn parse_reserve(text: &str) -> Result<Reserve, String> {
    let Some(share) = text.trim().strip_suffix('%') else {
        return parse_bytes(text)
            .map(Reserve::Bytes)
            .map_err(|why| format!("{why}; write a share like 20%"));
    };
    let share = share.trim().parse().ok().filter(|share| *share <= 90);
    share
        .map(Reserve::Percent)
        .ok_or("write a whole share from 0% to 90%".to_owned())
}

impl Settings {
    /// Problems that the parsers of single values do not detect.
    pub fn review(&self) -> Vec<Finding> {
        let mut findings = Vec::new();
        if self.master.is_empty() {
            findings.push(Finding::error(
                &["master"],
                "the list is empty; name a master as host:port",
            ));
        }
        if self.data.is_empty() {
            findings.push(Finding::error(
                &["data"],
                "the list is empty; name a directory",
            ));
        }
        for (index, path) in self.data.iter().enumerate() {
            if self.data[..index].contains(path) {
                let problem = format!("{} is listed twice; remove one", path.display());
                findings.push(Finding::error(&["data"], problem));
            }
        }
        if self.host.as_deref() == Some("") {
            let problem = "the name is empty; name this machine, or remove the setting";
            findings.push(Finding::error(&["host"], problem));
        }
        if let Err(problem) = self.check() {
            findings.push(Finding::error(&["background-rate"], problem));
        }
        if self.check().is_ok() && self.background_rate != self.effective_rate() {
            let problem = "re-replication would take too long, so the minion uses 8MiB/s; set at least that, or 68Mbit/s";
            findings.push(Finding::warning(&["background-rate"], problem));
        }
        findings.extend(Finding::small("flight", self.flight, 16 << 20));
        if let Some(Reserve::Bytes(reserve @ 1..)) = self.reserve {
            findings.extend(Finding::small("reserve", reserve, 4 << 10));
        }
        findings
    }

    /// The limit of background work in bytes per second, raised to the minimum.
    pub(crate) fn effective_rate(&self) -> Option<u64> {
        self.background_rate
            .map(|rate| rate.max(BACKGROUND_RATE_MIN))
    }

    /// Rejects settings that a minion cannot run with. Released versions read `Mb/s` as bytes, so a
    /// rate down to an eighth of the minimum must not stop an upgraded minion.
    pub(crate) fn check(&self) -> Result<(), String> {
        match self.background_rate {
            Some(rate) if rate < BACKGROUND_RATE_MIN / 8 => Err(format!(
                "--background-rate of {rate} bytes per second is too low: re-replication would take \
                 too long; set at least 8MiB, or 68Mbit/s"
            )),
            _ => Ok(()),
        }
    }

    /// Returns the defaults with these data directories and masters, on a free loopback port. Suits
    /// tests and single-machine clusters.
    pub fn local(data: Vec<PathBuf>, master: Vec<String>) -> Settings {
        let mut settings = Settings::parse_from(["dfs-minion"]);
        settings.data = data;
        settings.master = master;
        "127.0.0.1:0".clone_into(&mut settings.listen);
        settings.metrics = Some(MetricsAddress::Off);
        settings
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_low_a_background_rate_is_rejected() {
        let of = |rate: &str| Settings::parse_from(["dfs-minion", "--background-rate", rate]);
        assert_eq!(of("8MiB").check(), Ok(()));
        assert_eq!(
            (of("9Mb/s").check(), of("9Mb/s").effective_rate()),
            (Ok(()), Some(8 << 20))
        );
        let refused = of("1MB").check().expect_err("too little");
        assert!(refused.contains("at least 8MiB"), "{refused}");
    }

    #[test]
    fn the_documented_command_line_parses() {
        let line = "dfs-minion --data /a,/b --master m:7400 --listen 127.0.0.1:0 --socket none \
                    --host h --rack r --reserve 1GiB --log-format json";
        let settings = Settings::parse_from(line.split_whitespace());
        assert_eq!(settings.data.len(), 2);
        assert_eq!(settings.reserve, Some(Reserve::Bytes(1 << 30)));
        assert_eq!(parse_reserve(" 20 %").map(|share| share.of(1000)), Ok(200));
        assert!(
            ["91%", "-1%", "%", "0.2"]
                .iter()
                .all(|text| parse_reserve(text).is_err())
        );
        assert_eq!(settings.flight, 48 << 20);
        assert_eq!(settings.background_rate, None);
        assert_eq!(settings.scrub_period, Duration::from_hours(14 * 24));
    }
}
