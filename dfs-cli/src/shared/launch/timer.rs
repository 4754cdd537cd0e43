//! A systemd timer that repeats a command of this program.

use super::daemon::{Daemon, has_units};
use crate::{
    args,
    shared::{
        failure::{Failure, machine},
        keyring,
    },
};
use dfs_host::settings::paths;
use nix::unistd::geteuid;
use std::{
    ffi::{OsStr, OsString},
    fs, io,
    path::PathBuf,
    time::Duration,
};

/// The default of systemd's services.
const SYSTEM_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// A timer and its service.
pub(crate) struct Timer {
    /// The name of both units, without their endings.
    pub(crate) name: &'static str,
    pub(crate) description: &'static str,
}

fn is_possible() -> bool {
    geteuid().is_root() && paths::root().is_none() && has_units()
}

/// Escapes a text for the double quotes of a unit.
fn escaped(text: &OsStr) -> String {
    text.as_encoded_bytes()
        .escape_ascii()
        .to_string()
        .replace('%', "%%")
}

/// Quotes a word for `ExecStart`.
fn unit_word(word: &OsString) -> String {
    format!("\"{}\"", escaped(word).replace('$', "$$"))
}

impl Timer {
    /// Fails unless timers can be installed. The remedy names this command.
    pub(crate) fn require(command: &str) -> Result<(), Failure> {
        let why =
            format!("a timer needs root and systemd; add --no-timer, and run {command} from cron");
        is_possible().then_some(()).ok_or(Failure::Declined(why))
    }

    /// The line of a service with which it finds the same `programs` as this process.
    pub(crate) fn path_with(programs: &[&str]) -> String {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let has_one = |folder: &PathBuf| programs.iter().any(|name| folder.join(name).is_file());
        let folders =
            std::env::split_paths(&path).filter(|folder| folder.is_absolute() && has_one(folder));
        let own =
            String::from_iter(folders.map(|folder| format!("{}:", escaped(folder.as_os_str()))));
        format!("Environment=\"PATH={own}{SYSTEM_PATH}\"\n")
    }

    fn file(&self, kind: &str) -> PathBuf {
        format!("/etc/systemd/system/{}.{kind}", self.name).into()
    }

    fn unit(&self, kind: &str) -> Daemon {
        Daemon::Unit(format!("{}.{kind}", self.name))
    }

    /// Runs `dfs` with these words, this master and this identity: after `first`, and then `every` so often.
    pub(crate) async fn install(
        &self,
        command: (Vec<OsString>, &args::Master),
        service: &str,
        times: (Duration, Duration),
    ) -> Result<(), Failure> {
        self.write(command, service, times)
            .map_err(machine(format!("write {}", self.file("timer").display())))?;
        self.unit("timer").start().await
    }

    fn write(
        &self,
        (mut words, named): (Vec<OsString>, &args::Master),
        service: &str,
        (first, every): (Duration, Duration),
    ) -> io::Result<()> {
        words.insert(0, std::env::current_exe()?.into());
        words.extend(
            named
                .master
                .iter()
                .map(|master| format!("--master={master}").into()),
        );
        if let Some(identity) = keyring::keyring().folder() {
            words.extend(["--identity".into(), std::path::absolute(identity)?.into()]);
        }
        let (command, [first, every]) = (
            Vec::from_iter(words.iter().map(unit_word)).join(" "),
            [first, every].map(|time| time.as_secs().max(1)),
        );
        let head = format!(
            "# Written by dfs.\n[Unit]\nDescription={}\nStartLimitIntervalSec=0\n",
            self.description
        );
        fs::write(
            self.file("service"),
            format!("{head}[Service]\nType=oneshot\nUser=root\nExecStart={command}\n{service}"),
        )?;
        fs::write(
            self.file("timer"),
            format!(
                "{head}[Timer]\nOnActiveSec={first}\nOnUnitActiveSec={every}\nAccuracySec=1\n[Install]\nWantedBy=timers.target\n"
            ),
        )
    }

    /// Stops and removes both units, if they exist.
    pub(crate) async fn remove(&self) -> Result<(), Failure> {
        if is_possible() && self.file("timer").exists() {
            for kind in ["timer", "service"] {
                self.unit(kind).stop().await?;
            }
            for file in ["service", "timer"].map(|kind| self.file(kind)) {
                fs::remove_file(&file).map_err(machine(format!("remove {}", file.display())))?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_path_stays_one_word_of_a_unit() {
        assert_eq!(
            super::unit_word(&"/a b\"\n%h$x".into()),
            r#""/a b\"\n%%h$$x""#
        );
    }
}
