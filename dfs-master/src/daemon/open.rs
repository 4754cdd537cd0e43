//! Opens a master's stores: those of a new file system, existing ones, or those of a new member.
//!
//! A member with a lost or damaged log deletes its stores only once a leader serves without it.

use super::error::DaemonError;
use crate::{
    config::Settings,
    folder::{self, FOUNDER, FolderError, Home, MemberMark},
    leader_base::Host,
    members::{Member, await_leader},
    metrics::Metrics,
    raft::{Group, GroupError, LogError, Opening, Origin, Peers},
    trust::Secrets,
};
use dfs_host::{clock::Clock, disk::Disk, procfs, threads};
use dfs_meta::apply::{Damage, Machine, Settings as TableSettings, Storage};
use dfs_proto::{id::FilesystemId, wire::Remembered};
use rand::{TryRng, rngs::SysRng};
use std::{
    collections::BTreeSet,
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    io,
    sync::Arc,
    time::Duration,
};

/// The persistent storage of a master.
#[derive(Clone)]
pub struct Stores {
    /// Marker, log and reserve.
    pub disk: Arc<dyn Disk>,
    /// The tables.
    pub tables: Storage,
}

/// One start of a master.
struct Start<'a> {
    settings: &'a Settings,
    stores: Stores,
    clock: Arc<dyn Clock>,
    secrets: Arc<Secrets>,
    started: Duration,
}

/// Opens the stores. Also returns the marker of a new file system, which its first leader completes.
pub(super) async fn member(
    settings: &Settings,
    stores: Stores,
    clock: Arc<dyn Clock>,
    local_address: String,
) -> Result<(Arc<Member>, Option<Home>), DaemonError> {
    let start = Start {
        settings,
        stores,
        secrets: Arc::new(Secrets::new(settings)),
        // Any earlier process of this folder has stopped, and renews no lease after this point.
        started: clock.monotonic(),
        clock,
    };
    let (host, founded) = start.host().await?;
    Ok((
        Arc::new(Member::new(host, start.secrets, local_address)),
        founded,
    ))
}

fn is_damage(error: &DaemonError) -> bool {
    use {DaemonError::Group, DaemonError::Tables, GroupError::Log};
    matches!(
        error,
        Tables(Damage::Content(_)) | Group(Log(LogError::Damaged { .. }))
    )
}

impl Start<'_> {
    async fn host(&self) -> Result<(Host, Option<Home>), DaemonError> {
        let disk = &*self.stores.disk;
        let group = self.known_group();
        let has_peers = group.as_ref().is_some_and(|group| group.masters.len() > 1);
        let found = match folder::find(disk) {
            Err(FolderError::Damaged(_)) if has_peers => None,
            found => found?,
        };
        let marked = found.filter(|home| home.made || home.member.is_some());
        let mut others = BTreeSet::from_iter(self.settings.join.iter().cloned());
        others.extend(
            group
                .iter()
                .flat_map(|group| &group.masters)
                .map(ToString::to_string),
        );
        let filesystem = marked
            .map(|home| home.filesystem)
            .or(group.map(|group| group.filesystem));
        if marked.map_or(!others.is_empty(), |home| home.member.is_some()) {
            self.secrets.load(filesystem)?;
        }
        match marked {
            Some(home) if home.made => match self.open(home, Origin::Existing).await {
                Err(error) if is_damage(&error) && home.member.is_some() && others.len() > 1 => {
                    tracing::error!("{error}");
                    tracing::warn!(
                        "no action is needed: this member fetches everything from the others"
                    );
                }
                opened => return Ok((opened?, None)),
            },
            None if others.is_empty() => {
                let drawn =
                    FilesystemId(u128::from(self.random(0)?) << 64 | u128::from(self.random(1)?));
                let home = folder::open(disk, || drawn)?;
                return Ok((self.open(home, Origin::Founded).await?, Some(home)));
            }
            Some(_) | None => {}
        }
        Ok((self.join(others, filesystem).await?, None))
    }

    /// The group that this master was last in, by its data folder or else its identity's folder.
    fn known_group(&self) -> Option<Remembered> {
        let beside_key = || Remembered::load(&self.secrets.settings.folders.identity);
        folder::group(&*self.stores.disk).or_else(beside_key)
    }

    /// Starts with empty stores and a new member id.
    async fn join(
        &self,
        others: BTreeSet<String>,
        ours: Option<FilesystemId>,
    ) -> Result<Host, DaemonError> {
        let leader = await_leader(others, ours, &self.secrets.keyring).await;
        let id = u32::try_from(self.random(2)? >> 32).expect("32 bits");
        let home = Home {
            filesystem: leader.filesystem,
            made: false,
            member: Some(MemberMark {
                id: id.max(FOUNDER + 1),
                lineage: leader.lineage,
            }),
        };
        let disk = &*self.stores.disk;
        if let Some(group) = self.known_group() {
            // The addresses stay, but no membership names the new id yet.
            folder::save_group(
                disk,
                &Remembered {
                    index: 0,
                    mark: None,
                    ..group
                },
            )?;
        }
        folder::write(disk, home)?;
        folder::clear_log(disk)?;
        let host = self.open(home, Origin::Joining).await?;
        folder::made(disk, home)?;
        Ok(host)
    }

    async fn open(&self, home: Home, origin: Origin) -> Result<Host, DaemonError> {
        let Stores { disk, tables } = &self.stores;
        // The log, the vote and the tables count on overwrites when the disk is full.
        for folder in ["", "log", "tables"] {
            disk.overwrite_in_place(folder);
        }
        prepare(tables, home.made)?;
        let table_settings = TableSettings {
            checkpoints_inline: threads::simulated().is_some(),
            ..TableSettings::default()
        };
        let (clock, metrics) = (Arc::clone(&self.clock), Arc::new(Metrics::default()));
        let member = home
            .member
            .map_or((FOUNDER, 0), |mark| (mark.id, mark.lineage));
        let keyring = self.secrets.keyring.clone();
        let opening = Opening {
            disk: Arc::clone(disk),
            machine: Machine::open(tables, table_settings)?,
            filesystem: home.filesystem,
            origin,
            is_shared: home.member.is_some(),
            peers: Peers::new(
                home.filesystem,
                member,
                keyring,
                Arc::clone(&clock),
                self.random(3)?,
            ),
            sync: self.settings.sync,
            reserve: self.settings.reserve,
            segment_bytes: self.settings.log_segment,
            metrics: Arc::clone(&metrics),
        };
        Ok(Host {
            filesystem: home.filesystem,
            name: procfs::host_name().unwrap_or_default(),
            build: format!("dfs {}", dfs_host::version::get()),
            clock,
            disk: Arc::clone(disk),
            group: Arc::new(Group::open(opening).await?),
            metrics,
            settings: self.settings.clone(),
            common: self.settings.common(),
            started: self.started,
        })
    }

    /// A random number. It also differs between starts and masters where the kernel's source is
    /// simulated, or was cloned with a virtual machine.
    fn random(&self, salt: u8) -> io::Result<u64> {
        let drawn = SysRng.try_next_u64().map_err(io::Error::other)?;
        let distinct = (salt, &self.settings.listen, self.clock.monotonic());
        Ok(drawn ^ BuildHasherDefault::<DefaultHasher>::default().hash_one(distinct))
    }
}

/// Creates the tables' folder, and removes the leftovers of an interrupted start or an earlier member.
fn prepare(tables: &Storage, made: bool) -> io::Result<()> {
    match tables {
        Storage::Memory(_) if made => Ok(()),
        Storage::Memory(tables) => {
            tables.clear();
            Ok(())
        }
        Storage::Folder(path) => {
            if !made && path.exists() {
                std::fs::remove_dir_all(path)?;
            }
            dfs_host::folder::create(path)
        }
    }
}
