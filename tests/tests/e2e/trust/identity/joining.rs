//! Tokens, repeated joins, the takeover of a minion number, and the audit log.

use super::steps::{Applicant, CONTENT, assert_refused, assert_shut_out, await_report, has_note};
use crate::trust::world::{Member, World, read, soon, until, write};
use dfs_proto::{
    id::InodeId,
    service::{Actor, AdminClient, RenewalStep, Rights, TrustClient},
    view::Limits,
    wire::Keyring,
};
use dfs_trust::{Role, Token};
use std::time::Duration;

#[tokio::test(flavor = "multi_thread")]
async fn a_token_admits_one_machine_for_one_hour_and_names_a_thief() {
    let world = World::secured(0).await;
    let token = world.invite(Role::Client, Rights::default()).await;
    let late = world.invite(Role::Client, Rights::default()).await;
    // Neither mistake uses up the token.
    assert_refused(
        Applicant::new("x", Role::Admin).present(&token).await,
        "none of the roles",
    );
    assert_refused(
        Applicant::new("a\x1b[2J", Role::Client)
            .present(&token)
            .await,
        "control",
    );

    Applicant::new(" thief\r\n", Role::Client)
        .present(&token)
        .await
        .unwrap();
    let honest = Applicant::new("laptop", Role::Client);
    assert_refused(honest.present(&token).await, "used by thief at 127.0.0.");
    assert!(has_note(&world, "used by thief").await);

    world.clock.skip(Duration::from_secs(3600));
    assert!(!has_note(&world, "used by thief").await);
    assert_refused(honest.present(&late).await, "expired");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_same_keys_may_ask_the_next_leader_until_they_are_revoked() {
    let mut world = World::secured(0).await;
    let token = world.invite(Role::Client, Rights::default()).await;
    let unused = world.invite(Role::Client, Rights::default()).await;
    let laptop = Applicant::new("laptop", Role::Client);
    let first = laptop.present(&token).await.unwrap().certificates[0].0;
    assert_eq!(
        laptop.present(&token).await.unwrap().certificates[0].0,
        first
    );

    world.restart_master().await;
    assert_eq!(
        laptop.present(&token).await.unwrap().certificates[0].0,
        first
    );
    assert_refused(
        Applicant::new("other", Role::Client).present(&unused).await,
        "unknown",
    );
    assert_eq!(
        world.leader().trust.identities().len(),
        2,
        "the master and the laptop"
    );

    let trust: TrustClient = world.local().await;
    trust
        .revoke(soon(), vec![first.id], false)
        .await
        .unwrap()
        .unwrap();
    assert_refused(laptop.present(&token).await, "unknown");
    let fresh = world.invite(Role::Client, Rights::default()).await;
    assert_refused(laptop.present(&fresh).await, "use new keys");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_recorded_key_is_admitted_and_it_never_expires() {
    let world = World::secured(0).await;
    let member = world.member(Role::Client).await;
    let authority = world.leader().trust.authority().unwrap();
    let keyring = Keyring::of(authority.credentials(member.keyring.principal().unwrap()));
    assert_shut_out(
        &world,
        &Member {
            keyring,
            ..member.clone()
        },
        "recorded key",
    )
    .await;
    world.clock.skip(Duration::from_secs(400 * 86_400));
    world.session(&member).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_machine_with_the_disks_of_a_silent_minion_takes_over_its_number() {
    let mut world = World::secured(1).await;
    let client = world.member(Role::Client).await;
    let file = write(&world.mount(&client).await, InodeId::ROOT, "f", &CONTENT).await;
    let old = world.minions.remove(0);
    let (minion, data, earlier) = (old.id, old.data.clone(), old.member.clone());
    let heir = Applicant::with_disks_of(&world, minion);
    let token = world.invite(Role::Minion, Rights::default()).await;
    until("it is alive", async || {
        world.leader().minions.roster.lock().is_alive(minion)
    })
    .await;
    assert_refused(heir.present(&token).await, "still runs");

    old.stop().await;
    until("the takeover", async || heir.present(&token).await.is_ok()).await;
    assert_eq!(heir.present(&token).await.unwrap().minion, Some(minion));
    assert_shut_out(&world, &earlier, "revoked").await;
    // A second token for the same keys supersedes the identity that was never used.
    let member = heir.join(&world, &world.folder().join("heir")).await;
    let running = world.start_minion(member, data).await;
    await_report(&world, minion, &running.address).await;
    assert_eq!(
        read(&world.mount(&client).await, file).await.unwrap(),
        CONTENT
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_audit_log_names_the_actor_of_each_change_and_survives_a_restart() {
    let mut world = World::secured(0).await;
    let (person, client) = (
        world.member(Role::Admin).await,
        world.member(Role::Client).await,
    );
    let (trust, admin): (TrustClient, AdminClient) =
        (world.call(&person).await, world.call(&person).await);
    let rights = Rights {
        read_only: true,
        ..Rights::default()
    };
    trust
        .set_rights(soon(), client.id, rights)
        .await
        .unwrap()
        .unwrap();
    assert_refused(
        trust.set_rights(soon(), person.id, rights).await.unwrap(),
        "not a client",
    );
    admin
        .set_quota(soon(), InodeId::ROOT, Limits::default())
        .await
        .unwrap()
        .unwrap();
    admin
        .remove_quota(soon(), InodeId(99))
        .await
        .unwrap()
        .unwrap_err();
    trust
        .revoke(soon(), vec![client.id], false)
        .await
        .unwrap()
        .unwrap();

    world.restart_master().await;
    let trust: TrustClient = world.local().await;
    let log = trust.audit(soon(), 0, 100).await.unwrap().unwrap();
    let actions: Vec<_> = log.iter().map(|entry| entry.action.as_str()).collect();
    assert_eq!(
        actions.join(" "),
        "init authority join invite join invite join rights quota revoke"
    );
    assert_eq!(log[0].actor, Actor::Uid(nix::unistd::geteuid().as_raw()));
    assert!(
        log[7..]
            .iter()
            .all(|entry| entry.actor == Actor::Identity(person.id))
    );
    assert!(log[7].detail.ends_with("read-only"), "{log:?}");
    assert_eq!(trust.audit(soon(), 6, 2).await.unwrap().unwrap(), log[6..8]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_left_behind_by_a_renewal_needs_a_new_token() {
    let world = World::secured(0).await;
    let laptop = Applicant::new("laptop", Role::Admin);
    let used = world.invite(Role::Admin, Rights::default()).await;
    laptop.present(&used).await.unwrap();
    let trust: TrustClient = world.local().await;
    trust
        .renew_authority(soon(), RenewalStep::Force)
        .await
        .unwrap()
        .unwrap();

    let fresh = world.invite(Role::Admin, Rights::default()).await;
    let repeat = Token {
        authority: fresh.authority,
        ..used
    };
    assert_refused(laptop.present(&repeat).await, "dfs invite");
    assert_eq!(laptop.present(&fresh).await.unwrap().certificates.len(), 1);
}
