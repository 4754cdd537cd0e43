//! Tests the limit on the sessions of one identity.

use crate::trust::world::{World, hello, soon};
use dfs_proto::{error::FsError, service::MasterClient};
use dfs_trust::Role;
use futures::future::join_all;
use std::time::Duration;

#[tokio::test(flavor = "multi_thread")]
async fn an_identity_at_its_limit_loses_its_longest_silent_session() {
    let world = World::secured(0).await;
    let (crowd, other) = (
        world.member(Role::Client).await,
        world.member(Role::Client).await,
    );
    let master: MasterClient = world.call(&crowd).await;
    let open = async || master.open_session(soon(), hello()).await.unwrap();
    let table = || world.leader().sessions.table.lock();
    let mut sessions = Vec::new();
    for _ in 0..103 {
        table().renew_all(world.leader().now());
        for opened in join_all((0..10).map(|_| open())).await {
            match opened {
                Ok(grant) => sessions.push(grant.session),
                Err(error) => assert!(matches!(error, FsError::Unavailable(_)), "{error}"),
            }
        }
    }
    assert_eq!(sessions.len(), 1024);
    world.session(&other).await;

    // The master would take one long step of its clock for a stall, and renew all sessions.
    let silent = sessions.swap_remove(500);
    let mut poll = tokio::time::interval(Duration::from_millis(100));
    while open().await.is_err() {
        world.clock.skip(Duration::from_millis(200));
        for session in &sessions {
            assert!(table().renew(*session, world.leader().now()));
        }
        let silence = table().silence(silent, world.leader().now());
        assert!(silence.unwrap() < Duration::from_secs(20));
        poll.tick().await;
    }
    assert!(!table().is_open(silent));
    assert!(sessions.iter().all(|session| table().is_open(*session)));
}
