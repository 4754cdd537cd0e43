//! Builds a master's data folder from a standby copy or a backup, with the exported, the surviving or a new
//! authority (T10).

use super::{
    fault::RecoverError,
    fetch::{Copies, EPOCHS_SKIPPED, Newer, Offer},
};
use crate::{
    config::SyncMode,
    daemon::Stores,
    folder::{self, FOUNDER, Home},
    leader_base::{Proposer, unexpected},
    metrics::Metrics,
    raft::{Copied, Group, GroupError, LogError, Opening, Origin, Peers, rebuild, seize},
    standby::keyring_of,
    trust::{Folders, KeyError},
};
use dfs_host::{
    clock::Clock,
    disk::Disk,
    progress::{Progress, Unit},
    settings::parse_path,
};
use dfs_meta::{
    apply::{Machine, Settings as TableSettings},
    command::{Act, BackupChange, Outcome, TrustChange},
    tables::{
        rows::{BackupRow, SecurityRow},
        txn::Rows,
    },
};
use dfs_proto::{error::FsError, id::FilesystemId, service::Actor, time::Timestamp, wire::Keyring};
use dfs_trust::{Authority, IdentityId};
use std::{
    io::Read,
    path::{Path, PathBuf},
    sync::Arc,
};
use tokio_util::sync::CancellationToken;

/// Minion ids to skip.
const MINIONS_SKIPPED: u32 = 100;
/// Size of log segments that are created rather than copied.
pub(super) const SEGMENT_BYTES: u32 = 16 << 20;

/// The source of a new data folder.
pub enum Source<'a> {
    /// A minion's standby copy.
    StandbyCopy(&'a Offer),
    /// A backup.
    Backup(&'a Path),
}

impl Source<'_> {
    fn at(&self) -> String {
        match self {
            Source::StandbyCopy(offer) => offer.at.clone(),
            Source::Backup(file) => file.display().to_string(),
        }
    }
}

/// A summary of the rebuilt folder.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Made {
    /// The file system.
    pub filesystem: FilesystemId,
    /// The log index of the snapshot.
    pub snapshot: u64,
    /// The last entry of the old log.
    pub last: u64,
    /// The recovery epoch. All new ids come after it.
    pub epoch: u64,
    /// The fate of the identities.
    pub membership: Membership,
    /// The longest standby copy that reaches beyond `last`, among the minions that answered.
    pub newer: Option<Newer>,
}

/// Rebuilds a master's data in empty stores.
///
/// `random` should differ between masters recovered from the same copy. If `ours` is given, a copy
/// of any other file system is rejected.
pub async fn build(
    stores: Stores,
    source: Source<'_>,
    ours: Option<FilesystemId>,
    inheritance: &Inheritance,
    random: u64,
    clock: Arc<dyn Clock>,
) -> Result<Made, RecoverError> {
    let Stores { disk, tables } = stores;
    let at = source.at();
    let is_backup = matches!(source, Source::Backup(_));
    let (machine, copied) = match source {
        Source::StandbyCopy(offer) => {
            let copied = offer.segments(&*disk).await?;
            (offer.tables(&tables).await?, copied)
        }
        Source::Backup(path) => {
            let rows = std::fs::File::open(path)?;
            // A pipe has no length.
            let bytes = Some(rows.metadata()?.len()).filter(|bytes| *bytes > 0);
            (install(&tables, rows, bytes, &at)?, None)
        }
    };
    let position = machine.position();
    let snapshot = position.index;
    let filesystem = filesystem_of(&machine, &at)?;
    if let Some(ours) = ours.filter(|ours| *ours != filesystem) {
        let theirs = filesystem;
        return Err(RecoverError::Foreign { at, ours, theirs });
    }
    inheritance.check(filesystem)?;
    let _progress = Progress::begin("replaying the log", Unit::Time, None);
    let last = log_of(&disk, filesystem, &position, copied, &at)?;
    let (epoch, membership, newer) = begin(
        &disk,
        machine,
        (filesystem, last),
        random,
        clock,
        inheritance,
        is_backup,
    )
    .await?;
    if membership != Membership::Unsecured {
        inheritance.save(filesystem)?;
    }
    folder::made(
        &*disk,
        Home {
            filesystem,
            made: true,
            member: None,
        },
    )?;
    Ok(Made {
        filesystem,
        snapshot,
        last,
        epoch,
        membership,
        newer: newer.filter(|newer| newer.index > last),
    })
}

fn install(
    tables: &dfs_meta::apply::Storage,
    rows: impl Read,
    bytes: Option<u64>,
    at: &str,
) -> Result<Machine, RecoverError> {
    let damaged = |damage| RecoverError::tables(at, "the backup", damage);
    let mut machine = Machine::open(tables, TableSettings::default()).map_err(damaged)?;
    let progress = Progress::begin("loading the tables", Unit::Bytes, bytes);
    let mut rows = progress.reading(rows);
    machine.install(&mut rows).map_err(damaged)?;
    Ok(machine)
}

fn filesystem_of(machine: &Machine, at: &str) -> Result<FilesystemId, RecoverError> {
    let filesystem = machine.reader().filesystem()?;
    filesystem.ok_or_else(|| RecoverError::Damaged {
        at: at.to_owned(),
        what: "it names no file system".to_owned(),
    })
}

fn log_of(
    disk: &Arc<dyn Disk>,
    filesystem: FilesystemId,
    position: &dfs_meta::command::Position,
    copied: Option<Copied>,
    at: &str,
) -> Result<u64, RecoverError> {
    let made = rebuild(
        Arc::clone(disk),
        filesystem,
        position,
        copied,
        SEGMENT_BYTES,
    );
    // The copy of a group names voters that the new master must not wait for.
    let alone = |_| {
        seize(
            Arc::clone(disk),
            (filesystem, FOUNDER),
            position,
            |_| Vec::new(),
            SEGMENT_BYTES,
        )
    };
    let made = made.and_then(alone);
    made.map_err(|error| match error {
        LogError::Damaged { file, offset, why } => RecoverError::Damaged {
            at: at.to_owned(),
            what: format!(
                "{} at byte {offset}: {why}",
                file.replace("log/", "keepsake/")
            ),
        },
        LogError::Foreign { file } => RecoverError::Damaged {
            at: at.to_owned(),
            what: format!(
                "{} belongs to another file system",
                file.replace("log/", "keepsake/")
            ),
        },
        other => RecoverError::Group(GroupError::Log(other)),
    })
}

/// Replays the log into the tables, then logs a command that skips all ids that may be in use.
/// In a secured file system, further commands settle the identities.
async fn begin(
    disk: &Arc<dyn Disk>,
    machine: Machine,
    (filesystem, last): (FilesystemId, u64),
    random: u64,
    clock: Arc<dyn Clock>,
    inheritance: &Inheritance,
    is_backup: bool,
) -> Result<(u64, Membership, Option<Newer>), RecoverError> {
    let metrics = Arc::new(Metrics::default());
    let group = Group::open(Opening {
        disk: Arc::clone(disk),
        machine,
        filesystem,
        origin: Origin::Existing,
        is_shared: false,
        peers: Peers::new(
            filesystem,
            (FOUNDER, 0),
            Keyring::default(),
            Arc::clone(&clock),
            random,
        ),
        sync: SyncMode::Group,
        reserve: 0,
        segment_bytes: SEGMENT_BYTES,
        metrics: Arc::clone(&metrics),
    });
    let group = Arc::new(group.await?);
    let ended = CancellationToken::new();
    let term = Arc::new(group.elected(ended.clone()).await?);
    let (log_end, _) = term.inherited(false).await?;
    let proposer = Proposer::start(term, group.reader(), clock, metrics, Timestamp::default());
    let epochs = epochs_skipped(random);
    let begun = async {
        let reader = group.reader();
        let mut epoch = skip(&proposer, log_end.min(last), epochs).await?;
        let copies = Copies::ask(&reader, filesystem, &inheritance.keyring()).await?;
        if let Some(lead) = copies.lead_over(epoch) {
            epoch = skip(&proposer, reader.applied(), lead + epochs).await?;
        }
        let newer = copies.newest(&reader)?;
        let is_secured = reader.view_tables().has::<SecurityRow>(())?;
        let membership = inheritance.membership(is_secured, is_backup);
        // A backup is its own newest one, and the blocks of earlier ones may be gone.
        let own = reader
            .view_tables()
            .row::<BackupRow>(())?
            .filter(|_| is_backup);
        for act in membership
            .acts()
            .into_iter()
            .chain(inheritance.claim(epoch))
            .chain(own.map(|row| Act::Backup(BackupChange::Stored(row.number))))
        {
            if let (_, Outcome::Refused(error)) = proposer.propose(act).await? {
                return Err(error);
            }
        }
        Ok((epoch, membership, newer))
    };
    let begun: Result<_, FsError> = begun.await;
    ended.cancel();
    group.stop().await?;
    Ok(begun?)
}

/// The epochs to skip. They differ between masters that are recovered from the same copy.
pub(super) fn epochs_skipped(random: u64) -> u64 {
    EPOCHS_SKIPPED + random % 4096
}

/// The first command after a recovery.
pub(super) fn recovery(log_end: u64, epochs: u64) -> Act {
    Act::Recover {
        log_end,
        epochs,
        minions: MINIONS_SKIPPED,
    }
}

/// Skips `epochs` and some minion ids, and returns the new epoch.
async fn skip(proposer: &Proposer, log_end: u64, epochs: u64) -> Result<u64, FsError> {
    match proposer.propose(recovery(log_end, epochs)).await?.1 {
        Outcome::EpochBegun(epoch) => Ok(epoch),
        other => Err(unexpected(&other)),
    }
}

/// Block keys to skip, so that no capability of the lost master becomes valid again: a century's.
pub(super) const KEYS_SKIPPED: u64 = 1 << 20;

/// The options for a secured file system.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct AuthorityOptions {
    /// File written by `dfs authority export`; without an authority, all machines must join again
    #[arg(long, value_name = "FILE", value_parser = parse_path)]
    pub authority: Option<PathBuf>,

    /// Folder in which the master will expect its authority, if its settings name one
    #[arg(long, value_name = "DIR", value_parser = parse_path)]
    pub authority_folder: Option<PathBuf>,
}

/// The effect of a recovery on the machines of the file system.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Membership {
    /// The file system is not secured.
    Unsecured,
    /// All identities remain valid.
    Unchanged,
    /// The identities come from a backup, and need confirmation (T6).
    Unconfirmed,
    /// The authority is new, or the copy predates all identities.
    Void,
}

impl Membership {
    /// The commands that establish this state.
    pub(super) fn acts(self) -> Vec<Act> {
        let trust = |change| Act::Trust(Actor::Master, change);
        let change = match self {
            Membership::Unsecured => return Vec::new(),
            Membership::Unchanged => TrustChange::Record {
                action: "recover".to_owned(),
                detail: "from a standby copy".to_owned(),
            },
            Membership::Unconfirmed => TrustChange::Suspend,
            Membership::Void => TrustChange::RevokeAll,
        };
        // The copy may predate `dfs init` or the end of plain TCP (T1).
        vec![
            trust(TrustChange::Close),
            trust(change),
            Act::RotateKeys {
                steps: KEYS_SKIPPED,
            },
        ]
    }

    /// The operator's next step, as a line to append to the summary.
    pub(super) fn advice(self) -> &'static str {
        match self {
            Membership::Unsecured => "",
            Membership::Unchanged => {
                "\nThe authority is in place: all machines accept this master."
            }
            Membership::Unconfirmed => {
                "\nThe backup may predate a revocation, so all machines wait. Review `dfs identity \
                 list`, revoke as needed, then run `dfs identity confirm --all`."
            }
            Membership::Void => {
                "\nNo earlier identity is valid: each machine must join again (`dfs invite`), and \
                 keeps its data. A file from `dfs authority export` avoids that with --authority, \
                 unless the copy predates `dfs init`."
            }
        }
    }
}

/// The authority at hand, and the folder where the new master expects it.
#[derive(Debug)]
pub struct Inheritance {
    /// The authority, with the file or folder that it came from.
    found: Option<(Authority, PathBuf)>,
    folder: PathBuf,
}

impl Inheritance {
    /// Reads the exported authority, or the one that is already in the folder.
    pub fn find(options: &AuthorityOptions, data: &Path) -> Result<Inheritance, RecoverError> {
        let folder = options
            .authority_folder
            .clone()
            .unwrap_or_else(|| Folders::of(data).authority);
        let present = Authority::load(&folder).map_err(KeyError::from)?;
        let found = match &options.authority {
            None => present.map(|present| (present, folder.clone())),
            Some(file) => {
                let exported = Authority::import(file).map_err(KeyError::from)?;
                if present.is_some_and(|present| present.key_hash() != exported.key_hash()) {
                    return Err(RecoverError::OtherAuthority(folder));
                }
                Some((exported, file.clone()))
            }
        };
        Ok(Inheritance { found, folder })
    }

    /// Credentials with which minions hand out their standby copies; they are never saved.
    pub(super) fn keyring(&self) -> Keyring {
        keyring_of(self.found.as_ref().map(|(authority, _)| authority))
    }

    /// Rejects the authority of another file system.
    pub(super) fn check(&self, ours: FilesystemId) -> Result<(), KeyError> {
        match &self.found {
            Some((other, path)) if other.filesystem() != ours.0 => Err(KeyError::Foreign {
                path: path.clone(),
                ours,
                theirs: FilesystemId(other.filesystem()),
            }),
            _ => Ok(()),
        }
    }

    /// Decides the fate of the identities in a copy.
    pub(super) fn membership(&self, is_secured: bool, is_backup: bool) -> Membership {
        match (is_secured, self.found.is_some()) {
            (false, false) => Membership::Unsecured,
            (true, true) if is_backup => Membership::Unconfirmed,
            (true, true) => Membership::Unchanged,
            (true, false) | (false, true) => Membership::Void,
        }
    }

    /// The command that rejects an authority older than the copy.
    pub(super) fn claim(&self, epoch: u64) -> Option<Act> {
        let (authority, _) = self.found.as_ref()?;
        let change = TrustChange::Authority(authority.key_hash(), IdentityId::of(epoch, 0));
        Some(Act::Trust(Actor::Master, change))
    }

    /// Saves the authority at hand, or a new one.
    pub(super) fn save(&self, filesystem: FilesystemId) -> Result<(), KeyError> {
        match &self.found {
            Some((authority, _)) => Ok(authority.save(&self.folder)?),
            None => Ok(Authority::generate(filesystem.0).save(&self.folder)?),
        }
    }
}
