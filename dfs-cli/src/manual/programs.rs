//! The list of man pages, from the command line definition of each program.

use super::page::Page;
use crate::args::Line;
use clap::{Command, CommandFactory, arg};
use dfs_host::settings::with_variables;

const PROGRAMS: [&str; 5] = [
    "dfs(1)",
    "dfs-master(8)",
    "dfs-minion(8)",
    "dfs-fuse(8)",
    "mount.dfs(8)",
];

const DAEMON_NOTES: &str = "\
Signals:
  SIGTERM, SIGINT  stop cleanly
  SIGHUP           reopen the log file
Exit codes:
  0  stopped on request
  1  failed; the log says why
  2  the settings are wrong";

const MOUNT_NOTES: &str = "\
Files:
  /etc/fstab, with a line like this:
  10.0.0.1:7400  /mnt/dfs  dfs  _netdev,nofail  0 0";

/// All pages: one for each program and each visible subcommand.
pub(super) fn pages() -> Vec<Page> {
    let mut pages = family(&built(Line::command()), "1", &[]);
    pages[0].related = PROGRAMS.map(str::to_owned).into();
    for (command, file) in [
        (dfs_master::config::Settings::command(), "master"),
        (dfs_minion::settings::Settings::command(), "minion"),
        (dfs_fuse::Settings::command(), "mount"),
    ] {
        let own = command.get_after_help().cloned().unwrap_or_default();
        let notes = format!(
            "{own}\nFiles:\n  /etc/dfs/{file}.toml  the settings of the systemd unit\n{DAEMON_NOTES}"
        );
        pages.extend(family(
            &built(with_variables(command).after_help(notes)),
            "8",
            &PROGRAMS,
        ));
    }
    for command in built(dfs_master::recover::Line::command()).get_subcommands() {
        pages.extend(family(command, "8", &["dfs-master(8)", "dfs-backup(1)"]));
    }
    let related = ["dfs-mount(1)", "dfs-fuse(8)", "fstab(5)", "mount(8)"];
    pages.extend(family(&built(mount_script()), "8", &related));
    // `man dfs-minion` finds the subcommand before the daemon.
    if let Some(page) = pages
        .iter_mut()
        .find(|page| page.reference() == "dfs-minion(1)")
    {
        page.related.push("dfs-minion(8)".to_owned());
    }
    pages
}

fn built(command: Command) -> Command {
    let mut command = command.disable_help_subcommand(true);
    command.build();
    command
}

/// The page of a command, then those of its subcommands.
fn family(command: &Command, section: &'static str, related: &[&str]) -> Vec<Page> {
    let page = Page {
        command: command.clone(),
        section,
        related: related.iter().copied().map(str::to_owned).collect(),
    };
    let reference = page.reference();
    let above = [related, &[&reference]].concat();
    let visible = command
        .get_subcommands()
        .filter(|below| !below.is_hide_set());
    [page]
        .into_iter()
        .chain(visible.flat_map(|below| family(below, section, &above)))
        .collect()
}

/// Describes packaging/mount.dfs, which is a shell script.
fn mount_script() -> Command {
    Command::new("mount.dfs")
        .about("Mount a dfs file system for mount(8) and /etc/fstab")
        .long_about(
            "mount(8) runs this program for the types dfs and fuse.dfs. It returns when the mount \
             is ready. Without a terminal, as at boot, it waits 80 s for a master.\n\n\
             The mount ignores set-user-id bits and devices unless it has the options suid and dev. \
             It does not read /etc/dfs/mount.toml, but takes those settings as options.\n\n\
             umount(8) runs umount.fuse.dfs, which waits until the mount has sent its changes. \
             At shutdown, it also waits for the mount's users.",
        )
        .override_usage("mount.dfs MASTER DIR [-o OPTIONS] [-rwvf]")
        .disable_help_flag(true)
        .after_help(MOUNT_NOTES)
        .args([
            arg!(<MASTER> "Addresses of the masters, separated by commas"),
            arg!(<DIR> "The mount point"),
            arg!(options: -o <OPTIONS> "The mount options of dfs-fuse(8), or remount"),
            arg!(read_only: -r "Mount read-only"),
            arg!(writable: -w "Mount for reading and writing"),
            arg!(verbose: -v "Print the command that mounts"),
            arg!(fake: -f "Do not mount"),
        ])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::EXAMPLES;

    #[test]
    fn every_example_is_a_valid_command() {
        let pages = pages();
        for (example, _) in EXAMPLES {
            let shows = |page: &&Page| page.examples().any(|(line, _)| line == example);
            let page = pages.iter().rfind(shows).expect(example);
            let (_, rest) = example.split_once(page.invocation()).unwrap();
            let words = rest.split('>').next().unwrap().split_whitespace();
            let parsed = page
                .command
                .clone()
                .try_get_matches_from(["dfs"].into_iter().chain(words));
            assert!(parsed.is_ok(), "{example}: {parsed:?}");
        }
    }
}
