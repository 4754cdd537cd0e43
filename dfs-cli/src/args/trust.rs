//! Arguments of the commands that admit, limit and revoke machines, and of those about the authority.

use super::master::Master;
use clap::{Args, Subcommand, ValueEnum, builder::BoolishValueParser};
use dfs_host::settings::parse_path;
use std::{net::IpAddr, path::PathBuf};

/// Options for this machine's daemons.
#[derive(Debug, Args)]
pub(crate) struct Machine {
    /// Folders for the minion's blocks, one on each disk, separated by commas [default: `data` in
    /// /etc/dfs/minion.toml, or /var/lib/dfs/minion]
    #[arg(long, value_name = "DIR", value_delimiter = ',', value_parser = parse_path)]
    pub(crate) data: Vec<PathBuf>,

    /// Do not mount the file system at /mnt/dfs
    #[arg(long)]
    pub(crate) no_mount: bool,

    /// Names or IP addresses under which other machines reach this one, separated by commas, the
    /// fastest first [default: detected]
    #[arg(long, value_name = "HOST", value_delimiter = ',', value_parser = parse_host)]
    pub(crate) advertise: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct Init {
    #[command(flatten)]
    pub(crate) master: Master,

    #[command(flatten)]
    pub(crate) machine: Machine,

    /// Number of masters, for which the printed lines provide: 1, 3 or 5 [default: 3]
    #[arg(long, value_name = "N", value_parser = super::master::parse_count)]
    pub(crate) masters: Option<u8>,

    /// Copies of all data: 3, or 2 for two servers and a witness. With 2, writes continue with one
    /// copy while a server is down [default: as before, or 3]
    #[arg(long, value_name = "N", conflicts_with = "master", value_parser = clap::value_parser!(u8).range(2..=3))]
    pub(crate) copies: Option<u8>,

    /// Do not create a minion on this machine
    #[arg(long, conflicts_with = "data")]
    pub(crate) no_minion: bool,

    /// End unencrypted access now, and cut off the machines that have not joined
    #[arg(long)]
    pub(crate) close: bool,

    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Join {
    /// The token from `dfs init` or `dfs invite`; `-` reads it from standard input, which hides it
    /// from the process list
    // All words are accepted, because clap would print an unexpected one.
    #[arg(required = true)]
    pub(crate) token: Vec<String>,

    #[command(flatten)]
    pub(crate) machine: Machine,

    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,

    /// Replace the identities that this machine already has; its daemons restart
    #[arg(long)]
    pub(crate) new_keys: bool,
}

/// The purpose of an invited machine.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum Guest {
    /// Stores blocks and mounts the file system
    Machine,
    /// Only stores blocks
    Minion,
    /// Only mounts the file system
    Client,
    /// Administers the cluster with `dfs`
    Admin,
    /// Only runs a master, which holds the authority
    Master,
    /// Runs a master, stores blocks and mounts the file system
    All,
}

/// Changes to a client's rights.
#[derive(Debug, Default, PartialEq, Args)]
pub(crate) struct Rights {
    /// Limit the client to this directory: a path below a mount, or from the file system's root
    #[arg(long, value_name = "DIR")]
    pub(crate) below: Option<PathBuf>,

    /// Refuse the client's changes
    #[arg(long, value_name = "yes|no", num_args = 0..=1, require_equals = true, hide_possible_values = true,
          default_missing_value = "yes", value_parser = BoolishValueParser::new())]
    pub(crate) read_only: Option<bool>,

    /// Treat the client's root as user 65534 [default for a new client: yes]
    #[arg(long, value_name = "yes|no", num_args = 0..=1, require_equals = true, hide_possible_values = true,
          default_missing_value = "yes", value_parser = BoolishValueParser::new())]
    pub(crate) squash_root: Option<bool>,
}

#[derive(Debug, Args)]
pub(crate) struct Invite {
    #[command(flatten)]
    pub(crate) master: Master,

    /// The role of the invited machine
    #[arg(value_enum, ignore_case = true, default_value = "machine")]
    pub(crate) role: Guest,

    #[command(flatten)]
    pub(crate) rights: Rights,

    /// Admit this many machines with one token, for cloud-init or Ansible [default: 1]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(crate) machines: Option<u32>,

    /// The token's lifetime [default: 1h]
    #[arg(long = "for", value_name = "TIME", value_parser = dfs_host::settings::parse_period)]
    pub(crate) lifetime: Option<std::time::Duration>,

    /// Void all tokens instead; admitted machines stay
    #[arg(long, conflicts_with_all = ["role", "machines", "lifetime"])]
    pub(crate) cancel: bool,

    /// Name or IP address under which the invited machine reaches the master [default: detected]
    #[arg(long, value_name = "HOST", value_parser = parse_host)]
    pub(crate) advertise: Option<String>,

    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// Subcommands of `dfs identity`.
#[derive(Debug, Subcommand)]
pub(crate) enum Identity {
    /// List the identities with their roles and rights
    List(Listing),
    /// Change a client's rights; omitted rights stay unchanged
    Set(IdentitySet),
    /// Readmit identities after `dfs restore`
    Confirm(IdentityConfirm),
    /// Admit a client of an external issuer, and print the DNS name for its certificates
    Add(IdentityAdd),
}

#[derive(Debug, Args)]
pub(crate) struct IdentityAdd {
    #[command(flatten)]
    pub(crate) listing: Listing,

    /// An external issuer certifies only clients
    #[arg(value_parser = ["client"], ignore_case = true)]
    role: String,

    /// The name for `dfs identity list` and `dfs revoke`
    pub(crate) name: String,

    #[command(flatten)]
    pub(crate) rights: Rights,
}

#[derive(Debug, Args)]
pub(crate) struct Listing {
    #[command(flatten)]
    pub(crate) master: Master,

    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct IdentitySet {
    #[command(flatten)]
    pub(crate) listing: Listing,

    /// A machine's name or an identity's number, as `dfs identity list` shows them
    #[arg(requires = "Rights")]
    pub(crate) name: String,

    #[command(flatten)]
    pub(crate) rights: Rights,
}

#[derive(Debug, Args)]
pub(crate) struct IdentityConfirm {
    #[command(flatten)]
    pub(crate) listing: Listing,

    /// Machine names or identity numbers
    #[arg(value_name = "NAME", required_unless_present = "all")]
    pub(crate) names: Vec<String>,

    /// Confirm every unconfirmed identity
    #[arg(long, conflicts_with = "names")]
    pub(crate) all: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Revoke {
    #[command(flatten)]
    pub(crate) master: Master,

    /// Machine names or identity numbers, as `dfs identity list` shows them
    #[arg(value_name = "NAME", required = true)]
    pub(crate) names: Vec<String>,

    /// Revoke a minion even if blocks have no other copy
    #[arg(long)]
    pub(crate) lose_blocks: bool,

    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// Accepts a host without a port, and puts an IPv6 address in brackets.
pub(super) fn parse_host(text: &str) -> Result<String, &'static str> {
    let host = text.trim().trim_matches(['[', ']']);
    let of_name = |c: char| c.is_ascii_alphanumeric() || ".-_".contains(c);
    match host.parse::<IpAddr>() {
        Ok(ip) if ip.is_unspecified() => Err("other machines cannot dial a wildcard address"),
        Ok(IpAddr::V6(ip)) => Ok(format!("[{ip}]")),
        _ if !host.is_empty() && host.chars().all(of_name) => Ok(host.to_owned()),
        _ => Err("write a host name or an IP address, without a port"),
    }
}

/// Subcommands of `dfs authority`.
#[derive(Debug, Subcommand)]
pub(crate) enum Authority {
    /// Save the authority, so that all machines accept a recovered master
    Export(AuthorityExport),
    /// Replace the authority; running daemons and mounts change over by themselves
    Renew(AuthorityRenew),
    /// List the identities that a renewal is waiting for
    Status(Listing),
    /// Make an intermediate CA with which Vault or cert-manager certifies clients
    Issuer(AuthorityIssuer),
}

#[derive(Debug, Args)]
pub(crate) struct AuthorityExport {
    #[command(flatten)]
    pub(crate) master: Master,

    /// A new file, or `-` for standard output
    pub(crate) file: PathBuf,
}

#[derive(Debug, Args)]
pub(crate) struct AuthorityRenew {
    #[command(flatten)]
    pub(crate) listing: Listing,

    /// End the old authority at once, after a theft; machines that are off must join again
    #[arg(long)]
    pub(crate) now: bool,

    /// Complete a waiting renewal; machines that have not changed over must join again
    #[arg(long, conflicts_with = "now")]
    pub(crate) finish: bool,
}

#[derive(Debug, Args)]
pub(crate) struct AuthorityIssuer {
    #[command(flatten)]
    pub(crate) master: Master,

    /// Folder for the new files tls.key, tls.crt and ca.crt
    #[arg(value_name = "DIR", value_parser = parse_path)]
    pub(crate) folder: PathBuf,
}
