//! Runs each example of the guides for snapshots, the past and conflicts as a user of a secured cluster.

use super::{
    super::{
        one_master, three_lines,
        upkeep::{recipe, source},
    },
    AS,
};
use dfs_tests::cluster::{Machine, Machines};

/// Runs a line in the user's folder. Only `sudo` makes it root's.
fn typed(machine: &Machine, line: &str) -> String {
    let line = line.replace("/mnt/", &format!("{}/mnt/", machine.root().display()));
    let (user, line) = line
        .strip_prefix("sudo ")
        .map_or((1000, &*line), |line| (0, line));
    machine.ok(&format!(
        "{AS}; PATH=$PWD/bin:$PATH; cd mnt/dfs/work; as {user} bash -e << 'END'\n{line}\nEND"
    ))
}

/// Runs a guide's indented examples. `before` has the work that precedes the example with some words.
fn follow(machine: &Machine, guide: &str, before: &[(&str, &str)]) {
    let page = source(&format!("docs/guides/{guide}.md"));
    assert!(before.iter().all(|(words, _)| page.contains(words)));
    for line in page.lines().filter_map(|line| line.strip_prefix("    ")) {
        for (_, work) in before.iter().filter(|(words, _)| line.contains(words)) {
            typed(machine, work);
        }
        let times = ["13:20", "00:00", "9:00"];
        typed(
            machine,
            &times
                .iter()
                .fold(line.to_owned(), |line, time| line.replace(time, "0s")),
        );
    }
}

mod waiting_as_root {
    use super::*;

    #[test]
    fn the_homes_of_the_guide_have_quotas_a_past_and_reachable_conflicts() {
        let (_machines, [a, b, laptop]) = Machines::named(["a", "b", "laptop"]);
        one_master(&[&a, &b]);
        let layout = recipe("homes", "--each").replace("/mnt/", "mnt/");
        a.ok(&layout.replace(" ann", " 1000").replace(" lab", " 50"));
        laptop.ok(&a.ok("dfs invite client --squash-root | grep 'sudo dfs join'"));
        let mount = "dfs mount :/home mnt/home -- --stop-timeout 1s";
        laptop.ok(&format!("mkdir bin mnt/home; cp $DFS_BIN/dfs bin; {mount}"));
        let ann = |line: &str| {
            format!("{AS}; PATH=$PWD/bin:$PATH; cd mnt/home/ann; as 1000 bash -ec '{line}'")
        };
        laptop.ok(&ann(
            "seq 9000 > notes; sync notes; df --output=itotal .; dfs stat notes",
        ));
        a.ok("dfs snapshot create first");
        laptop.ok(&ann(
            "rm notes; dfs undo notes; cmp notes ../.snapshot/first/ann/notes",
        ));

        // Without minions, a write stays unsent, and the stopped mount saves it.
        let save = |change: &str| {
            let minions = "$(cat ../*/run/dfs/minion.pid)";
            laptop.ok("rm -rf signs; install -d -o 1000 signs; mkfifo -m 666 signs/go");
            let writer = laptop.start(&format!(
                "{AS}; PATH=/usr/bin:$PATH as 1000 python3 -c 'import os, signal
file = os.open(\"mnt/home/ann/notes\", os.O_WRONLY | os.O_APPEND); os.write(file, b\"early\\n\"); os.fsync(file)
os.mkdir(\"signs/open\"); open(\"signs/go\"); os.write(file, b\"late\\n\"); os.mkdir(\"signs/written\"); signal.pause()'"
            ));
            laptop.until("test -e signs/open");
            laptop.ok(
                r#"dfs mounts | sed -n "s|^$PWD/mnt/home  from.* pid \([0-9]*\).*|\1|p" > pid"#,
            );
            laptop.ok(&format!("kill -STOP {minions}; : > signs/go"));
            laptop.until("test -e signs/written");
            laptop.ok(&format!("{change}; kill -CONT {minions}"));
            writer
        };
        drop(save("kill $(< pid); tail --pid $(< pid) -f /dev/null"));
        a.ok("echo newer > mnt/dfs/home/ann/notes");
        laptop.ok(&format!("dfs umount mnt/dfs; dfs mount mnt/dfs; {mount}"));
        laptop.until(&ann("dfs conflicts | grep home/ann/notes"));
        laptop.ok(&ann(
            "rm notes; dfs conflicts take ../dfs-conflicts/*/ann/notes; grep late notes",
        ));

        let writer = save("kill -STOP $(< pid)");
        a.ok("rm -r mnt/dfs/home");
        laptop.ok("kill -CONT $(< pid)");
        a.until("grep -r late mnt/dfs/dfs-conflicts");
        drop(writer);
        laptop.ok("dfs umount --force mnt/home");
    }

    #[test]
    fn a_user_runs_the_examples_of_the_guides() {
        let (_machines, [a, b, laptop]) = Machines::named(["a", "b", "laptop"]);
        three_lines([&a, &b, &laptop]);
        laptop.ok("mkdir bin mnt/old; cp $DFS_BIN/dfs bin; chmod 777 mnt/dfs; install -d -o 1000 mnt/dfs/{work,try}");
        typed(
            &laptop,
            "mkdir thesis home data scratch results; seq 9000 | tee notes report.odt thesis/ch1.tex {home,data,results}/f",
        );
        let before = [
            ("--dry-run", "touch f; rm f"),
            ("history report", "sudo dfs snapshot create"),
            (
                "forget",
                "mkdir data/old; cp notes data/old; rm -r data/old",
            ),
        ];
        follow(&laptop, "snapshots", &before);
        follow(&laptop, "past", &[]);
        laptop.ok("cmp mnt/{old,dfs}/work/notes; dfs umount mnt/old");
        typed(&laptop, &recipe("conflicts", "dfs sync"));
        typed(
            &laptop,
            "for copy in ch1.tex report.at-* night/f ../{try/data,results}/f; do cmp notes $copy; done",
        );

        // Without minions, the write stays unsent however slow the test is.
        let writer = laptop.start(&format!(
            "{AS}; install -d -o 1000 signs; mkfifo -m 666 go
             PATH=/usr/bin:$PATH as 1000 python3 -c 'import os, signal
file = os.open(\"mnt/dfs/work/notes\", os.O_WRONLY | os.O_APPEND); os.write(file, b\"early\\n\"); os.fsync(file)
os.mkdir(\"signs/open\"); open(\"go\"); os.write(file, b\"late\\n\"); os.mkdir(\"signs/written\"); signal.pause()'"
        ));
        laptop.until("test -e signs/open");
        let (minions, mount) = (
            "$(cat ../*/run/dfs/minion.pid)",
            "$(pgrep -P $(< run/dfs/mount.pid))",
        );
        laptop.ok(&format!("kill -STOP {minions}; : > go"));
        laptop.until("test -e signs/written");
        laptop.ok(&format!("kill -STOP {mount}; kill -CONT {minions}"));
        a.ok("echo newer > mnt/dfs/work/notes");
        laptop.ok(&format!("kill -CONT {mount}"));
        a.until("test -e mnt/dfs/dfs-conflicts/laptop-1000/work/notes");
        drop(writer);
        // The place is taken and the versions differ, so two of the lines exit with 1.
        let settle = recipe("conflicts", "take")
            .replace("take . ", "take . || test $? = 1 ")
            .replace("\ndiff", "\n! diff");
        assert!(typed(&laptop, &settle).contains("> newer"));
        b.ok("tail -n 1 mnt/dfs/work/notes | grep -x late");
    }
}
