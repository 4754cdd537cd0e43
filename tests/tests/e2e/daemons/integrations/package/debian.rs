//! A minimal Debian system in a chroot, with the packages of this build in /srv.
//!
//! Each script has its own mount and process namespaces, so it leaves only files behind.

use dfs_tests::{process::binary, shell};
use std::{fs, path::Path, time::Duration};
use tempfile::TempDir;

/// The top of the sources.
pub(super) const TOP: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
/// The folder for downloads and builds that later runs reuse.
pub(super) const CACHE: &str = env!("CARGO_TARGET_TMPDIR");
/// The Debian release, which is also the base of the container image.
pub(super) const SUITE: &str = "bookworm";
/// Enough for a build of dfs.
const PATIENCE: Duration = Duration::from_secs(3600);

/// Shell functions for all scripts. `enter ROOT COMMAND...` needs a new mount namespace.
const FUNCTIONS: &str = r#"
    enter() {
        mount --rbind "$1" "$1"; cd "$1"; shift
        mount -t proc proc proc; mount -t sysfs sysfs sys; mount -t tmpfs -o mode=755 tmpfs run
        exec chroot . env -i HOME=/root DEBIAN_FRONTEND=noninteractive DFS_TIMEOUT=20s \
            PATH=/usr/local/bin:/usr/sbin:/usr/bin "$@"
    }
    export -f enter
    eventually() {
        local end=$((SECONDS + 90))
        until "$@"; do [ $SECONDS -lt $end ] || return 1; sleep 0.5; done
    }
    fails() { ! "$@"; }
    ulimit -S -v unlimited
    set -x
"#;

/// Gives a new network namespace an address, without a link to the host.
pub(super) const NETWORK: &str = "
    ip link set lo up; ip link add switch up type bridge; ip address add 10.9.0.254/24 dev switch
";

pub(super) struct Debian(TempDir);

impl Debian {
    pub(super) fn fresh() -> Debian {
        fs::create_dir_all(CACHE).expect("creates the cache");
        // Unlike /tmp, the cache is rarely on a file system without devices and set-user-id bits.
        let debian = Debian(tempfile::tempdir_in(CACHE).expect("a folder"));
        debian.outside(&format!(
            "base='{CACHE}/{SUITE}'
             (flock 9; [ -e \"$base.tar\" ] || {{
                 mmdebstrap --quiet --variant=minbase {SUITE} base.tar; mv base.tar \"$base.tar\"
             }}) 9> \"$base.lock\"
             mkdir root; tar -C root -xf \"$base.tar\"
             # A boot or a container engine creates these files.
             mknod -m 666 root/dev/fuse c 10 229; ln -s ../proc/self/mounts root/etc/mtab
             cp --remove-destination /etc/hosts /etc/resolv.conf root/etc/"
        ));
        debian.package("", "--out root/srv");
        debian
    }

    /// The folder that contains the system as `root`.
    pub(super) fn folder(&self) -> &Path {
        self.0.path()
    }

    /// Runs scripts/package with these environment variables and options.
    pub(super) fn package(&self, variables: &str, options: &str) {
        let dfs = binary("dfs");
        let bin = dfs.parent().expect("is in a folder").display();
        self.outside(&format!(
            "{variables} DFS_BIN='{bin}' '{TOP}/scripts/package' --fast {options}"
        ));
    }

    /// Runs a script on the host, in [`Debian::folder`].
    pub(super) fn outside(&self, script: &str) {
        let folder = self.folder().display();
        let ended = shell::start(&format!("cd '{folder}'\n{FUNCTIONS}{script}")).end(PATIENCE);
        ended.assert_success();
    }

    /// Runs a script on the host's files in new namespaces. `options` are those of unshare(1).
    pub(super) fn unshared(&self, options: &str, script: &str) {
        self.save("script", script);
        self.outside(&format!(
            "unshare --mount-proc --pid --kill-child {options} bash -euo pipefail script"
        ));
    }

    /// Runs a script in the system, with the host's network for apt.
    pub(super) fn online(&self, script: &str) {
        self.save("root/srv/script", script);
        self.unshared("", "enter root bash -euo pipefail /srv/script");
    }

    /// Runs a script in the system, with its own network.
    pub(super) fn offline(&self, script: &str) {
        self.save("root/srv/script", script);
        self.unshared(
            "--net",
            &format!("{NETWORK}enter root bash -euo pipefail /srv/script"),
        );
    }

    /// Like [`Debian::offline`], with systemd as the first process. It needs the package systemd.
    pub(super) fn booted(&self, script: &str) {
        self.save("root/srv/script", script);
        let boot = format!("'{TOP}/tests/tests/e2e/daemons/integrations/package/boot.sh'");
        self.unshared("--net", &format!("{NETWORK}{boot}"));
    }

    /// Installs Debian's packages, or package files with their dependencies.
    pub(super) fn install(&self, packages: &str) {
        self.online(&format!(
            "apt-get -qq update; apt-get -qq install --no-install-recommends {packages} > /dev/null"
        ));
    }

    fn save(&self, name: &str, script: &str) {
        fs::write(self.folder().join(name), format!("{FUNCTIONS}{script}")).expect("writes");
    }
}
