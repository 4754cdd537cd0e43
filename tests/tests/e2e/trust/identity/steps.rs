//! Steps that the stories about identities share.

use crate::trust::world::{Member, PATIENCE, World, soon, until};
use dfs_proto::{
    error::FsError,
    id::{DiskId, MinionId},
    service::{AdminClient, Admitted, Application, JoinClient, Rights, Status},
    wire::{Client, Keyring, ServiceKind, dial_to_join},
};
use dfs_trust::{Credentials, PrivateKey, Role, Token};
use std::path::Path;

/// A file's content that is too large to be stored inline.
pub(super) static CONTENT: [u8; 20_000] = [7; 20_000];

/// A machine with a key, which may present tokens.
pub(super) struct Applicant {
    name: &'static str,
    role: Role,
    key: PrivateKey,
    disks: Vec<DiskId>,
}

impl Applicant {
    pub(super) fn new(name: &'static str, role: Role) -> Applicant {
        Applicant {
            name,
            role,
            key: PrivateKey::generate(),
            disks: Vec::new(),
        }
    }

    pub(super) fn with_disks_of(world: &World, minion: MinionId) -> Applicant {
        let roster = world.leader().minions.roster.lock();
        let disks = roster.get(minion).unwrap().registration.disks.iter();
        Applicant {
            disks: disks.map(|one| one.disk).collect(),
            ..Applicant::new("heir", Role::Minion)
        }
    }

    pub(super) async fn present(&self, token: &Token) -> Result<Admitted, FsError> {
        let application = Application {
            secret: token.secret.clone(),
            machine: self.name.to_owned(),
            keys: vec![(self.role, self.key.request(&token.secret))],
            disks: self.disks.clone(),
        };
        let address = token.addresses[0].parse().unwrap();
        let dialed = dial_to_join(&address, token, ServiceKind::Join, PATIENCE).await;
        JoinClient::over(dialed.unwrap().link)
            .join(soon(), application)
            .await
            .unwrap()
    }

    /// Joins with a new token, and saves the identity in `folder`.
    pub(super) async fn join(&self, world: &World, folder: &Path) -> Member {
        let token = world.invite(self.role, Rights::default()).await;
        let (principal, certificates) = self.present(&token).await.unwrap().certificates.remove(0);
        let credentials = Credentials::new(self.key.clone(), certificates).unwrap();
        credentials.save(folder).unwrap();
        Member {
            id: principal.id,
            folder: folder.to_owned(),
            keyring: Keyring::of(credentials),
        }
    }
}

#[track_caller]
pub(super) fn assert_refused<T>(result: Result<T, impl ToString>, words: &str) {
    let why = result.err().expect("a refusal").to_string();
    assert!(why.contains(words), "{why}");
}

pub(super) async fn assert_shut_out(world: &World, member: &Member, words: &str) {
    let link = world.link(&world.address, &member.keyring, ServiceKind::Master);
    assert_refused(link.await, words);
}

pub(super) async fn status(world: &World) -> Status {
    let admin: AdminClient = world.local().await;
    admin.status(soon()).await.unwrap().unwrap()
}

pub(super) async fn has_note(world: &World, words: &str) -> bool {
    let admin: AdminClient = world.local().await;
    let notes = admin.fleet(soon()).await.unwrap().unwrap().notes;
    notes.iter().any(|note| note.what.contains(words))
}

pub(super) async fn has_alarm(world: &World, words: &str) -> bool {
    status(world)
        .await
        .alarms
        .iter()
        .any(|alarm| alarm.what.contains(words))
}

/// Waits until a minion has registered with this leader at `address`, and has reported.
pub(super) async fn await_report(world: &World, minion: MinionId, address: &str) {
    until("the minion has reported", async || {
        world
            .leader()
            .minions
            .roster
            .lock()
            .get(minion)
            .is_some_and(|one| {
                one.registration.addresses.iter().any(|at| at == address) && !one.report_wanted
            })
    })
    .await;
}
