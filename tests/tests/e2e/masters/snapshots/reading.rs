//! Reads the past through `.snapshot`, `mount --at` and `dfs diff`.

use super::{
    super::{kill, one_master, start, three_lines},
    AS, EVERYTHING, manifest,
};
use dfs_tests::{cluster::Machines, long, shell};

mod waiting_as_root {
    use super::*;

    #[test]
    fn a_snapshot_is_an_inert_copy_that_no_listing_shows() {
        let (_machines, [a, b]) = Machines::named(["a", "b"]);
        one_master(&[&a, &b]);
        a.ok(EVERYTHING);
        let before = manifest(&a, "mnt/dfs/all");
        a.ok("cp /bin/true mnt/dfs/program; chmod 4755 mnt/dfs/program; dfs snapshot create 'one, two'");
        let numbers = "find . -printf '%p %i %C@\\n' | cat -v | sort";
        let inodes = a.ok(&format!("cd mnt/dfs/all; {numbers}"));
        a.ok("cd mnt/dfs/all; seq 5 1<> large; rm -r deep; setfattr -x user.tag small; mv sparse moved");
        b.ok("mkdir old each; dfs mount --at 'one, two' old; dfs mount -o snapdir_all each");
        for tree in [
            "each/all/.snapshot/one*",
            "mnt/dfs/.snapshot/one*/all",
            "old/all",
        ] {
            assert_eq!(manifest(&b, tree), before, "{tree}");
        }
        assert_eq!(b.ok(&format!("cd old/all; {numbers}")), inodes);
        b.ok("test -u old/program; test ! -e old/.snapshot; grep \"$PWD/old \" /proc/mounts | grep ro,nosuid,nodev
              exec 3< old/all/large; dfs reload old; seq 700000 | cmp - <(cat <&3); exec 3<&-; dfs umount old");
        b.fails("dfs mount --at other old", "no snapshot matches");
        b.ok("cd mnt/dfs; old=$(echo .snapshot/one*); \"$old/program\"; test ! -u \"$old/program\"
              cp \"$old/all/small\" all; cp -a \"$old/all\" copy; test $(du -k copy/sparse | cut -f 1) -lt 999
              flock \"$old/all/small\" flock -n \"$old/all/small\" true; df .snapshot; sync \"$old/all/small\"
              test -z \"$(ls -a . all | grep snapshot; find . -name .snapshot)\"; ls -d .snapshot/????-??-??T??.??.??Z");
        assert_eq!(manifest(&a, "mnt/dfs/copy"), before);
        for change in [
            "touch new",
            "touch small",
            "echo >> small",
            "rm small",
            "mv small x",
            "chmod 0 small",
            "ln small x",
            "mkdir x",
            "setfattr -n user.a small",
        ] {
            b.fails(
                &format!("cd mnt/dfs/.snapshot/one*/all; {change}"),
                "Read-only",
            );
        }
        b.fails("mkdir mnt/dfs/.snapshot", "exists");
        b.ok("mkdir plain; dfs mount -o snapdir=none plain; test ! -e plain/.snapshot; dfs umount plain; mkdir mnt/dfs/all/.snapshot
              test -z \"$(ls each/all/.snapshot)\"; dfs umount each; rm -r mnt/dfs/all; ls mnt/dfs/.snapshot/one*/all/small");
    }

    #[test]
    fn a_long_read_outlasts_expiry_a_failover_a_reload_and_a_crash() {
        let (_machines, [a, b, c]) = Machines::named(["a", "b", "c"]);
        three_lines([&a, &b, &c]);
        a.ok("dfs master lead a; mkdir -p mnt/dfs/d/e; cd mnt/dfs/d; seq 3000000 | tee e/first > e/second; dfs snapshot create old; rm -r e");
        let reader = b.start(
            "top=$PWD; cd mnt/dfs/.snapshot/old/d/e; exec 3< first; head -c 9 <&3 > $top/read; touch $top/opened
             until test -e $top/continue; do sleep 0.1; done
             cat <&3 >> $top/read; seq 3000000 | cmp - $top/read; cmp second $top/read; test \"$(ls | xargs)\" = 'first second'",
        );
        b.until("test -e opened");
        a.ok("dfs snapshot remove old; dfs snapshot keep none");
        kill(&a, "master");
        b.until("dfs reload mnt/dfs");
        b.ok("kill -9 $(pgrep -P $(< run/dfs/mount.pid)); touch continue");
        reader.end(shell::PATIENCE).assert_success();
        start(&a, "master");
        b.ok("test $(dfs snapshot list | wc -l) = 2; dfs umount mnt/dfs");
        a.until("test $(dfs snapshot list | wc -l) = 1; dfs check");
    }

    #[test]
    fn each_snapshot_beside_git_and_sqlite_is_consistent() {
        let (_machines, [a, b, c]) = Machines::named(["a", "b", "c"]);
        three_lines([&a, &b, &c]);
        let git = "git -c user.name=a -c user.email=a@b -c gc.auto=0";
        a.ok(&format!("cd mnt/dfs; mkdir w; cd w; sqlite3 db 'create table t(n)'; git init -q repo; {git} -C repo commit -q --allow-empty -m 0"));
        let writers = [
            (&a, format!("cd repo; seq $n 3000 > f$((n % 5)); git add .; {git} commit -qm $n")),
            (&b, "sqlite3 -cmd '.timeout 60000' db 'insert into t values(randomblob(5000)); delete from t where rowid % 7 = abs(random()) % 70'".to_owned()),
        ]
        .map(|(one, round)| one.start(&format!("n=0; until test -e stop; do n=$((n + 1)); (cd mnt/dfs/w; {round}); done")));
        let count = if long() { 50 } else { 6 };
        c.ok(&format!(
            "for n in $(seq {count}); do dfs snapshot create s$n; done; touch ../{{a,b}}/stop"
        ));
        writers
            .into_iter()
            .for_each(|one| one.end(shell::PATIENCE).assert_success());
        for n in 1..=count {
            c.ok(&format!(
                "rm -rf copy; cp -a mnt/dfs/.snapshot/s{n}/w copy; git -C copy/repo fsck --full
                 test $(sqlite3 copy/db 'pragma integrity_check') = ok; git -C copy/repo rev-parse HEAD >> heads"
            ));
        }
        c.ok("test $(uniq heads | wc -l) -gt 1");
    }

    #[test]
    fn a_change_on_one_mount_closes_the_past_on_another_at_once() {
        let (_machines, [a, b, pod]) = Machines::named(["a", "b", "pod"]);
        one_master(&[&a, &b]);
        a.ok(
            "cd mnt/dfs; mkdir -p d/sub volume; mkdir -m 700 private; mkdir -m 711 blind
              for f in d/{closed,moved,secret,sub/f} blind/f volume/{f,left}; do seq 9000 > $f; done
              echo group > d/group; chgrp 50 d/group; chmod 640 d/group; dfs snapshot create s",
        );
        let reads = |path: &str| {
            format!(
                "{AS}; cd mnt/dfs; cat .snapshot/s/{path} > /dev/null; as 1012 cat .snapshot/s/{path}"
            )
        };
        b.ok(&(reads("d/group") + "; as 1012 cat .snapshot/s/blind/f"));
        b.fails(
            &format!("{AS}; as 1012 ls mnt/dfs/.snapshot/s/blind"),
            "denied",
        );
        for (path, change) in [
            ("d/closed", "chmod 600 d/closed"),
            ("d/moved", "mv d/moved private"),
            ("d/sub/f", "mv d/sub private"),
        ] {
            b.ok(&reads(path));
            a.ok(&format!("cd mnt/dfs; {change}"));
            [&b, &a]
                .iter()
                .for_each(|one| _ = one.fails(&reads(path), "denied"));
        }
        b.ok(&reads("d/secret"));
        a.ok("echo new > mnt/dfs/d/secret");
        b.fails(&reads("d/secret"), "denied");
        a.ok("rm mnt/dfs/d/secret");
        a.ok("dfs forget mnt/dfs/d/secret | grep 'named snapshots s'");
        b.fails("cat mnt/dfs/.snapshot/s/d/secret", "No such file");

        pod.ok(&a.ok("dfs invite client --below mnt/dfs/volume --squash-root=no"));
        a.ok("rm mnt/dfs/volume/f; mv mnt/dfs/volume/left mnt/dfs/private");
        pod.ok("seq 9000 | cmp - mnt/dfs/.snapshot/s/f; test \"$(ls mnt/dfs/.snapshot/s | xargs)\" = 'f left'");
        pod.fails("cat mnt/dfs/.snapshot/s/left", "denied");
        pod.fails("dfs forget mnt/dfs/f", "named snapshot");
        pod.ok("mkdir old; dfs mount --at s old; seq 9000 | cmp - old/f; test ! -e old/d; dfs umount old");
    }

    #[test]
    fn diff_lists_each_change_and_reads_no_content() {
        let (_machines, [a]) = Machines::named(["a"]);
        one_master(&[&a]);
        a.ok(EVERYTHING);
        a.ok("dfs snapshot create first; cd mnt/dfs/all; cp -p small ../times; echo INLINE > small; touch -r ../times small
              rm -r empty none; mkdir none new; ln -sf other deep/symlink; chmod 700 deep/er; mv deep/er/1 deep/er/one
              dfs snapshot create second; cd ..; mv all renamed");
        let expected = "changed  deep/er/\nremoved  deep/er/1\nadded    deep/er/one\nchanged  deep/symlink\nremoved  empty/\nadded    new/\nremoved  none\nadded    none/\nchanged  small\n";
        kill(&a, "minion");
        for to in ["", "--to second", "--to 0s"] {
            assert_eq!(
                a.ok(&format!("dfs diff mnt/dfs/renamed --from first {to}")),
                expected
            );
        }
        assert_eq!(
            a.json("diff mnt/dfs/all --from first")[0]["change"],
            "removed"
        );
        assert_eq!(
            a.ok("cd mnt/dfs/renamed; dfs diff small --from first -0"),
            "changed\tsmall\0"
        );
        assert_eq!(
            a.ok("dfs diff mnt/dfs/renamed --from second --json"),
            "[]\n"
        );
        a.fails("dfs diff mnt/dfs --from frist", "dfs snapshot list");
        a.fails("dfs diff mnt/dfs --from 2001-01-01", "as old as");
        a.fails("dfs diff mnt/dfs/typo --from first", "neither time");
    }
}
