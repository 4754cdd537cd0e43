//! Tests of the connection pool: dialing on demand, reconnects, backoff and identity checks.

use crate::stub::{run, run_with};
use dfs_proto::{
    block::Capability,
    id::{BlockId, MinionId},
    service::MinionClient,
    wire::{Address, DialError, Listener, Pool, PoolSettings, within},
};
use std::{sync::atomic::Ordering, time::Duration};
use tokio::time::{Instant, timeout};

const SECOND: Duration = Duration::from_secs(1);

fn tcp() -> Address {
    Address::Tcp("127.0.0.1:0".to_owned())
}

fn pool(settings: PoolSettings) -> Pool<MinionClient> {
    Pool::new(settings)
}

async fn id_of(client: &MinionClient) -> MinionId {
    client
        .whoami(within(SECOND * 5))
        .await
        .expect("answers")
        .expect("named")
}

async fn link(client: &MinionClient) -> u32 {
    let state = client.measure(within(SECOND * 5), Capability::default(), BlockId(1));
    state.await.expect("answers").expect("measured").length
}

#[tokio::test]
async fn one_control_link_and_bulk_links_by_key() {
    let running = run(&tcp(), 1).await;
    let peer = [running.address.clone()];
    let pool = pool(PoolSettings::default());
    let control = link(&pool.control(&peer).await.expect("a link")).await;
    assert_eq!(
        link(&pool.control(&peer).await.expect("a link")).await,
        control
    );
    let mut bulk = std::collections::BTreeSet::new();
    for key in 0..32 {
        let first = link(&pool.bulk(&peer, key).await.expect("a link")).await;
        assert_eq!(
            link(&pool.bulk(&peer, key).await.expect("a link")).await,
            first
        );
        bulk.insert(first);
    }
    assert_eq!(bulk.len(), 2);
    assert!(!bulk.contains(&control));
    assert_eq!(running.links.load(Ordering::Relaxed), 3);
}

#[tokio::test]
async fn a_local_peer_is_called_over_its_unix_socket() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("socket");
    let socket = path.to_str().map(str::to_owned);
    let remote = run_with(&tcp(), 1, socket.clone()).await;
    let peer = [remote.address.clone()];
    // The socket has no listener yet.
    let client = pool(PoolSettings::default()).control(&peer).await;
    assert_eq!(id_of(&client.expect("a link")).await, MinionId(1));
    let here = Address::Unix(path);
    let other = run_with(&here, 2, socket.clone()).await;
    let client = pool(PoolSettings::default()).control(&peer).await;
    assert_eq!(id_of(&client.expect("a link")).await, MinionId(1));
    drop(other);
    let near = loop {
        match Listener::bind(&here).await {
            Ok(listener) => {
                drop(listener);
                break run_with(&here, 1, socket).await;
            }
            Err(_) => tokio::task::yield_now().await,
        }
    };
    let client = pool(PoolSettings::default()).control(&peer).await;
    assert_eq!(id_of(&client.expect("a link")).await, MinionId(1));
    assert_eq!(near.links.load(Ordering::Relaxed), 1);
    assert_eq!(remote.links.load(Ordering::Relaxed), 3);
}

#[tokio::test]
async fn many_callers_at_once_share_one_attempt() {
    let running = run(&tcp(), 1).await;
    let peer = [running.address.clone()];
    let pool = pool(PoolSettings::default());
    let calls = (0..50).map(|_| pool.control(&peer));
    let clients = futures::future::join_all(calls).await;
    assert!(clients.iter().all(Result::is_ok));
    assert_eq!(running.links.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn a_restarted_peer_is_dialed_again() {
    let running = run(&tcp(), 1).await;
    let address = running.address.clone();
    let peer = [address.clone()];
    let pool = pool(PoolSettings::default());
    let client = pool.control(&peer).await.expect("a link");
    assert_eq!(id_of(&client).await, MinionId(1));
    drop(running);
    let broken = async { while client.whoami(within(SECOND)).await.is_ok() {} };
    timeout(SECOND * 5, broken).await.expect("the link ends");
    let running = loop {
        match Listener::bind(&address).await {
            Ok(listener) => {
                drop(listener);
                break run(&address, 1).await;
            }
            Err(_) => tokio::task::yield_now().await,
        }
    };
    let back = async {
        loop {
            match pool.control(&peer).await {
                Ok(client) => break client,
                Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
            }
        }
    };
    let client = timeout(SECOND * 5, back).await.expect("is found again");
    assert_eq!(id_of(&client).await, MinionId(1));
    assert_eq!(running.links.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn an_unreachable_peer_fails_fast_between_attempts() {
    let closed = run(&tcp(), 1).await.address;
    let peer = [closed];
    let gone = async {
        while tokio::net::TcpStream::connect(peer[0].to_string())
            .await
            .is_ok()
        {}
    };
    timeout(SECOND * 5, gone).await.expect("the listener ends");
    let pool = pool(PoolSettings {
        backoff_min: SECOND * 10,
        backoff_max: SECOND * 10,
        ..PoolSettings::default()
    });
    let first = pool.control(&peer).await.expect_err("no listener");
    assert!(matches!(first, DialError::Unreachable { .. }), "{first}");
    let begin = Instant::now();
    for _ in 0..100 {
        let again = pool.bulk(&peer, 1).await.expect_err("not yet");
        assert!(again.to_string().contains("next attempt in"), "{again}");
    }
    assert!(begin.elapsed() < SECOND);
}

#[tokio::test]
async fn a_silent_peer_times_out_even_after_a_caller_cancels() {
    let silent = tokio::net::TcpListener::bind("127.0.0.1:0")
        .await
        .expect("listens");
    let peer = [Address::Tcp(
        silent.local_addr().expect("bound").to_string(),
    )];
    let pool = pool(PoolSettings {
        dial_timeout: Duration::from_millis(200),
        backoff_min: SECOND * 10,
        backoff_max: SECOND * 10,
        ..PoolSettings::default()
    });
    let impatient = timeout(Duration::from_millis(10), pool.control(&peer)).await;
    assert!(impatient.is_err());
    let error = pool.control(&peer).await.expect_err("silence");
    assert!(matches!(error, DialError::TimedOut { .. }), "{error}");
    let error = pool.control(&peer).await.expect_err("silence");
    assert!(matches!(error, DialError::BackingOff { .. }), "{error}");
}

#[tokio::test]
async fn a_dial_continues_after_its_caller_has_stopped_waiting() {
    let minion = run(&tcp(), 4).await;
    let relay = tokio::net::TcpListener::bind("127.0.0.1:0")
        .await
        .expect("listens");
    let peer = [Address::Tcp(relay.local_addr().expect("bound").to_string())];
    let pool = pool(PoolSettings::default());
    let error = pool.control(&peer).await.expect_err("no welcome yet");
    assert!(matches!(error, DialError::TimedOut { .. }), "{error}");
    // Only the first connection is ever served.
    let (mut near, _) = relay.accept().await.expect("was dialed");
    let far = tokio::net::TcpStream::connect(minion.address.to_string()).await;
    let mut far = far.expect("listens");
    tokio::spawn(async move { tokio::io::copy_bidirectional(&mut near, &mut far).await });
    let client = pool.control(&peer).await.expect("the same dial");
    assert_eq!(id_of(&client).await, MinionId(4));
}

#[tokio::test]
async fn a_minion_with_an_unexpected_id_is_rejected() {
    let folder = tempfile::tempdir().expect("a folder");
    let other = run(&Address::Unix(folder.path().join("socket")), 9).await;
    let right = run(&tcp(), 4).await;
    let pool = pool(PoolSettings::default());

    let both = [right.address.clone(), other.address.clone()];
    let client = pool
        .control(&both)
        .await
        .expect("the socket of this machine comes first");
    assert_eq!(id_of(&client).await, MinionId(9));
    let client = pool
        .control_of(MinionId(4), &both)
        .await
        .expect("the next address");
    assert_eq!(id_of(&client).await, MinionId(4));

    let only = [other.address.clone()];
    let error = pool
        .bulk_of(MinionId(4), &only, 7)
        .await
        .expect_err("another minion");
    let text = error.to_string();
    assert!(text.contains("minion 4 was expected"), "{text}");
    assert!(text.contains("minion 9 is there"), "{text}");
}

#[tokio::test]
async fn a_socket_of_another_machine_is_skipped() {
    let right = run(&tcp(), 4).await;
    let pool = pool(PoolSettings::default());
    let elsewhere = Address::Unix("/nonexistent/dfs/socket".into());
    let peer = [elsewhere.clone(), right.address.clone()];
    assert_eq!(
        id_of(&pool.control(&peer).await.expect("a link")).await,
        MinionId(4)
    );
    let error = pool.control(&[elsewhere]).await.expect_err("not here");
    assert!(
        error.to_string().contains("is not on this machine"),
        "{error}"
    );
    let error = pool.control(&[]).await.expect_err("no address");
    assert!(matches!(error, DialError::NoAddress), "{error}");
}

#[tokio::test]
async fn peers_are_bounded_and_calls_under_way_keep_their_links() {
    let pool = pool(PoolSettings {
        peers_max: 2,
        ..PoolSettings::default()
    });
    let mut running = Vec::new();
    let mut clients = Vec::new();
    for n in 1..=4 {
        let minion = run(&Address::Memory(format!("bounded-{n}")), n).await;
        let client = pool.control(std::slice::from_ref(&minion.address)).await;
        clients.push(client.expect("a link"));
        running.push(minion);
    }
    for (n, client) in clients.iter().enumerate() {
        assert_eq!(
            id_of(client).await,
            MinionId(u32::try_from(n + 1).expect("few"))
        );
    }
    let first = std::slice::from_ref(&running[0].address);
    assert_eq!(
        id_of(&pool.control(first).await.expect("a link")).await,
        MinionId(1)
    );
    assert_eq!(
        running[0].links.load(Ordering::Relaxed),
        2,
        "had been dropped"
    );
    let last = std::slice::from_ref(&running[3].address);
    pool.control(last).await.expect("a link");
    assert_eq!(running[3].links.load(Ordering::Relaxed), 1, "had been kept");
}
