//! Blocking wrappers that query a master's status over the wire, and a reader of its tables.

use crate::wait;
use dfs_meta::{
    apply::{Machine, Settings, Storage},
    tables::{
        key::{Key, all},
        snapshot::versions,
        version::End,
    },
};
use dfs_proto::{
    minion::Liveness,
    service::{AdminClient, Status},
    wire::{Client, Greeting, ServiceKind, dial, within},
};
use std::{ops::ControlFlow, path::Path, time::Duration};

/// How long a healthy master may take to answer.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Returns the cluster status, or the error as text.
pub fn status(master: &str) -> Result<Status, String> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    runtime.map_err(|error| error.to_string())?.block_on(async {
        let address = master
            .parse()
            .map_err(|error| format!("{master}: {error}"))?;
        let greeting = Greeting {
            service: ServiceKind::Admin,
            filesystem: None,
        };
        let dialed = dial(&address, &greeting, TIMEOUT)
            .await
            .map_err(|e| e.to_string())?;
        let admin = AdminClient::over(dialed.link);
        let answer = admin
            .status(within(TIMEOUT))
            .await
            .map_err(|error| error.to_string())?;
        answer.map_err(|error| error.to_string())
    })
}

/// Waits until the master counts this many minions as alive.
pub fn wait_alive(master: &str, minions: usize, timeout: Duration) {
    let mut last = String::new();
    let came = wait::poll(timeout, || match status(master) {
        Ok(status) => {
            let alive = status
                .minions
                .iter()
                .filter(|m| m.liveness == Liveness::Alive && m.confirmed)
                .count();
            last = format!("{alive} are alive");
            (alive == minions).then_some(())
        }
        Err(error) => {
            last = error;
            None
        }
    });
    assert!(
        came.is_some(),
        "waited {timeout:?} for {minions} minions: {last}"
    );
}

/// The past names in the data folder of a stopped master, each with the cause of its end, by name.
pub fn ends(data: &Path) -> Vec<(String, End)> {
    let machine = Machine::open(&Storage::Folder(data.join("tables")), Settings::default());
    let (reader, mut ends) = (machine.expect("opens the tables").reader(), Vec::new());
    let range = all::dirents().versions().prefix();
    let read = versions(&reader.view_tables(), &range, |of, _, version| {
        if let Key::Dirent { name, .. } = Key::parse(of)? {
            ends.push((name.escape_ascii().to_string(), version.end()?));
        }
        Ok(ControlFlow::Continue(()))
    });
    read.expect("reads the versions");
    ends.sort_by(|a, b| a.0.cmp(&b.0));
    ends
}
