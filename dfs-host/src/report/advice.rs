//! The phrases of remedies that depend on how a daemon was started.
//!
//! A master cannot know whether systemd or `dfs up` runs a daemon, so each phrase names the command
//! for both. A `daemon` is `master` or `minion`.

/// Completes "add minions with ...".
pub const INVITE: &str = "`sudo dfs invite` (or a higher --minions for `dfs up`)";

/// Completes "start it with ...".
pub fn start(daemon: &str) -> String {
    format!("`sudo systemctl start dfs-{daemon}` (or repeat `dfs up`)")
}

/// Completes "restart it with ...".
pub fn restart(daemon: &str) -> String {
    format!("`sudo systemctl restart dfs-{daemon}` (or run `dfs down` and repeat `dfs up`)")
}

/// Completes "see ...".
pub fn log(daemon: &str) -> String {
    format!("`sudo journalctl -u dfs-{daemon}` (or log/ in the data folder of `dfs up`)")
}
