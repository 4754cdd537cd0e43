//! The arguments of `dfs offsite`.

use super::Master;
use clap::{Args, Subcommand};
use dfs_host::settings::{self, parse_interval};
use std::{path::PathBuf, time::Duration};

/// Subcommands of `dfs offsite`.
#[derive(Debug, Subcommand)]
pub(crate) enum Offsite {
    /// Create a repository and its key, and back up to it regularly
    ///
    /// For S3, set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY; the key file stores them. For SFTP, root
    /// must log in without a prompt. This needs restic 0.17.1 or later.
    Init(OffsiteInit),
    /// Let this machine make the backups too, or change their settings
    Join(OffsiteJoin),
    /// Make a backup now
    Run(OffsiteRun),
    /// List the backups
    List(OffsiteList),
    /// Verify the repository and a twelfth of its data; exits with 4 on damage
    Check(OffsiteCheck),
    /// Restore a backup into an empty directory; it needs only the key
    Restore(OffsiteRestore),
    /// End the backups of all machines; deletes none
    Stop(Master),
}

#[derive(Debug, Args)]
pub(crate) struct OffsiteSchedule {
    #[command(flatten)]
    pub(crate) master: Master,

    /// The interval between backups [default: 1d]
    #[arg(long, value_name = "TIME", value_parser = parse_interval)]
    pub(crate) every: Option<Duration>,

    /// The hourly, daily, weekly, monthly and yearly backups to retain, like 24h,7d,4w,12m,3y
    /// [default: 7d,4w,12m]
    #[arg(long, value_name = "COUNTS", value_parser = parse_keep)]
    pub(crate) keep: Option<[u16; 5]>,

    /// Leave out this directory, given on a mount or from the root; repeat it for several, which replace
    /// the earlier ones
    #[arg(long, value_name = "PATH")]
    pub(crate) exclude: Vec<PathBuf>,

    /// Leave out nothing any more
    #[arg(long, conflicts_with = "exclude")]
    pub(crate) no_exclude: bool,

    /// Upload at most this many bytes per second, like 2MiB or 16Mbit/s; 0 ends the limit
    #[arg(long, value_name = "SIZE", value_parser = parse_rate)]
    pub(crate) limit_upload: Option<u64>,

    /// The storage refuses deletions: expire and prune nothing
    #[arg(long)]
    pub(crate) append_only: bool,

    /// Expire and prune again
    #[arg(long, conflicts_with = "append_only")]
    pub(crate) no_append_only: bool,

    /// Install no systemd timer; run `dfs offsite run --if-due` from cron instead
    #[arg(long)]
    pub(crate) no_timer: bool,
}

#[derive(Debug, Args)]
pub(crate) struct OffsiteInit {
    /// A folder, sftp:USER@HOST:/PATH or s3:https://HOST/BUCKET
    pub(crate) repository: String,

    /// The new key file; no backup can be read without it
    #[arg(long, value_name = "FILE")]
    pub(crate) key: PathBuf,

    #[command(flatten)]
    pub(crate) schedule: OffsiteSchedule,
}

#[derive(Debug, Args)]
pub(crate) struct OffsiteJoin {
    /// The key file of `dfs offsite init`
    pub(crate) key: PathBuf,

    #[command(flatten)]
    pub(crate) schedule: OffsiteSchedule,
}

#[derive(Debug, Args)]
pub(crate) struct OffsiteRun {
    #[command(flatten)]
    pub(crate) master: Master,

    /// Do nothing unless the interval has passed, and no other backup runs
    #[arg(long)]
    pub(crate) if_due: bool,
}

#[derive(Debug, Args)]
pub(crate) struct OffsiteList {
    /// The key file [default: this machine's]
    pub(crate) key: Option<PathBuf>,

    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct OffsiteCheck {
    #[command(flatten)]
    pub(crate) master: Master,

    /// Read all data
    #[arg(long)]
    pub(crate) all: bool,
}

#[derive(Debug, Args)]
pub(crate) struct OffsiteRestore {
    #[command(flatten)]
    pub(crate) master: Master,

    /// The key file of `dfs offsite init`
    pub(crate) key: PathBuf,

    /// An empty or new directory, in dfs or elsewhere
    pub(crate) directory: PathBuf,

    /// Restore the last backup at or before this time, instead of the newest
    #[arg(long, value_name = "TIME")]
    pub(crate) at: Option<String>,

    /// Restore only this path from the file system's root
    #[arg(long, value_name = "PATH")]
    pub(crate) only: Option<String>,

    /// The id of the file system, if the repository has several
    #[arg(long, value_name = "ID")]
    pub(crate) filesystem: Option<String>,

    /// Also accept a backup that lacks files
    #[arg(long)]
    pub(crate) partial: bool,
}

fn parse_rate(text: &str) -> Result<u64, String> {
    if let Some(remedy) = settings::mistaken_for_bits(text) {
        return Err(remedy);
    }
    match settings::parse_rate(text).map_err(|error| error.to_string())? {
        1..16_384 => Err("the lowest limit is 16KiB; write it with a unit, like 2MiB".to_owned()),
        rate => Ok(rate),
    }
}

fn parse_keep(text: &str) -> Result<[u16; 5], String> {
    let wrong =
        || "write counts of hours, days, weeks, months and years, like 7d,4w,12m".to_owned();
    let mut counts = [0; 5];
    for part in text
        .to_lowercase()
        .replace(char::is_whitespace, "")
        .split(',')
    {
        let (count, unit) =
            part.split_at(part.find(|c: char| !c.is_ascii_digit()).ok_or_else(wrong)?);
        let units = [
            ["hours", "hourly"],
            ["days", "daily"],
            ["weeks", "weekly"],
            ["months", "monthly"],
            ["years", "yearly"],
        ];
        let slot = units
            .iter()
            .position(|words| words.iter().any(|word| word.starts_with(unit)));
        counts[slot.ok_or_else(wrong)?] = count.parse().map_err(|_| wrong())?;
    }
    (counts != [0; 5]).then_some(counts).ok_or_else(wrong)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_are_read_as_people_type_them() {
        for text in ["7d,4w,12m", " 12 Months, 7 daily,4W\r\n"] {
            assert_eq!(parse_keep(text), Ok([0, 7, 4, 12, 0]), "{text}");
        }
        for text in ["", "7", "d", "0d", "5min", "-1d", "1.5d"] {
            assert!(parse_keep(text).is_err(), "{text}");
        }
    }
}
