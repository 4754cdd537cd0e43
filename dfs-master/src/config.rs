//! The master's settings, read from command line, environment and TOML file under the same keys.

use clap::Parser;
use dfs_host::{
    logs::LogSettings,
    monitor::MetricsAddress,
    settings::{
        Finding, parse_address, parse_bytes, parse_duration, parse_listen, parse_long_period,
        parse_master, parse_path, parse_period, parse_socket,
    },
};
use dfs_proto::timing::Timing;
use std::{
    collections::BTreeMap, ops::RangeInclusive, os::unix::fs::MetadataExt, path::PathBuf,
    time::Duration,
};

/// Allowed sizes of a log segment.
const SEGMENT_BYTES: RangeInclusive<u64> = 1 << 20..=1 << 30;

/// When a single master syncs its log. With more voters, the sync always precedes the
/// acknowledgement.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, clap::ValueEnum)]
pub enum SyncMode {
    /// Sync changes that belong to an fsync before acknowledging them, and all others within 50 ms.
    #[default]
    Group,
    /// Sync every change before acknowledging it.
    Always,
}

/// The settings of a master.
#[derive(Clone, Debug, Parser)]
#[command(
    name = "dfs-master",
    version = dfs_host::version::get(),
    about = "Stores the metadata of a dfs file system",
    after_help = "To rebuild a data folder from a minion's standby copy or from a backup: \
                  dfs-master recover --help, dfs-master restore --help"
)]
pub struct Settings {
    /// Folder for the log, the tables and the master's other state.
    #[arg(long, default_value_os_t = dfs_host::paths::master_data(), value_parser = parse_path)]
    pub data: PathBuf,

    /// Where to listen: HOST:PORT (port 0 picks a free one) or unix:PATH; may be given several times.
    /// Default: only the socket, and after `dfs init` also port 7400.
    #[arg(long, value_delimiter = ',', value_parser = parse_listen)]
    pub listen: Vec<String>,

    /// Additional Unix socket to listen on; `none` disables it. Default: DATA/socket.
    #[arg(long, value_parser = parse_socket)]
    pub socket: Option<String>,

    /// Addresses of the masters to join, separated by commas; an empty data folder then never becomes a new file system
    #[arg(long, value_name = "ADDR", value_delimiter = ',', value_parser = parse_master)]
    pub join: Vec<String>,

    /// Each HOST:PORT under which other machines reach this master; masters use the first. Default: as the other masters see it
    #[arg(long, value_name = "ADDR", value_delimiter = ',', value_parser = parse_address)]
    pub advertise: Vec<String>,

    /// Folder with the authority. Default: /var/lib/dfs/authority, or DATA/authority with another --data
    #[arg(long, value_name = "DIR", value_parser = parse_path)]
    pub authority: Option<PathBuf>,

    /// Folder with the master's key. Default: /var/lib/dfs/identity/master, or DATA/identity with another --data
    #[arg(long, value_name = "DIR", value_parser = parse_path)]
    pub identity: Option<PathBuf>,

    /// Serve plain TCP without checks on purpose, and refuse `dfs init`; no effect once secured
    #[arg(long)]
    pub insecure: bool,

    /// Copies of every block. Default: 3, or as many as there are minions.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=16))]
    pub copies: Option<u32>,

    /// Minimum copies required for a write. Default: 2, or as many as there are copies.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=16))]
    pub copies_min: Option<u32>,

    /// Interval between minion heartbeats
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = parse_duration)]
    pub beat_every: Duration,

    /// Time without a heartbeat until a minion gets no new blocks and readers avoid it
    #[arg(long, value_name = "TIME", default_value = "3s", value_parser = parse_duration)]
    pub suspect_after: Duration,

    /// Time without a heartbeat until a minion is dead and its replicas count as lost
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = parse_duration)]
    pub dead_after: Duration,

    /// Time without a heartbeat until a dead minion's blocks are re-replicated; blocks with one
    /// copy left do not wait
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = parse_duration)]
    pub repair_after: Duration,

    /// How long a recovered master preserves blocks that it has no record of
    #[arg(long, value_name = "TIME", default_value = "7d", value_parser = parse_long_period)]
    pub spare_unknown_for: Duration,

    /// Interval between snapshots while files change; `dfs snapshot keep` sets their retention
    #[arg(long, value_name = "TIME", default_value = "1m", value_parser = parse_period)]
    pub snapshot_every: Duration,

    /// Time without a renewal until a session is dormant; only tests shorten it
    #[arg(long, hide = true, default_value = "30s", value_parser = session_term)]
    pub session_term: Duration,

    /// Threads as for a minion, of which the links get half; only tests set it
    #[arg(long, hide = true, value_parser = clap::value_parser!(u16).range(1..=64))]
    pub threads: Option<u16>,

    /// When the log is synced.
    #[arg(long, value_enum, default_value = "group")]
    pub sync: SyncMode,

    /// Size of a log segment
    #[arg(long, value_name = "BYTES", default_value = "16MiB", value_parser = segment_bytes)]
    pub log_segment: u32,

    /// Disk space reserved for deletes and checkpoints when the disk is full
    #[arg(long, value_name = "BYTES", default_value = "256MiB", value_parser = parse_bytes)]
    pub reserve: u64,

    /// Where to serve the page and Prometheus metrics: HOST:PORT, PORT or "off"
    /// [default: 127.0.0.1:7480 if free; off with Unix sockets only]
    #[arg(long, value_name = "ADDRESS")]
    pub metrics: Option<MetricsAddress>,

    /// Program to run when an alarm begins or ends, with the alarm as JSON on its input
    #[arg(long, value_name = "PROGRAM", value_parser = parse_path)]
    pub on_alarm: Option<PathBuf>,

    /// Logging settings.
    #[command(flatten)]
    pub logs: LogSettings,
}

/// The heartbeat interval and the liveness timeouts contradict each other.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "the minion timeouts are out of order; they must satisfy 1s <= --beat-every \
     ({heartbeat:?}) < --suspect-after ({suspect:?}) < --dead-after ({dead:?}) <= \
     --repair-after ({repair:?})"
)]
pub struct TimeoutOrderError {
    /// `beat_every`.
    pub heartbeat: Duration,
    /// `suspect_after`.
    pub suspect: Duration,
    /// `dead_after`.
    pub dead: Duration,
    /// `repair_after`.
    pub repair: Duration,
}

fn segment_bytes(text: &str) -> Result<u32, String> {
    let bytes = parse_bytes(text).map_err(|error| error.to_string())?;
    let fitting = u32::try_from(bytes)
        .ok()
        .filter(|_| SEGMENT_BYTES.contains(&bytes));
    // Records are aligned.
    let fitting = fitting.map(|bytes| bytes / 8 * 8);
    fitting.ok_or_else(|| "a segment must be between 1MiB and 1GiB".to_owned())
}

fn session_term(text: &str) -> Result<Duration, String> {
    let term = parse_duration(text).map_err(|error| error.to_string())?;
    let (least, most) = Timing::SESSION_TERMS.into_inner();
    let allowed = Timing::SESSION_TERMS.contains(&term).then_some(term);
    allowed.ok_or_else(|| format!("a session term must be between {least:?} and {most:?}"))
}

impl Settings {
    /// Problems that the parsers of single values do not detect.
    pub fn review(&self) -> Vec<Finding> {
        let mut findings = Vec::new();
        if let Err(error) = self.check() {
            let keys = ["beat-every", "suspect-after", "dead-after", "repair-after"];
            findings.push(Finding::error(&keys, error));
        }
        if self.listen.is_empty() && self.socket.as_deref() == Some("none") {
            let problem = "the master would listen nowhere; name an address or a socket";
            findings.push(Finding::error(&["listen", "socket"], problem));
        }
        if self
            .copies_min
            .zip(self.copies)
            .is_some_and(|(least, copies)| least > copies)
        {
            let problem = "copies-min cannot exceed copies; lower copies-min or raise copies";
            findings.push(Finding::warning(&["copies", "copies-min"], problem));
        }
        let is_program = |known: std::fs::Metadata| known.is_file() && known.mode() & 0o111 != 0;
        if let Some(program) = self
            .on_alarm
            .as_ref()
            .filter(|at| !at.metadata().is_ok_and(is_program))
        {
            let problem = format!("{program:?} is no executable file; name one, without arguments");
            findings.push(Finding::warning(&["on-alarm"], problem));
        }
        if self.reserve > 0 {
            findings.extend(Finding::small("reserve", self.reserve, 4 << 10));
        }
        findings
    }

    /// Checks that the heartbeat interval and the timeouts are in ascending order.
    pub fn check(&self) -> Result<(), TimeoutOrderError> {
        let (heartbeat, suspect) = (self.beat_every, self.suspect_after);
        let (dead, repair) = (self.dead_after, self.repair_after);
        match Duration::from_secs(1) <= heartbeat
            && heartbeat < suspect
            && suspect < dead
            && dead <= repair
        {
            true => Ok(()),
            false => Err(TimeoutOrderError {
                heartbeat,
                suspect,
                dead,
                repair,
            }),
        }
    }

    /// The settings that all masters must share, as keys and values, unless they have their default.
    pub fn common(&self) -> BTreeMap<String, String> {
        let all = |of: &Settings| {
            let count =
                |count: Option<u32>| count.map(|count| count.to_string()).unwrap_or_default();
            let time = |time: Duration| format!("{}ms", time.as_millis());
            [
                ("copies", count(of.copies)),
                ("copies-min", count(of.copies_min)),
                ("beat-every", time(of.beat_every)),
                ("suspect-after", time(of.suspect_after)),
                ("dead-after", time(of.dead_after)),
                ("repair-after", time(of.repair_after)),
                ("spare-unknown-for", time(of.spare_unknown_for)),
                ("snapshot-every", time(of.snapshot_every)),
                ("session-term", time(of.session_term)),
                (
                    "on-alarm",
                    of.on_alarm.iter().map(|at| at.to_string_lossy()).collect(),
                ),
                ("sync", format!("{:?}", of.sync).to_lowercase()),
            ]
        };
        let usual = all(&Settings::parse_from(["dfs-master"]));
        let chosen = all(self).into_iter().filter(|one| !usual.contains(one));
        chosen.map(|(key, value)| (key.to_owned(), value)).collect()
    }

    /// Returns settings for tests: the given folder and addresses, no Unix socket and a small
    /// reserve.
    pub fn local(data: PathBuf, listen: Vec<String>) -> Settings {
        let mut settings = Settings::parse_from(["dfs-master"]);
        settings.data = data;
        settings.listen = listen;
        settings.socket = Some("none".to_owned());
        settings.reserve = 1 << 20;
        settings.log_segment = 1 << 20;
        settings.metrics = Some(MetricsAddress::Off);
        settings
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segment_sizes_are_bounded_and_aligned() {
        let of = |size: &str| segment_bytes(size).ok();
        assert_eq!(of("16MiB"), Some(16 << 20));
        assert_eq!(of("0.1GiB"), Some(107_374_176));
        assert_eq!((of("1000"), of("2GiB")), (None, None));
    }

    #[test]
    fn contradictory_timeouts_are_rejected_by_name() {
        let of = |line: &str| Settings::parse_from(line.split_whitespace()).check();
        assert_eq!(of("dfs-master"), Ok(()));
        let short = "dfs-master --suspect-after 2 --dead-after 4 --repair-after";
        assert_eq!(of(&format!("{short} 4")), Ok(()));
        let refused = of(&format!("{short} 3")).expect_err("before it is dead");
        assert!(refused.to_string().contains("--repair-after"), "{refused}");
        assert!(of("dfs-master --suspect-after 30").is_err());
        assert!(of("dfs-master --beat-every 3s").is_err());
        assert!(of("dfs-master --beat-every 100ms").is_err());
    }
}
