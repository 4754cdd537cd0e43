//! Securing a running master, and its settings and authority at later starts (T1).

use super::steps::{Applicant, CONTENT, assert_refused, has_alarm, status};
use crate::trust::world::{PATIENCE, World, read, soon, until, write};
use clap::Parser;
use dfs_host::clock::SystemClock;
use dfs_master::{
    config::Settings,
    daemon::{self, DaemonError},
};
use dfs_proto::{
    id::InodeId,
    service::{AdminClient, Protection, Security, TrustClient},
    wire::{Client, Greeting, Keyring, ServiceKind, dial},
};
use dfs_trust::Role;
use std::{fs, path::Path, sync::Arc};
use tokio_util::sync::CancellationToken;

async fn accepts_plain(world: &World) -> bool {
    world
        .dial::<AdminClient>(&world.address, &Keyring::default())
        .await
        .is_ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn plain_tcp_ends_by_itself_when_the_last_daemon_has_changed_to_tls() {
    let world = World::open(1).await;
    let folder = world.folder().join("mount");
    let mount = world
        .try_mount(&Keyring::watch(vec![folder.clone()]))
        .await
        .unwrap();
    let before = write(&mount, InodeId::ROOT, "before", &CONTENT).await;
    let notice = status(&world).await.security.notice().unwrap();
    assert!(
        notice.starts_with("OPEN: ") && notice.contains(&world.address),
        "{notice}"
    );

    world.secure().await;
    assert!(!status(&world).await.security.awaited.is_empty());
    let minion = &world.minions[0];
    Applicant::with_disks_of(&world, minion.id)
        .join(&world, &minion.member.folder)
        .await;
    write(&mount, InodeId::ROOT, "during", &CONTENT).await;
    world.leader().trust.close_when_joined().await.unwrap();
    assert!(accepts_plain(&world).await, "the mount still needs it");
    let idle = world
        .link(&world.address, &Keyring::default(), ServiceKind::Master)
        .await;
    let _idle = idle.unwrap();

    let client = Applicant::new("beta", Role::Client)
        .join(&world, &folder)
        .await;
    until("plain TCP ends", async || !accepts_plain(&world).await).await;
    assert_eq!(status(&world).await.security.notice(), None);
    let after = write(&mount, InodeId::ROOT, "after", &CONTENT).await;
    let reader = world.mount(&client).await;
    for file in [before, after] {
        assert_eq!(read(&reader, file).await.unwrap(), CONTENT);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transition_survives_a_restart_until_it_is_closed() {
    let mut world = World::open(1).await;
    let trust: TrustClient = world.local().await;
    assert_refused(trust.close(soon()).await.unwrap(), "dfs init");
    world.secure().await;
    world.restart_master().await;
    assert!(accepts_plain(&world).await);
    let trust: TrustClient = world.local().await;
    trust.close(soon()).await.unwrap().unwrap();
    world.secure().await;
    world.restart_master().await;
    assert!(!accepts_plain(&world).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_master_without_its_authority_refuses_tcp_until_init_makes_a_new_one() {
    let mut world = World::secured(0).await;
    let earlier = world.member(Role::Client).await;
    // The master's own key, unlike the authority, is replaced without any effect on others.
    fs::write(world.folder().join("identity/tls.key"), "torn").unwrap();
    world.restart_master().await;
    world.session(&earlier).await;

    fs::remove_dir_all(world.folder().join("authority")).unwrap();
    world.restart_master().await;
    assert!(!accepts_plain(&world).await);
    assert!(has_alarm(&world, "authority is missing").await);

    world.secure().await;
    assert!(!accepts_plain(&world).await);
    assert!(!world.leader().trust.is_valid(earlier.id));
    world.session(&world.member(Role::Client).await).await;
}

async fn connect<C: Client>(address: &str) -> C {
    let greeting = Greeting {
        service: C::SERVICE,
        filesystem: None,
    };
    C::over(
        dial(&address.parse().unwrap(), &greeting, PATIENCE)
            .await
            .unwrap()
            .link,
    )
}

/// Runs a master with these options. Returns its protection at the start, and the answer to `init`.
async fn start_and_init(
    data: &Path,
    options: &str,
) -> Result<(Security, Result<Security, String>), DaemonError> {
    let line = format!("dfs-master --reserve 1MiB --log-segment 1MiB {options}");
    let mut settings = Settings::parse_from(line.split_whitespace());
    settings.data = data.to_owned();
    let life = CancellationToken::new();
    let running = daemon::start(settings, Arc::new(SystemClock), life.clone()).await?;
    let socket = running.addresses.last().unwrap();
    let (admin, trust): (AdminClient, TrustClient) = (connect(socket).await, connect(socket).await);
    let before = admin.status(soon()).await.unwrap().unwrap().security;
    let after = trust
        .init(soon(), "alpha".to_owned(), vec!["127.0.0.24:0".to_owned()])
        .await;
    life.cancel();
    running.ended.await.unwrap()?;
    Ok((before, after.unwrap().map_err(|error| error.to_string())))
}

#[test]
fn init_respects_the_settings_and_no_setting_undoes_it() {
    const SLOW: &str = "--beat-every 6s --suspect-after 20s";
    let data = tempfile::tempdir().unwrap();
    // Dropping the runtime closes the master's tables and ports.
    let run = |options| {
        tokio::runtime::Runtime::new()
            .unwrap()
            .block_on(start_and_init(data.path(), options))
    };
    let (before, after) = run("--insecure --listen 127.0.0.24:0").unwrap();
    assert_eq!(before.protection, Protection::Insecure);
    assert_refused(after, "insecure = true");
    assert_refused(run(SLOW).unwrap().1, "at most 5s");

    let (before, after) = run("").unwrap();
    let after = after.unwrap();
    assert_eq!(before, Security::default());
    assert_eq!(
        (after.protection, after.listen.len()),
        (Protection::Secured, 1)
    );
    assert_eq!(
        run("--insecure").unwrap().0,
        after,
        "the same port, still secured"
    );
    assert_refused(run(SLOW), "at most 5s");
}
