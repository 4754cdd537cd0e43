//! Arguments of the commands about files and directories.

use super::{master::Master, trust::Listing};
use clap::{Args, Subcommand, ValueEnum};
use dfs_host::settings::{UnitError, parse_bytes};
use std::{num::ParseIntError, path::PathBuf};

#[derive(Debug, Args)]
pub(crate) struct Ls {
    #[command(flatten)]
    pub(crate) master: Master,

    /// Path below a mount or, with --master or DFS_MASTER, absolute in the file system
    #[arg(default_value = ".")]
    pub(crate) path: PathBuf,

    /// Print entries in directory order as they arrive, without buffering
    #[arg(short = 'U', long)]
    pub(crate) unsorted: bool,

    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Named {
    #[command(flatten)]
    pub(crate) master: Master,

    /// Path below a mount or, with --master or DFS_MASTER, absolute in the file system
    pub(crate) path: PathBuf,
}

#[derive(Debug, Args)]
pub(crate) struct Shown {
    #[command(flatten)]
    pub(crate) named: Named,

    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Du {
    #[command(flatten)]
    pub(crate) master: Master,

    /// Paths below a mount or, with --master or DFS_MASTER, absolute in the file system
    #[arg(value_name = "PATH", default_value = ".")]
    pub(crate) paths: Vec<PathBuf>,

    /// The subject of each line
    #[arg(long, value_name = "KIND", default_value = "directory")]
    pub(crate) by: Grouping,

    /// Show and sort by the lengths of files, including their holes
    #[arg(long)]
    pub(crate) apparent_size: bool,

    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// The lines of `dfs du`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum Grouping {
    Directory,
    Owner,
}

/// Subcommands of `dfs quota`.
#[derive(Debug, Subcommand)]
pub(crate) enum Quota {
    /// Set or change a directory's quota; omitted limits stay unchanged
    Set(QuotaSet),
    /// Show the quotas that a path counts against, nearest first
    Show(Shown),
    /// List all quotas
    List(QuotaList),
    /// Remove a directory's quota; its parent's default then applies, if there is one
    Remove(QuotaRemove),
}

#[derive(Debug, Args)]
pub(crate) struct QuotaRemove {
    #[command(flatten)]
    pub(crate) named: Named,

    /// Remove the default of its subdirectories instead; exceptions stay
    #[arg(long)]
    pub(crate) each: bool,
}

#[derive(Debug, Args)]
pub(crate) struct QuotaList {
    #[command(flatten)]
    pub(crate) listing: Listing,

    /// List only the quotas that have reached this share of a limit
    #[arg(long, value_name = "PERCENT", value_parser = parse_percent)]
    pub(crate) above: Option<u64>,
}

#[derive(Debug, Args)]
pub(crate) struct QuotaSet {
    #[command(flatten)]
    pub(crate) named: Named,

    /// Limit each present and future subdirectory instead, unless it has limits of its own
    #[arg(long)]
    pub(crate) each: bool,

    /// Maximum bytes in the tree, before replication, like 10GiB; `none` for no limit
    #[arg(long, value_name = "SIZE", value_parser = parse_limit, required_unless_present = "inodes")]
    pub(crate) bytes: Option<Limit>,

    /// Maximum files, directories and links in the tree, including its root; `none` for no limit
    #[arg(long, value_name = "NUMBER", value_parser = parse_count)]
    pub(crate) inodes: Option<Limit>,

    /// Return while the master still passes the rule on to existing files
    #[arg(long)]
    pub(crate) no_wait: bool,
}

/// Subcommands of `dfs policy`.
#[derive(Debug, Subcommand)]
pub(crate) enum Policy {
    /// Set the copies, snapshots or coding of new and existing files in a directory tree
    Set(PolicySet),
    /// Show the policy that applies to a path
    Show(Shown),
    /// List all policies
    List(Listing),
    /// Remove a directory's policy, so that it inherits its parent's
    Remove(Named),
}

#[derive(Debug, Args)]
pub(crate) struct PolicySet {
    #[command(flatten)]
    pub(crate) named: Named,

    /// Copies of each block, capped at the number of minions
    #[arg(long, value_name = "NUMBER", required_unless_present_any = ["snapshots", "cold"])]
    pub(crate) copies: Option<u32>,

    /// Minimum copies required for a write [default: 2, capped at --copies; 1 on two servers with a witness]
    #[arg(long, value_name = "NUMBER", requires = "copies")]
    pub(crate) copies_min: Option<u32>,

    /// With `none`, changes and removals of these files take no space and cannot be undone
    #[arg(long, value_name = "WHICH", value_parser = ["none", "keep"])]
    pub(crate) snapshots: Option<String>,
    /// When these files are compressed and erasure-coded: `never` (also reverses it), `now` or `auto`
    #[arg(long, value_name = "WHEN", value_parser = super::cluster::parse_rule)]
    pub(crate) cold: Option<dfs_proto::service::ColdRule>,

    /// Return while the master still passes the rule on to existing files
    #[arg(long)]
    pub(crate) no_wait: bool,
}

/// A limit, or none.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Limit(pub(crate) Option<u64>);

fn parse_limit(text: &str) -> Result<Limit, UnitError> {
    match text {
        "none" => Ok(Limit(None)),
        size => parse_bytes(size).map(|bytes| Limit(Some(bytes))),
    }
}

fn parse_percent(text: &str) -> Result<u64, ParseIntError> {
    text.trim_end_matches(['%', ' ']).parse()
}

fn parse_count(text: &str) -> Result<Limit, ParseIntError> {
    // dfs prints counts with commas between the thousands.
    let is_grouped = text.split(',').skip(1).all(|group| group.len() == 3);
    match text {
        "none" => Ok(Limit(None)),
        _ if is_grouped => text.replace(',', "").parse().map(|n| Limit(Some(n))),
        number => number.parse().map(|number| Limit(Some(number))),
    }
}

#[derive(Clone, Copy, Debug, Default, Args)]
pub(crate) struct CopyOptions {
    /// Copy trees, with their modes, times and symbolic links
    #[arg(short, long, short_alias = 'R', overrides_with = "recursive")]
    pub(crate) recursive: bool,

    /// Like -r, and keep owners, hard links, special files and extended attributes, as `cp -a` does
    #[arg(short, long, overrides_with = "archive")]
    pub(crate) archive: bool,

    /// Keep the mode and times of a single file too
    #[arg(short, long)]
    pub(crate) preserve: bool,

    /// Copy to TARGET itself, even if it is a directory
    #[arg(short = 'T', long)]
    pub(crate) no_target_directory: bool,
}

impl CopyOptions {
    pub(crate) fn copies_trees(self) -> bool {
        self.recursive || self.archive
    }
}

#[derive(Debug, Args)]
#[command(override_usage = "dfs put [OPTIONS] <SOURCE>... <TARGET>")]
pub(crate) struct Put {
    #[command(flatten)]
    pub(crate) master: Master,

    #[command(flatten)]
    pub(crate) options: CopyOptions,

    /// Local files or - for standard input, and then the TARGET: the copy or its directory, below a mount
    /// or absolute in the file system
    #[arg(required = true, value_name = "SOURCE")]
    pub(crate) operands: Vec<PathBuf>,
}

#[derive(Debug, Args)]
#[command(override_usage = "dfs get [OPTIONS] <PATH>... [TARGET]")]
pub(crate) struct Get {
    #[command(flatten)]
    pub(crate) master: Master,

    #[command(flatten)]
    pub(crate) options: CopyOptions,

    /// Paths below a mount or absolute in the file system, and then the local TARGET: the copy, its
    /// directory, or - for standard output. One path alone is printed
    #[arg(required = true)]
    pub(crate) path: Vec<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct Cat {
    #[command(flatten)]
    pub(crate) master: Master,

    /// Files below a mount, or absolute in the file system
    #[arg(required = true)]
    pub(crate) path: Vec<PathBuf>,
}

#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct RemoveOptions {
    /// Remove trees
    #[arg(short, long, short_alias = 'R', overrides_with = "recursive")]
    pub(crate) recursive: bool,

    /// Ignore missing paths
    #[arg(short, long, overrides_with = "force")]
    pub(crate) force: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Rm {
    #[command(flatten)]
    pub(crate) master: Master,

    #[command(flatten)]
    pub(crate) options: RemoveOptions,

    /// Paths below a mount, or absolute in the file system
    #[arg(required_unless_present = "force")]
    pub(crate) path: Vec<PathBuf>,
}
