//! Runs the other programs of the image.

use crate::error::{Error, refuse};
use futures::{
    FutureExt,
    future::{BoxFuture, Shared},
};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use std::{
    io::Write,
    process::{self, Command, Stdio},
};
use tokio::task::spawn_blocking;

/// A running daemon.
#[derive(Clone)]
pub(crate) struct Child {
    pid: Pid,
    /// Gives the exit status as text.
    pub(crate) ended: Shared<BoxFuture<'static, String>>,
}

fn pid_of(child: &process::Child) -> Pid {
    Pid::from_raw(child.id().cast_signed())
}

impl Child {
    pub(crate) fn spawn(command: &mut Command) -> Result<Child, Error> {
        let mut child = command.spawn()?;
        let pid = pid_of(&child);
        let ended = spawn_blocking(move || child.wait()).map(|waited| match waited {
            Ok(Ok(status)) => status.to_string(),
            _ => "unknown status".to_owned(),
        });
        Ok(Child {
            pid,
            ended: ended.boxed().shared(),
        })
    }

    pub(crate) async fn stop(self) {
        if self.ended.clone().now_or_never().is_none() {
            // It may have ended meanwhile.
            let _ = kill(self.pid, Signal::SIGTERM);
        }
        self.ended.await;
    }
}

/// Kills a command whose caller has stopped waiting.
struct Abandoned(Option<Pid>);

impl Drop for Abandoned {
    fn drop(&mut self) {
        self.0.map(|pid| kill(pid, Signal::SIGKILL));
    }
}

/// Runs a command to its end. Returns its output, or its complaint as the error.
pub(crate) async fn output(command: &mut Command, input: &str) -> Result<String, Error> {
    let piped = command.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = piped.stderr(Stdio::piped()).spawn()?;
    let mut running = Abandoned(Some(pid_of(&child)));
    // A command that reads no input explains itself.
    let _ = child
        .stdin
        .take()
        .map(|mut pipe| pipe.write_all(input.as_bytes()));
    let ended = spawn_blocking(move || child.wait_with_output()).await??;
    running.0 = None;
    match (
        ended.status.success(),
        String::from_utf8_lossy(&ended.stderr).trim(),
    ) {
        (true, _) => Ok(String::from_utf8_lossy(&ended.stdout).into_owned()),
        (false, "") => refuse(format!(
            "{:?} has ended: {}",
            command.get_program(),
            ended.status
        )),
        (false, complaint) => refuse(complaint),
    }
}

/// Runs the command `dfs`.
pub(crate) async fn dfs(arguments: &[&str], input: &str) -> Result<String, Error> {
    output(Command::new("dfs").args(arguments), input).await
}
