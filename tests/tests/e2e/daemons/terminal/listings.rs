//! Listings have JSON for scripts, and local times for people.

use dfs_tests::{cluster::Cluster, shell, wait};
use serde_json::{Value, json};
use std::{fs, time::Duration};

#[test]
fn listings_have_json_and_local_times() {
    let cluster = Cluster::without_snapshots();
    let dfs = |words: &str| shell::ok(&format!("export TZ=XST-5:30; {}", cluster.dfs(words)));
    let json = |words: &str| -> Value {
        serde_json::from_str(&dfs(&format!("{words} --json"))).expect(words)
    };
    let (root, odd) = (cluster.path(), "a \"b\"\n");
    shell::ok(&format!(
        "cd {root:?}; mkdir d empty; seq 50000 > d/large; touch -d @86400 d/large; ln -s large d/link"
    ));
    fs::write(root.join("d").join(odd), "x").expect("writes");
    dfs("snapshot create first");
    fs::remove_file(root.join("d").join(odd)).expect("removes");
    dfs("snapshot create second");
    dfs("quota set /d --bytes 1GiB");
    dfs("policy set /d --copies 2 --cold never");
    dfs("policy set /empty --snapshots none");
    for (words, key, expected) in [
        ("stat /d/large", "/modified_unix_s", json!(86_400)),
        ("stat /d/link", "/target", json!("large")),
        ("ls /d", "/1/name", json!("link")),
        ("ls /d/large", "/0/size", json!(288_894)),
        ("ls -U /empty", "", json!([])),
        ("locate /d/large", "/extents/0/offset", json!(0)),
        ("why /d/large", "/path", json!("/d/large")),
        ("history /d", "/0/name", json!(odd)),
        ("history /empty", "", json!([])),
        ("quota", "/0/bytes_max", json!(1 << 30)),
        ("quota show /empty", "", json!([])),
        ("policy", "/0/cold", json!("never")),
        ("policy list", "/1/snapshots", json!("none")),
        ("policy show /d", "/copies", json!(2)),
        ("policy show /d/large", "/cold_from", json!("/d")),
        ("minion list", "/0/state", json!("alive")),
        ("snapshot space", "/evictions", json!([])),
        ("cold show", "/after", json!("auto")),
    ] {
        let all = json(words);
        assert_eq!(all.pointer(key), Some(&expected), "{words}: {all:#}");
    }
    for words in ["stat /d/large", "ls /d"] {
        assert!(dfs(words).contains(" 1970-01-02 05:30:00"), "{words}");
    }
    wait::until(Duration::from_secs(30), "an event", || {
        json("events")[0].is_object()
    });
    let at = &json("events -n 10000")[0]["at_unix_s"];
    let time = shell::ok(&format!("TZ=XST-5:30 date -d @{at} '+%F %T'"));
    assert!(dfs("events -n 10000").contains(time.trim()), "{time}");
    cluster.end();
}
