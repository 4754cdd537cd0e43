//! Tests `on-alarm` with the guide's recipes, and that all masters show one verdict.

use super::{
    super::{kill, leader, one_master, start, three_lines, until_whole},
    await_kind, install, recipe, until_ended,
};
use dfs_host::report::kind;
use dfs_tests::cluster::{Machine, Machines};
use serde_json::Value;

/// Appends each body of a POST on port 80, and each mail on port 25, to `received`.
const RECEIVER: &str = r#"exec python3 -c '
import socketserver, threading
class Web(socketserver.StreamRequestHandler):
    def handle(self):
        while self.rfile.readline().strip(): pass
        open("received", "ab").write(self.rfile.readline())
        self.wfile.write(b"HTTP/1.0 200 OK\r\n\r\n")
class Mail(socketserver.StreamRequestHandler):
    def handle(self):
        self.wfile.write(b"220 ready\r\n")
        for line in self.rfile:
            if line == b"DATA\r\n":
                self.wfile.write(b"354 send\r\n")
                open("received", "ab").writelines(iter(self.rfile.readline, b".\r\n"))
            self.wfile.write(b"250 done\r\n")
threading.Thread(target=socketserver.TCPServer(("", 25), Mail).serve_forever).start()
socketserver.TCPServer(("", 80), Web).serve_forever()'"#;

/// Installs a recipe that addresses the receiver, and restarts the master with the setting.
fn configure(machine: &Machine, script: &str) {
    install(machine, "../dfs-alarm", script);
    let folder = machine.ok("printf %s ${PWD%/*}");
    let setting = recipe("monitoring", "on-alarm =").replace("/usr/local/bin", &folder);
    machine.ok(&format!("echo '{setting}' >> etc/dfs/master.toml"));
    kill(machine, "master");
    start(machine, "master");
}

/// The events that have arrived for a kind.
fn events(receiver: &Machine, kind: &str) -> Vec<String> {
    let lines = receiver.ok("cat received");
    let all = lines
        .lines()
        .map(|line| serde_json::from_str::<Value>(line).expect(line));
    let own = all.filter(|one| one["kind"] == kind);
    own.map(|one| one["event"].as_str().expect("a text").to_owned())
        .collect()
}

mod waiting_as_root {
    use super::*;

    #[test]
    fn a_webhook_gets_each_beginning_and_end_once_across_a_failover_and_without_a_leader() {
        let (_machines, [a, b, c]) = Machines::named(["a", "b", "c"]);
        three_lines([&a, &b, &c]);
        let _receiver = a.start(RECEIVER);
        let url = format!("http://{}", a.host().address());
        let script = recipe("monitoring", "hooks.").replace("https://hooks.example.org", &url);
        for one in [&a, &b, &c] {
            configure(one, &script);
            until_whole(&a);
        }
        a.ok("dfs master lead a; dfs backup backups --every 1s --no-timer");
        a.until("grep backup_late received");
        kill(&c, "minion");
        // The leader logs one notification before it sends the next.
        a.until("grep minion_dead received");
        a.ok("dfs master lead b");
        for one in [&a, &b, &c] {
            one.until(
                r#"curl -fs 127.0.0.1:7480/metrics > metrics; grep -x 'dfs_master_health 1' metrics
                grep -x 'dfs_master_alarm{kind="minion_dead",subject="3"} 1' metrics
                curl -fs 127.0.0.1:7480 | grep 'Minion 3 on c is dead'"#,
            );
        }
        assert_eq!(leader(&a), "b");
        a.ok("dfs backup --unschedule");
        a.until("grep backup_late received | grep '\"end\"'");
        assert_eq!(events(&a, kind::BACKUP_LATE), ["begin", "end"]);

        [&a, &b].iter().for_each(|one| kill(one, "master"));
        a.until("grep no_leader received");
        c.ok("curl -fs 127.0.0.1:7480/metrics | grep -x 'dfs_master_health 2'");
        c.until("test -e var/lib/dfs/master/leaderless");
        kill(&c, "master");
        [&c, &a].iter().for_each(|one| start(one, "master"));
        a.until("grep no_leader received | grep '\"end\"'");
        assert_eq!(events(&a, kind::NO_LEADER), ["begin", "end"]);
    }

    #[test]
    fn a_mail_that_fails_is_an_alarm_and_is_sent_later() {
        let (_machines, [a]) = Machines::named(["a"]);
        one_master(&[&a]);
        configure(
            &a,
            &recipe("monitoring", "smtp:").replace("mail.example.org", "127.0.0.1"),
        );
        await_kind(&a, kind::NOTIFICATION_FAILED, true);
        let _receiver = a.start(RECEIVER);
        until_ended(&a, kind::NOTIFICATION_FAILED);
        a.until("grep '^Subject: dfs' received; test $(grep -c 'a single copy' received) = 1");
    }
}
