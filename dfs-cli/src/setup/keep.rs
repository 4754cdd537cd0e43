//! `dfs master keep`: continues from this machine's master, after a rollback has stopped the group.

use super::site::Installation;
use crate::{
    admin::leader,
    failure::{Failure, machine},
    keyring::keyring,
    launch::program,
    text::{print, printable},
};
use dfs_master::folder;
use std::io::Write;

/// Stops the master, makes it the only one, and starts it. The other masters then join it anew.
pub(crate) async fn run(discard_newer: bool, out: &mut dyn Write) -> Result<(), Failure> {
    let site = Installation::read()?;
    let (master, decline) = (&site.master, |why: &str| {
        Err(Failure::Declined(why.to_owned()))
    });
    if !master.daemon.runs() {
        return decline(
            "no master of `dfs init` or `dfs join` runs on this machine: start it. Any other master needs a stop, \
             `dfs-master recover --alone --data FOLDER`, and a start",
        );
    }
    let found = leader::findings(keyring(), &site.master_socket()).await;
    if !found.is_set_back {
        return decline(
            "this machine's master reports no rollback, so nothing was changed; see `dfs status`",
        );
    }
    if let Some(newer) = found.newer.filter(|_| !discard_newer) {
        let newer = printable(newer.as_bytes());
        return decline(&format!(
            "nothing was changed: run this on {newer}, which has the newest state. To lose its changes instead, add --discard-newer"
        ));
    }
    let mut recovery = program("dfs-master");
    recovery
        .args(["recover", "--alone", "--data"])
        .arg(&master.data[0]);
    if let Some(folder) = master.settings.get("authority") {
        recovery.args(["--authority-folder", &folder]);
    }
    master.daemon.stop().await?;
    let recovered = recovery.output().and_then(|ended| {
        if ended.status.success() {
            dfs_trust::replace_file(&master.data[0].join(folder::KEPT), "", |_| Ok(()))?;
        }
        Ok(ended)
    });
    master.daemon.start().await?;
    let recovered = recovered.map_err(machine("run dfs-master"))?;
    if !recovered.status.success() {
        return decline(String::from_utf8_lossy(&recovered.stderr).trim());
    }
    print(
        out,
        "The file system continues from this machine's state. The other masters join it by themselves.\n\
         Reboot the machines that were put back, and a minute later run: sudo dfs check",
    )
}
