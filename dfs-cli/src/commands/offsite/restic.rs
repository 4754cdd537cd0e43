//! Runs restic with a deadline, and turns its exit codes into remedies. Secrets pass only in variables.

use super::{
    key::{Key, is_restics},
    signs::Signs,
};
use crate::shared::{failure::Failure, text::printable};
use dfs_host::{
    progress::{Progress, Unit},
    settings::paths,
};
use dfs_proto::service::OffsiteProgress;
use nix::{
    sys::signal::{Signal, kill},
    unistd::{AccessFlags, Pid, User, access, geteuid},
};
use serde_json::Value;
use std::{
    io::{BufRead, BufReader, Read},
    path::Path,
    process::{Child, Command, Stdio},
    time::Duration,
};
use tokio::{
    sync::{mpsc, watch},
    time::{Instant, sleep, timeout_at},
};

/// The deadline of a first contact. restic itself retries for many minutes.
pub(super) const PROBE: Duration = Duration::from_secs(30);
/// Other work ends after this time without progress.
pub(super) const STALL: Duration = Duration::from_secs(1800);

/// The first version with distinct exit codes and resumed restores.
const VERSION_MIN: [u32; 3] = [0, 17, 1];
/// Without this, a new device number rewrites every directory. restic rejects a feature that it lacks.
const FEATURE: &str = "device-id-for-hardlinks";
/// restic reports no progress while it uploads up to this many buffered bytes.
const BUFFERED_BYTES: u64 = 256 << 20;
/// The error lines and unreadable files that are retained.
const ERRORS_MAX: usize = 5;
/// The attempts of one run to delete a backup.
const DELETIONS_MAX: usize = 3;

/// Makes a command fail instead of waiting for a lock.
pub(super) const AT_ONCE: &str = "--retry-lock=0s";

/// Exit codes of restic.
pub(super) const FAILED: i32 = 1;
pub(super) const INCOMPLETE: i32 = 3;
pub(super) const NO_REPOSITORY: i32 = 10;
pub(super) const LOCKED: i32 = 11;
const WRONG_PASSWORD: i32 = 12;

/// A failed step of `dfs offsite`.
#[derive(Debug)]
pub(super) struct Fault {
    /// The kind of error, without file names or secrets. The masters record it.
    pub(super) kind: String,
    /// The details and the remedy.
    pub(super) detail: String,
    /// The exit code of restic, if it has ended by itself.
    pub(super) code: Option<i32>,
}

impl Fault {
    pub(super) fn new(kind: impl Into<String>, detail: impl ToString) -> Fault {
        Fault {
            kind: kind.into(),
            detail: detail.to_string(),
            code: None,
        }
    }
}

impl From<Fault> for Failure {
    fn from(Fault { kind, detail, .. }: Fault) -> Failure {
        Failure::Declined(format!("{kind}: {detail}"))
    }
}

impl From<Failure> for Fault {
    fn from(failure: Failure) -> Fault {
        Fault::new("a call to the masters has failed", failure)
    }
}

/// The output of one call.
#[derive(Debug, Default)]
pub(super) struct Said {
    /// Its standard output, without reports of progress.
    pub(super) text: String,
    /// Whether `text` omits the ordinary entries of a recursive listing, which can be millions.
    is_filtered: bool,
    /// The last lines of its standard error.
    errors: Vec<String>,
    /// The first files that it could not read, and their number.
    pub(super) unread: (Vec<String>, u64),
    /// The id of a backup for each failed attempt to delete it.
    undeleted: Vec<String>,
    pub(super) signs: Signs,
    pub(super) code: i32,
}

impl Said {
    /// The lines that are JSON.
    pub(super) fn values(&self) -> impl Iterator<Item = Value> {
        self.text
            .lines()
            .filter_map(|line| serde_json::from_str(line).ok())
    }

    /// Counts a failed deletion of a backup, and says whether to stop. restic would retry for 15 minutes.
    fn ends_deletions(&mut self, line: &str) -> bool {
        let rest = line.strip_prefix("Remove(<snapshot/");
        let id = rest.and_then(|rest| rest.split_once(">) returned error, retrying"));
        id.is_some_and(|(id, _)| {
            self.undeleted.push(id.to_owned());
            self.undeleted.iter().filter(|other| *other == id).count() == DELETIONS_MAX
        })
    }

    fn note_error(&mut self, line: &str) {
        let value: Value = serde_json::from_str(line).unwrap_or_default();
        let message = value["message"]
            .as_str()
            .or(value["error"]["message"].as_str());
        if let Some(item) = value["item"]
            .as_str()
            .filter(|_| value["message_type"] == "error")
        {
            self.unread.1 += 1;
            self.unread
                .0
                .extend((self.unread.0.len() < ERRORS_MAX).then(|| item.to_owned()));
        } else {
            self.signs.note(message.unwrap_or(line));
        }
        let lines = message
            .unwrap_or(line)
            .lines()
            // The lines of a stack trace have no spaces, and would displace the cause.
            .filter(|line| line.trim().contains(' '));
        self.errors
            .extend(lines.map(|line| printable(line.as_bytes())));
        self.errors
            .drain(..self.errors.len().saturating_sub(ERRORS_MAX));
    }

    /// Drops the verdict and the advice of a check, which would send the reader to a needless repair.
    pub(super) fn without_verdict(mut self) -> Said {
        let words = ["amaged", "restic repair", "contains errors"];
        self.errors
            .retain(|line| !words.iter().any(|word| line.contains(word)));
        self
    }

    pub(super) fn errors(&self) -> String {
        String::from_iter(self.errors.iter().map(|line| format!("\n  restic: {line}")))
    }
}

/// Ends restic when its caller is dropped. After an interrupt, restic removes its lock.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        self.interrupt();
    }
}

impl Running {
    fn interrupt(&mut self) {
        if let Ok(None) = self.0.try_wait() {
            let _ = kill(Pid::from_raw(self.0.id().cast_signed()), Signal::SIGINT);
        }
    }
}

fn forward(pipe: impl Read + Send + 'static, is_error: bool, lines: mpsc::Sender<(bool, String)>) {
    std::thread::spawn(move || {
        for line in BufReader::new(pipe).split(b'\n').map_while(Result::ok) {
            // A closed pipe would end restic before it removes its lock.
            let _ = lines.blocking_send((is_error, String::from_utf8_lossy(&line).into_owned()));
        }
    });
}

/// restic with one repository.
pub(super) struct Restic {
    pub(super) key: Key,
    /// The limit of the upload in bytes per second, or 0.
    pub(super) upload_max: u64,
    pub(super) progress: watch::Sender<OffsiteProgress>,
    has_feature: bool,
    /// Whether restic gets only the environment of a timer's run.
    is_bare: bool,
}

/// The program, without the caller's own settings for restic. One that `is_bare` inherits only `PATH`.
fn program(is_bare: bool) -> Command {
    let mut command = Command::new("restic");
    for (name, _) in std::env::vars_os() {
        if name.to_str().is_some_and(is_restics) || is_bare && name != "PATH" {
            command.env_remove(name);
        }
    }
    // `sudo -E` leaves the home of another user, with credentials that a timer never sees.
    if is_bare && let Ok(Some(user)) = User::from_uid(geteuid()) {
        command.env("HOME", user.dir);
    }
    command
}

/// The output of a command that needs no repository.
fn describe(command: &str) -> String {
    let said = program(false).arg(command).stdin(Stdio::null()).output();
    said.map(|said| String::from_utf8_lossy(&said.stdout).into_owned())
        .unwrap_or_default()
}

/// A pattern of restic that matches only this path.
pub(super) fn pattern_of(path: &Path) -> String {
    let escape = |one| {
        r"\*?["
            .contains(one)
            .then_some('\\')
            .into_iter()
            .chain([one])
    };
    path.to_string_lossy().chars().flat_map(escape).collect()
}

impl Restic {
    /// Checks the installed version.
    pub(super) fn with(key: Key) -> Result<Restic, Fault> {
        let text = describe("version");
        let word = text.split_whitespace().nth(1).unwrap_or("none");
        let numbers = word
            .split(['.', '-'])
            .map_while(|number| number.parse::<u32>().ok());
        match numbers.ge(VERSION_MIN) {
            true => Ok(Restic {
                key,
                upload_max: 0,
                progress: watch::Sender::default(),
                has_feature: describe("features").contains(FEATURE),
                is_bare: false,
            }),
            false => Err(Fault::new(
                "restic 0.17.1 or later is missing",
                format!(
                    "found {}. Debian 13 has it; otherwise put the program from https://restic.net into /usr/local/bin",
                    printable(word.as_bytes())
                ),
            )),
        }
    }

    /// Like [`Restic::with`], for the trial of a key. A timer has no SSH agent or other variables of a login.
    pub(super) fn as_in_timer(key: Key) -> Result<Restic, Fault> {
        Ok(Restic {
            is_bare: true,
            ..Restic::with(key)?
        })
    }

    fn spawn(&self, words: &[&str], folder: &Path) -> std::io::Result<Child> {
        let mut command = program(self.is_bare);
        if geteuid().is_root() {
            command.env("RESTIC_CACHE_DIR", paths::rooted("/var/cache/dfs"));
        } else if std::env::home_dir().is_none_or(|home| access(&home, AccessFlags::W_OK).is_err())
        {
            command.arg("--no-cache");
        }
        command.env(
            "RESTIC_FEATURES",
            if self.has_feature { FEATURE } else { "" },
        );
        command.arg(format!("--limit-upload={}", self.upload_max.div_ceil(1024)));
        command
            .envs(&self.key.0)
            .envs([("TZ", "UTC"), ("RESTIC_PROGRESS_FPS", "1")]);
        command
            .args([
                "--json",
                "--retry-lock",
                "5m",
                "-o",
                "sftp.args=-oBatchMode=yes",
            ])
            .args(words);
        command
            .current_dir(folder)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
    }

    /// Runs restic in a folder until it exits, or makes no progress for `patience`.
    pub(super) async fn attempt(
        &self,
        words: &[&str],
        folder: &Path,
        patience: Duration,
    ) -> Result<Said, Fault> {
        let buffered = BUFFERED_BYTES
            .checked_div(self.upload_max)
            .filter(|_| patience >= STALL);
        let patience = patience + Duration::from_secs(buffered.unwrap_or(0));
        self.progress
            .send_modify(|progress| words[0].clone_into(&mut progress.step));
        let cannot = |error| Fault::new("restic cannot be run", error);
        let mut child = Running(self.spawn(words, folder).map_err(cannot)?);
        let (sender, mut lines) = mpsc::channel(64);
        forward(
            child.0.stdout.take().expect("is piped"),
            false,
            sender.clone(),
        );
        forward(child.0.stderr.take().expect("is piped"), true, sender);
        let (mut said, mut deadline, mut last, mut progress) = (
            Said {
                is_filtered: words.contains(&"--recursive"),
                ..Said::default()
            },
            Instant::now() + patience,
            String::new(),
            None,
        );
        loop {
            let Ok(line) = timeout_at(deadline, lines.recv()).await else {
                let _ = child.0.kill();
                let detail = format!(
                    "{} is silent for {} s. Check its address, its bucket and the network{}",
                    self.key.repository(),
                    patience.as_secs(),
                    said.errors()
                );
                return Err(Fault::new("the storage does not answer", detail));
            };
            let state = match line {
                None => break,
                Some((true, line)) => {
                    said.note_error(&line);
                    if said.ends_deletions(&line) || said.signs.take_futile_retry() {
                        child.interrupt();
                    }
                    continue;
                }
                Some((false, line)) => observe(&line, &mut said, (&self.progress, &mut progress)),
            };
            if std::mem::replace(&mut last, state) != last {
                deadline = Instant::now() + patience;
            }
        }
        loop {
            match child.0.try_wait().map_err(cannot)? {
                Some(status) => {
                    return Ok(Said {
                        code: status.code().unwrap_or(-1),
                        ..said
                    });
                }
                None => sleep(Duration::from_millis(5)).await,
            }
        }
    }

    /// Like [`Restic::attempt`], but only exit code 0 is a success.
    pub(super) async fn call(&self, words: &[&str], patience: Duration) -> Result<Said, Fault> {
        self.require(self.attempt(words, Path::new("/"), patience).await?)
    }

    pub(super) fn require(&self, said: Said) -> Result<Said, Fault> {
        match said.code {
            0 => Ok(said),
            _ => Err(self.fault(&said)),
        }
    }

    /// The cause and the remedy of a failed call.
    pub(super) fn fault(&self, said: &Said) -> Fault {
        let repository = self.key.repository();
        // restic calls the password wrong if it could not fetch the keys.
        let code = if said.signs.has_broken_link {
            FAILED
        } else {
            said.code
        };
        let (kind, detail) = match code {
            NO_REPOSITORY => (
                "there is no repository",
                format!(
                    "{repository} has none. Check that its disk is mounted; only `dfs offsite init` creates one"
                ),
            ),
            WRONG_PASSWORD => (
                "the password is wrong",
                format!(
                    "this key does not open {repository}; use the file that its `dfs offsite init` wrote"
                ),
            ),
            LOCKED => (
                "the repository is locked",
                format!(
                    "another restic works on {repository}; repeat this when it has ended{}",
                    said.errors()
                ),
            ),
            _ if said.errors().contains("start the sftp session") => (
                "the SFTP login has failed",
                format!(
                    "root must log in to {repository} without a prompt or an agent; try `sudo sftp USER@HOST`{}",
                    said.errors()
                ),
            ),
            _ if said.signs.has_broken_link => (
                "the link to the storage has broken",
                format!(
                    "check the network to {repository}, and repeat this{}",
                    said.errors()
                ),
            ),
            _ => (
                "restic has failed",
                format!("exit code {} with {repository}{}", said.code, said.errors()),
            ),
        };
        Fault {
            code: Some(code),
            ..Fault::new(kind, detail)
        }
    }

    /// The id of the repository, within the deadline of a first contact.
    pub(super) async fn id(&self) -> Result<String, Fault> {
        let said = self.call(&["cat", "config", "--no-lock"], PROBE).await?;
        let config: Value = serde_json::from_str(&said.text).unwrap_or_default();
        config["id"]
            .as_str()
            .map(str::to_owned)
            .ok_or_else(|| Fault::new("restic has failed", "it names no repository"))
    }

    /// Whether a backup has an absolute path.
    pub(super) async fn has(&self, backup: &str, path: &Path) -> Result<bool, Fault> {
        let above = path.parent().unwrap_or(path).to_string_lossy();
        let said = self
            .call(&["ls", "--no-lock", backup, &above], STALL)
            .await?;
        Ok(said
            .values()
            .any(|entry| entry["path"].as_str().map(Path::new) == Some(path)))
    }
}

/// Whether a line of a listing has a device, or an entry that its owner cannot read.
fn is_special(line: &str) -> bool {
    let entry: Value = serde_json::from_str(line).unwrap_or_default();
    let mode = entry["mode"].as_u64().unwrap_or(0);
    match entry["type"].as_str() {
        Some("file") => mode & 0o400 == 0,
        Some("dir") => mode & 0o100 == 0,
        kind => matches!(kind, Some("dev" | "chardev")),
    }
}

/// Takes a line of the standard output. Returns the part that changes only with progress.
fn observe(
    line: &str,
    said: &mut Said,
    (shared, progress): (&watch::Sender<OffsiteProgress>, &mut Option<Progress>),
) -> String {
    let is_status = line.starts_with(r#"{"message_type":"status""#);
    let Some(status) = is_status
        .then(|| serde_json::from_str::<Value>(line).ok())
        .flatten()
    else {
        if !said.is_filtered || is_special(line) {
            said.text += &format!("{line}\n");
        }
        // A counter of restic begins with the elapsed time.
        return line
            .split_once("] ")
            .map_or(line, |(_, rest)| rest)
            .to_owned();
    };
    let sum = |keys: &[&str]| {
        keys.iter()
            .filter_map(|key| status[key].as_u64())
            .sum::<u64>()
    };
    let bytes = sum(&["bytes_done", "bytes_restored", "bytes_skipped"]);
    progress
        .get_or_insert_with(|| Progress::begin(&shared.borrow().step, Unit::Bytes, None))
        .at(bytes);
    shared.send_modify(|shared| (shared.bytes, shared.files) = (bytes, sum(&["files_done"])));
    format!(
        "{bytes} {}",
        sum(&[
            "total_files",
            "files_done",
            "files_restored",
            "files_skipped"
        ])
    )
}
