//! Clients of an external issuer. OpenSSL plays the issuer, with RSA keys as cert-manager makes them.

use crate::trust::world::{World, read, soon, until, write};
use dfs_proto::{
    id::InodeId,
    service::{AdminClient, MinionClient},
    wire::{DialError, Keyring},
};
use dfs_tests::{process::binary, shell};
use dfs_trust::{Credentials, Role};

const HOUR: i64 = 3600;

/// Runs a script in the world's folder, with `dfs` on the master's socket.
fn run(world: &World, script: &str) -> String {
    let (folder, socket, dfs) = (world.folder(), &world.socket, binary("dfs"));
    let output = shell::ok(&format!(
        "cd {folder:?}; umask 077; export DFS_MASTER={socket:?} DFS_IDENTITY=none DFS_TIMEOUT=60s
         dfs() {{ {dfs:?} \"$@\"; }}
         {script}"
    ));
    output.trim().to_owned()
}

/// Makes an issuer and the key of the client `web`, and returns that client's DNS name.
fn prepare(world: &World) -> String {
    run(
        world,
        r"dfs authority issuer issuer; mkdir web
          openssl genrsa -traditional -out web/tls.key 2048
          openssl req -new -key web/tls.key -subj /CN=web -out request
          printf '[web]\ndatabase=index\nrand_serial=yes\npolicy=any\n' > ca.conf
          printf '[any]\ncommonName=supplied\n' >> ca.conf",
    );
    run(world, "dfs identity add Client web --squash-root=no")
}

/// Replaces the certificate in the folder `web` by one that expires in `seconds`.
fn issue(world: &World, name: &str, seconds: i64) -> Keyring {
    let script = format!(
        ": > index; echo subjectAltName=DNS:{name} > names
         openssl ca -batch -notext -config ca.conf -name web -md sha256 -outdir . \
             -cert issuer/tls.crt -keyfile issuer/tls.key -in request -extfile names -out chain \
             -startdate 200101000000Z -enddate $(date -u -d '{seconds} seconds' +%Y%m%d%H%M%SZ)
         cat issuer/tls.crt >> chain; cp issuer/ca.crt web; mv chain web/tls.crt"
    );
    run(world, &script);
    Keyring::of(
        Credentials::load(&world.folder().join("web"))
            .unwrap()
            .unwrap(),
    )
}

async fn dial(world: &World, keyring: &Keyring) -> Result<AdminClient, DialError> {
    world.dial(&world.address, keyring).await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_external_issuer_admits_only_the_added_clients() {
    let world = World::secured(1).await;
    let name = prepare(&world);
    assert_eq!(
        run(&world, "dfs identity add client web --squash-root=no"),
        name
    );
    let refusal = run(&world, "! dfs identity add client web --read-only");
    assert!(refusal.contains("already named web"), "{refusal}");
    let web = issue(&world, &name, HOUR);
    dial(&world, &web).await.unwrap();

    for role in Role::ALL {
        let joined = world.member(role).await.keyring.principal().unwrap();
        let posing = issue(&world, &joined.dns_name(), HOUR);
        assert!(dial(&world, &posing).await.is_err(), "{role}");
        // A minion knows no keys, so only the name constraints protect it.
        let at_minion = world
            .dial::<MinionClient>(&world.minions[0].address, &posing)
            .await;
        assert_eq!(at_minion.is_ok(), role == Role::Client, "{role}");
    }
    assert!(
        dial(&world, &issue(&world, "5.client.dfs.internal", HOUR))
            .await
            .is_err()
    );
    run(&world, "dfs revoke web");
    let refusal = dial(&world, &web).await.unwrap_err();
    assert!(refusal.to_string().contains("revoked"), "{refusal}");
}

#[tokio::test(flavor = "multi_thread")]
async fn external_certificates_expire_and_their_replacements_are_reread() {
    let world = World::secured(1).await;
    let (name, data) = (prepare(&world), vec![7; 100_000]);
    issue(&world, &name, HOUR);
    let watched = Keyring::watch(vec![world.folder().join("web")]);
    let mounted = world.try_mount(&watched).await.unwrap();
    let file = write(&mounted, InodeId::ROOT, "first", &data).await;

    // A busy machine may need a longer lifetime to connect at all.
    let mut lifetimes = [1, 4, 16].into_iter();
    let (brief, link) = loop {
        let brief = issue(&world, &name, lifetimes.next().unwrap());
        if let Ok(link) = dial(&world, &brief).await {
            break (brief, link);
        }
    };
    until("the mount has the brief certificate", async || {
        watched.credentials() == brief.credentials()
    })
    .await;
    issue(&world, &name, HOUR);
    until("the expiry ends the link", async || {
        link.status(soon()).await.is_err()
    })
    .await;
    assert!(dial(&world, &brief).await.is_err());
    write(&mounted, InodeId::ROOT, "second", &data).await;

    // A renewal waits for a certificate from a new issuer.
    let waiting = run(&world, "dfs authority renew");
    assert!(
        waiting.contains("on web needs a certificate from a new"),
        "{waiting}"
    );
    write(&mounted, InodeId::ROOT, "third", &data).await;
    run(&world, "rm -r issuer; dfs authority issuer issuer");
    let renewed = issue(&world, &name, HOUR);
    until("the renewal ends", async || {
        !world.leader().trust.authority().unwrap().has_previous()
    })
    .await;
    write(&mounted, InodeId::ROOT, "fourth", &data).await;
    assert!(
        read(&world.try_mount(&renewed).await.unwrap(), file)
            .await
            .unwrap()
            == data
    );
}
