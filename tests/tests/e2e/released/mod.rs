//! Compatibility with released versions: the stored data of each, and the command lines and JSON keys of the last.
//!
//! Each folder in tests/released records one release. Fix a failure in the code, never in the record.

mod example;

use dfs_tests::{process::binary, shell, wait};
use serde_json::Value;
use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

const TESTS: &str = env!("CARGO_MANIFEST_DIR");

/// The record of the previous release, which alone has options and keys.
const PREVIOUS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/released/b9322cf");

fn releases() -> Vec<PathBuf> {
    let entries = fs::read_dir(format!("{TESTS}/released")).expect("lists the records");
    let paths = entries.map(|entry| entry.expect("reads an entry").path());
    let crashed = Path::new(PREVIOUS).join("crashed");
    paths
        .filter(|path| path.is_dir())
        .chain([crashed])
        .collect()
}

fn record(release: &Path, name: &str) -> String {
    fs::read_to_string(release.join(name)).expect("reads the record")
}

/// A release's saved cluster, served by the current build until it is dropped.
struct Saved(tempfile::TempDir);

impl Saved {
    fn open(release: &Path) -> Saved {
        let saved = Saved(tempfile::tempdir().expect("a folder"));
        saved.ok(&format!(
            "tar --zstd -xf '{}/cluster.tar.zst'; quickstart",
            release.display()
        ));
        saved
    }

    fn script(&self, commands: &str) -> String {
        format!(
            r#"ulimit -S -v unlimited; cd '{}'
            export DFS_BIN=$(dirname '{}'); PATH=$DFS_BIN:$PATH; unset DFS_MASTER
            quickstart() {{ '{TESTS}/../scripts/quickstart' mnt --data data "$@"; }}
            {commands}"#,
            self.0.path().display(),
            binary("dfs").display()
        )
    }

    fn ok(&self, commands: &str) -> String {
        shell::ok(&self.script(commands))
    }

    fn json(&self, command: &str) -> Value {
        serde_json::from_str(&self.ok(&format!("cd mnt; dfs {command} --json"))).expect("is JSON")
    }
}

impl Drop for Saved {
    fn drop(&mut self) {
        shell::run(&self.script("quickstart --stop"));
    }
}

/// The paths of all keys below `at`; `[]` stands for the items of a list.
fn keys(value: &Value, at: &str) -> BTreeSet<String> {
    let mut found = BTreeSet::from([at.to_owned()]);
    for (key, field) in value.as_object().into_iter().flatten() {
        found.extend(keys(field, &format!("{at}.{key}")));
    }
    for item in value.as_array().into_iter().flatten() {
        found.extend(keys(item, &format!("{at}[]")));
    }
    found
}

#[test]
fn released_json_keys_remain() {
    // Only a lone master has standby copies.
    let lone = Saved::open(&Path::new(PREVIOUS).with_file_name("4455e92"));
    wait::until(Duration::from_secs(30), "a standby log copy", || {
        lone.json("status")["keepsakes"][0].is_object()
    });
    let group = Saved::open(PREVIOUS.as_ref());
    for command in ["status", "mounts"] {
        let mut found = keys(&lone.json(command), "");
        found.extend(keys(&group.json(command), ""));
        for key in record(PREVIOUS.as_ref(), &format!("{command}-keys")).lines() {
            assert!(found.contains(key), "dfs {command} --json lacks {key}");
        }
    }
}

/// Whether a program knows a command or an option. Hidden aliases count.
fn accepts(line: &str) -> bool {
    let mut words = line.split(' ');
    let mut command = Command::new(binary(words.next().expect("names a program")));
    command.args(words.map(|word| match word.starts_with("--") {
        true => format!("{word}=1"),
        false => word.to_owned(),
    }));
    let output = command.arg("--help").output().expect("runs");
    let error = String::from_utf8_lossy(&output.stderr);
    !error.contains("unexpected argument") && !error.contains("unrecognized subcommand")
}

#[test]
fn released_commands_and_options_remain() {
    assert!(!accepts("dfs absent"));
    for program in ["dfs status", "dfs-master", "dfs-minion", "dfs-fuse"] {
        assert!(!accepts(&format!("{program} --absent")), "{program}");
    }
    for line in record(PREVIOUS.as_ref(), "flags").lines() {
        assert!(accepts(line), "`{line}` is rejected");
    }
}

mod as_root {
    use super::*;

    #[test]
    fn a_released_cluster_opens_whole_and_accepts_changes() {
        for release in releases() {
            let saved = Saved::open(&release);
            saved.ok(&format!(
                "'{TESTS}/released/manifest' mnt | diff '{}/manifest' -",
                release.display()
            ));
            if release.join("undone").exists() {
                saved.ok(&format!(
                    "dfs undo mnt/gone; '{TESTS}/released/manifest' mnt/gone | diff '{}/undone' -",
                    release.display()
                ));
            }
            // From 0.3.0 on, a record has stripes, a clone and a named snapshot.
            if record(&release, "manifest").contains("cloned") {
                saved.ok("dfs locate mnt/big | grep coded; cmp mnt/big mnt/.snapshot/released/big");
            }
            // From 0.5.0 on, it has a default quota.
            if record(&release, "manifest").contains("homes") {
                saved.ok("mkdir mnt/homes/three; test $(df -B1 --output=size mnt/homes/three | tail -n 1) = $((10 << 20))");
            }
            let quota = saved.ok("dfs quota show mnt/tree");
            assert!(quota.contains("100 MiB"), "{quota}");
            let policies = saved.ok("cd mnt; dfs policy list");
            assert!(policies.contains("/tree/a"), "{policies}");
            saved.ok("(cd mnt; dfs check)
                 cp mnt/clone expected; seq 50000 | tee -a expected mnt/clone > mnt/new
                 cp mnt/big big; (cd mnt; dfs snapshot create)
                 rm mnt/big; mv mnt/tree mnt/moved
                 quickstart --stop; quickstart
                 cmp expected mnt/clone; seq 50000 | cmp - mnt/new
                 test ! -e mnt/big; test -d mnt/moved/a
                 dfs undo mnt/big; cmp big mnt/big
                 (cd mnt; dfs check)");
        }
    }
}
