//! Signal handling: SIGTERM and SIGINT shut a daemon down, and SIGHUP reopens its log file.

use crate::logs;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio_util::sync::CancellationToken;

/// Returns a token that SIGTERM or SIGINT cancels. A further SIGINT exits immediately, without a
/// graceful shutdown. Must be called within a tokio runtime.
pub fn shutdown() -> CancellationToken {
    let token = CancellationToken::new();
    let cancelled = token.clone();
    // Registered before this returns, so that no signal after it is missed.
    let handlers = (
        listen(SignalKind::terminate()),
        listen(SignalKind::interrupt()),
    );
    tokio::spawn(reopen_logs(listen(SignalKind::hangup())));
    tokio::spawn(async move {
        let (mut terminate, mut interrupt) = handlers;
        let which = tokio::select! {
            () = next(&mut terminate) => "SIGTERM",
            () = next(&mut interrupt) => "SIGINT",
        };
        tracing::info!("{which}: going down");
        cancelled.cancel();
        next(&mut interrupt).await;
        tracing::warn!("SIGINT again: ending at once");
        std::process::exit(130);
    });
    token
}

async fn reopen_logs(mut hangup: Option<Signal>) {
    loop {
        next(&mut hangup).await;
        match logs::reopen() {
            Ok(true) => tracing::info!("SIGHUP: log file reopened"),
            Ok(false) => tracing::info!("SIGHUP ignored; changed settings need a restart"),
            Err(error) => tracing::warn!("SIGHUP: cannot reopen the log file: {error}"),
        }
    }
}

fn listen(kind: SignalKind) -> Option<Signal> {
    signal(kind)
        .inspect_err(|error| tracing::error!(%error, "cannot install a signal handler"))
        .ok()
}

async fn next(signal: &mut Option<Signal>) {
    match signal {
        Some(signal) => {
            signal.recv().await;
        }
        None => std::future::pending().await,
    }
}

/// Kills the process group that a child leads.
pub fn kill_group(child: u32) -> std::io::Result<()> {
    use nix::sys::signal::{Signal, killpg};
    let group = nix::unistd::Pid::from_raw(child.cast_signed());
    Ok(killpg(group, Signal::SIGKILL)?)
}
