//! Tests `dfs console` on three machines with a dead disk, a full quota, a busy user and a wait for a lock.
//!
//! One scenario asks its questions over plain HTTP, and the same one in Chromium.

mod answers;

use super::{kill, three_lines};
use crate::daemons::{integrations::browser::checks, page::VIEWS};
use dfs_tests::cluster::{Machine, Machines};

/// A directory's name with markup, quotes, a line break and an escape character, as a word of bash.
const HOSTILE: &str = r#"$'<img src=x onerror=alert(1)>"\'\n\e&'"#;
const NOBODY: &str = "setpriv --reuid 65534 --regid 65534 --clear-groups";

/// The questions of an administrator: each view, with patterns that its text must match.
const QUESTIONS: [(&str, &[&str]); 8] = [
    (
        "",
        &[
            "[Ww]eakened: ",
            "free of",
            "1 full quota",
            "1 failed disk",
            "Snapshot\\s+(less than a|\\d+) minutes? ago",
            "Metadata backup\\s+(less than a|\\d+) minutes? ago",
            "Scrub of all disks\\s+(less than a|\\d+) minutes? ago",
        ],
    ),
    ("machines", &["disk2\\s+failed"]),
    (
        "machines?name=b&period=week",
        &["Work of its minions", "capacity\\s+[\\d.]+ [MGT]iB"],
    ),
    (
        "space",
        &[
            "videos\\s+8.00 MiB\\s+1\\s",
            "nobody\\s+[\\d.]+ .?i?B",
            "/home/ann\\s+full",
            "<img src=x onerror=alert\\(1\\)>",
        ],
    ),
    ("space?path=/videos", &["holiday\\s+8.00 MiB"]),
    (
        "activity",
        &[
            "Busy users[^$]*nobody[^$]*Busy directories[^$]*/scratch",
            "/scratch/lock\\s+process \\d+ on\\s+c\\s+process \\d+ on\\s+b",
        ],
    ),
    (
        "history?path=/home/ann",
        &[
            "thesis[^$]*nobody\\s*\\(\\s*rm\\s*\\)\\s+dfs undo --master [^$]*/home/ann/thesis",
            "before-upgrade",
        ],
    ),
    ("events", &["disk2"]),
];

/// Prints the text of the page at an address, with its commands on lines of their own.
const TEXT: &str = r#"text() { python3 -c '
import html, re, sys, urllib.request as web
page = web.build_opener(web.ProxyHandler({})).open(sys.argv[1]).read().decode()
assert "<img src=x" not in page and "\x1b" not in page
print(html.unescape(re.sub(r"<[^>]*>", " ", re.sub(r"</?code>", "\n", page))))' "$1"; }"#;

/// Starts a console, and returns its address.
fn console(machine: &Machine, before: &str, options: &str) -> String {
    machine.ok(&format!(
        "rm -f url; {before} setsid dfs console {options} > url 2> said < /dev/null &"
    ));
    machine.until("grep -q /$ url");
    machine.ok("cat url").trim().to_owned()
}

fn text(machine: &Machine, url: &str) -> String {
    machine.ok(&format!("{TEXT}; text '{url}'"))
}

fn until_shown(machine: &Machine, url: &str, patterns: &[&str]) {
    let all = String::from_iter(
        patterns
            .iter()
            .map(|one| format!("grep -Pzq '{}' shown; ", one.replace("[^$]", "[^\\x00]"))),
    );
    machine.until(&format!("{TEXT}; text '{url}' > shown; cat shown; {all}"));
}

fn stage([a, b, c]: [&Machine; 3]) {
    three_lines([a, b, c]);
    a.ok(&format!(
        "dfs master lead a; mkdir backups; cd mnt/dfs; mkdir -p videos/holiday home/ann scratch {HOSTILE}; chmod 777 scratch home/ann
         head -c 8M /dev/urandom > videos/holiday/film; head -c 3M /dev/urandom > {HOSTILE}/{HOSTILE}
         (cd home/ann; {NOBODY} sh -c 'seq 99999 > thesis; seq 400000 > notes'); dfs sync .; dfs snapshot create before-upgrade
         (cd home/ann; {NOBODY} rm thesis); rm {HOSTILE}/*; seq 500000 > {HOSTILE}/left; dfs quota set home/ann --inodes 2
         touch scratch/lock; cd ../..; dfs backup backups/one"
    ));
    for machine in [a, b, c] {
        kill(machine, "minion");
        machine.ok("sed -i '1i scrub-period = \"5s\"' etc/dfs/minion.toml");
        super::start(machine, "minion");
    }
    b.until("dfs status --check");
    b.ok("dfs disk add $PWD/disk2; rm -r disk2
          cd mnt/dfs/scratch; setsid flock lock sh -c 'touch held; exec sleep inf' &> /dev/null < /dev/null &");
    c.until("test -e mnt/dfs/scratch/held");
    c.ok(&format!(
        "cd mnt/dfs/scratch; setsid flock lock true &> /dev/null < /dev/null &
         setsid {NOBODY} sh -c 'while sleep 0.2; do seq 9999 > busy; done' &> /dev/null < /dev/null &"
    ));
}

/// Runs `ask` on the console of a follower's machine, before and after the loss of the leader.
fn across_a_failover(ask: impl Fn(&Machine, &str)) {
    let (_machines, [a, b, c]) = Machines::named(["a", "b", "c"]);
    stage([&a, &b, &c]);
    let url = console(&b, "", "");
    ask(&b, &url);
    // A follower saves the charts once it has copied them. No later sample has the dying machine.
    let (charts, space) = (
        format!("{url}machines?name=a"),
        ["capacity\\s+[\\d.]+ [MGT]iB"],
    );
    until_shown(&b, &charts, &space);
    for follower in [&b, &c] {
        follower.until("test -s var/lib/dfs/master/charts");
    }
    kill(&a, "minion");
    kill(&a, "master");
    until_shown(
        &b,
        &format!("{url}machines"),
        &["2 of 3 voters answer", "minion 1 is"],
    );
    until_shown(&b, &charts, &space);
    ask(&b, &url);
}

fn admits_only_the_secret(a: &Machine, url: &str) {
    let (origin, secret) = url
        .trim_end_matches('/')
        .rsplit_once('/')
        .expect("has a secret");
    assert_eq!(
        a.ok("cat secret; stat -c %a secret"),
        format!("{secret}\n600\n")
    );
    let ask = |request: &str| a.ok(&crate::daemons::page::script(origin, request));
    let script = ask(&format!("GET /{secret}/page.js"));
    let passing = script.rsplit('"').nth(1).expect("ends with a path");
    assert!(!passing.contains(secret) && ask(&format!("GET {passing}page.css")).contains(" 200 "));
    for path in [
        "",
        "metrics",
        "page.css",
        "space",
        &secret[1..],
        &format!("{secret}x/"),
        &format!("x/../{secret}/"),
    ] {
        let reply = ask(&format!("GET /{path}"));
        assert!(
            reply.contains(" 403 ") && reply.contains("--secret-file") && !reply.contains(secret),
            "{path}: {reply}"
        );
    }
    assert!(ask(&format!("POST /{secret}/")).contains(" 405 "));
    let foreign = crate::daemons::page::script(origin, &format!("GET /{secret}/"))
        .replace("Host: 127.0.0.1", "Host: rebound.test");
    assert!(a.ok(&foreign).contains(" 421 "));
}

mod waiting_as_root {
    use super::*;

    #[test]
    fn the_console_answers_each_question_across_a_failover() {
        across_a_failover(|machine, url| {
            for (view, patterns) in QUESTIONS {
                until_shown(machine, &format!("{url}{view}"), patterns);
            }
        });
    }

    #[test]
    fn each_reader_sees_only_its_part_and_the_commands_work() {
        let (_machines, [a, b, c]) = Machines::named(["a", "b", "c"]);
        stage([&a, &b, &c]);
        let url = console(&a, "", "--secret-file secret");
        admits_only_the_secret(&a, &url);

        // A follower's page has the leader's sections, but no names.
        until_shown(&a, &format!("{url}activity"), QUESTIONS[5].1);
        until_shown(
            &c,
            "http://127.0.0.1:7480/activity",
            &["mount of", "A file\\s+process \\d+ on\\s+c"],
        );
        let public = VIEWS
            .map(|view| text(&c, &format!("http://127.0.0.1:7480/{view}?path=/home")))
            .concat();
        for name in [
            "/ann",
            "nobody",
            "scratch",
            "videos",
            "thesis",
            "before-upgrade",
        ] {
            assert!(!public.contains(name), "{name} in {public}");
        }

        // A user without a key reaches the master through the mount.
        a.ok("chmod 700 mnt/dfs/videos; chmod 755 . ..");
        let own = console(&a, NOBODY, "");
        until_shown(
            &a,
            &format!("{own}space"),
            &["without 1 tree that you may not read"],
        );
        let seen = [
            "activity",
            "events",
            "machines?name=b",
            "space?path=/videos",
            "history?path=/videos",
        ]
        .map(|view| text(&a, &format!("{own}{view}")));
        assert!(
            seen[..3]
                .iter()
                .all(|page| page.contains("Only an administrator sees")),
            "{seen:?}"
        );
        assert!(
            seen.iter()
                .all(|page| !page.contains("holiday") && !page.contains("/scratch")),
            "{seen:?}"
        );

        a.ok("dfs quota remove mnt/dfs/home/ann");
        let hostile = "history?path=/%3Cimg+src%3Dx+onerror%3Dalert(1)%3E%22%27%0A%1B%26";
        for (address, user, line) in [
            (format!("{own}history?path=/home/ann"), NOBODY, "thesis$"),
            (format!("{url}{hostile}"), "", "img"),
            (
                format!("{url}history?path=/videos"),
                "",
                "at=before-upgrade",
            ),
        ] {
            a.ok(&format!(
                "{TEXT}; {user} bash -c \"$(text '{}' | grep -m1 '^dfs undo.*{line}')\"",
                address
            ));
        }
        a.ok(&format!("cd mnt/dfs; seq 99999 | cmp - home/ann/thesis; test -s {HOSTILE}/{HOSTILE}; cmp videos{{,.before-upgrade}}/holiday/film"));

        // The loss of the relay says nothing about the cluster.
        kill(&a, "mount");
        until_shown(&a, &own, &["dfs: unknown", "through this machine.s mount"]);
    }
}

mod integrations {
    use super::*;

    #[test]
    #[ignore = "needs Chromium"]
    fn chromium_answers_each_question_across_a_failover() {
        across_a_failover(|machine, url| {
            std::fs::write(
                machine.root().join("questions"),
                serde_json::to_string(&QUESTIONS).unwrap(),
            )
            .unwrap();
            machine.ok(&checks(url, "answers questions"));
        });
    }
}
