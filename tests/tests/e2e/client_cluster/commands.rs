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
    let space: Spoil = |reply, error| {
        if let AdminResponse::SnapshotSpace(result) = reply {
            *result = Err(error);
        }
    };
    let cluster = Cluster::start().await;
    for (command, spoil) in [
        ("policy show /", exclusions),
        ("policy show /", cold_rules),
        ("policy list", exclusions),
        ("status", space),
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
