//! Recovery of a secured master with the real commands (T6, T10).

use super::steps::{
    Applicant, CONTENT, assert_refused, assert_shut_out, await_report, has_alarm, status,
};
use crate::trust::world::{Member, PATIENCE, World, read, soon, until, write};
use dfs_proto::{
    id::InodeId,
    service::{Protection, TrustClient},
};
use dfs_tests::process::binary;
use dfs_trust::{Authority, Role};
use std::{fs, process::Command};

const TARGET: &str = "--data rebuilt --authority-folder authority";

/// Runs a command line in the world's folder. Returns its output, or its error message.
fn run(world: &World, line: &str) -> Result<String, String> {
    let mut words = line.split_whitespace();
    let mut command = Command::new(binary(words.next().unwrap()));
    command
        .args(words)
        .current_dir(world.folder())
        .env("DFS_ROOT", world.folder());
    let output = command.output().unwrap();
    match output.status.success() {
        true => Ok(String::from_utf8(output.stdout).unwrap()),
        false => Err(String::from_utf8(output.stderr).unwrap()),
    }
}

fn dfs(world: &World, line: &str) -> String {
    run(world, &format!("dfs {line} --master {}", world.socket)).unwrap()
}

/// A cluster with one minion, one client, one file and an exported authority.
async fn in_use() -> (World, Member, InodeId) {
    let world = World::secured(1).await;
    let client = world.member(Role::Client).await;
    let mount = world.mount(&client).await;
    let file = write(&mount, InodeId::ROOT, "f", &CONTENT).await;
    mount.shutdown(PATIENCE).await.unwrap();
    dfs(&world, "authority export saved.pem");
    (world, client, file)
}

async fn await_standby(world: &World) {
    until("the standby copy is current", async || {
        status(world)
            .await
            .standby_copies
            .iter()
            .any(|copy| copy.whole && copy.behind == 0)
    })
    .await;
}

async fn lose_master(world: &mut World) {
    world.stop_master().await;
    for secrets in ["authority", "identity"] {
        fs::remove_dir_all(world.folder().join(secrets)).unwrap();
    }
    world.data = world.folder().join("rebuilt");
}

async fn assert_readable(world: &World, client: &Member, file: InodeId) {
    await_report(world, world.minions[0].id, &world.minions[0].address).await;
    assert_eq!(
        read(&world.mount(client).await, file).await.unwrap(),
        CONTENT
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn all_machines_accept_a_master_recovered_with_the_exported_authority() {
    let (mut world, client, file) = in_use().await;
    let stolen = world.member(Role::Client).await;
    let trust: TrustClient = world.local().await;
    trust
        .revoke(soon(), vec![stolen.id], false)
        .await
        .unwrap()
        .unwrap();
    await_standby(&world).await;
    lose_master(&mut world).await;

    let recover = format!(
        "dfs-master recover {TARGET} --from {}",
        world.minions[0].address
    );
    assert_refused(run(&world, &recover), "--authority FILE");
    run(&world, &format!("{recover} --authority saved.pem")).unwrap();
    world.start_master().await;
    assert_readable(&world, &client, file).await;
    assert_shut_out(&world, &stolen, "revoked").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_the_authority_a_minions_socket_recovers_all_data() {
    let (mut world, earlier, file) = in_use().await;
    await_standby(&world).await;
    lose_master(&mut world).await;

    let recover = format!(
        "dfs-master recover {TARGET} --from {}",
        world.minions[0].socket
    );
    assert!(run(&world, &recover).unwrap().contains("must join again"));
    world.start_master().await;
    assert!(!world.leader().trust.is_valid(earlier.id));
    let minion = &world.minions[0];
    Applicant::with_disks_of(&world, minion.id)
        .join(&world, &minion.member.folder)
        .await;
    assert_readable(&world, &world.member(Role::Client).await, file).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_does_not_readmit_an_identity_that_was_revoked_since() {
    let (mut world, client, file) = in_use().await;
    let stolen = world.member(Role::Client).await;
    dfs(&world, "backup names");
    dfs(&world, &format!("revoke {}", stolen.id));
    lose_master(&mut world).await;

    Authority::generate(1)
        .save(&world.folder().join("foreign"))
        .unwrap();
    let restore = |file| {
        run(
            &world,
            &format!("dfs restore names {TARGET} --discard-newer --authority {file}"),
        )
    };
    assert_refused(restore("foreign"), &world.filesystem.to_string());
    assert!(
        restore("saved.pem")
            .unwrap()
            .contains("dfs identity confirm")
    );
    world.start_master().await;
    for member in [&stolen, &client, &world.minions[0].member] {
        assert_shut_out(&world, member, "dfs identity confirm").await;
    }
    assert!(has_alarm(&world, "unconfirmed").await);

    dfs(&world, &format!("revoke {}", stolen.id));
    dfs(&world, "identity confirm --all");
    assert!(!has_alarm(&world, "unconfirmed").await);
    assert_readable(&world, &client, file).await;
    assert_shut_out(&world, &stolen, "revoked").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_from_before_init_does_not_reopen_the_file_system() {
    let mut world = World::open(0).await;
    dfs(&world, "backup names");
    world.secure().await;
    world.stop_master().await;
    run(&world, &format!("dfs restore names {TARGET}")).unwrap();
    world.data = world.folder().join("rebuilt");
    world.start_master().await;
    assert_eq!(
        status(&world).await.security.protection,
        Protection::Secured
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_from_before_a_renewal_is_refused() {
    let world = World::secured(0).await;
    for line in [
        "authority export old.pem",
        "authority renew",
        "backup names",
    ] {
        dfs(&world, line);
    }
    let restored = run(
        &world,
        "dfs restore names --data rebuilt --authority old.pem",
    );
    assert_refused(restored, "use a later export");
    run(&world, "dfs restore names --data rebuilt").unwrap();
}
