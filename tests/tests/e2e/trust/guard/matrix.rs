//! Sends every call as every kind of caller to running daemons (T2).

use super::calls::{self, Calls};
use crate::trust::world::{PATIENCE, World, hello, soon};
use dfs_client::Error;
use dfs_proto::{
    error::FsError,
    id::{DiskId, InodeId, MinionId, SessionId},
    name::Name,
    service::{
        AdminClient, AdminResponse, ControlResponse, JoinResponse, MasterClient, MasterResponse,
        MinionResponse, Rights, TrustClient, TrustResponse,
    },
    wire::{Keyring, Link, ServiceKind, dial_to_join, transport},
};
use dfs_trust::Role;
use serde::{Serialize, de::DeserializeOwned};
use std::fmt::Debug;
use tarpc::{RequestName, client::Config};

/// Sends the calls in order. Returns each printed reply with the call's roles.
pub(super) async fn send<Request, Reply>(link: Link, calls: Calls<Request>) -> Calls<String>
where
    Request: RequestName + Serialize + Send + 'static,
    Reply: Debug + DeserializeOwned + Send + 'static,
{
    let made = tarpc::client::new::<Request, Reply, _>(Config::default(), transport(link));
    tokio::spawn(async { drop(made.dispatch.await) });
    let mut replies = Vec::new();
    for (request, roles) in calls {
        let reply = made.client.call(soon(), request).await.unwrap();
        replies.push((format!("{reply:?}"), roles));
    }
    replies
}

/// Lists the services, and builds the exhaustive match that sends all calls of one.
macro_rules! services {
    ($($kind:ident, $reply:ty, $calls:expr;)+) => {
        const SERVICES: &[ServiceKind] = &[$(ServiceKind::$kind),+];

        async fn send_all(link: Link, service: ServiceKind) -> Calls<String> {
            match service {
                $(ServiceKind::$kind => send::<_, $reply>(link, $calls).await,)+
                ServiceKind::Consensus | ServiceKind::Locator | ServiceKind::Relay => unreachable!("every master serves these"),
            }
        }
    };
}

services! {
    Master, MasterResponse, calls::master(SessionId(99));
    Control, ControlResponse, calls::control(MinionId(9));
    Admin, AdminResponse, calls::admin();
    Minion, MinionResponse, calls::minion();
    Join, JoinResponse, calls::join();
    Trust, TrustResponse, calls::trust();
}

/// Whether a reply refuses the caller's role, as opposed to its arguments.
fn is_refusal(reply: &str) -> bool {
    reply.contains("(Err(")
        && ["may not call", "may not do"]
            .iter()
            .any(|words| reply.contains(words))
        || reply == "Whoami(None)"
}

/// The TCP address and the socket of the daemon with a service.
fn daemon(world: &World, service: ServiceKind) -> (&str, &str) {
    match service {
        ServiceKind::Minion => (&world.minions[0].address, &world.minions[0].socket),
        _ => (&world.address, &world.socket),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_role_may_make_exactly_its_calls() {
    let world = World::secured(1).await;
    for role in Role::ALL {
        let member = world.member(role).await;
        for &service in SERVICES {
            let link = world.link(daemon(&world, service).0, &member.keyring, service);
            for (reply, roles) in send_all(link.await.unwrap(), service).await {
                assert_eq!(
                    is_refusal(&reply),
                    !roles.contains(&role),
                    "{role}: {reply}"
                );
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_certificate_only_join_and_the_socket_are_served() {
    let (world, none) = (World::secured(1).await, Keyring::default());
    let token = world.invite(Role::Admin, Rights::default()).await;
    for &service in SERVICES {
        let (address, socket) = daemon(&world, service);
        let plain = world.link(address, &none, service).await.unwrap_err();
        assert!(plain.is_refusal(), "{service}: {plain}");
        let anonymous = dial_to_join(&address.parse().unwrap(), &token, service, PATIENCE).await;
        assert_eq!(anonymous.is_ok(), service == ServiceKind::Join, "{service}");
        let local = world.link(socket, &none, service).await.unwrap();
        for (reply, _) in send_all(local, service).await {
            assert!(!is_refusal(&reply), "{reply}");
        }
    }
    // An anonymous link carries one request.
    for call in calls::join() {
        let dialed = dial_to_join(
            &world.address.parse().unwrap(),
            &token,
            ServiceKind::Join,
            PATIENCE,
        )
        .await;
        let replies = send::<_, JoinResponse>(dialed.unwrap().link, vec![call]).await;
        assert!(!is_refusal(&replies[0].0), "{replies:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn plain_links_keep_their_calls_until_the_close_but_never_manage_trust() {
    let (world, none) = (World::open(1).await, Keyring::default());
    let master: MasterClient = world.dial(&world.address, &none).await.unwrap();
    master.open_session(soon(), hello()).await.unwrap().unwrap();
    world.secure().await;
    for &service in SERVICES {
        let is_of_trust = matches!(service, ServiceKind::Trust | ServiceKind::Join);
        let Ok(link) = world.link(daemon(&world, service).0, &none, service).await else {
            assert!(is_of_trust, "{service}");
            continue;
        };
        for (reply, _) in send_all(link, service).await {
            assert_eq!(is_refusal(&reply), is_of_trust, "{reply}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_sees_the_health_but_no_other_client() {
    let world = World::secured(1).await;
    world.session(&world.member(Role::Client).await).await;
    assert!(
        world
            .try_mount(&world.member(Role::Minion).await.keyring)
            .await
            .is_err()
    );
    for (role, sees_all) in [(Role::Admin, true), (Role::Client, false)] {
        let admin: AdminClient = world.call(&world.member(role).await).await;
        let status = admin.status(soon()).await.unwrap().unwrap();
        assert_eq!(status.sessions.len(), usize::from(sees_all));
        assert_eq!(status.minions[0].disks[0].disk != DiskId(0), sees_all);
        let notes = admin.fleet(soon()).await.unwrap().unwrap().notes;
        let has = |words| {
            status
                .alarms
                .iter()
                .chain(&notes)
                .any(|alarm| alarm.what.contains(words))
        };
        assert_eq!((has("single copy"), has("refused")), (true, sees_all));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_client_gets_an_error_instead_of_a_timeout() {
    let world = World::secured(0).await;
    for keyring in [Keyring::default(), world.member(Role::Minion).await.keyring] {
        let error = world.try_mount(&keyring).await.err();
        assert!(
            matches!(error, Some(Error::Refused(FsError::Denied(_)))),
            "{error:?}"
        );
    }
    let member = world.member(Role::Client).await;
    let dfs = world.mount(&member).await;
    let trust: TrustClient = world.local().await;
    trust
        .revoke(soon(), vec![member.id], false)
        .await
        .unwrap()
        .unwrap();
    let name = Name::new(b"a".as_slice()).unwrap();
    let error = dfs.lookup(InodeId::ROOT, &name).await.err();
    assert!(
        matches!(error, Some(Error::Refused(FsError::Denied(_)))),
        "{error:?}"
    );
}
