//! Reports the daemon's state to systemd through sd_notify. Does nothing outside systemd.

use sd_notify::NotifyState;

/// Reports that the daemon is serving.
pub fn ready() {
    send(&[NotifyState::Ready]);
}

/// Reports that the daemon is shutting down.
pub fn stopping() {
    send(&[NotifyState::Stopping]);
}

/// Sets the one-line status that `systemctl status` shows.
pub fn status(line: &str) {
    send(&[NotifyState::Status(line)]);
}

fn send(state: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(state) {
        tracing::debug!(%error, "cannot notify the service manager");
    }
}
