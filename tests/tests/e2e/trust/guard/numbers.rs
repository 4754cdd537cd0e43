//! Tests that a minion number belongs to one identity and one process (T3).

use super::{
    calls,
    fake::{FakeMinion, registration},
    matrix::send,
};
use crate::trust::world::{World, soon, until};
use dfs_proto::{
    error::FsError,
    id::MinionId,
    service::{ControlClient, ControlResponse},
    wire::ServiceKind,
};
use dfs_trust::{Credentials, Role};

#[tokio::test(flavor = "multi_thread")]
async fn a_minion_cannot_speak_for_another_also_after_a_restart() {
    let mut world = World::secured(1).await;
    let (minion, other) = (world.minions[0].id, world.member(Role::Minion).await);
    let genuine = world.leader().reader.minions().unwrap().remove(0).1;
    world.minions.remove(0).stop().await;
    for _ in 0..2 {
        let link = world.link(&world.address, &other.keyring, ServiceKind::Control);
        let replies = send::<_, ControlResponse>(link.await.unwrap(), calls::control(minion));
        for (reply, _) in replies.await {
            assert!(
                reply.contains("UnknownMinion") || reply.contains("Denied"),
                "{reply}"
            );
        }
        // A stolen disk names the number too.
        let control: ControlClient = world.call(&other).await;
        let by_disks = control.register(soon(), genuine.registration.clone(), true);
        assert!(matches!(by_disks.await, Ok(Err(FsError::Denied(_)))));
        world.restart_master().await;
    }
    assert_eq!(
        world.leader().reader.minions().unwrap(),
        [(minion, genuine)]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_identity_gets_one_number() {
    let world = World::secured(0).await;
    let control: ControlClient = world.call(&world.member(Role::Minion).await).await;
    let register = async |minion: Option<u32>, disk, accept_new_disks| {
        let new = registration(minion.map(MinionId), disk);
        let registered = control.register(soon(), new, accept_new_disks).await;
        registered.unwrap().map(|registered| registered.minion.0)
    };
    assert!(matches!(
        register(Some(u32::MAX), 1, true).await,
        Err(FsError::Denied(_))
    ));
    let at_once = futures::future::join_all((1..=8).map(|disk| register(None, disk, true)));
    assert_eq!(at_once.await, vec![Ok(1); 8]);
    assert!(matches!(
        register(Some(2), 9, true).await,
        Err(FsError::Denied(_))
    ));
    let unmounted = register(None, 9, false).await.unwrap_err().to_string();
    assert!(unmounted.contains("--accept-new-disks"), "{unmounted}");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_minion_with_the_disks_adopts_a_number_of_an_open_cluster() {
    let world = World::open(1).await;
    world.secure().await;
    let (minion, member) = (&world.minions[0], world.member(Role::Minion).await);
    let control: ControlClient = world.call(&member).await;
    let claim = control.register(soon(), registration(Some(minion.id), 1), true);
    assert!(matches!(claim.await, Ok(Err(FsError::Denied(_)))));
    let numbered = FakeMinion::start(&world).await;
    let known = world.leader().reader.minions().unwrap().remove(0).1;
    let second = numbered.control.register(soon(), known.registration, true);
    assert!(matches!(second.await, Ok(Err(FsError::Denied(_)))));
    let credentials = Credentials::load(&member.folder).unwrap().unwrap();
    credentials.save(&minion.member.folder).unwrap();
    let owners = &world.leader().trust.owners;
    until("the adoption", async || {
        owners.of_minion(minion.id) == Some(member.id)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_image_cloned_with_its_identity_is_refused_while_the_original_runs() {
    let mut world = World::secured(1).await;
    let minion = world.minions.remove(0);
    let (id, member, data) = (minion.id, minion.member.clone(), minion.data.clone());
    minion.stop().await;
    let image = world.copy(&data);
    let original = world.start_minion(member.clone(), data).await;
    let is_listed = || {
        let roster = world.leader().minions.roster.lock();
        roster
            .get(id)
            .unwrap()
            .registration
            .addresses
            .contains(&original.address)
    };
    until("the original is back", async || is_listed()).await;
    let refusal = world.start_minion(member, image).await.failure().await;
    assert!(refusal.contains("already runs"), "{refusal}");
    assert!(is_listed());
}
