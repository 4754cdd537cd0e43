//! Parses a command line. A group without a subcommand lists, and a mistake or a word from another tool gets
//! a hint.
//!
//! A synonym only yields a hint, and never runs a command.

use super::{Line, help};
use clap::{
    Command, CommandFactory, Error, FromArgMatches,
    error::{ContextKind, ContextValue, ErrorKind},
};
use std::{ffi::OsString, path::Path};

/// A bare group runs the first of these subcommands that it has. None of them changes anything.
const DEFAULTS: [&str; 3] = ["list", "show", "status"];

const RESTORE_HINT: &str =
    "`dfs undo PATH` brings back removed files; `dfs restore` recreates a master from its backup";

/// These commands take a path or nothing where others have `list`. Each has the hint for that word.
const WITHOUT_LIST: [(&str, &str); 3] = [
    (
        "backup",
        "`dfs offsite list` lists the backups of files; write ./NAME to create a file of this name",
    ),
    ("conflicts", "`dfs conflicts` lists by itself"),
    ("mounts", "`dfs mounts` lists by itself"),
];

/// The options whose value is a time.
const TIME_OPTIONS: [&str; 4] = ["--at", "--since", "--from", "--to"];

/// A suggestion by spelling is at most this many edits away, unless it completes the word.
const TYPOS_MAX: usize = 2;

impl Line {
    /// Parses this process's arguments. Exits after printing the help or a mistake.
    pub(crate) fn read() -> Line {
        parse(Vec::from_iter(std::env::args_os())).unwrap_or_else(|error| error.exit())
    }
}

/// Parses words that begin with the program's name. A request for help is an error too.
pub(super) fn parse(words: Vec<OsString>) -> Result<Line, Error> {
    let mut words = join_times(words);
    let at = command_position(&words);
    reject_listing(words.get(at..).unwrap_or_default())?;
    let mut error = match strictly(&words) {
        Err(error) if error.use_stderr() => error,
        parsed => return parsed,
    };
    let dfs = Line::command();
    let is_help = words.get(at).is_some_and(|word| word == "help");
    let command = words.get(at + usize::from(is_help));
    let command = command.and_then(|word| dfs.find_subcommand(word));
    let rest = words.get(at + 1..).unwrap_or_default();
    if let Some(default) = command.and_then(|group| default_of(group, rest)) {
        words.insert(at + 1, default.into());
        return strictly(&words);
    }
    let is_data = |word: &OsString| word.as_encoded_bytes().starts_with(b"--data");
    let hint = match error.get(ContextKind::InvalidSubcommand) {
        Some(ContextValue::String(word)) => fstab_hint(word, rest).or_else(|| hint(command, word)),
        _ => command
            .filter(|command| command.get_name() == "restore" && !rest.iter().any(is_data))
            .map(|_| RESTORE_HINT.to_owned()),
    };
    if let Some(hint) = hint {
        // clap suggests by spelling, which leads from `stop` to `restore`.
        error.remove(ContextKind::SuggestedSubcommand);
        error.insert(
            ContextKind::Suggested,
            ContextValue::StyledStrs(vec![hint.into()]),
        );
    }
    keep_only_typos(&mut error);
    Err(error)
}

/// For the line `dfs#SOURCE DIR fuse` of /etc/fstab, mount.fuse runs `dfs SOURCE DIR -o OPTIONS`.
fn fstab_hint(source: &str, rest: &[OsString]) -> Option<String> {
    let [dir, flag, _] = rest else { return None };
    let dir = dir
        .to_str()
        .filter(|dir| dir.starts_with('/') && flag == "-o")?;
    Some(format!(
        "in /etc/fstab, write `{source} {dir} dfs _netdev` instead of `dfs#{source}` and the type fuse"
    ))
}

/// Joins a date and its time of day, which the shell splits if a printed time is pasted without quotes.
fn join_times(words: Vec<OsString>) -> Vec<OsString> {
    let is_date = |word: &str| chrono::NaiveDate::parse_from_str(word, "%F").is_ok();
    let is_clock = |word: &str| chrono::NaiveTime::parse_and_remainder(word, "%H:%M").is_ok();
    let mut joined = Vec::<OsString>::new();
    for word in words {
        let mut previous = joined
            .iter()
            .rev()
            .map(|one| one.to_str().unwrap_or_default());
        let (last, option) = (previous.next().unwrap_or_default(), previous.next());
        let (option, value) = last
            .split_once('=')
            .unwrap_or((option.unwrap_or_default(), last));
        let is_rest =
            TIME_OPTIONS.contains(&option) && is_date(value) && word.to_str().is_some_and(is_clock);
        match joined.last_mut().filter(|_| is_rest) {
            Some(date) => date.extend([" ".as_ref(), word.as_os_str()]),
            None => joined.push(word),
        }
    }
    joined
}

/// Rejects `dfs backup list` and its like, which would take the word for a path.
fn reject_listing(words: &[OsString]) -> Result<(), Error> {
    let [command, word, ..] = words else {
        return Ok(());
    };
    let is_listing = ["list", "ls", "show", "status"]
        .iter()
        .any(|one| word == one);
    match WITHOUT_LIST.iter().find(|(name, _)| command == name) {
        Some((name, hint)) if is_listing && !Path::new(word).exists() => {
            let text = format!(
                "`dfs {name}` has no subcommand {}\n\n  tip: {hint}\n",
                word.display()
            );
            Err(Error::raw(ErrorKind::InvalidSubcommand, text))
        }
        _ => Ok(()),
    }
}

/// Drops the suggestions that only look alike, such as `revoke` for `reset`.
fn keep_only_typos(error: &mut Error) {
    let suggested = error.remove(ContextKind::SuggestedSubcommand);
    if let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidSubcommand)
        && let Some(ContextValue::Strings(mut names)) = suggested
    {
        names.retain(|name| {
            name.starts_with(word) || strsim::damerau_levenshtein(name, word) <= TYPOS_MAX
        });
        if !names.is_empty() {
            error.insert(
                ContextKind::SuggestedSubcommand,
                ContextValue::Strings(names),
            );
        }
    }
}

fn strictly(words: &[OsString]) -> Result<Line, Error> {
    let mut dfs = help::complete(Line::command());
    let matches = dfs.try_get_matches_from_mut(words)?;
    Line::from_arg_matches(&matches).map_err(|error| error.format(&mut dfs))
}

/// The index of the command's name. Only `--identity` may precede it.
fn command_position(words: &[OsString]) -> usize {
    match words.get(1).map(|word| word.as_encoded_bytes()) {
        Some(b"--identity") => 3,
        Some(word) if word.starts_with(b"--identity=") => 2,
        _ => 1,
    }
}

/// The subcommand to insert if only options follow a group's name.
fn default_of(group: &Command, rest: &[OsString]) -> Option<&'static str> {
    let is_option = |word: &OsString| word.as_encoded_bytes().starts_with(b"-");
    let is_bare = rest.first().is_none_or(is_option)
        && rest
            .iter()
            .all(|word| group.find_subcommand(word).is_none());
    let mut defaults = DEFAULTS.into_iter();
    defaults.find(|name| is_bare && group.find_subcommand(name).is_some())
}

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

    fn typed(line: &str) -> Result<Line, Error> {
        parse(line.split(' ').map(OsString::from).collect())
    }

    #[test]
    fn a_bare_group_lists() {
        for (bare, whole) in [
            ("dfs snapshot", "dfs snapshot list"),
            (
                "dfs quota --json --master m:1",
                "dfs quota list --json --master m:1",
            ),
            (
                "dfs --identity none machine",
                "dfs --identity none machine list",
            ),
            ("dfs cold", "dfs cold show"),
            ("dfs authority", "dfs authority status"),
        ] {
            let [bare, whole] = [bare, whole].map(|line| format!("{:?}", typed(line).unwrap()));
            assert_eq!(bare, whole);
        }
        assert!(typed("dfs disk --master m:1 add").is_err());
    }

    #[test]
    fn a_pasted_time_needs_no_quotes() {
        for line in [
            "dfs undo a --at 2026-12-31 13:54:08",
            "dfs undo --at=2026-12-31 13:54:08 a",
        ] {
            let parsed = format!("{:?}", typed(line).unwrap());
            assert!(parsed.contains("\"2026-12-31 13:54:08\""), "{parsed}");
        }
        assert!(typed("dfs clone a --at 2026-12-31 13:54:08").is_err());
        assert!(typed("dfs clone a --at 2026-12-31 b").is_ok());
    }

    #[test]
    fn a_word_of_another_tool_fails_with_a_hint() {
        for (line, hint) in [
            ("dfs stop", "`dfs down`"),
            ("dfs help stop", "`dfs down`"),
            ("dfs help snapshot rm", "`dfs snapshot remove`"),
            ("dfs backup list", "`dfs offsite list`"),
            ("dfs conflicts ls", "`dfs conflicts`"),
            ("dfs minion stop 1", "systemctl"),
            ("dfs reset", "'reset'"),
            ("dfs --identity=none start", "`dfs up`"),
            ("dfs version", "`dfs --version`"),
            ("dfs fsck -y", "`dfs check`"),
            ("dfs snapshot delete old", "`dfs snapshot remove`"),
            ("dfs snapshot rm old", "`dfs snapshot remove`"),
            ("dfs snapshot ls", "`dfs snapshot list`"),
            ("dfs quota ls", "`dfs quota list`"),
            ("dfs quota get /a", "`dfs quota show`"),
            ("dfs cold ls", "`dfs cold show`"),
            ("dfs machine rm a", "`dfs machine retire`"),
            ("dfs restore linux", "`dfs undo PATH`"),
            ("dfs restore linux --at 13:20", "`dfs undo PATH`"),
        ] {
            let error = typed(line).unwrap_err();
            let said = error.to_string();
            assert!(
                said.contains(hint) && !said.contains("similar sub"),
                "{line}: {said}"
            );
            assert_eq!(error.exit_code(), 2, "{line}");
        }
        assert!(
            typed("dfs statsu")
                .unwrap_err()
                .to_string()
                .contains("'status'")
        );
        assert!(
            !typed("dfs restore --data d")
                .unwrap_err()
                .to_string()
                .contains("undo")
        );
    }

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
