//! `dfs-master recover --alone`: makes a member the only master, after the loss of the majority.

use super::{
    build::{KEYS_SKIPPED, SEGMENT_BYTES, epochs_skipped, recovery},
    fault::RecoverError,
    fetch::Copies,
};
use crate::{
    daemon::Stores,
    folder::{self, Home},
    raft::{GroupError, seize},
};
use dfs_host::{clock::Clock, disk};
use dfs_meta::{
    apply::{Machine, Settings},
    command::{Act, Command},
};
use dfs_proto::{
    error::FsError,
    id::FilesystemId,
    wire::{Address, Greeting, Keyring, Remembered, ServiceKind, dial_as, findings},
};
use futures::future::join_all;
use std::{sync::Arc, time::Duration};

/// Time for another master to answer.
const PATIENCE: Duration = Duration::from_secs(3);

/// Logs a recovery and a membership of one in a stopped member's stores. Returns a summary.
pub async fn alone(
    stores: Stores,
    keyring: &Keyring,
    random: u64,
    clock: &dyn Clock,
) -> Result<String, RecoverError> {
    let Stores { disk, tables } = stores;
    let home = folder::find(&*disk)?.ok_or(RecoverError::NotAMember)?;
    let member = home.member.ok_or(RecoverError::NotAMember)?;
    let others = folder::group(&*disk)
        .map(|group| group.masters)
        .unwrap_or_default();
    let witnessed = ask_others(&others, home.filesystem, keyring).await?;
    let machine = Machine::open(&tables, Settings::default()).map_err(FsError::from)?;
    let (position, reader) = (machine.position(), machine.reader());
    reader.filesystem()?.ok_or(RecoverError::Spare)?;
    // Another member may have been recovered before.
    let last_epoch = reader.epochs()?.last().map_or(0, |(epoch, _)| *epoch);
    let mut epochs = epochs_skipped(random);
    let mut copies = Copies::ask(&reader, home.filesystem, keyring).await?;
    copies.lineages.extend(witnessed);
    epochs += copies.lead_over(last_epoch + epochs).unwrap_or(0);
    let commands = |log_end| {
        let acts = [
            recovery(log_end, epochs),
            Act::RotateKeys {
                steps: KEYS_SKIPPED,
            },
        ];
        acts.map(|act| Command {
            now: clock.wall(),
            act,
        })
        .into()
    };
    let seized = seize(
        Arc::clone(&disk),
        (home.filesystem, member.id),
        &position,
        commands,
        SEGMENT_BYTES,
    );
    let last = seized.map_err(GroupError::Log)?;
    disk::remove_if_there(&*disk, Remembered::FILE)?;
    disk::remove_if_there(&*disk, folder::KEPT)?;
    folder::write(&*disk, Home { made: true, ..home })?;
    Ok(format!(
        "This is now the only master of file system {}, with the log up to entry {last}. Later \
         changes are lost.\nStart it; mounts and minions follow by themselves. Then revoke the lost \
         machines (`dfs revoke`), and add two masters (`dfs invite master`).",
        home.filesystem
    ))
}

/// Fails if another master may serve. Returns the later lineages that have stopped those which run.
async fn ask_others(
    others: &[Address],
    filesystem: FilesystemId,
    keyring: &Keyring,
) -> Result<Vec<u64>, RecoverError> {
    let greeting = &Greeting {
        service: ServiceKind::Locator,
        filesystem: Some(filesystem),
    };
    let ask = async |address: &Address| {
        let stopped = match dial_as(keyring, address, greeting, PATIENCE).await {
            Ok(dialed) => Some(findings(dialed, PATIENCE).await)
                .filter(|found| found.is_set_back)
                .map(|found| found.lineage),
            Err(error) if error.is_other_release() => {
                return Err(RecoverError::OtherRelease(error));
            }
            Err(error) => (!error.is_refusal()).then_some(None),
        };
        stopped.ok_or_else(|| RecoverError::OtherMasterRuns(address.to_string()))
    };
    join_all(others.iter().map(ask))
        .await
        .into_iter()
        .filter_map(Result::transpose)
        .collect()
}
