//! `dfs backup`: streams a metadata snapshot from the master into a file. The file is renamed into
//! place once it is complete, verified by checksum and synced.

use crate::{
    admin::{Admin, ask, ask_patiently},
    args,
    failure::{Failure, machine},
    place,
};
use dfs_host::{
    folder,
    progress::{Progress, Unit},
    settings::show_bytes,
};
use dfs_proto::{
    checksum::SelfSummed,
    log::{SnapshotPart, StreamSpot},
};
use std::{
    fs::{self, File},
    io::{self, Write},
    path::{Path, PathBuf},
    time::Duration,
};

/// The bytes between two syncs. One sync of a whole backup would stall a master's log on the same disk.
const SYNC_BYTES: u64 = 32 << 20;

/// The longest silence of the master, whose answers may queue behind a part on a slow link.
const PART_TIMEOUT: Duration = Duration::from_secs(90);

/// Writes one backup to a new file, whose path is absolute.
pub(super) async fn once(
    master: &args::Master,
    file: PathBuf,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    if file.exists() {
        return Err(Failure::Exists(file));
    }
    let admin = Admin::of(master).await?;
    let part = part_of(&file);
    let written = write(&admin, &part).await;
    let named = match written {
        Ok(written) => rename_durably(&part, &file).map(|()| written),
        Err(failure) => Err(failure),
    };
    if named.is_err() {
        // Do not leave a partial file behind.
        let _ = fs::remove_file(&part);
    }
    let last = named?;
    // A backup inside dfs may be lost with the masters, so it must not displace the earlier one.
    if place::refuse_mounted(&file).is_ok() {
        // The file is valid without this. The master then retains the blocks of the earlier backup for longer.
        let _ = ask!(admin, "the backup", confirm_backup(last.at.stream)).await;
    }
    let (index, bytes) = (last.index, last.at.offset + last.bytes.0.len() as u64);
    let said = format!(
        "{}: metadata backup as of entry {index} of the master's log, {}",
        file.display(),
        show_bytes(bytes)
    );
    writeln!(out, "{said}").map_err(machine("print"))
}

fn part_of(file: &Path) -> PathBuf {
    let mut name = file.file_name().unwrap_or_default().to_owned();
    name.push(".part");
    file.with_file_name(name)
}

/// Writes all parts. Returns the last one.
async fn write(admin: &Admin, to: &Path) -> Result<SnapshotPart, Failure> {
    let mut file = folder::create_file(to).map_err(machine(format!("write {}", to.display())))?;
    let mut sum = SelfSummed::default();
    let mut at: Option<StreamSpot> = None;
    // The master streams the snapshot, so its size is unknown until the end.
    let progress = Progress::begin("receiving the backup", Unit::Bytes, None);
    loop {
        let reply = ask_patiently!(admin, "the backup", backup(at), PART_TIMEOUT).await?;
        let part = reply.part;
        let bytes = &part.bytes.0;
        file.write_all(bytes)
            .map_err(machine(format!("write {}", to.display())))?;
        sum.take(bytes);
        let next = part.at.offset + bytes.len() as u64;
        progress.at(next);
        if next / SYNC_BYTES > part.at.offset / SYNC_BYTES {
            file.sync_data()
                .map_err(machine(format!("write {}", to.display())))?;
        }
        if part.last {
            let damaged = "checksum mismatch in the received backup; try again";
            if !sum.is_whole() {
                return Err(machine("back up")(io::Error::other(damaged)));
            }
            file.sync_all()
                .map_err(machine(format!("write {}", to.display())))?;
            return Ok(part);
        }
        at = Some(StreamSpot {
            offset: next,
            ..part.at
        });
    }
}

fn rename_durably(part: &Path, file: &Path) -> Result<(), Failure> {
    fs::rename(part, file).map_err(machine("name the file"))?;
    let folder = file.parent().unwrap_or(Path::new("/"));
    let synced = File::open(folder).and_then(|folder| folder.sync_all());
    synced.map_err(machine("write the folder of the file"))
}
