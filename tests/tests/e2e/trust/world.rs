//! A cluster in the test's process, on loopback TLS, with identities of any role.

use dfs_client::{Dfs, OpenHow};
use dfs_host::{
    clock::{Clock, SystemClock},
    disk::RealDisk,
};
use dfs_master::{
    daemon::{DaemonError, Stores},
    leader::Leader,
};
use dfs_meta::apply::Storage;
use dfs_proto::{
    change::Caller,
    id::{FilesystemId, InodeId, MinionId, SessionId},
    name::Name,
    service::{Application, Invite, JoinClient, MasterClient, Rights, TrustClient},
    session::SessionHello,
    time::Timestamp,
    wire::{Client, DialError, Greeting, Keyring, Link, ServiceKind, dial_as, dial_to_join},
};
use dfs_trust::{Credentials, IdentityId, PrivateKey, Role, Token};
use std::{
    fs,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};
use tempfile::TempDir;
use tokio::{task::JoinHandle, time::timeout};
use tokio_util::sync::{CancellationToken, DropGuard};

pub(crate) use dfs_tests::wait::{PATIENCE, eventually as until, soon};

/// The machine's clock plus an offset.
#[derive(Default)]
pub(crate) struct SkippingClock(Mutex<Duration>);

impl SkippingClock {
    pub(crate) fn skip(&self, by: Duration) {
        *self.0.lock().unwrap() += by;
    }
}

impl Clock for SkippingClock {
    fn monotonic(&self) -> Duration {
        SystemClock.monotonic() + *self.0.lock().unwrap()
    }

    fn wall(&self) -> Timestamp {
        let skipped = i128::try_from(self.0.lock().unwrap().as_nanos()).unwrap();
        Timestamp::from_nanos(SystemClock.wall().as_nanos() + skipped)
    }
}

/// An identity with its folder. The minions of an open world have id 0 and an empty folder.
#[derive(Clone)]
pub(crate) struct Member {
    pub(crate) id: IdentityId,
    pub(crate) folder: PathBuf,
    pub(crate) keyring: Keyring,
}

impl Member {
    fn load(folder: PathBuf) -> Member {
        let credentials = Credentials::load(&folder).unwrap();
        let keyring = credentials.map(Keyring::of).unwrap_or_default();
        let id = keyring
            .principal()
            .map_or(IdentityId(0), |principal| principal.id);
        Member {
            id,
            folder,
            keyring,
        }
    }
}

/// A minion, which stops when it is dropped.
pub(crate) struct RunningMinion {
    pub(crate) id: MinionId,
    pub(crate) member: Member,
    pub(crate) data: PathBuf,
    pub(crate) address: String,
    pub(crate) socket: String,
    pub(crate) clock: Arc<SkippingClock>,
    life: DropGuard,
    ended: JoinHandle<Result<(), dfs_minion::daemon::DaemonError>>,
}

impl RunningMinion {
    /// Waits until the minion stops by itself.
    pub(crate) async fn failure(self) -> String {
        let ended = timeout(PATIENCE, self.ended)
            .await
            .expect("the minion stops");
        ended.unwrap().unwrap_err().to_string()
    }

    pub(crate) async fn stop(self) {
        drop(self.life);
        self.ended.await.unwrap().unwrap();
    }
}

type RunningMaster = (DropGuard, JoinHandle<Result<(), DaemonError>>);

/// One master and its minions.
pub(crate) struct World {
    pub(crate) leader: Arc<Leader>,
    pub(crate) address: String,
    pub(crate) socket: String,
    pub(crate) filesystem: FilesystemId,
    pub(crate) clock: Arc<SkippingClock>,
    pub(crate) minions: Vec<RunningMinion>,
    /// The master's data folder; every start has a new one.
    pub(crate) data: PathBuf,
    master: Option<RunningMaster>,
    folder: TempDir,
}

impl World {
    /// Starts a secured and closed cluster.
    pub(crate) async fn secured(minions: usize) -> World {
        let mut world = World::open(0).await;
        world.secure().await;
        let trust: TrustClient = world.local().await;
        trust.close(soon()).await.unwrap().unwrap();
        for _ in 0..minions {
            world.add_minion().await;
        }
        world
    }

    /// Starts a cluster on plain TCP.
    pub(crate) async fn open(minions: usize) -> World {
        // The harness's launcher retains all descriptors that are open at its first use.
        dfs_tests::shell::ok("true");
        dfs_tests::process::abort_on_product_panic();
        let (folder, clock) = (TempDir::new().unwrap(), Arc::default());
        let data = folder.path().join(unique("master"));
        // Outgoing links use 127.0.0.1, so none takes the port during a restart.
        let (leader, address, master) = start_master(&data, "127.0.0.23:0", &clock).await;
        let mut world = World {
            filesystem: leader.host.filesystem,
            socket: hide(&folder.path().join("socket")),
            minions: Vec::new(),
            master: Some(master),
            leader,
            address,
            clock,
            data,
            folder,
        };
        for _ in 0..minions {
            world.add_minion().await;
        }
        world
    }

    /// Creates the authority. Plain links stay allowed while known machines have yet to join.
    pub(crate) async fn secure(&self) {
        let trust: TrustClient = self.local().await;
        let secured = trust.init(soon(), "alpha".to_owned(), Vec::new());
        secured.await.unwrap().unwrap();
    }

    pub(crate) fn folder(&self) -> &Path {
        self.folder.path()
    }

    pub(crate) async fn stop_master(&mut self) {
        let (life, ended) = self.master.take().unwrap();
        drop(life);
        ended.await.unwrap().unwrap();
    }

    /// Waits until the master stops by itself.
    pub(crate) async fn master_failure(&mut self) -> DaemonError {
        let (_life, ended) = self.master.take().unwrap();
        let ended = timeout(PATIENCE, ended).await.expect("the master stops");
        ended.unwrap().unwrap_err()
    }

    /// Starts the master on a copy of `self.data`, because the last leader still has its tables open.
    pub(crate) async fn start_master(&mut self) {
        self.data = self.copy(&self.data);
        let is_closed = async || tokio::net::TcpStream::connect(&self.address).await.is_err();
        until("the last master's port closes", is_closed).await;
        let (leader, _, master) = start_master(&self.data, &self.address, &self.clock).await;
        (self.leader, self.master) = (leader, Some(master));
        self.socket = hide(&self.folder().join("socket"));
    }

    pub(crate) async fn restart_master(&mut self) {
        self.stop_master().await;
        self.start_master().await;
    }

    /// Copies a folder that is at rest.
    pub(crate) fn copy(&self, from: &Path) -> PathBuf {
        let to = self.folder().join(unique("copy"));
        dfs_tests::shell::ok(&format!("cp -a '{}' '{}'", from.display(), to.display()));
        to
    }

    /// Starts a new minion, and waits for its report.
    pub(crate) async fn add_minion(&mut self) {
        let member = match self.leader.trust.is_secured() {
            true => self.member(Role::Minion).await,
            false => Member::load(self.folder().join(unique("identity"))),
        };
        let data = self.folder().join(unique("minion"));
        fs::create_dir(&data).unwrap();
        fs::create_dir_all(&member.folder).unwrap();
        let mut minion = self.start_minion(member, data).await;
        until("the minion has reported", async || {
            let roster = self.leader.minions.roster.lock();
            let found = roster.iter().find(|(_, one)| {
                one.registration.addresses.contains(&minion.address) && !one.report_wanted
            });
            found.map(|(id, _)| minion.id = id).is_some()
        })
        .await;
        self.minions.push(minion);
    }

    /// Starts a minion without waiting for its number.
    pub(crate) async fn start_minion(&self, member: Member, data: PathBuf) -> RunningMinion {
        let master = vec![self.address.clone()];
        let mut settings = dfs_minion::settings::Settings::local(vec![data.clone()], master);
        settings.identity = Some(member.folder.clone());
        let (clock, life) = (Arc::<SkippingClock>::default(), CancellationToken::new());
        let running = dfs_minion::daemon::start(settings, clock.clone(), life.clone());
        let running = running.await.unwrap();
        RunningMinion {
            id: MinionId(0),
            address: running.addresses[0].clone(),
            socket: hide(&data.join("socket")),
            life: life.drop_guard(),
            ended: running.ended,
            member,
            data,
            clock,
        }
    }

    /// Admits a new identity; for `Role::Master`, returns the master's own.
    pub(crate) async fn member(&self, role: Role) -> Member {
        match role {
            Role::Master => Member::load(self.folder().join("identity")),
            _ => self.join(role, Rights::default()).await,
        }
    }

    /// Admits a new client with these rights.
    pub(crate) async fn limited(&self, rights: Rights) -> Member {
        self.join(Role::Client, rights).await
    }

    pub(crate) async fn invite(&self, role: Role, rights: Rights) -> Token {
        let invite = Invite {
            roles: vec![role],
            rights,
            addresses: Vec::new(),
            machine: None,
        };
        let trust: TrustClient = self.local().await;
        let token = trust.invite(soon(), invite).await.unwrap().unwrap();
        token.expose().parse().unwrap()
    }

    async fn join(&self, role: Role, rights: Rights) -> Member {
        let (token, key) = (self.invite(role, rights).await, PrivateKey::generate());
        let machine = unique("machine");
        let folder = self.folder().join(&machine);
        let application = Application {
            keys: vec![(role, key.request(&token.secret))],
            secret: token.secret.clone(),
            machine,
            disks: Vec::new(),
        };
        let address = self.address.parse().unwrap();
        let dialed = dial_to_join(&address, &token, ServiceKind::Join, PATIENCE).await;
        let joining = JoinClient::over(dialed.unwrap().link);
        let mut admitted = joining.join(soon(), application).await.unwrap().unwrap();
        let credentials = Credentials::new(key, admitted.certificates.remove(0).1);
        credentials.unwrap().save(&folder).unwrap();
        Member::load(folder)
    }

    /// Opens a link to any daemon.
    pub(crate) async fn link(
        &self,
        address: &str,
        keyring: &Keyring,
        service: ServiceKind,
    ) -> Result<Link, DialError> {
        let greeting = Greeting {
            service,
            filesystem: Some(self.filesystem),
        };
        let dialed = dial_as(keyring, &address.parse().unwrap(), &greeting, PATIENCE).await;
        dialed.map(|dialed| dialed.link)
    }

    pub(crate) async fn dial<C: Client>(
        &self,
        address: &str,
        keyring: &Keyring,
    ) -> Result<C, DialError> {
        self.link(address, keyring, C::SERVICE).await.map(C::over)
    }

    /// Connects to the master over TLS.
    pub(crate) async fn call<C: Client>(&self, member: &Member) -> C {
        self.dial(&self.address, &member.keyring).await.unwrap()
    }

    /// Connects to the master's socket.
    pub(crate) async fn local<C: Client>(&self) -> C {
        self.dial(&self.socket, &Keyring::default()).await.unwrap()
    }

    /// Opens a session that nothing renews.
    pub(crate) async fn session(&self, member: &Member) -> (MasterClient, SessionId) {
        let master: MasterClient = self.call(member).await;
        let grant = master.open_session(soon(), hello()).await.unwrap().unwrap();
        (master, grant.session)
    }

    pub(crate) async fn mount(&self, member: &Member) -> Dfs {
        self.try_mount(&member.keyring).await.unwrap()
    }

    pub(crate) async fn try_mount(&self, keyring: &Keyring) -> Result<Dfs, dfs_client::Error> {
        let settings = dfs_client::Settings {
            master: vec![self.address.clone()],
            ..dfs_client::Settings::default()
        };
        Dfs::connect_as(settings, Arc::new(SystemClock), keyring.clone()).await
    }
}

/// Starts a master whose socket, authority and identity lie beside its data folder.
async fn start_master(
    data: &Path,
    address: &str,
    clock: &Arc<SkippingClock>,
) -> (Arc<Leader>, String, RunningMaster) {
    fs::create_dir_all(data).unwrap();
    let mut settings = dfs_master::config::Settings::local(data.into(), vec![address.to_owned()]);
    settings.socket = Some(data.with_file_name("socket").display().to_string());
    settings.authority = Some(data.with_file_name("authority"));
    settings.identity = Some(data.with_file_name("identity"));
    let stores = Stores {
        disk: RealDisk::open(data).unwrap(),
        tables: Storage::Folder(data.join("tables")),
    };
    let life = CancellationToken::new();
    let started = dfs_master::daemon::start_on(settings, stores, clock.clone(), life.clone());
    let (mut running, services) = started.await.unwrap();
    (
        services.leader().unwrap(),
        running.addresses.remove(0),
        (life.drop_guard(), running.ended),
    )
}

/// Renames a daemon's socket and returns the new address. Links would otherwise move from TLS to
/// the socket, where every call is allowed.
fn hide(socket: &Path) -> String {
    let hidden = socket.with_extension("hidden");
    fs::rename(socket, &hidden).unwrap();
    format!("unix:{}", hidden.display())
}

fn unique(stem: &str) -> String {
    static NEXT: AtomicU32 = AtomicU32::new(1);
    format!("{stem}-{}", NEXT.fetch_add(1, Ordering::Relaxed))
}

pub(crate) fn hello() -> SessionHello {
    SessionHello {
        host: "beta".to_owned(),
        purpose: "test".to_owned(),
    }
}

/// Creates and syncs a file.
pub(crate) async fn write(dfs: &Dfs, parent: InodeId, name: &str, bytes: &[u8]) -> InodeId {
    let name = Name::new(name.as_bytes()).unwrap();
    let caller = Caller {
        uid: 0,
        gid: 0,
        umask: 0,
    };
    let (_, file) = dfs.create(parent, &name, 0o644, caller).await.unwrap();
    file.write(Some(0), bytes, false).await.unwrap();
    file.fsync().await.unwrap();
    file.inode()
}

/// Reads a whole file.
pub(crate) async fn read(dfs: &Dfs, inode: InodeId) -> Result<Vec<u8>, dfs_client::Error> {
    let opened = dfs.open(inode, OpenHow::default()).await?;
    let mut all = Vec::new();
    loop {
        let part = opened
            .file
            .read(all.len() as u64, 128 << 10)
            .await?
            .to_vec();
        if part.is_empty() {
            return Ok(all);
        }
        all.extend(part);
    }
}
