//! Tests that a session belongs to one identity (T3).

use super::{calls, matrix::send};
use crate::trust::world::{Member, World, hello, read, soon, until, write};
use dfs_proto::{
    id::{InodeId, SessionId},
    service::{MasterClient, MasterResponse, Rights, TrustClient},
    wire::{Keyring, ServiceKind},
};
use dfs_trust::{Credentials, Role};

/// Asserts that every call on the session fails as if the session did not exist.
async fn assert_foreign(world: &World, member: &Member, session: SessionId) {
    let link = world.link(&world.address, &member.keyring, ServiceKind::Master);
    for (reply, _) in send::<_, MasterResponse>(link.await.unwrap(), calls::master(session)).await {
        let has_none = ["OpenSession(Ok", "Statfs(Ok", "SquashesRoot(Ok"]
            .iter()
            .any(|start| reply.starts_with(start));
        assert!(has_none || reply.contains("Err(SessionEnded"), "{reply}");
    }
    assert!(world.leader().sessions.table.lock().is_open(session));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_serves_only_its_owner_also_after_a_restart() {
    let mut world = World::secured(0).await;
    let (owner, other) = (
        world.member(Role::Client).await,
        world.member(Role::Client).await,
    );
    let (_, session) = world.session(&owner).await;
    let socket: MasterClient = world.local().await;
    let local = socket.open_session(soon(), hello()).await.unwrap().unwrap();
    for _ in 0..2 {
        assert_foreign(&world, &other, session).await;
        assert_foreign(&world, &other, local.session).await;
        world.restart_master().await;
    }
    let master: MasterClient = world.call(&owner).await;
    master
        .events(soon(), session, 0, 0, None)
        .await
        .unwrap()
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mount_continues_its_session_when_it_gets_an_identity() {
    let (world, keyring) = (World::open(0).await, Keyring::watch(Vec::new()));
    let dfs = world.try_mount(&keyring).await.unwrap();
    let before = write(&dfs, InodeId::ROOT, "before", b"plain").await;
    let session = world.leader().reader.sessions(SessionId(0), 1).unwrap()[0].0;
    world.secure().await;
    let read_only = Rights {
        read_only: true,
        ..Rights::default()
    };
    assert_foreign(&world, &world.limited(read_only).await, session).await;

    let owner = world.member(Role::Client).await;
    let trust: TrustClient = world.local().await;
    trust.close(soon()).await.unwrap().unwrap();
    keyring.install(Credentials::load(&owner.folder).unwrap().unwrap());
    let owners = &world.leader().trust.owners;
    until("the adoption", async || {
        owners.of_session(session).is_some()
    })
    .await;
    write(&dfs, InodeId::ROOT, "after", b"encrypted").await;
    assert_eq!(read(&dfs, before).await.unwrap(), b"plain");
    assert_eq!(owners.sessions_of(owner.id), [session]);
    assert_foreign(&world, &world.member(Role::Client).await, session).await;
}
