//! The volume plugin, with curl in place of an engine. The integration tests run the real ones.

mod as_root {
    use super::super::search::join_lines;
    use dfs_tests::cluster::{Machine, Machines};

    const SERVE: &str =
        "setsid dfs volumes serve < /dev/null >> plugin.log 2>&1 & echo $! > plugin.pid";

    fn call(verb: &str, arguments: &str) -> String {
        format!(
            "curl -sS --fail-with-body --unix-socket run/docker/plugins/dfs.sock \
             -d '{{\"Name\": \"db\" {arguments}}}' http://plugin/VolumeDriver.{verb}"
        )
    }

    fn enable(machine: &Machine) {
        machine.ok(&format!("dfs volumes enable; {SERVE}"));
        machine.until(&call("List", ""));
    }

    #[test]
    fn a_volume_is_shared_guarded_and_restored() {
        let (_machines, [a, b]) = Machines::named(["a", "b"]);
        b.ok(join_lines::<2>(&a.ok("dfs init --masters 1"))[0]);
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
