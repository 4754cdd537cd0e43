//! Tests that the console of `dfs up` stays right through removals and failures, and that its commands work.

use super::{console, text, until_shown};
use crate::daemons::integrations::browser::checks;
use dfs_tests::{
    cluster::{Machine, Machines},
    wait,
};
use std::time::Duration;

const MASTER: &str = "--master unix:$PWD/data/master/socket";
/// Prints the commands that the page at an address offers with a button.
const BUTTONS: &str = r#"buttons() { python3 -c '
import html, re, sys, urllib.request as web
page = web.build_opener(web.ProxyHandler({})).open(sys.argv[1]).read().decode()
for line in re.findall(r"<code>([^<]*)</code><button", page): print(html.unescape(line))' "$1"; }"#;

/// Starts a cluster with its mount on `m`, and returns the address of its console.
fn up(machine: &Machine, masters: u32) -> String {
    machine.ok(&format!(
        "DFS_MASTER_DEAD_AFTER=4s dfs up m --data data --masters {masters}"
    ));
    console(machine, "", MASTER)
}

/// The page's commands that contain `part`.
fn buttons(machine: &Machine, url: &str, part: &str) -> Vec<String> {
    let all = machine.ok(&format!("{BUTTONS}; buttons '{url}'"));
    let chosen = all.lines().filter(|line| line.contains(part));
    chosen.map(str::to_owned).collect()
}

fn kill(machine: &Machine, daemons: &str) {
    machine.ok(&format!("kill -9 $(cat data/run/{daemons}.pid)"));
}

mod as_root {
    use super::*;

    #[test]
    fn history_has_a_working_command_for_each_removed_tree_and_each_snapshot() {
        let (_machines, [a]) = Machines::named(["a"]);
        let history = up(&a, 1) + "history?path=";
        let offered = |path: &str, part| buttons(&a, &format!("{history}{path}"), part);
        a.ok("touch m/first; dfs snapshot create early --master unix:$PWD/data/master/socket");
        for content in ["one", "two"] {
            a.ok(&format!(
                "mkdir -p m/tree/deep; echo {content} > m/tree/deep/file"
            ));
            a.ok("rm -rf m/tree");
        }
        assert_eq!(offered("/tree/deep", "/tree --removed").len(), 2);
        a.ok("mkdir m/tree");
        for path in ["m", "m/tree"] {
            let listed = a.ok(&format!("dfs history {path}"));
            assert_eq!(
                listed.matches("`dfs undo m/tree --removed=").count(),
                2,
                "{listed}"
            );
        }
        assert_eq!(offered("/tree", "--removed"), offered("/", "--removed"));
        offered("/", "--removed")
            .iter()
            .for_each(|line| _ = a.ok(line));
        assert_eq!(a.ok("cat m/tree.removed-*/deep/file"), "one\ntwo\n");

        a.ok("mkdir -p m/many/later; cd m/many; touch $(seq 300) later/file");
        a.ok("rm -rf m/many/[0-9]*");
        a.ok("rm m/many/later/file");
        let [undo] = &offered("/many", "--removed")[..] else {
            panic!("{}", text(&a, &format!("{history}/many")));
        };
        assert_eq!(offered("/many", "/many/"), [""; 0]);
        a.ok(&format!(
            "{undo}; test $(find m/many -type f | wc -l) = 300"
        ));

        a.ok(&format!(
            "dfs snapshot create a {MASTER}; touch m/many/new; dfs snapshot create b {MASTER}"
        ));
        let copies = offered("/many", "--at");
        assert!(
            copies.iter().all(|line| !line.contains("early")),
            "{copies:?}"
        );
        copies.iter().for_each(|line| _ = a.ok(line));
        a.ok("test -e m/many.a/300 -a ! -e m/many.a/new -a -e m/many.b/new");
    }

    #[test]
    fn history_follows_names_that_are_used_again() {
        let (_machines, [a]) = Machines::named(["a"]);
        let history = up(&a, 1) + "history?path=";
        let offered = |path: &str, part| buttons(&a, &format!("{history}{path}"), part);
        a.ok(&format!(
            "echo good > m/report; dfs snapshot create good {MASTER}; sed -i s/good/bad/ m/report"
        ));
        offered("/report", "--at")
            .iter()
            .for_each(|line| _ = a.ok(line));
        a.ok("grep good m/report.*");

        for content in ["one", "two"] {
            a.ok(&format!(
                "mkdir -p m/many; cd m/many; echo {content} | tee $(seq 20)"
            ));
            a.ok("rm m/many/*");
        }
        let ([second], [first]) = (
            &offered("/many", "--removed")[..],
            &offered("/many", "--at")[..1],
        ) else {
            panic!("{}", text(&a, &format!("{history}/many")));
        };
        a.ok(&format!(
            "{first}; test $(grep -l one m/many.at-*/* | wc -l) = 20"
        ));
        a.ok(&format!(
            "{second}; test $(grep -l two m/many/* | wc -l) = 20"
        ));
        let earlier = &offered("/many/20", "--removed")[0];
        let repeated = a.ok(&format!("{earlier}; ! {earlier} 2>&1"));
        assert!(
            repeated.contains("repeat this command with --as"),
            "{repeated}"
        );
    }
}

mod waiting_as_root {
    use super::*;

    #[test]
    fn a_failover_is_no_failure_and_an_outage_is_an_event() {
        let (_machines, [a]) = Machines::named(["a"]);
        let url = up(&a, 3);
        let events = format!("{url}events");
        a.ok(&format!(
            "seq 99999 > m/file; dfs master lead master {MASTER}"
        ));
        until_shown(&a, &events, &["\\smaster leads"]);
        kill(&a, "master");
        wait::until(wait::PATIENCE, "the verdict of the next leader", || {
            let page = text(&a, &url);
            assert!(
                !page.contains("failing") && page.contains("3 of 3"),
                "{page}"
            );
            page.contains("2 of 3 masters answer")
        });
        until_shown(&a, &format!("{url}machines"), &["master down"]);
        until_shown(&a, &events, &["master is silent"]);
        a.ok("dfs up m --data data");
        until_shown(&a, &events, &["ended: Masters answering"]);
        let shown = text(&a, &events);
        for wrong in ["behind", "master master", "no master led"] {
            assert!(!shown.contains(wrong), "{shown}");
        }

        kill(&a, "master{,-2}");
        until_shown(
            &a,
            &url,
            &["no master leads", "Changes behind", "1 of 3 voters answer"],
        );
        wait::last(Duration::from_secs(15));
        a.ok(&buttons(&a, &url, "dfs up")[0]);
        until_shown(&a, &events, &["no master led for \\d+"]);
    }

    #[test]
    fn frozen_masters_look_like_lost_ones() {
        let (_machines, [a]) = Machines::named(["a"]);
        let url = up(&a, 3);
        a.ok(&format!("dfs master lead master {MASTER}"));
        until_shown(&a, &url, &["healthy"]);
        a.ok("kill -STOP $(cat data/run/master.pid)");
        wait::until(wait::PATIENCE, "the verdict of the next leader", || {
            let page = text(&a, &url);
            assert!(!page.contains("failing"), "{page}");
            page.contains("2 of 3 masters answer")
        });
        a.ok("kill -STOP $(cat data/run/master-2.pid)");
        until_shown(&a, &url, &["no master leads", "Changes behind"]);
        a.ok("kill -CONT $(cat data/run/master{,-2}.pid)");
    }

    #[test]
    fn a_shared_disk_counts_once_after_the_loss_of_a_minion_and_the_leader() {
        let (_machines, [a]) = Machines::named(["a"]);
        a.ok("mkdir data; mount -t tmpfs -o size=12G tmpfs data");
        let url = up(&a, 3);
        a.ok(&format!("dfs master lead master {MASTER}"));
        let size = || a.ok("df --output=size -BG m");
        let before = size();
        kill(&a, "{master,minion-1}");
        until_shown(&a, &url, &["Minion 1 on a is dead"]);
        assert_eq!(size(), before);
    }

    #[test]
    fn the_remedy_for_a_minion_suits_dfs_up_and_none_gives_up_data() {
        let (_machines, [a]) = Machines::named(["a"]);
        let url = up(&a, 1);
        a.ok("seq 99999 > m/old; sync m/old; rm m/old; seq 99999 > m/new; sync m/new");
        kill(&a, "minion-1");
        until_shown(
            &a,
            &url,
            &["Minion 1 on a is dead", "The disks are \\d+ % full"],
        );
        assert_eq!(text(&a, &url).matches("systemctl start").count(), 1);
        let [remedy] = &buttons(&a, &url, "")[..] else {
            panic!("{}", text(&a, &url));
        };
        a.ok(remedy);
        until_shown(&a, &url, &["healthy: all 3 minions"]);

        kill(&a, "minion-?");
        until_shown(&a, &url, &["cannot be read", "Minion 3 on a is dead"]);
        assert!(!text(&a, &url).contains("dfs forget"));
        assert_eq!(buttons(&a, &url, ""), std::slice::from_ref(remedy));
    }
}

mod integrations {
    use super::*;

    #[test]
    #[ignore = "needs Chromium"]
    fn a_focused_button_copies_its_own_row_after_a_refresh() {
        let (_machines, [a]) = Machines::named(["a"]);
        let url = up(&a, 1);
        a.ok("mkdir m/{first,second}; touch m/{first,second}/file; rm -r m/first");
        a.ok(&checks(&url, "focus $PWD/m/second"));
    }
}
