//! Renewals of the authority under load, with absent machines, and after a master's theft.

use crate::trust::world::{Member, World, read, soon, until, write};
use dfs_client::Dfs;
use dfs_proto::{
    id::InodeId,
    service::{MinionClient, Renewal, RenewalStep, Rights, TrustClient},
    wire::Keyring,
};
use dfs_trust::{Authority, Credentials, IdentityId, Principal, Role};
use std::{cell::Cell, fs};

static DATA: [u8; 100_000] = [7; 100_000];

async fn step(world: &World, step: RenewalStep) -> Renewal {
    let trust: TrustClient = world.local().await;
    trust.renew_authority(soon(), step).await.unwrap().unwrap()
}

fn unrenewed(renewal: &Renewal) -> Vec<IdentityId> {
    renewal
        .unrenewed
        .iter()
        .map(|one| one.principal.id)
        .collect()
}

async fn mount_from_folder(world: &World, member: &Member) -> Dfs {
    let keyring = Keyring::watch(vec![member.folder.clone()]);
    world.try_mount(&keyring).await.unwrap()
}

/// Waits until the folders of the master, all minions and these clients know only the new CA.
async fn changed_over(world: &World, clients: &[&Member]) {
    until("the previous CA has ended", async || {
        !step(world, RenewalStep::Query).await.previous_counts
    })
    .await;
    let authority = Authority::import(&world.folder().join("authority")).unwrap();
    assert!(!authority.has_previous());
    let minions = world.minions.iter().map(|minion| &minion.member);
    for member in minions.chain(clients.iter().copied()) {
        until("the folder is renewed", async || {
            let saved = Credentials::load(&member.folder).unwrap().unwrap();
            authority.is_current(&saved.holding())
        })
        .await;
    }
}

/// The same certificate, held by a dialer that accepts the present daemons.
fn trusting(world: &World, keyring: &Keyring) -> Keyring {
    let held = keyring.credentials().unwrap();
    let mut certificates = held.certificates().clone();
    certificates.authorities = vec![
        world
            .leader()
            .trust
            .authority()
            .unwrap()
            .certificate()
            .clone(),
    ];
    Keyring::of(Credentials::new(held.key().clone(), certificates).unwrap())
}

async fn assert_refused(world: &World, keyring: &Keyring) {
    let keyring = trusting(world, keyring);
    assert!(
        world
            .dial::<TrustClient>(&world.address, &keyring)
            .await
            .is_err()
    );
    for minion in &world.minions {
        let refused = async || {
            world
                .dial::<MinionClient>(&minion.address, &keyring)
                .await
                .is_err()
        };
        until("the minion refuses the certificate", refused).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_continue_through_a_renewal() {
    let world = World::secured(3).await;
    let (writer, reader) = (
        world.member(Role::Client).await,
        world.member(Role::Client).await,
    );
    let writing = mount_from_folder(&world, &writer).await;
    let reading = mount_from_folder(&world, &reader).await;
    let old_link: TrustClient = world.call(&writer).await;
    let holding = writer.keyring.credentials().unwrap().holding();
    write(&writing, InodeId::ROOT, "before", &DATA).await;

    let done = Cell::new(false);
    let renewal = async {
        assert!(step(&world, RenewalStep::Begin).await.begun);
        changed_over(&world, &[&writer, &reader]).await;
        let ended = async || {
            old_link
                .renew(soon(), holding.clone(), false)
                .await
                .is_err()
        };
        until("links of the previous CA have ended", ended).await;
        done.set(true);
    };
    let load = async {
        for number in 0.. {
            let last = done.get();
            let file = write(&writing, InodeId::ROOT, &format!("{number}"), &DATA).await;
            assert!(read(&reading, file).await.unwrap() == DATA);
            if last {
                break;
            }
        }
    };
    tokio::join!(renewal, load);
    assert_refused(&world, &writer.keyring).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_previous_authority_counts_until_the_last_machine_has_changed() {
    let mut world = World::secured(1).await;
    let laptop = world.member(Role::Client).await;
    let begun = step(&world, RenewalStep::Begin).await;
    assert!(begun.previous_counts);

    world.restart_master().await;
    let only_the_laptop =
        async || unrenewed(&step(&world, RenewalStep::Query).await) == [laptop.id];
    until("the minion has reported to the new leader", only_the_laptop).await;
    let repeated = step(&world, RenewalStep::Begin).await;
    assert_eq!(
        (repeated.begun, repeated.authority),
        (false, begun.authority)
    );
    let minion = world.dial::<MinionClient>(&world.minions[0].address, &laptop.keyring);
    minion.await.unwrap();

    let mounted = mount_from_folder(&world, &laptop).await;
    let ended = async || !world.leader().trust.authority().unwrap().has_previous();
    until("the renewal ends without an administrator", ended).await;
    changed_over(&world, &[&laptop]).await;
    write(&mounted, InodeId::ROOT, "after", &DATA).await;
    assert_refused(&world, &laptop.keyring).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn revoking_a_stolen_master_makes_its_authority_worthless() {
    let mut world = World::secured(0).await;
    let stolen = Authority::import(&world.folder().join("authority")).unwrap();
    let former = world.member(Role::Master).await;
    // The successor has the exported authority, and makes its own key.
    world.stop_master().await;
    fs::remove_dir_all(&former.folder).unwrap();
    world.start_master().await;
    world.add_minion().await;
    let (running, off) = (
        world.member(Role::Client).await,
        world.member(Role::Client).await,
    );
    let mounted = mount_from_folder(&world, &running).await;
    let file = write(&mounted, InodeId::ROOT, "before", &DATA).await;

    // A forged certificate passes at a minion, but the master never certifies its key again.
    let forged = stolen.credentials(Principal {
        id: running.id,
        role: Role::Client,
    });
    let thief = Keyring::of(forged.clone());
    let at_minion: MinionClient = world.dial(&world.minions[0].address, &thief).await.unwrap();
    let refusal = world
        .dial::<TrustClient>(&world.address, &thief)
        .await
        .unwrap_err();
    assert!(refusal.to_string().contains("recorded key"), "{refusal}");
    let honest: TrustClient = world.call(&running).await;
    let refusal = honest
        .renew(soon(), forged.holding(), false)
        .await
        .unwrap()
        .unwrap_err();
    assert!(refusal.to_string().contains("recorded key"), "{refusal}");

    let trust: TrustClient = world.local().await;
    let token = world.invite(Role::Admin, Rights::default()).await;
    let revoked = trust
        .revoke(soon(), vec![former.id], false)
        .await
        .unwrap()
        .unwrap();
    let invited = world
        .leader()
        .trust
        .tokens
        .lock()
        .invite(&token.secret, world.leader().now());
    assert!(invited.is_err());
    let renewal = revoked.renewal.unwrap();
    assert!(!renewal.previous_counts && unrenewed(&renewal).contains(&off.id));
    changed_over(&world, &[&running]).await;
    until("the thief's link has ended", async || {
        at_minion.whoami(soon()).await.is_err()
    })
    .await;
    for outdated in [&thief, &former.keyring, &off.keyring] {
        assert_refused(&world, outdated).await;
    }
    let refusal = world
        .dial::<TrustClient>(&world.address, &off.keyring)
        .await
        .unwrap_err();
    assert!(refusal.to_string().contains("join again"), "{refusal}");

    write(&mounted, InodeId::ROOT, "after", &DATA).await;
    let rejoined = world.mount(&world.member(Role::Client).await).await;
    assert!(read(&rejoined, file).await.unwrap() == DATA);
}
