//! Arguments of the commands about the volumes of containers: `dfs volumes` and `dfs kubernetes`.

use super::{master::Master, trust::parse_host};
use clap::{Args, Subcommand};
use dfs_host::settings::parse_path;
use std::{convert::Infallible, path::PathBuf};

/// Subcommands of `dfs volumes`.
#[derive(Debug, Subcommand)]
pub(crate) enum Volumes {
    /// Offer the volume driver `dfs` to Docker and Podman on this machine
    ///
    /// Each volume is a directory below DIR, which must be the same on all machines. A volume's
    /// options are size, copies, shared, uid, gid and mode.
    Enable(VolumesEnable),
    /// Withdraw the driver from this machine; the volumes stay
    Disable,
    /// List the volumes with their owners, sizes, copies and oldest instants
    List(super::Listing),
    /// Make this machine the owner of a volume, although its owner answers
    ///
    /// The former owner commits its writes, loses all access, and stops the volume's containers.
    Take {
        /// The volume
        name: String,
    },
    /// Change the options of a volume
    Set {
        /// The volume
        name: String,
        /// size, copies, shared, uid, gid or mode, like size=20GiB
        #[arg(value_name = "OPTION=VALUE", required = true, value_parser = parse_option)]
        options: Vec<(String, String)>,
    },
    /// Roll a stopped volume back, or copy one of its states under a new name
    ///
    /// The result has the volume's options. A rollback keeps the former state as another volume, and
    /// prints the command that undoes it.
    Restore(VolumesRestore),
    /// Copy a stopped local volume, or a directory, into a new volume
    ///
    /// The copy has the same owners, modes, times, links and extended attributes. The original stays.
    Import(VolumesImport),
    /// Answer Docker and Podman, as dfs-volumes.service does
    #[command(hide = true)]
    Serve,
    /// Start containers whose mount has returned, as dfs-containers.service does
    #[command(hide = true)]
    Revive,
}

#[derive(Debug, Args)]
pub(crate) struct VolumesEnable {
    /// The directory of all volumes, below a mount [default: as before, or /mnt/dfs/volumes]
    #[arg(value_name = "DIR", value_parser = parse_path)]
    pub(crate) directory: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct VolumesRestore {
    /// The volume
    pub(crate) name: String,

    /// Take the state of this time or named snapshot: 13:20, "2026-12-24 18:00" or 2h
    #[arg(long, value_name = "TIME", required_unless_present_any = ["from", "new_name"])]
    pub(crate) at: Option<String>,

    /// Take the state from this other volume
    #[arg(long, value_name = "VOLUME")]
    pub(crate) from: Option<String>,

    /// Create a new volume with that state, and leave this one as it is
    #[arg(long = "as", value_name = "NEW")]
    pub(crate) new_name: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct VolumesImport {
    /// A local volume of Docker or Podman, or a directory's path with a slash
    pub(crate) source: String,

    /// The name in dfs [default: the source's name]
    #[arg(long = "as", value_name = "NAME")]
    pub(crate) new_name: Option<String>,

    /// An option of the new volume, like size=20GiB
    #[arg(short = 'o', long = "opt", value_name = "OPTION=VALUE", value_parser = parse_option)]
    pub(crate) options: Vec<(String, String)>,
}

fn parse_option(text: &str) -> Result<(String, String), Infallible> {
    let (key, value) = text.split_once('=').unwrap_or((text, ""));
    Ok((key.to_owned(), value.to_owned()))
}

#[derive(Debug, Args)]
pub(crate) struct Kubernetes {
    #[command(flatten)]
    pub(crate) master: Master,

    /// The driver's image, as the kubelets pull it
    #[arg(long, value_parser = parse_word)]
    pub(crate) image: String,

    /// The name of driver and StorageClass; the namespace is NAME-system
    #[arg(long, default_value = "dfs", value_parser = parse_name)]
    pub(crate) name: String,

    /// The directory of all volumes, from the file system's root [default: as before, or /kubernetes]
    #[arg(long, value_name = "PATH", value_parser = parse_plain_path)]
    pub(crate) below: Option<String>,

    /// The kubelets' folder [default: as before, or /var/lib/kubelet]
    #[arg(long, value_name = "DIR", value_parser = parse_plain_path)]
    pub(crate) kubelet_dir: Option<String>,

    /// Name or IP address under which the pods reach the master [default: detected]
    #[arg(long, value_name = "HOST", value_parser = parse_host)]
    pub(crate) advertise: Option<String>,

    /// Omit the two Secrets, for a file in git
    #[arg(long)]
    pub(crate) no_secrets: bool,
}

/// Accepts only text that means the same in a quoted YAML string.
fn parse_word(text: &str) -> Result<String, &'static str> {
    let word = text.trim();
    let is_plain = !word.is_empty()
        && word
            .chars()
            .all(|next| next.is_ascii_alphanumeric() || "/:@._-".contains(next));
    is_plain
        .then(|| word.to_owned())
        .ok_or("use only letters, digits and / : @ . _ -")
}

fn parse_plain_path(text: &str) -> Result<String, &'static str> {
    let path = parse_word(text)?.trim_end_matches('/').to_owned();
    let is_plain = path.starts_with('/')
        && path[1..]
            .split('/')
            .all(|name| !["", ".", ".."].contains(&name));
    is_plain
        .then_some(path)
        .ok_or("write an absolute path below /, without . and ..")
}

fn parse_name(text: &str) -> Result<String, &'static str> {
    let name = text.trim();
    if name == "kube" {
        return Err("the namespace kube-system belongs to Kubernetes");
    }
    let is_part = |part: &str| {
        !part.is_empty()
            && part
                .bytes()
                .all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit())
    };
    (name.len() <= 30 && name.split('-').all(is_part))
        .then(|| name.to_owned())
        .ok_or("use at most 30 lower-case letters, digits and inner hyphens")
}
