//! Creates, imports and removes volumes.

mod as_root {
    use super::super::{super::one_master, DB, SERVE, call, enable, listed};
    use dfs_tests::cluster::Machines;

    #[test]
    fn a_volume_is_guarded_against_removal_and_restored() {
        let (_machines, [a, b]) = Machines::named(["a", "b"]);
        one_master(&[&a, &b]);
        enable(&a);
        enable(&b);
        let create = call("Create", r#", "Opts": {"size": "1G", "uid": "7"}"#);
        b.fails(&create, "need an administrator");
        b.fails(&call("Get", ""), "no such volume");
        a.ok(&create);
        b.ok(&format!(
            "{}; seq 99999 > mnt/dfs/volumes/db/rows",
            call("Mount", "")
        ));
        a.fails(&call("Remove", ""), "a container on b uses");
        b.ok(&call("Unmount", ""));
        a.until(&call("Remove", ""));
        b.fails(&call("Mount", ""), "no such volume");
        a.ok("cd mnt/dfs/volumes; dfs undo db; seq 99999 | cmp - db/rows
              test $(stat -c %u db) = 7; dfs quota show db | grep '1.00 GiB'");
        assert_eq!(listed(&b, "db")["bytes_max"], 1 << 30);
    }

    #[test]
    fn each_option_is_applied_or_refused_also_for_an_existing_directory() {
        let (_machines, [a]) = Machines::named(["a"]);
        a.ok("dfs init");
        enable(&a);
        a.ok(&format!("install -d -o 7 -m 700 {DB}"));
        a.fails(&call("Create", r#", "Opts": {"mode": "511"}"#), "in quotes");
        a.ok(&call(
            "Create",
            r#", "Opts": {"size": "60MiB", "gid": "8", "shared": "true"}"#,
        ));
        assert_eq!(a.ok(&format!("stat -c '%u %g %a' {DB}")).trim(), "7 8 700");
        let db = listed(&a, "db");
        assert!(db["bytes_max"] == 60 << 20 && db["shared"] == true, "{db}");
        a.fails("dfs volumes set db colour=red", "no option");
        a.fails("dfs volumes set ../db shared", "cannot name a volume");
        a.ok("dfs volumes set db shared=no");
        assert_eq!(listed(&a, "db")["shared"], false);
    }

    #[test]
    fn an_import_is_exact_and_keeps_its_original() {
        let (_machines, [a]) = Machines::named(["a"]);
        a.ok("dfs init");
        enable(&a);
        a.ok("install -d -o 999 -g 998 -m 700 db; seq 99999 > db/rows; chown 7:8 db/rows; ln db/rows db/twin
              ln -s rows db/link; setfattr -n user.kind -v table db/rows; setfacl -m u:5:r db/rows; cp -a db before
              dfs volumes import ./db/ -o size=1GiB");
        for copy in [DB, "db"] {
            assert_eq!(
                a.ok(&format!("rsync -aHAXcni --delete before/ {copy}/")),
                ""
            );
        }
        assert_eq!(listed(&a, "db")["bytes_max"], 1 << 30);
        a.fails("dfs volumes import ./db", "--as");
        a.fails("dfs volumes import ./db --as wrong -o copies=0", "copies");
        a.fails(
            "head -c 2M /dev/zero > db/large; dfs volumes import ./db --as small -o size=1MiB",
            "quota exceeded",
        );
        a.fails(
            &format!("dfs volumes import {DB} --as twin"),
            "restore NAME --as",
        );
        assert_eq!(a.ok("ls mnt/dfs/volumes").trim(), "db");
    }

    #[test]
    fn half_a_volume_goes_to_no_container() {
        let (_machines, [a]) = Machines::named(["a"]);
        a.ok("dfs init");
        enable(&a);
        // The removal stops at this mount point.
        a.ok(&format!(
            "{}; mkdir {DB}/busy; touch {DB}/rows; mount -t tmpfs busy {DB}/busy",
            call("Create", "")
        ));
        a.fails(&call("Remove", ""), "busy");
        a.ok(&format!("umount {DB}/busy"));
        a.fails(&call("Mount", ""), "removal of this volume was interrupted");
        a.ok(&["Remove", "Create", "Mount"]
            .map(|verb| call(verb, ""))
            .join("; "));
    }

    /// Docker would replace a volume that `Get` denies with a local one.
    #[test]
    fn without_its_mount_a_restarted_plugin_knows_its_volumes_and_hands_out_none() {
        let (_machines, [a]) = Machines::named(["a"]);
        a.ok("dfs init");
        enable(&a);
        a.ok(&call("Create", ""));
        a.ok("kill -KILL $(< plugin.pid)");
        a.until("dfs umount mnt/dfs");
        a.ok(&format!("mkdir -p mnt/dfs/volumes/db; {SERVE}"));
        a.until(&call("Get", ""));
        for verb in ["Mount", "Create", "Remove"] {
            a.fails(&call(verb, ""), "cannot reach its volumes");
        }
    }
}
