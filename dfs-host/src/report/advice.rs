//! The phrases of remedies that depend on how a daemon was started.
//!
//! A master cannot know whether systemd or `dfs up` runs a daemon, so each phrase names the command
//! for both. A `daemon` is `master` or `minion`.

/// Completes "add minions with ...".
pub const INVITE: &str = "`sudo dfs invite` (or a higher --minions for `dfs up`)";

/// Follows a remedy that adds a machine with a master.
pub const MORE_MASTERS: &str = "In a cluster of `dfs up`, pass a higher --masters instead.";

/// Completes "start it with ...".
pub fn start(daemon: &str) -> String {
    format!("`sudo systemctl start dfs-{daemon}` (or repeat `dfs up` with its earlier arguments)")
}

/// Completes "restart it with ...".
pub fn restart(daemon: &str) -> String {
    format!(
        "`sudo systemctl restart dfs-{daemon}` (or run `dfs down` and repeat `dfs up` with its earlier arguments)"
    )
}

/// Completes "see ...".
pub fn log(daemon: &str) -> String {
    format!("`sudo journalctl -u dfs-{daemon}` (or log/ in the data folder of `dfs up`)")
}

/// Replaces a remedy that gives up minions or files, while the minions of `hosts` may not know the master's address.
pub fn redirect(hosts: &str) -> String {
    format!(
        "Remove nothing yet: this recovered master has not heard from {hosts}. If it has a new address, set that as `master` in /etc/dfs/minion.toml there, and run {}. For a machine that is lost, follow \"After a recovery\" in the guide to recovery.",
        restart("minion")
    )
}
