//! Secures the in-process cluster with TLS on loopback, and admits identities of any role.

use crate::in_process::unique;
use dfs_client::{Dfs, OpenHow};
use dfs_host::clock::SystemClock;
use dfs_proto::{
    change::Caller,
    id::{InodeId, SessionId},
    name::Name,
    service::{Application, Invite, JoinClient, MasterClient, Rights, TrustClient},
    session::SessionHello,
    wire::{Client, Keyring, ServiceKind, dial_to_join},
};
use dfs_trust::{Credentials, PrivateKey, Role, Token};
use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

pub(crate) use crate::in_process::{Cluster as World, Member, RunningMinion};
pub(crate) use dfs_tests::wait::{PATIENCE, eventually as until, soon};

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
        let mut world = World::without_minions(true).await;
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

    /// Copies a folder that is at rest.
    pub(crate) fn copy(&self, from: &Path) -> PathBuf {
        let to = self.folder().join(unique("copy"));
        dfs_tests::shell::ok(&format!("cp -a '{}' '{}'", from.display(), to.display()));
        to
    }

    /// Starts a new minion, with an identity if the cluster is secured.
    pub(crate) async fn add_minion(&mut self) {
        let member = match self.leader().trust.is_secured() {
            true => Some(self.member(Role::Minion).await),
            false => None,
        };
        self.add_minion_as(member, None).await;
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

    /// Connects to the master over TLS.
    pub(crate) async fn call<C: Client>(&self, member: &Member) -> C {
        self.dial(&self.address, &member.keyring).await.unwrap()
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
