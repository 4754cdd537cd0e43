//! Tests that a command fails with its call, instead of printing a default value.

use super::{Cluster, tap::Tap};
use dfs_proto::{
    error::FsError,
    service::{AdminRequest, AdminResponse},
    wire::ServiceKind,
};
use dfs_tests::{process::binary, shell};

type Spoil = fn(&mut AdminResponse, FsError);

#[tokio::test]
async fn a_failed_call_hides_no_policy_and_no_part_of_the_status() {
    let exclusions: Spoil = |reply, error| {
        if let AdminResponse::Exclusions(result) = reply {
            *result = Err(error);
        }
    };
    let cold_rules: Spoil = |reply, error| {
        if let AdminResponse::ColdRules(result) = reply {
            *result = Err(error);
        }
    };
    let facts: Spoil = |reply, error| {
        if let AdminResponse::Facts(result) = reply {
            *result = Err(error);
        }
    };
    let erase: Spoil = |reply, _| {
        if let AdminResponse::PollErase(result) = reply {
            *result = Err(FsError::Invalid("spoiled".to_owned()));
        }
    };
    let cluster = Cluster::start().await;
    for (command, spoil) in [
        ("policy show /", exclusions),
        ("policy show /", cold_rules),
        ("policy list", exclusions),
        ("status", facts),
        ("forget /", erase),
    ] {
        let tap: Tap<AdminRequest, AdminResponse> =
            Tap::start(&cluster.address, ServiceKind::Admin).await;
        tap.on_reply(move |reply| {
            spoil(reply, FsError::Unavailable("spoiled".to_owned()));
            true
        });
        let line = format!("{:?} {command} --master {}", binary("dfs"), tap.address);
        let ended = tokio::task::spawn_blocking(move || shell::run(&line))
            .await
            .unwrap();
        ended.assert_failure();
        ended.assert_says("spoiled");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_call_makes_no_replica_a_stray() {
    let cluster = Cluster::start().await;
    let dfs = cluster.client().await;
    let file = super::create(&dfs, "file").await;
    super::write(&file, 0, &[1; 9000]).await;
    file.fsync().await.unwrap();
    let tap: Tap<AdminRequest, AdminResponse> =
        Tap::start(&cluster.address, ServiceKind::Admin).await;
    let mut has_strays = false;
    tap.on_reply(move |reply| {
        match reply {
            AdminResponse::BlocksOf(Ok(records)) => {
                records.clear();
                has_strays = true;
            }
            AdminResponse::Facts(result) if has_strays => {
                *result = Err(FsError::NoSpace("spoiled".to_owned()))
            }
            _ => {}
        }
        true
    });
    let line = format!("{:?} check --master {}", binary("dfs"), tap.address);
    let ended = tokio::task::spawn_blocking(move || shell::run(&line));
    ended.await.unwrap().assert_says("spoiled");
}

/// Runs `dfs` through a tap, and returns its output.
async fn through(tap: &Tap<AdminRequest, AdminResponse>, command: &str) -> String {
    let line = format!("{:?} {command} --master {}", binary("dfs"), tap.address);
    tokio::task::spawn_blocking(move || shell::ok(&line))
        .await
        .unwrap()
}

#[tokio::test]
async fn du_counts_nothing_twice_after_a_failover() {
    let cluster = Cluster::start().await;
    let tap = Tap::start(&cluster.address, ServiceKind::Admin).await;
    let expected = through(&tap, "du / --json").await;
    let mut ends = 0;
    tap.on_reply(move |reply| {
        if let AdminResponse::Usage(Ok(part)) = reply
            && part.is_last
        {
            ends += 1;
            part.is_last = ends > 2;
            if ends == 2 {
                *reply = AdminResponse::Usage(Err(FsError::Unavailable("deposed".to_owned())));
            }
        }
        true
    });
    assert_eq!(through(&tap, "du / --json").await, expected);
}

#[tokio::test]
async fn a_new_rule_is_awaited_until_it_has_reached_all_files() {
    let cluster = Cluster::start().await;
    let tap = Tap::start(&cluster.address, ServiceKind::Admin).await;
    let mut steps = 0..2;
    tap.on_reply(move |reply| {
        match reply {
            AdminResponse::SetQuota(Ok(quota)) => quota.counting = true,
            AdminResponse::Propagated(Ok(done)) => *done = steps.next(),
            _ => {}
        }
        true
    });
    for (option, state) in [("--no-wait", " counting "), ("", " ok ")] {
        let said = through(&tap, &format!("quota set / --inodes 9 {option}")).await;
        assert!(said.contains(state), "{said}");
    }
    let polls = tap.count(|call| matches!(call, AdminRequest::Propagated {}));
    through(&tap, "policy set / --copies 1").await;
    assert_eq!(polls(), 3);
}

mod waiting {
    use super::*;

    #[tokio::test]
    async fn a_long_job_continues_after_its_leader_falls_silent() {
        let cluster = Cluster::start().await;
        let tap = Tap::start(&cluster.address, ServiceKind::Admin).await;
        let mut sets = 0;
        tap.on_reply(move |reply| match reply {
            AdminResponse::SetQuota(_) => {
                sets += 1;
                sets > 1
            }
            AdminResponse::Facts(_) => sets != 1,
            _ => true,
        });
        assert!(
            through(&tap, "quota set / --inodes 9")
                .await
                .contains(" ok ")
        );
    }
}
