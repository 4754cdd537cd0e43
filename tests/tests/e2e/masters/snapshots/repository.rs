//! Off-site backups beside forgets, readers, a full disk, and a storage that refuses deletions.

use super::{
    super::{kill, leader, one_master, start, three_lines, until_whole, upkeep::await_kind},
    manifest,
    offsite::INIT,
};
use dfs_host::report::kind;
use dfs_tests::{
    cluster::{Machine, Machines},
    shell,
};

/// Gives plain restic the key.
const PLAIN: &str = "set -a; . ../key; RESTIC_CACHE_DIR=$PWD/cache";

/// Starts a run whose restic waits before its backup, until the file `held` is removed.
fn held_run(machine: &Machine) -> shell::Running {
    let running = machine.start(
        r#"mkdir -p slow; echo $$ > pid; cat > slow/restic << END
#!/bin/sh
case "\$*" in *--no-scan*) touch $PWD/held; while test -e $PWD/held; do sleep 0.1; done; esac
exec $(command -v restic) "\$@"
END
        chmod +x slow/restic; PATH=$PWD/slow:$PATH exec dfs offsite run"#,
    );
    machine.until("test -e held");
    running
}

fn states(machine: &Machine) -> String {
    machine.ok("dfs offsite list | grep -oE 'complete|partial' | xargs echo -n")
}

/// Starts a lone master whose clock is off by the days in the link `days`.
const SHIFTED_INIT: &str = r#"cc -shared -fPIC -o shift.so -x c - << END
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
int clock_gettime(clockid_t clock, struct timespec *now) {
    char days[16] = "";
    int failed = syscall(SYS_clock_gettime, clock, now);
    if (!failed && clock == CLOCK_REALTIME && readlink("$PWD/days", days, 15) > 0) now->tv_sec += atol(days) * 86400;
    return failed;
}
END
    LD_PRELOAD=$PWD/shift.so dfs init --masters 1"#;

mod waiting_as_root {
    use super::*;

    #[test]
    fn the_weekly_prune_frees_only_garbage_and_a_wrong_clock_costs_no_backup() {
        let (_machines, [a]) = Machines::named(["a"]);
        let shift = |days: i32| a.ok(&format!("ln -s -- {days} new; mv -T new days"));
        let save = |text| {
            a.ok(&format!(
                "echo {text} 1<> mnt/dfs/file; dfs offsite run --if-due | grep complete"
            ))
        };
        let garbage = "find ../repository/data -size +900k | grep -c . || true";
        shift(-8);
        a.ok(SHIFTED_INIT);
        a.ok(&format!("{INIT} --keep 1d; {PLAIN}; head -c 1M /dev/urandom | restic backup --stdin; rm ../repository/snapshots/*"));
        save("one");
        assert_eq!(a.ok(garbage).trim(), "1");
        shift(0);
        save("two");
        assert_eq!(a.ok(garbage).trim(), "0");
        assert_eq!(states(&a), "complete complete");
        a.ok("dfs offsite restore ../key first --at $(date -d -3days +%F); grep one first/file");

        shift(400);
        await_kind(&a, kind::LOCAL_CLOCK_DIFFERS, true);
        a.ok("echo six > mnt/dfs/file; dfs snapshot create ahead; dfs offsite run");
        shift(0);
        await_kind(&a, kind::CLOCK_BEHIND, true);
        save("ten");
        a.ok("dfs offsite restore ../key last; grep ten last/file; test $(stat -c %Y last/file) -le $(date -d tomorrow +%s)
              dfs snapshot create right; dfs clone mnt/dfs/file mnt/dfs/then --at ahead; grep six mnt/dfs/then
              dfs snapshot list | grep right | grep -v $(date -d 400days +%Y-%m)");

        shift(-2);
        a.ok("echo end > mnt/dfs/file; dfs offsite run; dfs offsite restore ../key late; grep end late/file");
    }

    #[test]
    fn a_backup_is_complete_beside_a_forget_and_a_reader_and_obeys_its_options() {
        let (_machines, [a]) = Machines::named(["a"]);
        one_master(&[&a]);
        a.ok("cd mnt/dfs; mkdir -p home/photos 'tmp[1]' tmp1 secret; seq 99999 | tee home/{text,photos/1} > /dev/null; dfs quota set tmp?1? --bytes 1GiB");
        a.fails(&format!("{INIT} --exclude typo"), "/typo");
        a.ok(&format!(
            "{INIT} --every 1s --exclude mnt/dfs/tmp?1?/ --limit-upload 1MiB/s"
        ));
        let (before, run) = (manifest(&a, "mnt/dfs/home"), held_run(&a));
        a.fails(
            "cd mnt/dfs; sed -i 1d home/text; mv home/{photos,pictures}; dfs forget home",
            "running backup",
        );
        a.until(
            "dfs status | grep 'running on a .* so far'; pgrep -P $(< pid) -f limit-upload=1024",
        );
        await_kind(&a, kind::OFFSITE_LATE, false);
        let reader = a.start(&format!("{PLAIN}; mkfifo input; restic backup --time '2001-01-01 00:00:00' --stdin-from-command cat input"));
        a.until("ls ../repository/locks | grep .");
        a.ok("rm held");
        run.end(shell::PATIENCE).assert_success();
        a.ok(&format!("{PLAIN}; old=$(dfs offsite list --json | grep -oE '[0-9a-f]{{64}}'); restic rewrite --exclude /files/secret $old; rm ../repository/snapshots/$old"));
        a.ok("dfs offsite list | grep -F 'complete, without /tmp[1]'; dfs offsite restore ../key mnt/dfs/back; test \"$(ls mnt/dfs/back | xargs)\" = 'home tmp1'");
        assert_eq!(manifest(&a, "mnt/dfs/back/home"), before);
        a.fails("dfs offsite check", "is locked");
        a.ok("echo > input; dfs forget mnt/dfs/home");
        reader.end(shell::PATIENCE).assert_success();
        a.ok(&format!("dfs offsite run; {PLAIN}; restic snapshots --tag complete | grep '^2 snapshots'; test $(ls ../repository/snapshots | wc -l) = 3"));
    }

    #[test]
    fn a_full_repository_recovers_and_refused_deletions_are_an_alarm() {
        let (_machines, [a]) = Machines::named(["a"]);
        one_master(&[&a]);
        a.ok(&format!(
            "mkdir ../repository; mount -t tmpfs -o size=12M usb ../repository; {INIT} --keep 2d; {PLAIN}
             head -c 6M /dev/urandom > old; head -c 3M /dev/urandom > mnt/dfs/work; dfs offsite run"
        ));
        let host = a.json("offsite list")[0]["filesystem"].to_string();
        let old = |tag, year, file| {
            a.ok(&format!("{PLAIN}; restic backup --host dfs-{host} --tag {tag} --time '{year}-01-01 00:00:00' {file}"))
        };
        old("complete", 2001, "old");
        old("complete", 2002, "../key");
        old("partial", 2003, "../key");
        a.ok("cat /dev/zero > ../repository/other || head -c 3M /dev/urandom > mnt/dfs/more");
        a.fails("dfs offsite run", "storage is full");
        a.fails("dfs offsite check", "restic has failed");
        a.ok("dfs offsite run");
        assert_eq!(states(&a), "complete partial complete complete");
        await_kind(&a, kind::OFFSITE_DAMAGED, false);

        old("partial", 2004, "../key");
        let guarded = |script| {
            format!(
                "unshare --mount sh -ec 'for one in ../repository/snapshots/*; do mount --bind -o ro $one $one; done; {script}'"
            )
        };
        a.fails(&guarded("dfs offsite run"), "--append-only");
        await_kind(&a, kind::OFFSITE_FAILED, true);
        a.ok(&guarded(
            "dfs offsite join ../key --no-timer --append-only; dfs offsite run",
        ));
        await_kind(&a, kind::OFFSITE_FAILED, false);
        a.ok("umount ../repository");
    }

    #[test]
    fn a_damaged_backup_stops_no_later_one_and_lost_settings_withhold_no_file() {
        let (_machines, [a]) = Machines::named(["a"]);
        one_master(&[&a]);
        a.ok(&format!("{INIT}; dfs offsite run; ls ../repository/data/*/* > packs; truncate -s 0 ../repository/snapshots/*; rm -r var/cache/dfs
             echo text > mnt/dfs/file; dfs offsite run 2>&1 | grep damaged; rm $(< packs); dfs offsite restore ../key local; grep text local/file"));
        a.fails(
            "dfs offsite restore ../key mnt/dfs/back",
            "all files are back",
        );
        a.ok("grep text mnt/dfs/back/file");
    }

    #[test]
    #[ignore = "takes ten minutes"]
    fn each_complete_backup_of_thirty_restores_its_snapshot() {
        let (_machines, [a, b, c]) = Machines::named(["a", "b", "c"]);
        three_lines([&a, &b, &c]);
        a.ok(&format!("mkdir ../repository mnt/dfs/home; mount -t tmpfs -o size=200M usb ../repository; {INIT}"));
        let (mut copies, mut known) = (Vec::new(), 0);
        for round in 0..30 {
            b.ok(&format!("cd mnt/dfs/home; mkdir {round}; for n in 1 5 90 999; do head -c ${{n}}K /dev/urandom > {round}/$n; done"));
            let (copy, run) = (manifest(&b, "mnt/dfs/home"), held_run(&a));
            let work = c.start(&format!(
                "cd mnt/dfs/home; rm {round}/90; mv {round} a{round}
                 until test -e $DFS_ROOT/stop{round}; do mv {{a,b}}{round}; date >> b{round}/5; dfs forget . || true; mv {{b,a}}{round}; done"
            ));
            a.ok(if round % 6 == 4 {
                "cat /dev/zero > ../repository/other || rm held"
            } else {
                "rm held"
            });
            let leading = [&a, &b, &c][usize::from(leader(&a).as_bytes()[0] - b'a')];
            match round % 6 {
                1 => [kill, start]
                    .iter()
                    .for_each(|step| step(leading, "master")),
                2 => [kill, start].iter().for_each(|step| step(&b, "minion")),
                3 => drop(a.ok(["kill -9 $(< pid)", "pkill -9 -P $(< pid)"][round / 6 % 2])),
                _ => {}
            }
            let ended = run.end(shell::PATIENCE);
            assert!(
                ended.status.success() || matches!(round % 6, 3 | 4),
                "{ended:?}"
            );
            c.ok(&format!("touch stop{round}; rm -f ../repository/other"));
            work.end(shell::PATIENCE).assert_success();
            let listed = a.json("offsite list");
            let complete = Vec::from_iter(
                listed
                    .as_array()
                    .unwrap()
                    .iter()
                    .filter(|one| one["state"] == "complete"),
            );
            assert!(complete.len() > known || !ended.status.success());
            copies.extend(
                complete[known..]
                    .iter()
                    .map(|one| (one["at_unix_s"].clone(), copy.clone())),
            );
            known = complete.len();
            until_whole(&a);
        }
        for (at, copy) in copies {
            a.ok(&format!(
                "rm -rf back; dfs offsite restore ../key back --at \"$(date -d @{at} '+%F %T')\""
            ));
            assert_eq!(manifest(&a, "back/home"), copy);
        }
        println!("{known} of 30 backups are complete");
        a.ok("dfs offsite check --all; umount ../repository");
    }
}
