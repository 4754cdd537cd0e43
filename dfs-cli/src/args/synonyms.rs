//! Words from other tools, and the commands of `dfs` for the same task.
//!
//! A synonym only yields a hint, and never runs a command.

use clap::Command;

/// The group of a row that applies below every command with the subcommand of its hint.
const ANY: &str = "*";

/// The command before the word, the words, and the hint. The first matching row applies.
#[rustfmt::skip]
const SYNONYMS: &[(&str, &str, &str)] = &[
    ("", "start run", "`dfs up` starts a private cluster; systemctl starts the daemons of a package"),
    ("", "stop shutdown halt kill", "`dfs down` stops a cluster of `dfs up`; systemctl stops the daemons of a package"),
    ("", "restart reboot", "`dfs up` restarts a private cluster, `dfs reload` the mounts, and `dfs machine reboot` this machine"),
    ("", "create new mkfs format bootstrap setup", "`dfs up` creates a private cluster, and `dfs init` one for several machines"),
    ("", "version", "`dfs --version` prints the version"),
    ("", "upgrade update", "`dfs machine run` runs an upgrade once the cluster can spare this machine"),
    ("", "fsck scrub verify repair heal", "`dfs check` verifies all data, and `dfs check --repair` repairs it"),
    ("", "health info state df", "`dfs status` shows the health and the free space"),
    ("", "usage dirinfo", "`dfs du` shows the usage of a tree, and `dfs snapshot space` that of old contents"),
    ("", "log logs journal", "`dfs events` lists the cluster's events, and `dfs history` the versions of a file"),
    ("", "dashboard gui page ui web", "`dfs console` serves a console for a browser"),
    ("", "stats iostat perf monitor watch", "`dfs top` shows the activity"),
    ("", "ps clients sessions", "`dfs mounts --all` lists the mounts of all machines"),
    ("", "list dir", "`dfs ls` lists a directory, and `dfs machine list` the machines"),
    ("", "inspect show", "`dfs stat` describes a file, and `dfs status` the cluster"),
    ("", "fileinfo checkfile", "`dfs locate` shows the minions that store a file"),
    ("", "drain leave decommission", "`dfs machine retire` takes a machine out of the cluster, and `dfs minion drain` empties a minion"),
    ("", "add", "`dfs invite` prints the command that adds a machine, and `dfs disk add` adds a disk"),
    ("", "unmount", "`dfs umount` detaches a mount"),
    ("", "flush", "`dfs sync` makes the changes of a mount durable"),
    ("", "undelete undel trash recover rollback revert checkout", "`dfs undo` brings back removed files and earlier states"),
    ("", "snap snapshots commit tag", "`dfs snapshot` lists the snapshots, and `dfs snapshot create` takes one"),
    ("", "cp copy makesnapshot", "`dfs put` and `dfs get` copy files in and out, and `dfs clone` copies a tree without its data"),
    ("", "upload push import copyfromlocal", "`dfs put` copies local files into the file system"),
    ("", "download pull fetch copytolocal", "`dfs get` copies files out of the file system, and `dfs cat` prints them"),
    ("", "remove delete destroy rmdir unlink", "`dfs rm` removes files, and `dfs machine retire` a machine"),
    ("", "gc prune purge", "`dfs snapshot space` lists old contents, and `dfs forget` deletes them for good"),
    ("", "quotas getquota setquota repquota", "`dfs quota` lists the quotas, and `dfs quota set` sets one"),
    ("", "policies goal getgoal setgoal setrep replication", "`dfs policy` lists the numbers of copies, and `dfs policy set` sets one"),
    ("", "machines node nodes host hosts peer peers", "`dfs machine` lists the machines, and `dfs invite` admits one"),
    ("", "minions osd chunkserver chunkservers", "`dfs minion` lists the daemons that store blocks"),
    ("", "disks device devices brick bricks", "`dfs disk` lists the disks, and `dfs disk add` adds one"),
    ("", "masters mon mds quorum", "`dfs master` lists the masters"),
    ("", "volume pool fs", "a cluster has one file system; `dfs quota set` and `dfs policy set` apply to its directories, and `dfs volumes enable` offers them to containers"),
    ("", "auth user users identities", "`dfs identity` lists the admitted identities"),
    ("", "send export", "`dfs offsite` backs up the files, and `dfs backup` the metadata"),
    ("", "benchmark", "`dfs bench` measures a directory"),
    ("", "completion", "`dfs completions` prints the script for a shell"),
    ("snapshot", "take new add make save", "`dfs snapshot create` takes a snapshot"),
    ("snapshot", "restore rollback revert", "`dfs undo --at=TIME` brings back a path from a snapshot"),
    ("snapshot", "mount activate", "`dfs mount --at=TIME` mounts a snapshot"),
    ("snapshot", "diff", "`dfs diff` compares two instants"),
    ("snapshot", "clone", "`dfs clone --at=TIME` copies a tree from a snapshot"),
    ("snapshot", "prune schedule retention config", "`dfs snapshot keep` sets the retention, and deletes the other snapshots"),
    ("quota", "add create enable limit limit-usage", "`dfs quota set` limits a directory"),
    ("policy", "add create", "`dfs policy set` sets a directory's policy"),
    ("machine", "add join probe", "`dfs invite` prints the command that admits a machine"),
    ("machine", "remove rm delete detach drain", "`dfs machine retire` takes a machine out of the cluster for good"),
    ("machine", "stop cordon maintenance ok-to-stop", "`dfs machine can-stop` checks a stop, and `dfs machine away` announces it"),
    ("machine", "start uncordon", "`dfs machine back` ends an absence"),
    ("machine", "restart upgrade", "`dfs machine reboot` reboots this machine, and `dfs machine run` runs an upgrade"),
    ("minion", "add create", "`dfs invite minion` prints the command that adds a minion"),
    ("minion", "out decommission", "`dfs minion drain` moves a minion's blocks to the others"),
    ("minion", "start stop restart", "systemctl starts and stops dfs-minion; `dfs up` and `dfs down` serve a private cluster"),
    ("master", "start stop restart", "systemctl starts and stops dfs-master; `dfs up` and `dfs down` serve a private cluster"),
    ("minion", "in", "`dfs minion undrain` returns a minion to service"),
    ("master", "add create", "`dfs invite master` prints the command that adds a master"),
    ("master", "promote failover", "`dfs master lead` makes a master the leader"),
    ("disk", "replace", "`dfs disk add --replace=OLD` moves a disk's blocks to its successor"),
    ("identity", "remove rm delete del", "`dfs revoke` cuts off an identity for good"),
    ("offsite", "backup create start", "`dfs offsite init` sets up the backups, and `dfs offsite run` makes one now"),
    (ANY, "ls tree", "list"),
    (ANY, "get info status stat list ls", "show"),
    (ANY, "get info status stat show", "list"),
    (ANY, "get info show list ls", "status"),
    (ANY, "delete del rm destroy drop purge unset clear", "remove"),
];

/// The hint for a word that is no subcommand of `group`, or without a group no command of `dfs`.
pub(super) fn hint(group: Option<&Command>, word: &str) -> Option<String> {
    let (name, word) = (group.map_or("", Command::get_name), word.to_lowercase());
    let mut rows = SYNONYMS
        .iter()
        .filter(|(_, words, _)| words.split(' ').any(|one| one == word));
    rows.find_map(|(before, _, hint)| match *before {
        ANY => {
            let about = group?.find_subcommand(hint)?.get_about()?;
            Some(format!("use `dfs {name} {hint}`: {about}"))
        }
        before => (before == name).then(|| (*hint).to_owned()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::Line;
    use clap::{CommandFactory, Parser, error::ErrorKind};

    #[test]
    fn each_synonym_is_no_command_and_its_hint_names_real_ones() {
        let dfs = Line::command();
        for (before, words, hint) in SYNONYMS.iter().filter(|row| row.0 != ANY) {
            let group = match *before {
                "" => &dfs,
                name => dfs.find_subcommand(name).expect(name),
            };
            for word in words.split(' ') {
                assert!(group.find_subcommand(word).is_none(), "{before} {word}");
            }
            for line in hint.split('`').skip(1).step_by(2) {
                let error = Line::try_parse_from(line.split(' ').chain(["--help"])).unwrap_err();
                let printed = [ErrorKind::DisplayHelp, ErrorKind::DisplayVersion];
                assert!(printed.contains(&error.kind()), "{line}: {error}");
            }
        }
    }
}
