//! Tests the master's page over plain HTTP. `integrations/browser` tests it in a browser.

use dfs_host::{
    clock::{Clock, SystemClock},
    monitor::noted_url,
};
use dfs_tests::{
    cluster::{Cluster, Machines, Shape},
    logs, shell, wait,
};
use std::{fs, time::Duration};

/// A name that would leave an attribute and run a script, if it were not escaped.
pub(crate) const HOSTILE: &str = "\"><script>alert(1)</script>&";
const ESCAPED: &str = "&quot;&gt;&lt;script&gt;alert(1)&lt;/script&gt;&amp;";
const SETTLE: Duration = Duration::from_secs(60);

/// A cluster that serves its page, and soon notices a dead minion.
pub(crate) fn shape() -> Shape {
    let master = ["--metrics=0", "--dead-after=4s"];
    Shape {
        master: master.map(String::from).into(),
        ..Shape::default()
    }
}

pub(crate) fn url(cluster: &Cluster) -> String {
    noted_url(&cluster.master_data()).expect("the master serves its page")
}

/// Returns a script that sends one request, and prints the reply with its headers.
pub(crate) fn script(url: &str, request: &str) -> String {
    let host = url.trim_start_matches("http://").trim_end_matches('/');
    format!(
        r"exec 3<> /dev/tcp/{}
          cat >&3 <<< $'{request} HTTP/1.0\r\nHost: {host}\r\n\r'; cat <&3",
        host.replace(':', "/")
    )
}

fn ask(cluster: &Cluster, request: &str) -> String {
    shell::ok(&script(&url(cluster), request))
}

/// The addresses of all views.
pub(crate) const VIEWS: [&str; 6] = ["", "machines", "space", "activity", "history", "events"];

/// Waits until the views together contain all `parts`, and returns them.
pub(crate) fn page_with(cluster: &Cluster, parts: &[&str]) -> String {
    let mut page = String::new();
    let found = wait::poll(SETTLE, || {
        page = VIEWS
            .map(|view| ask(cluster, &format!("GET /{view}")))
            .concat();
        parts.iter().all(|part| page.contains(part)).then_some(())
    });
    assert!(found.is_some(), "expected {parts:?} in\n{page}");
    page
}

/// Restarts a minion under another host name, and waits until the master has that name.
pub(crate) fn rename(cluster: &mut Cluster, minion: usize, host: &str) {
    cluster.minions[minion].terminate(SETTLE);
    let arguments = cluster.minions[minion].arguments();
    let option = arguments.iter().position(|word| word == "--host");
    arguments[option.expect("each minion has a name") + 1] = host.into();
    cluster.start_minion(minion);
    wait::until(SETTLE, "the new name", || {
        cluster.status().minions.iter().any(|one| one.host == host)
    });
}

fn has_the_verdict_of_dfs_status(cluster: &Cluster) {
    let command = cluster.dfs("status");
    wait::until(SETTLE, "equal verdicts", || {
        let status = shell::ok(&command);
        let sentence = status
            .lines()
            .nth(2)
            .expect("follows the notice of an open cluster")
            .replace(HOSTILE, ESCAPED);
        ask(cluster, "GET /").contains(&format!("<h1>{sentence}</h1>"))
    });
}

#[test]
fn the_page_follows_the_cluster_and_keeps_names_as_text() {
    let mut cluster = Cluster::of(Shape {
        minion: vec![format!("--rack=r{HOSTILE}")],
        mount: vec![format!("--host=m{HOSTILE}")],
        ..shape()
    });
    rename(&mut cluster, 2, HOSTILE);
    fs::create_dir(cluster.path().join("payroll")).expect("is created");
    fs::write(cluster.path().join("payroll/payroll"), [7; 100_000]).expect("is written");
    let names = ["", "m"].map(|prefix| format!("<bdi>{prefix}{ESCAPED}</bdi>"));
    page_with(&cluster, &names.each_ref().map(String::as_str));
    assert!(ask(&cluster, "GET /machines?name=host-1").contains(&format!("<bdi>r{ESCAPED}</bdi>")));
    let healthy = page_with(
        &cluster,
        &[
            "dfs: healthy",
            "Secure the cluster",
            " free of ",
            "No copy is missing",
        ],
    );
    has_the_verdict_of_dfs_status(&cluster);

    cluster.announce(logs::MINION_DOWN);
    cluster.minions[2].kill();
    let alarm = format!(" on {ESCAPED} is dead.");
    let weakened = page_with(
        &cluster,
        &[
            &format!("<h1>weakened: machine {ESCAPED} is down, and the others continue.</h1>"),
            &alarm,
            "<code>sudo systemctl start dfs-minion</code> (or repeat <code>dfs up</code> with",
            "with too few",
        ],
    );
    let first_row = weakened[weakened.find("<div id=\"machines\"").unwrap()..]
        .split("<tbody>")
        .nth(1)
        .and_then(|rows| rows.split("</tr>").next());
    assert!(
        first_row.is_some_and(|row| row.contains(">minion 3 is dead<")),
        "{weakened}"
    );

    let disk_id = cluster.status().minions[0].disks[0].disk.to_string();
    for page in [healthy, weakened] {
        for absent in ["<script>", "payroll", &disk_id] {
            assert!(!page.contains(absent), "{absent} in {page}");
        }
    }
}

#[test]
fn the_page_shows_quotas_without_paths_and_forecasts_from_the_released_samples() {
    let mut cluster = Cluster::of(shape());
    let payroll = cluster.path().join("payroll");
    fs::create_dir(&payroll).expect("is created");
    shell::ok(&cluster.dfs("quota set /payroll --bytes 1MiB --inodes 2"));
    fs::write(payroll.join("payroll"), [7; 100_000]).expect("is written");
    let page = page_with(
        &cluster,
        &[
            ">Quota 1 ",
            ">full<",
            ">2 of 2<",
            " of 1.00 MiB<",
            "1 full quota",
            "needs six hours",
        ],
    );
    assert!(!page.contains("payroll"), "{page}");

    cluster.announce(logs::MASTER_DOWN);
    cluster.master.terminate(SETTLE);
    let now = SystemClock.wall().seconds;
    let samples = [(10, 1u64), (4, 1), (1, 7)]
        .map(|(days, gib)| format!("{} {} {}\n", now - days * 86_400, gib << 30, 1u64 << 50));
    fs::write(cluster.master_data().join("used-space"), samples.concat()).expect("is written");
    cluster.start_master();
    page_with(
        &cluster,
        &[
            "The last 32 days",
            "at the 2.00 GiB a day of the last 3 days",
        ],
    );
}

#[test]
fn the_page_is_read_only_and_self_contained() {
    let cluster = Cluster::of(Shape {
        minions: 0,
        mounts: 0,
        ..shape()
    });
    let page = page_with(
        &cluster,
        &[
            "dfs: failing",
            "Start dfs-minion",
            "Nothing is mounted",
            "default-src 'none'",
        ],
    );
    for absent in ["<form", "unsafe-inline", "//"] {
        assert!(!page.contains(absent), "{absent} in {page}");
    }
    for (request, expected) in [
        ("GET /?from=bookmark", "text/html; charset=utf-8"),
        ("GET /events?before=x", "text/html; charset=utf-8"),
        ("GET /page.css", "text/css"),
        ("GET /page.js", "text/javascript"),
        ("GET /icon.svg", "image/svg+xml"),
        ("GET /../address", " 404 "),
        ("POST /", " 405 "),
        ("PUT /page.js", " 405 "),
        ("DELETE /", " 405 "),
    ] {
        let reply = ask(&cluster, request);
        assert!(reply.contains(expected), "{request}: {reply}");
    }
    cluster.end();
}

mod as_root {
    use super::*;

    #[test]
    fn a_secured_cluster_serves_its_page_by_default() {
        let (_machines, [alpha]) = Machines::named(["alpha"]);
        alpha.ok("unset DFS_MASTER_METRICS; dfs init");
        let page = VIEWS
            .map(|view| alpha.ok(&script("http://127.0.0.1:7480/", &format!("GET /{view}"))))
            .concat();
        for part in ["<bdi>alpha</bdi>", "1 of 1", "mount of ", "Add minions"] {
            assert!(page.contains(part), "{part} in {page}");
        }
        assert!(!page.contains("not secured"), "{page}");
    }
}
