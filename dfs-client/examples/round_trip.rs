//! Writes a file without a mount, syncs it and reads it back.
//!
//! ```sh
//! cargo run -p dfs-client --example round_trip -- MASTER NAME [IDENTITY]
//! ```
//!
//! MASTER is `HOST:PORT` or `unix:PATH`; `dfs mounts --json` shows that of a mount. NAME is a new
//! file in the root directory. A secured cluster needs IDENTITY, the folder of a client's identity.

use dfs_client::{Dfs, Keyring, OpenHow, Settings};
use dfs_host::clock::SystemClock;
use dfs_proto::{change::Caller, id::InodeId, name::Name};
use std::{
    env,
    error::Error,
    io::{self, Write},
    process::ExitCode,
    sync::Arc,
    time::Duration,
};

/// The time for the last flush.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(30);

#[tokio::main]
async fn main() -> ExitCode {
    let arguments: Vec<String> = env::args().skip(1).collect();
    if let Err(error) = run(&arguments, &mut io::stdout()).await {
        eprintln!("round_trip: {error}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

/// Connects, prints the content of the new file, and shuts down.
pub(crate) async fn run(arguments: &[String], out: &mut impl Write) -> Result<(), Box<dyn Error>> {
    let (master, name, keyring) = match arguments {
        [master, name] => (master, name, Keyring::default()),
        [master, name, identity] => (master, name, Keyring::watch(vec![identity.into()])),
        _ => return Err("usage: round_trip MASTER NAME [IDENTITY]".into()),
    };
    let name = Name::new(name.as_bytes())?;
    let settings = Settings {
        master: vec![master.clone()],
        purpose: "round_trip".to_owned(),
        ..Settings::default()
    };
    let dfs = Dfs::connect_as(settings, Arc::new(SystemClock), keyring).await?;
    let content = write_and_read(&dfs, &name).await;
    // Without a shutdown, other clients wait until this session's leases expire.
    let ended = dfs.shutdown(SHUTDOWN_TIMEOUT).await;
    out.write_all(&content?)?;
    Ok(ended?)
}

async fn write_and_read(dfs: &Dfs, name: &Name) -> Result<Vec<u8>, dfs_client::Error> {
    // The library checks no permissions. The caller only becomes the owner.
    let caller = Caller {
        uid: 0,
        gid: 0,
        umask: 0o022,
    };
    let (_, file) = dfs.create(InodeId::ROOT, name, 0o666, caller).await?;
    file.write(Some(0), b"hello from dfs-client\n", false)
        .await?;
    // A write is only buffered. After the fsync, it survives the death of any process.
    file.fsync().await?;
    file.release();

    let found = dfs.lookup(InodeId::ROOT, name).await?;
    let opened = dfs.open(found.inode, OpenHow::default()).await?;
    Ok(opened.file.read(0, 4096).await?.to_vec())
}
