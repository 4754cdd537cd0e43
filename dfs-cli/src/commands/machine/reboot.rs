//! `dfs machine reboot` and `run`: work on this machine under a reservation.

use super::reservation::{POLL_INTERVAL, Subject, Wish};
use crate::{
    args,
    shared::{
        admin::retry::{OUTAGE_MAX, through_outage},
        failure::{Failure, Obstacle, machine},
        setup::may_install,
        text::{print, shell_word},
    },
};
use dfs_host::{boot, folder, paths};
use dfs_proto::service::{Leave, Presence};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use std::{
    env,
    fs::File,
    io::Write,
    os::unix::process::ExitStatusExt,
    path::PathBuf,
    process::{Command, Stdio},
    time::Duration,
};
use tokio::{
    signal::unix::{SignalKind, signal},
    task::spawn_blocking,
    time::{sleep, timeout},
};

/// A reservation lasts this long without a renewal, and a return is awaited as long.
const TERM: Duration = Duration::from_secs(600);
const RENEWAL: Duration = Duration::from_secs(180);

/// Set for the command of `run`, so that a nested one does not wait for it.
const NESTED: &str = "DFS_RESERVED";

/// Waits for the other such commands of this machine, which would end each other's reservation.
fn take_turn() -> Result<File, Failure> {
    if !may_install() {
        return Err(Obstacle::NeedsRoot.into());
    }
    if env::var_os(NESTED).is_some() {
        let why = "`dfs machine run` has reserved this machine already; run the command itself";
        return Err(Failure::Declined(why.to_owned()));
    }
    let path = paths::run().join("machine.lock");
    let locked = folder::create(&paths::run()).and_then(|()| {
        let file = File::create(&path)?;
        if file.try_lock().is_err() {
            eprintln!("dfs: waiting: another `dfs machine` command runs on this machine");
            file.lock()?;
        }
        Ok(file)
    });
    locked.map_err(machine(format!("lock {}", path.display())))
}

/// Waits for the reservation. Returns false if the machine needs none.
async fn reserve(subject: &Subject, is_forced: bool) -> Result<bool, Failure> {
    let wish = Wish {
        waits: true,
        time: Some(TERM),
        is_forced,
    };
    let permission = subject.request(wish).await?;
    match permission.reasons.is_empty() {
        true => Ok(permission.is_reserved),
        false => Err(Failure::Needed(format!(
            "{}\nWaiting cannot help. With --force, programs wait for this machine meanwhile.",
            permission.verdict()
        ))),
    }
}

pub(crate) async fn reboot(args: &args::Reserving, out: &mut dyn Write) -> Result<(), Failure> {
    let (_turn, subject) = (take_turn()?, Subject::of(&args.master, None)?);
    let is_reserved = reserve(&subject, args.force).await?;
    print(out, "the cluster can spare this machine: rebooting")?;
    out.flush().map_err(machine("print"))?;
    // The shutdown may end `reboot` before it exits.
    let rebooted = execute(Command::new("reboot")).await;
    if rebooted.is_err() && !boot::is_stopping() {
        if is_reserved {
            subject.announce(Leave::Released(TERM)).await?;
        }
        return rebooted;
    }
    Ok(())
}

/// The installed script that restarts outdated daemons. An upgrade replaces this program's file.
fn outdated_script() -> Option<PathBuf> {
    let program = env::current_exe().ok()?;
    let script = program.parent()?.parent()?.join("share/dfs/outdated");
    script.exists().then_some(script)
}

pub(crate) async fn run(args: &args::Run, out: &mut dyn Write) -> Result<(), Failure> {
    let (script, _turn) = (outdated_script(), take_turn()?);
    let is_outdated = |script| {
        let listed = Command::new(script).stdout(Stdio::null()).status();
        !listed.is_ok_and(|status| status.success())
    };
    if args.command.is_empty() && !script.as_ref().is_some_and(is_outdated) {
        return print(out, "no daemon of this installation is outdated");
    }
    let subject = Subject::of(&args.reserving.master, None)?;
    let is_reserved = reserve(&subject, args.reserving.force).await?;
    let work = async {
        if let [program, arguments @ ..] = &args.command[..] {
            let mut command = Command::new(program);
            command.args(arguments).env(NESTED, "1");
            execute(command).await?;
        }
        match script.filter(|_| !boot::is_stopping()).map(Command::new) {
            Some(mut command) => {
                command.arg("--restart");
                execute(command).await
            }
            None => Ok(()),
        }
    };
    if !is_reserved {
        return work.await;
    }
    let announce =
        async |leave| through_outage(OUTAGE_MAX, async || subject.announce(leave).await).await;
    announce(Leave::Held(TERM)).await?;
    let renewing = async {
        loop {
            sleep(RENEWAL).await;
            if let Err(failure) = announce(Leave::Held(TERM)).await {
                eprintln!("dfs: the reservation is not renewed: {failure}");
            }
        }
    };
    // A shutdown announces its own absence.
    let finished = async {
        (
            work.await,
            !boot::is_stopping() && await_return(&subject).await,
        )
    };
    let (worked, is_back) = tokio::select! {
        finished = finished => finished,
        never = renewing => never,
    };
    match is_back {
        true => worked.and(announce(Leave::Released(TERM)).await.map(drop)),
        false if boot::is_stopping() => worked,
        false => worked.and(Err(Failure::Needed(
            "this machine's daemons do not serve; see `dfs machine list`. It stays reserved for up to 10 minutes".to_owned(),
        ))),
    }
}

/// Waits until the daemons serve and have caught up. Gives up after a term, or at a signal.
async fn await_return(subject: &Subject) -> bool {
    let polling = async {
        let mut polls = 0;
        while !subject
            .find()
            .await
            .is_ok_and(|(_, own)| own.presence == Presence::Up)
        {
            polls += 1;
            if polls == 5 {
                eprintln!("dfs: waiting: this machine's daemons do not serve yet");
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        polled = timeout(TERM, polling) => polled.is_ok(),
        _ = next_signal() => false,
    }
}

/// From its first poll on, these signals no longer end the process.
async fn next_signal() -> Option<Signal> {
    let [term, interrupt, hangup] = [
        SignalKind::terminate(),
        SignalKind::interrupt(),
        SignalKind::hangup(),
    ]
    .map(signal);
    let (mut term, mut interrupt, mut hangup) = (term.ok()?, interrupt.ok()?, hangup.ok()?);
    tokio::select! {
        _ = term.recv() => Some(Signal::SIGTERM),
        _ = interrupt.recv() => Some(Signal::SIGINT),
        _ = hangup.recv() => Some(Signal::SIGHUP),
    }
}

/// Runs a program to its end, and passes on the signals that would end this process before it.
async fn execute(mut command: Command) -> Result<(), Failure> {
    let shown = shell_word(command.get_program());
    let mut child = command.spawn().map_err(machine(format!("run {shown}")))?;
    let pid = Pid::from_raw(child.id().cast_signed());
    let mut ended = spawn_blocking(move || child.wait());
    let status = loop {
        tokio::select! {
            status = &mut ended => break status.unwrap_or_else(|error| Err(error.into())),
            Some(signal) = next_signal() => drop(kill(pid, signal)),
        }
    };
    let status = status.map_err(machine(format!("await {shown}")))?;
    let code = status.code().or(status.signal().map(|signal| 128 + signal));
    match code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1) {
        0 => Ok(()),
        code => Err(Failure::Found {
            said: format!("{shown} has failed: {status}"),
            code,
        }),
    }
}
