//! Machines on which tests run `dfs init` and `dfs join` as an administrator would.
//!
//! Each machine has a network namespace, a host name and a `DFS_ROOT`. Its mount is visible to the
//! test. Creating machines needs root.

use super::hosts::{Host, Hosts};
use crate::{kernel, logs, mount, process::binary, shell, wait};
use serde_json::Value;
use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    time::Duration,
};
use tempfile::TempDir;

/// The timeout for a state that daemons reach by themselves.
const SETTLE: Duration = Duration::from_secs(60);

/// Copies the machine's Ethernet frames to `capture`, until `capture.end` exists.
const CAPTURE: &str = r#"exec python3 -c '
import os, socket
ETH_P_ALL, SO_RCVBUFFORCE = 3, 33
wire = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
wire.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 64 << 20)
wire.bind(("eth0", ETH_P_ALL))
wire.settimeout(0.01)
with open("capture", "wb") as capture:
    while True:
        ending = os.path.exists("capture.end")
        try: capture.write(wire.recv(1 << 17))
        except socket.timeout:
            if ending: break'"#;

/// The machines of one test. Dropping them ends their processes and mounts.
#[derive(Debug)]
pub struct Machines {
    all: Vec<Machine>,
    _hosts: Hosts,
    _folder: TempDir,
}

/// One machine.
#[derive(Clone, Debug)]
pub struct Machine {
    name: String,
    root: PathBuf,
    host: Host,
}

impl Machines {
    /// Creates machines with these names on one network. They have no dfs files yet.
    pub fn named<const N: usize>(names: [&str; N]) -> (Machines, [Machine; N]) {
        let (mut hosts, folder) = (Hosts::new(), tempfile::tempdir().expect("a folder"));
        fs::set_permissions(&folder, fs::Permissions::from_mode(0o755)).expect("is ours");
        let all = names.map(|name| {
            let root = folder.path().join(name);
            fs::create_dir(&root).expect("a root");
            Machine {
                name: name.to_owned(),
                root,
                host: hosts.add(),
            }
        });
        (
            Machines {
                all: all.to_vec(),
                _hosts: hosts,
                _folder: folder,
            },
            all,
        )
    }
}

impl Drop for Machines {
    fn drop(&mut self) {
        for machine in self.all.iter().filter(|_| std::thread::panicking()) {
            let waits = shell::run(&machine.wrap("timeout -s KILL 20 dfs mounts"));
            eprintln!("dfs mounts:\n{}", waits.output);
            let all = fs::read_dir(machine.root.join("var/log/dfs"));
            for log in all.into_iter().flatten().flatten().map(|log| log.path()) {
                eprintln!("{}:\n{}", log.display(), logs::tail(&log, 12));
            }
        }
        for machine in &self.all {
            mount::abandon(&machine.mount());
            wait::poll(SETTLE, || {
                let running = machine.processes();
                for pid in &running {
                    let _ = kernel::signal(*pid, libc::SIGKILL);
                }
                running.is_empty().then_some(())
            });
        }
        for machine in &self.all {
            logs::assert_no_panic(&machine.root.join("var/log/dfs"));
        }
    }
}

impl Machine {
    /// The folder that stands for `/`. Scripts start there.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// The default mount point: `mnt/dfs` in scripts.
    pub fn mount(&self) -> PathBuf {
        self.root.join("mnt/dfs")
    }

    /// The machine's place in the network.
    pub fn host(&self) -> &Host {
        &self.host
    }

    /// The processes that scripts have left running.
    pub fn processes(&self) -> Vec<u32> {
        self.host.processes()
    }

    /// Starts a script. `sudo` does nothing there, so that printed commands can be pasted.
    pub fn start(&self, script: &str) -> shell::Running {
        shell::start(&self.wrap(script))
    }

    /// Runs a script that must succeed, and returns its output.
    pub fn ok(&self, script: &str) -> String {
        shell::ok(&self.wrap(script))
    }

    /// Runs a script that must fail with these words, and returns its output.
    pub fn fails(&self, script: &str, words: &str) -> String {
        let ended = shell::run(&self.wrap(script));
        let as_expected = !ended.status.success() && ended.output.contains(words);
        assert!(
            as_expected,
            "{script} on {}: expected {words:?}: {ended:?}",
            self.name
        );
        ended.output
    }

    /// Repeats a script until it succeeds.
    pub fn until(&self, script: &str) {
        let succeeds = || {
            shell::run(&self.wrap(script))
                .status
                .success()
                .then_some(())
        };
        if wait::poll(SETTLE, succeeds).is_none() {
            self.ok(script);
        }
    }

    /// Runs a `dfs` command that has a master, with `--json`.
    pub fn json(&self, command: &str) -> Value {
        let text = self.ok(&format!("dfs {command} --json"));
        serde_json::from_str(&text).unwrap_or_else(|error| panic!("{error}: {text}"))
    }

    /// Returns all frames that this machine sends and receives during `work`.
    pub fn capture(&self, work: impl FnOnce()) -> Vec<u8> {
        self.ok("rm -f capture capture.end");
        let (capturing, file) = (self.start(CAPTURE), self.root.join("capture"));
        wait::until(SETTLE, "the capture to start", || file.exists());
        work();
        fs::write(file.with_extension("end"), "").expect("writes");
        let ended = capturing.end(SETTLE);
        assert!(ended.status.success(), "{}", ended.output);
        fs::read(file).expect("was captured")
    }

    fn wrap(&self, script: &str) -> String {
        let Machine { name, root, host } = self;
        let script = format!("hostname {name}; sudo() {{ \"$@\"; }}\n{script}");
        format!(
            "ulimit -S -v unlimited; cd {root:?}; unset DFS_MASTER DFS_IDENTITY XDG_CONFIG_HOME
             export DFS_ROOT=$PWD XDG_STATE_HOME=$PWD/state DFS_TIMEOUT=20s DFS_BIN=$(dirname {:?})
             export DFS_MASTER_RESERVE=1MiB DFS_MASTER_LOG_SEGMENT=1MiB PATH=$DFS_BIN:$PATH
            export DFS_MASTER_SNAPSHOT_EVERY=1s
             exec {} unshare --uts bash -euo pipefail -c '{}'",
            binary("dfs"),
            host.runs().join(" "),
            script.replace('\'', r"'\''")
        )
    }
}
