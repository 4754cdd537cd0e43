//! Runs the conformance suites fsx and pjdfstest on a mount.
//!
//! Both are installed from crates.io into a folder outside the repository.

use dfs_tests::{cluster::Cluster, long, shell};
use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt,
    path::PathBuf,
    time::Duration,
};

/// Timeout for a long fsx run on a busy machine.
const PATIENCE: Duration = Duration::from_secs(3600);

/// Returns a crate's binary, pinned to the version that the lists below assume. Installs it if
/// needed, unoptimized because it is I/O-bound.
pub(crate) fn tool(name: &str, version: &str) -> PathBuf {
    let home = std::env::var_os("HOME").map(PathBuf::from).expect("is set");
    let cache = std::env::var_os("XDG_CACHE_HOME").map_or(home.join(".cache"), PathBuf::from);
    let tools = cache.join("dfs-tools");
    let root = tools.join(format!("{name}-{version}"));
    let path = root.join("bin").join(name);
    if !path.exists() {
        let built = shell::start(&format!(
            "CARGO_PROFILE_DEV_DEBUG=0 cargo install --quiet --debug --locked \
             --target-dir {} --root {} {name}@{version}",
            tools.join("build").display(),
            root.display(),
        ));
        let built = built.end(PATIENCE);
        built.assert_success();
    }
    path
}

/// The relative weights of fsx operations.
const FSX: &str = "[weights]
close_open = 0.2
invalidate = 0.1
mapread = 1.0
mapwrite = 1.0
read = 1.0
write = 1.0
truncate = 0.5
fsync = 0.1
fdatasync = 0.1
sendfile = 0.3
posix_fadvise = 0.1
posix_fallocate = 0.3
punch_hole = 0.7
copy_file_range = 0.7
";

#[test]
fn fsx_finds_nothing() {
    let fsx = tool("fsx", "0.3.2");
    let cluster = Cluster::start();
    let config = cluster.folder().join("fsx.toml");
    fs::write(&config, FSX).expect("the local file system works");
    let file = cluster.path().join("fsx");
    // fsx never unmaps its mappings and slows down quadratically on any file system. Many short
    // runs replace one long run.
    let (runs, operations) = if long() { (63, 8_000) } else { (1, 1_000) };
    for seed in 1..=runs {
        let script = format!(
            "{} -f {} -N {operations} -S {seed} {}",
            fsx.display(),
            config.display(),
            file.display()
        );
        let ended = shell::start(&script).end(PATIENCE);
        ended.assert_success();
    }
    cluster.end();
}

/// The fixed part of pjdfstest's configuration. The test adds a second file system and the remount
/// setting.
const PJDFSTEST: &str = r#"
[dummy_auth]
entries = [["nobody", "nogroup"], ["daemon", "daemon"]]

[features]
posix_fallocate = {}
rename_ctime = {}
utimensat = {}
utime_now = {}
"#;

/// A wrapper for pjdfstest's remounts. Plain mount(8) would need mount.dfs, which may not be
/// installed.
const MOUNT: &str = "#!/bin/sh
exec /bin/mount -i \"$@\"
";

/// The kernel reports no link limit for a FUSE file system.
const SKIPPED: &str = "link::link_count_max";

mod as_root {
    use super::*;

    #[test]
    fn pjdfstest_finds_nothing() {
        let pjdfstest = tool("pjdfstest", "0.2.2");
        let cluster = Cluster::start();
        let folder = cluster.folder().display();
        let mount = cluster.folder().join("mount");
        fs::write(&mount, MOUNT).expect("the local file system works");
        fs::set_permissions(&mount, Permissions::from_mode(0o755)).expect("it is ours");
        // The read-only cases run first and alone. Other cases leave unlinked files open, which
        // prevents a read-only remount.
        let (mut passed, mut rest) = (0, Vec::new());
        for (remount, which) in [(true, "erofs"), (false, "")] {
            let config = cluster.folder().join("pjdfstest.toml");
            let settings = format!(
                "{PJDFSTEST}secondary_fs = \"{folder}\"
                 [settings]\nnaptime = 0.01\nallow_remount = {remount}"
            );
            fs::write(&config, settings).expect("the local file system works");
            let suite = shell::start(&format!(
                "PATH={folder}:$PATH {} --configuration-file {} --path {} {which}",
                pjdfstest.display(),
                config.display(),
                cluster.path().display()
            ));
            let said = suite.end(PATIENCE).output;
            let verdicts = said.lines().filter_map(|line| {
                let (case, verdict) = line.split_once(' ')?;
                case.contains("::").then_some((case, verdict.trim()))
            });
            let (well, other): (Vec<_>, Vec<_>) =
                verdicts.partition(|(_, verdict)| *verdict == "ok");
            let is_known = |case: &str| case == SKIPPED || !remount && case.contains("erofs");
            let other = other
                .into_iter()
                .filter(|(case, verdict)| *verdict != "skipped" || !is_known(case));
            rest.extend(other.map(|(case, verdict)| format!("{case} {verdict}")));
            passed += well.len();
            if !rest.is_empty() {
                println!("{said}");
            }
        }
        println!("{passed} cases pass");
        assert!(rest.is_empty(), "{rest:?}");
        assert!(passed > 390, "{passed}");
        cluster.end();
    }
}
