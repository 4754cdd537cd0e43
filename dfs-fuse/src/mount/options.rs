//! Parses mount options in the syntax of mount(8) and /etc/fstab.
//!
//! Kernel options become flags, and options for mount(8) or systemd are ignored. Any other option
//! is rejected, to catch typos, unless `sloppy` is among them. No text but a checked SELinux label
//! reaches the kernel or fusermount3, which prevents injection.

use crate::{ids::IdMap, requests::snapshots::View, settings::Settings};
use clap::CommandFactory;
use dfs_host::{
    monitor::MetricsAddress,
    settings::{Finding, in_option, parse_bytes, parse_path},
};
use dfs_proto::name::Name;
use nix::mount::MsFlags;
use std::path::{Path, PathBuf};

/// Parsed mount options.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MountOptions {
    /// Flags of mount(2).
    pub(crate) flags: MsFlags,
    /// Allows mounting over a non-empty directory.
    pub(crate) nonempty: bool,
    /// Restricts access to the mounting user.
    pub(crate) private: bool,
    /// The mount table shows the addresses as given, so that mount(8) matches them with /etc/fstab.
    pub(crate) plain_source: bool,
    /// The mount shows one snapshot.
    pub(crate) is_past: bool,
    /// The mount shows a subdirectory.
    has_subdir: bool,
    /// Watchers get events for the changes of other mounts.
    pub(crate) notify: bool,
    /// Each directory has `.snapshot`, for all users.
    snapdir_all: bool,
    /// The SELinux label of all files.
    pub(crate) context: Option<String>,
    /// The swapped users and groups.
    pub(crate) ids: IdMap,
}

impl MountOptions {
    /// The options that only a new mount can change.
    pub(crate) fn fixed(&self) -> (u64, bool) {
        // No flag of mount(2) has the top bits.
        (
            self.flags.bits()
                | self.ids.digest() << 32
                | u64::from(self.is_past) << 63
                | u64::from(self.has_subdir) << 62,
            self.private,
        )
    }

    /// Whether changes may return before the master has applied them.
    pub(crate) fn write_behind(&self) -> bool {
        !self
            .flags
            .intersects(MsFlags::MS_DIRSYNC | MsFlags::MS_SYNCHRONOUS)
    }
}

/// An unknown mount option.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the mount option {:?} {}", .0, fault(.0))]
pub(crate) struct UnknownOption(pub String);

fn fault(option: &str) -> &'static str {
    match option.starts_with("map_") {
        true => {
            "is invalid; write map_user=LOCAL:CLUSTER or map_group=LOCAL:CLUSTER, with numbers above 0 that no other pair has"
        }
        false => "is not known; `dfs-fuse --help` lists those that are",
    }
}

/// `MS_NOSYMFOLLOW` of Linux 5.10, which nix lacks.
const NO_SYMLINKS: MsFlags = MsFlags::from_bits_retain(256);

/// Options that user space handles, that restate a default, or that have no effect on FUSE.
const IGNORED: &[&str] = &[
    "_netdev",
    "acl",
    "allow_other",
    "auto",
    "default_permissions",
    "defaults",
    "group",
    "iversion",
    "lazytime",
    "loud",
    "noauto",
    "nofail",
    "noiversion",
    "nolazytime",
    "nomand",
    "norelatime",
    "nostrictatime",
    "nouser",
    "owner",
    "silent",
    "user",
    "user_xattr",
    "users",
];

/// Parses options in order; a later one overrides an earlier one.
pub(crate) fn read(options: &[String]) -> Result<MountOptions, UnknownOption> {
    let mut read = MountOptions {
        flags: MsFlags::MS_NOSUID | MsFlags::MS_NODEV,
        nonempty: false,
        private: false,
        plain_source: false,
        is_past: false,
        has_subdir: false,
        notify: false,
        snapdir_all: false,
        context: None,
        ids: IdMap::default(),
    };
    let sloppy = options.iter().any(|option| option.trim() == "sloppy");
    let mut rest = options.iter().map(|option| option.trim()).peekable();
    while let Some(option) = rest.next() {
        let personal = ["x-", "X-", "comment=", "user="]
            .iter()
            .any(|p| option.starts_with(p));
        if option.is_empty() || personal || IGNORED.contains(&option) {
            continue;
        }
        if let Some(first) = option.strip_prefix("context=") {
            // The commas between a label's categories have split it.
            let mut parts = vec![first];
            parts.extend(std::iter::from_fn(|| {
                rest.next_if(|part| is_category(part))
            }));
            let label = parts.join(",").trim_matches('"').to_owned();
            let is_plain = |c: char| c.is_ascii_alphanumeric() || "_:.,-".contains(c);
            if label.is_empty()
                || !label.chars().all(is_plain)
                || !label.split(',').skip(1).all(is_category)
            {
                return Err(UnknownOption(option.to_owned()));
            }
            read.context = Some(label);
            continue;
        }
        match option {
            "nonempty" => read.nonempty = true,
            // mount(8) consumes `private` as a propagation flag.
            "owner_only" | "private" => read.private = true,
            "notify" => read.notify = true,
            "snapdir_all" | "snapdir-all" => read.snapdir_all = true,
            _ if option.starts_with("map_") => read
                .ids
                .add(option)
                .ok_or_else(|| UnknownOption(option.to_owned()))?,
            "plain_source" => read.plain_source = true,
            _ if identity_in(option).is_some() || metrics_in(option).is_some() => {}
            _ if value_of("cache-dir", option).is_some() => {}
            _ if value_of("cache-size", option).is_some_and(|size| parse_bytes(size).is_ok()) => {}
            _ if snapdir_in(option).is_some() || at_in(option).is_some() => {}
            _ if option.contains('=') && in_option(&Settings::command(), option).is_some() => {}
            _ => match flag(option) {
                Some((flag, set)) => read.flags.set(flag, set),
                None if sloppy => {}
                None => return Err(UnknownOption(option.to_owned())),
            },
        }
    }
    Ok(read)
}

fn is_category(part: &str) -> bool {
    matches!(part.as_bytes(), [b'c', b'0'..=b'9', ..])
}

/// The folder that the last `identity=DIR` names.
pub(crate) fn identity(options: &[String]) -> Option<&Path> {
    options.iter().rev().find_map(|option| identity_in(option))
}

fn identity_in(option: &str) -> Option<&Path> {
    let folder = option.trim().strip_prefix("identity=")?;
    (!folder.is_empty()).then(|| Path::new(folder))
}

/// The address that the last `metrics=ADDRESS` names.
pub(crate) fn metrics(options: &[String]) -> Option<MetricsAddress> {
    options.iter().rev().find_map(|option| metrics_in(option))
}

fn metrics_in(option: &str) -> Option<MetricsAddress> {
    option.trim().strip_prefix("metrics=")?.parse().ok()
}

/// The value of an option that restates a setting. Its key may have `_` for `-`.
fn value_of<'a>(key: &str, option: &'a str) -> Option<&'a str> {
    let (name, value) = option.trim().split_once('=')?;
    (name.replace('_', "-") == key && !value.is_empty()).then_some(value)
}

/// The folder and the size of the disk cache, as far as they are set. An error turns the cache off,
/// because a mount at boot must not fail for it.
pub(crate) fn disk_cache(settings: &Settings) -> Result<(Option<PathBuf>, Option<u64>), Finding> {
    let last = |key| {
        settings
            .options
            .iter()
            .rev()
            .find_map(|one| value_of(key, one))
    };
    let off = |why| {
        Finding::warning(
            &["options"],
            format!("the disk cache is off: cache_dir: {why}"),
        )
    };
    let folder = last("cache-dir").map(parse_path).transpose().map_err(off)?;
    let bytes = last("cache-size").and_then(|size| parse_bytes(size).ok());
    Ok((
        folder.or(settings.cache_dir.clone()),
        bytes.or(settings.cache_size),
    ))
}

fn snapdir_in(option: &str) -> Option<Option<Name>> {
    match option.trim().strip_prefix("snapdir=")? {
        "none" => Some(None),
        name => Name::new(name.as_bytes()).ok().map(Some),
    }
}

fn at_in(option: &str) -> Option<&str> {
    option
        .trim()
        .strip_prefix("at=")
        .filter(|at| !at.is_empty())
}

/// The snapshot that the whole mount shows.
fn at(settings: &Settings) -> Option<&str> {
    let last = settings
        .options
        .iter()
        .rev()
        .find_map(|option| at_in(option));
    last.or(settings.at.as_deref())
}

/// Parses a mount's options. A snapshot is read-only, and has no set-user-id programs or devices.
pub(crate) fn of(settings: &Settings) -> Result<MountOptions, UnknownOption> {
    let mut options = read(&settings.options)?;
    options.has_subdir = settings.subdir().is_some();
    if at(settings).is_some() {
        options.flags |= MsFlags::MS_RDONLY | MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
        options.is_past = true;
    }
    Ok(options)
}

/// The options about the past.
pub(crate) fn view(settings: &Settings, options: &MountOptions) -> View {
    let named = settings
        .options
        .iter()
        .rev()
        .find_map(|option| snapdir_in(option));
    View {
        at: at(settings).map(str::to_owned),
        directory: named.unwrap_or_else(|| Name::new(dfs_proto::mount::SNAPDIR.as_bytes()).ok()),
        is_everywhere: options.snapdir_all,
        is_private: options.private,
        has_devices: !options.flags.contains(MsFlags::MS_NODEV),
    }
}

/// Checks options without mounting.
pub(super) fn check(options: &[String]) -> Result<(), UnknownOption> {
    read(options).map(drop)
}

fn flag(option: &str) -> Option<(MsFlags, bool)> {
    Some(match option {
        "ro" => (MsFlags::MS_RDONLY, true),
        "rw" => (MsFlags::MS_RDONLY, false),
        "nosuid" => (MsFlags::MS_NOSUID, true),
        "suid" => (MsFlags::MS_NOSUID, false),
        "nodev" => (MsFlags::MS_NODEV, true),
        "dev" => (MsFlags::MS_NODEV, false),
        "noexec" => (MsFlags::MS_NOEXEC, true),
        "exec" => (MsFlags::MS_NOEXEC, false),
        "noatime" => (MsFlags::MS_NOATIME, true),
        "atime" | "relatime" => (MsFlags::MS_NOATIME, false),
        "nodiratime" => (MsFlags::MS_NODIRATIME, true),
        "diratime" => (MsFlags::MS_NODIRATIME, false),
        "nosymfollow" => (NO_SYMLINKS, true),
        "symfollow" => (NO_SYMLINKS, false),
        "sync" => (MsFlags::MS_SYNCHRONOUS, true),
        "dirsync" => (MsFlags::MS_DIRSYNC, true),
        "async" => (MsFlags::MS_SYNCHRONOUS, false),
        _ => return None,
    })
}

/// Converts flags to fusermount3 options.
pub(crate) fn words(flags: MsFlags) -> Vec<&'static str> {
    let word = |flag, on, off| if flags.contains(flag) { on } else { off };
    let mut words = vec![
        word(MsFlags::MS_RDONLY, "ro", "rw"),
        word(MsFlags::MS_NOSUID, "nosuid", "suid"),
        word(MsFlags::MS_NODEV, "nodev", "dev"),
        word(MsFlags::MS_NOEXEC, "noexec", "exec"),
        word(MsFlags::MS_NOATIME, "noatime", "atime"),
        word(MsFlags::MS_SYNCHRONOUS, "sync", "async"),
    ];
    words.extend(flags.contains(MsFlags::MS_DIRSYNC).then_some("dirsync"));
    words.extend(flags.contains(NO_SYMLINKS).then_some("nosymfollow"));
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_all(options: &str) -> Result<MountOptions, UnknownOption> {
        let options: Vec<String> = options.split(',').map(str::to_owned).collect();
        read(&options)
    }

    #[test]
    fn the_last_identity_counts() {
        let options = ["identity=/a", " identity=/b ", "ro"].map(str::to_owned);
        assert_eq!(check(&options), Ok(()));
        assert_eq!(identity(&options), Some(Path::new("/b")));
    }

    #[test]
    fn fstab_options_are_accepted() {
        let read = read_all("defaults,acl,_netdev,noatime,ro,rw,x-systemd.automount,nofail");
        let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOATIME;
        assert_eq!(read.expect("all known").flags, flags);
        let read = read_all("noatime,relatime").expect("all known");
        assert!(!read.flags.contains(MsFlags::MS_NOATIME));
        let read = read_all("suid,dev,noexec,nonempty").expect("all known");
        assert_eq!(read.flags, MsFlags::MS_NOEXEC);
        assert!(read.nonempty && !read.private);
        assert!(words(read.flags).contains(&"suid"));
    }

    #[test]
    fn a_label_retains_its_categories() {
        let read = read_all("context=\"u:r:file_t:s0:c1,c2\",nonempty").expect("all known");
        assert_eq!(read.context.as_deref(), Some("u:r:file_t:s0:c1,c2"));
        assert!(read.nonempty && check(&["context=a,suid".into()]).is_err());
    }

    #[test]
    fn typos_and_injected_options_are_refused() {
        for bad in [
            "noatme",
            // The master syncs namespace changes for all mounts or for none.
            "strictatime",
            "fsname=x",
            "fd=3",
            "context=a\"b",
            "identity=",
            "metrics=on",
            "user_id=0",
            "rootmode=40000",
        ] {
            assert_eq!(read_all(bad), Err(UnknownOption(bad.to_owned())));
        }
    }
}
