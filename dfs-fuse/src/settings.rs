//! Mount settings, from flags, `DFS_FUSE_*` environment variables and a TOML file.

use clap::{ArgGroup, Parser};
use dfs_host::{
    logs::LogSettings,
    monitor::MetricsAddress,
    settings::{
        AS_OPTIONS, Finding, parse_bytes, parse_master, parse_name, parse_path, parse_period,
        parse_timeout,
    },
};
use std::{path::PathBuf, time::Duration};

/// Mounts a dfs file system on a directory, and serves it until it is unmounted or stopped.
///
/// Waits at most 10 s for the master, so that a wrong address is an error and not a hang; with
/// --retry it waits indefinitely. On SIGTERM it flushes dirty data (for at most --stop-timeout),
/// then detaches the directory, even if it is in use. A dead mount on the directory is replaced.
#[derive(Clone, Debug, Parser)]
#[command(name = "dfs-fuse", version = dfs_host::version::get())]
#[command(group = ArgGroup::new(AS_OPTIONS).multiple(true).args([
    "op_timeout", "stop_timeout", "supervised", "unsent", "cache_bytes", "dirty_bytes", "read_ahead",
    "threads", "task_threads", "clone_fd", "host", "log", "log_format",
]))]
pub struct Settings {
    /// The mount point; must exist and be empty
    pub dir: PathBuf,

    /// Addresses of the masters, separated by commas
    #[arg(long, value_delimiter = ',', default_value = "127.0.0.1:7400", value_parser = parse_master)]
    pub master: Vec<String>,

    /// The directory of the file system to mount
    #[arg(long, value_name = "PATH", default_value = "/", value_parser = parse_subdir)]
    pub subdir: String,

    /// The masters and the directory as /etc/fstab spells them, for the mount table
    #[arg(long, hide = true)]
    pub source: Option<String>,

    /// Folder with this mount's tls.crt, tls.key and ca.crt, or "none"; also `-o identity=DIR`
    /// [default: $CREDENTIALS_DIRECTORY, /var/lib/dfs/identity/client, then ~/.config/dfs]
    #[arg(long, value_name = "DIR", value_parser = dfs_host::identity::parse)]
    pub identity: Option<PathBuf>,

    /// Mount options as mount(8) passes them: ro, noatime, nodiratime, nosuid, nodev, noexec, nosymfollow,
    /// sync and their opposites, dirsync (no write-behind), nonempty (hide the directory's contents),
    /// owner_only or private (for this user only), plain_source (no `dfs@` in the mount table),
    /// snapdir=NAME or none (the hidden directory of snapshots), snapdir_all (it is in each directory,
    /// also for system accounts), at=SNAPSHOT,
    /// notify (inotify events for the changes of other mounts), context=LABEL (for SELinux),
    /// map_user=LOCAL:CLUSTER and map_group=LOCAL:CLUSTER (swap two ids; repeatable),
    /// sloppy (ignore unknown options), and other settings as in op-timeout=30s. nosuid, nodev and relatime are the default; there is no
    /// strictatime
    #[arg(short = 'o', long = "options", value_delimiter = ',')]
    pub options: Vec<String>,

    /// Show this snapshot, read-only: a name, or a time in UTC like 2026-12-24T18.00.00Z
    #[arg(long, value_name = "SNAPSHOT")]
    pub at: Option<String>,

    /// End with the parent process, and report no health
    #[arg(long, hide = true)]
    pub tethered: bool,

    /// Time after which an operation fails with EIO [default: it waits until the cluster answers]
    #[arg(long, value_parser = parse_period)]
    pub op_timeout: Option<Duration>,

    /// Time allowed for flushing dirty data at shutdown
    #[arg(long, default_value = "60s", value_parser = parse_timeout)]
    pub stop_timeout: Duration,

    /// Use write-behind also in a container, because something stops this mount with SIGTERM before the container ends
    #[arg(long)]
    pub supervised: bool,

    /// Folder on this machine for changes that cannot be sent; the next mount on the same directory
    /// applies them [default: /var/lib/dfs/unsent for root, else ~/.local/state/dfs/unsent]
    #[arg(long, value_name = "DIR", value_parser = parse_path)]
    pub unsent: Option<PathBuf>,

    /// Memory for blocks that were read or read ahead
    #[arg(long, default_value = "128MiB", value_parser = parse_bytes)]
    pub cache_bytes: u64,

    /// Folder on this machine that also caches the blocks; also `-o cache_dir=DIR`
    /// [default: no disk cache; with --cache-size, "cache" beside the folder of --unsent]
    #[arg(long, value_name = "DIR", value_parser = parse_path)]
    pub cache_dir: Option<PathBuf>,

    /// Size of the disk cache; also `-o cache_size=SIZE` [default: 10GiB with --cache-dir]
    #[arg(long, value_name = "SIZE", value_parser = parse_bytes)]
    pub cache_size: Option<u64>,

    /// Memory for unflushed writes; writers block when it is full
    #[arg(long, default_value = "64MiB", value_parser = parse_bytes)]
    pub dirty_bytes: u64,

    /// Kernel read-ahead, if this user may set it [default: 1MiB beside a minion, else 128KiB]
    #[arg(long, value_parser = parse_bytes)]
    pub read_ahead: Option<u64>,

    /// Threads that take requests from the kernel
    #[arg(long, default_value_t = 2,
          value_parser = clap::value_parser!(u16).range(1..=64))]
    pub threads: u16,

    /// Threads that talk to the cluster [default: half of the processors, at most 8]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=64))]
    pub task_threads: Option<u16>,

    /// Give each request thread (--threads) its own queue (for machines with many cores). Such a mount
    /// survives no reload and no crash
    #[arg(long)]
    pub clone_fd: bool,

    /// Name of this machine: replicas on it are read first [default: the host name]
    #[arg(long, value_parser = parse_name)]
    pub host: Option<String>,

    /// Time to wait for a master at startup
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = parse_timeout)]
    pub wait: Duration,

    /// Wait for the master indefinitely
    #[arg(long)]
    pub retry: bool,

    /// With --retry: time after which systemd continues the boot without the mount. Until the master
    /// answers, every access to the mount point then fails
    #[arg(long, value_name = "TIME", default_value = "3s", value_parser = parse_timeout)]
    pub boot_wait: Duration,

    /// Where to serve Prometheus metrics: HOST:PORT, PORT or "off"; also `-o metrics=ADDRESS`
    /// [default: 127.0.0.1:7482 if free; off with Unix sockets only]
    #[arg(long, value_name = "ADDRESS")]
    pub metrics: Option<MetricsAddress>,

    /// For tests: recovers from a crash as on kernels before Linux 6.9
    #[arg(long, hide = true)]
    pub no_resend: bool,

    /// For Kubernetes: the socket of a process that holds the mount between two supervisors
    #[arg(long, hide = true)]
    pub fd_store: Option<PathBuf>,

    /// For Kubernetes: acts as `-o notify` while this folder has an entry
    #[arg(long, hide = true)]
    pub notify_for: Option<PathBuf>,

    /// Log settings
    #[command(flatten)]
    pub logs: LogSettings,
}

fn parse_subdir(text: &str) -> Result<String, &'static str> {
    let names = Vec::from_iter(text.split('/').filter(|name| !["", "."].contains(name)));
    match text.starts_with('/') && !names.contains(&"..") {
        true => Ok(format!("/{}", names.join("/"))),
        false => Err("write the path from the file system's root, without `..`"),
    }
}

impl Settings {
    /// The mounted directory, unless it is the root.
    pub(crate) fn subdir(&self) -> Option<&str> {
        Some(&*self.subdir).filter(|path| *path != "/")
    }

    /// The source in the mount table, from which commands learn the mounted directory.
    pub(crate) fn source(&self) -> String {
        let is_true = |source: &String| {
            let path = dfs_proto::mount::split_source(source).1.unwrap_or("/");
            parse_subdir(path).as_ref() == Ok(&self.subdir)
        };
        match (self.source.clone().filter(is_true), self.subdir()) {
            (Some(typed), _) => typed,
            (None, Some(path)) => format!("{}:{path}", self.master.join(",")),
            (None, None) => self.master.join(","),
        }
    }

    /// The time for which an operation waits.
    pub(crate) fn deadline(&self) -> Duration {
        self.op_timeout.unwrap_or(dfs_client::Settings::NO_TIMEOUT)
    }

    /// Problems that the parsers of single values do not detect.
    pub fn review(&self) -> Vec<Finding> {
        let mut findings = Vec::new();
        if self.master.is_empty() {
            findings.push(Finding::error(
                &["master"],
                "the list is empty; name a master as host:port",
            ));
        }
        findings.extend(Finding::small("dirty-bytes", self.dirty_bytes, 4 << 20));
        // Zero turns these off.
        if self.cache_bytes > 0 {
            findings.extend(Finding::small("cache-bytes", self.cache_bytes, 64 << 10));
        }
        if let Some(bytes @ 1..) = self.read_ahead {
            findings.extend(Finding::small("read-ahead", bytes, 4 << 10));
        }
        findings
    }

    /// Returns the default settings for this directory and these masters, for tests.
    pub fn local(dir: PathBuf, master: Vec<String>) -> Settings {
        let mut settings = Settings::parse_from(["dfs-fuse", "/"]);
        settings.dir = dir;
        settings.master = master;
        settings.metrics = Some(MetricsAddress::Off);
        settings
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_split_at_commas() {
        let line = ["dfs-fuse", "/mnt", "-o", "rw,noatime", "-o", "nodev"];
        let settings = Settings::try_parse_from(line).expect("parses");
        assert_eq!(settings.options, ["rw", "noatime", "nodev"]);
    }
}
