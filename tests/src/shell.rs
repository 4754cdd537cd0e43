//! Runs bash scripts with a timeout and a memory limit, and captures their output.

use crate::{launcher, wait};
use std::{
    fs,
    os::unix::process::CommandExt,
    process::{Child, Command, ExitStatus},
    time::Duration,
};
use tempfile::NamedTempFile;

/// The result of a command.
#[derive(Debug)]
pub struct Ended {
    /// Its exit status.
    pub status: ExitStatus,
    /// Its stdout and stderr, interleaved.
    pub output: String,
    /// How long it took.
    pub took: Duration,
}

impl Ended {
    /// Asserts that the command has succeeded.
    #[track_caller]
    pub fn assert_success(&self) {
        assert!(self.status.success(), "{}: {}", self.status, self.output);
    }

    /// Asserts that the command has failed.
    #[track_caller]
    pub fn assert_failure(&self) {
        assert!(!self.status.success(), "it succeeded: {}", self.output);
    }

    /// Asserts that the output contains `text`.
    #[track_caller]
    pub fn assert_says(&self, text: &str) {
        assert!(
            self.output.contains(text),
            "no {text:?} in: {}",
            self.output
        );
    }
}

/// The default timeout of a command.
pub const PATIENCE: Duration = Duration::from_secs(240);

/// A command's memory limit, which protects the host from an endless listing. Daemons map large
/// files, so a script that starts them lifts it with `ulimit -S -v unlimited`.
const MEMORY_KIB: u64 = 6 << 20;

/// A running command.
#[derive(Debug)]
pub struct Running {
    script: String,
    child: Child,
    capture: NamedTempFile,
    watch: wait::Stopwatch,
}

/// Starts a shell script; it stops at its first error.
pub fn start(script: &str) -> Running {
    let capture = NamedTempFile::new().expect("a place for the output");
    let limited = format!("ulimit -S -v {MEMORY_KIB}\n{script}");
    let mut bash = Command::new("bash");
    bash.args(["-euo", "pipefail", "-c", &limited])
        .process_group(0);
    let child = launcher::spawn(bash, capture.path()).expect("bash is there");
    let script = script.to_owned();
    Running {
        script,
        child,
        capture,
        watch: wait::Stopwatch::start(),
    }
}

impl Running {
    /// Whether the command is still running.
    pub fn runs(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    /// Waits for the command to exit. On timeout, kills it and panics.
    pub fn end(mut self, patience: Duration) -> Ended {
        let status = wait::poll(patience, || self.child.try_wait().expect("a child of ours"));
        let took = self.watch.elapsed();
        let output = self.output();
        let Some(status) = status else {
            let state = crate::process::states_of_group(self.child.id());
            let _ = self.child.kill();
            panic!(
                "timed out after {patience:?}: {}\n{state}\n{output}",
                self.script
            );
        };
        Ended {
            status,
            output,
            took,
        }
    }

    /// Kills a script that has replaced its shell with `exec`.
    pub fn kill(mut self) {
        self.child.kill().expect("a child of ours");
        self.end(PATIENCE);
    }

    /// Returns the output so far.
    fn output(&self) -> String {
        let text = fs::read(self.capture.path()).expect("the output can be read back");
        String::from_utf8_lossy(&text).into_owned()
    }
}

/// Runs a script to completion, with any exit status.
pub fn run(script: &str) -> Ended {
    start(script).end(PATIENCE)
}

/// Runs a script that must succeed, and returns its output.
pub fn ok(script: &str) -> String {
    let ended = run(script);
    assert!(
        ended.status.success(),
        "{script}\n{}: {}",
        ended.status,
        ended.output
    );
    ended.output
}

/// Detaches a new set of namespaces from the host's clusters, and defines two shell functions.
const ISOLATION: &str = r#"
ip link set lo up
{ findmnt -rno TARGET -t fuse,fuse.dfs || true; } | while read -r other; do
    umount -icl "$(printf %b "$other")" || true
done
eventually() { timeout 30 sh -c 'until "$@"; do sleep 0.02; done' - "$@"; }
fails() { ! "$@"; }
"#;

/// Like [`ok`], in its own mount, network and process namespaces. `$TOP` is the project's root, and
/// `$DFS_BIN` holds the programs. The namespaces stand for a machine, so mounts use write-behind.
pub fn ok_in_namespaces(script: &str) {
    ok(&format!(
        "ulimit -S -v unlimited; export DFS_FUSE_SUPERVISED=true TOP='{}/..' DFS_BIN=$(dirname '{}')
         exec unshare --mount-proc --net --pid --kill-child setsid bash -euo pipefail -c '{}'",
        env!("CARGO_MANIFEST_DIR"),
        crate::process::binary("dfs").display(),
        format!("{ISOLATION}{script}").replace('\'', r"'\''")
    ));
}
