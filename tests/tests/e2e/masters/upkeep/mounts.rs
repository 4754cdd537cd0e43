//! Tests the alarms and notes about mounts.

use super::{
    super::{kill, one_master, start, three_lines},
    HEALTHY, READ, WRITE, await_kind, install, obey, printed, until_ended,
};
use dfs_host::report::kind;
use dfs_tests::cluster::{Machine, Machines};

/// Kills the serving process, and waits for its successor.
fn crash(machine: &Machine) {
    let serving = "pgrep -P $(< run/dfs/mount.pid)";
    machine.ok(&format!("kill -9 $({serving} | tee crashed)"));
    machine.until(&format!(
        "{serving} | grep -vxf crashed; touch mnt/dfs/$RANDOM"
    ));
}

fn until_listed(machine: &Machine, row: &str) {
    machine.until(&format!("dfs mounts --all | grep -E '{row}'"));
}

mod waiting_as_root {
    use super::*;

    #[test]
    fn a_mount_of_the_boot_is_missed_across_a_failover_until_it_returns_or_is_dismissed() {
        let (_machines, [a, b, c]) = Machines::named(["a", "b", "c"]);
        three_lines([&a, &b, &c]);
        c.ok("echo dfs $PWD/mnt/dfs fuse.dfs nofail > etc/fstab");
        until_listed(&a, "^c .* fstab");
        a.ok("dfs master lead a");
        // No boot mounts the one on b.
        [&b, &c]
            .iter()
            .for_each(|one| _ = one.ok("dfs umount mnt/dfs"));
        a.ok("dfs master lead b");
        let mount = printed(&a, kind::MOUNT_MISSING, "sudo mount");
        assert_eq!(a.json("status")["alarms"].as_array().unwrap().len(), 1);
        // The system's `mount` would read the host's /etc/fstab, and run the host's helper.
        install(
            &c,
            "bin/mount",
            "#!/bin/sh\ngrep -F \" $1 \" etc/fstab && exec dfs mount \"$1\"",
        );
        c.ok(&format!("PATH=$PWD/bin:$PATH; {mount}"));
        until_ended(&a, kind::MOUNT_MISSING);
        c.ok("dfs umount mnt/dfs");
        obey(&a, kind::MOUNT_MISSING, "--clear c");
        a.until(HEALTHY);
    }

    #[test]
    fn a_crash_is_a_note_and_one_that_cuts_off_programs_is_an_alarm() {
        let (_machines, [a, b, c]) = Machines::named(["a", "b", "c"]);
        one_master(&[&a, &b, &c]);
        until_listed(&a, "^b .* serves");
        crash(&b);
        printed(&a, kind::MOUNT_CRASHED, "--clear b");
        a.until(&format!("{HEALTHY}; dfs events | grep 'on b.*crash'"));
        obey(&a, kind::MOUNT_CRASHED, "--clear b");
        (0..4).for_each(|_| crash(&c));
        printed(&a, kind::MOUNT_ABORTED, "--clear c");
        // A client gets the verdict, but learns nothing about another client.
        b.ok("dfs status > said; grep ^weakened said; ! grep c/mnt said");
        obey(&a, kind::MOUNT_ABORTED, "--clear c");
        b.ok(HEALTHY);
    }

    #[test]
    fn unsent_changes_are_an_alarm_until_they_arrive() {
        let (_machines, [a, b, c]) = Machines::named(["a", "b", "c"]);
        one_master(&[&a, &b, &c]);
        a.until(HEALTHY);
        [&b, &c].iter().for_each(|one| kill(one, "minion"));
        let writer = b.start(WRITE);
        let alarm = await_kind(&a, kind::MOUNT_UNSENT, true).unwrap();
        assert_eq!(alarm["subject"], format!("b:{}", b.mount().display()));
        start(&c, "minion");
        writer.end(dfs_tests::shell::PATIENCE).assert_success();
        until_ended(&a, kind::MOUNT_UNSENT);
        a.ok(READ);
    }

    #[test]
    fn a_moved_or_removed_subdirectory_is_an_alarm_until_it_returns() {
        let (_machines, [a]) = Machines::named(["a"]);
        one_master(&[&a]);
        a.ok("mkdir mnt/sub mnt/dfs/sub; dfs mount :/sub mnt/sub; echo text > mnt/sub/f; dfs snapshot create");
        for (away, back) in [
            ("mv mnt/dfs/{sub,moved}", "mv mnt/dfs/{moved,sub}"),
            ("rm -r mnt/dfs/sub", "dfs reload mnt/sub; dfs undo mnt/sub"),
            (
                "test ! -e mnt/sub/g; rm -r mnt/dfs/sub",
                "mkdir mnt/dfs/sub; echo text | tee mnt/dfs/sub/{f,g}",
            ),
        ] {
            a.ok(away);
            a.ok(&(printed(&a, kind::MOUNT_STALE, "mounts") + " | grep :/sub"));
            a.ok(back);
            until_ended(&a, kind::MOUNT_STALE);
            a.ok("grep text mnt/sub/f; diff -r mnt/sub mnt/dfs/sub");
        }
        a.ok("dfs conflicts mnt/sub | grep 'of the root'; dfs umount mnt/sub");
    }

    #[test]
    fn a_mount_of_another_build_is_noted_until_its_reload() {
        let (_machines, [a]) = Machines::named(["a"]);
        one_master(&[&a]);
        a.ok(r#"dfs umount mnt/dfs; mkdir other; ln -s dfs other/dfs-fuse
            build=$(dfs --version | cut -d ' ' -f 2-)
            LC_ALL=C sed "s/$build/9${build#?}/g" $DFS_BIN/dfs > other/dfs; chmod +x other/dfs
            other/dfs mount mnt/dfs"#);
        printed(&a, kind::MOUNT_OUTDATED, "reload");
        a.fails("dfs machine list --check", "builds differ");
        a.ok("dfs machine list | grep ', mount 9'");
        a.ok("cp $DFS_BIN/dfs other/new; mv other/new other/dfs");
        obey(&a, kind::MOUNT_OUTDATED, "reload");
        a.ok("dfs machine list --check");
    }
}
