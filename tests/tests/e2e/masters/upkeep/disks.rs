//! Tests disks that fail, drain and change while their minion runs, and the recipe for encrypted ones.

use super::{
    super::{kill, one_master, start, three_lines, under_load},
    HEALTHY, READ, WRITE, obey, printed, recipe, until_ended,
};
use dfs_host::report::kind;
use dfs_tests::cluster::{Machine, Machines};

const MINION: &str = "cat run/dfs/minion.pid; kill -0 $(< run/dfs/minion.pid)";

/// Makes NAME.img, and a mount point NAME.
fn format(machine: &Machine, name: &str, size: &str) {
    machine.ok(&format!(
        "truncate -s {size} {name}.img; mkfs.ext4 -q -m 0 {name}.img; mkdir -p {name}"
    ));
}

fn add_disk(machine: &Machine, name: &str, size: &str, options: &str) {
    format(machine, name, size);
    machine.ok(&format!(
        "mount {name}.img {name}; dfs disk add {name}/dfs {options}"
    ));
}

/// Each access fails until the next mount, as with a loose cable.
fn break_disk(machine: &Machine, name: &str) {
    machine.ok(&format!("xfs_io -x -c 'shutdown -f' {name}"));
}

mod waiting_as_root {
    use super::*;

    #[test]
    fn a_failed_disk_is_unmounted_and_replaced_under_load_without_a_restart() {
        let (_machines, [a, b, c]) = Machines::named(["a", "b", "c"]);
        three_lines([&a, &b, &c]);
        a.ok(WRITE);
        add_disk(&c, "disk1", "1G", "--replace var/lib/dfs/minion");
        c.ok("test -z \"$(find var/lib/dfs/minion/blocks -type f)\"; find disk1/dfs/blocks -type f | grep .");
        // Without a unit, the socket lies in the first data directory at the start.
        c.ok("echo \"socket = '$PWD/run/dfs/socket'\" >> etc/dfs/minion.toml");
        kill(&c, "minion");
        start(&c, "minion");
        c.until(HEALTHY);
        let minion = c.ok(MINION);
        format(&c, "new", "1G");
        under_load([&a, &c], 0, || {
            break_disk(&c, "disk1");
            let add = printed(&a, kind::DISK_FAILED, "disk add");
            c.ok("dfs disk list c | grep failed");
            a.until("dfs status | grep 'The repair waits for a disk'");
            let steps = recipe("disks", "/dev/NEW").replace("/dev/NEW", "new.img");
            let steps = steps.replace(" /disk1", &format!(" {}/disk1", c.root().display()));
            assert!(steps.contains(add.trim_start_matches("sudo ")), "{add}");
            c.ok(&steps);
            until_ended(&a, kind::DISK_FAILED);
            c.until("find disk1/dfs/blocks -type f | grep .");
        });
        a.until(&format!("{HEALTHY}; dfs check"));
        assert_eq!(c.ok(MINION), minion);
    }

    #[test]
    fn a_new_disk_relieves_a_full_one() {
        let (_machines, [a]) = Machines::named(["a"]);
        one_master(&[&a]);
        add_disk(&a, "small", "64M", "");
        format(&a, "new", "1G");
        let add = printed(&a, kind::DISK_FULL, "disk add");
        a.ok(&format!(
            "mount new.img new; {add} new/dfs --replace small/dfs"
        ));
        until_ended(&a, kind::DISK_FULL);
    }

    #[test]
    fn a_drain_under_load_names_a_lack_of_space_and_then_empties_its_disk() {
        let (_machines, [a, b, c]) = Machines::named(["a", "b", "c"]);
        three_lines([&a, &b, &c]);
        c.fails("dfs disk drain var/lib/dfs/minion", "only disk");
        a.ok(WRITE);
        add_disk(&c, "small", "64M", "");
        c.ok("fallocate -l 45M small/ballast");
        let minion = c.ok(MINION);
        let drain = c.start("dfs disk drain var/lib/dfs/minion --wait 2> said");
        c.until("grep 'lack space' said");
        obey(&c, kind::DRAIN_WAITS, "undrain");
        drop(drain);
        under_load([&a, &c], 0, || {
            add_disk(&c, "large", "1G", "--replace small/dfs");
            c.ok("umount small; dfs disk drain var/lib/dfs/minion --wait; dfs disk list c | grep drained");
        });
        assert_eq!(c.ok(MINION), minion);
        kill(&c, "minion");
        start(&c, "minion");
        c.until(&format!(
            "{HEALTHY}; dfs disk list c | grep drained; dfs check; {READ}"
        ));
    }

    #[test]
    fn last_copies_on_a_failed_disk_are_named_and_given_up_only_on_request() {
        let (_machines, [a, b, c]) = Machines::named(["a", "b", "c"]);
        one_master(&[&a, &b, &c]);
        add_disk(&c, "disk1", "1G", "");
        c.ok("dfs disk drain var/lib/dfs/minion --wait");
        a.ok("dfs policy set mnt/dfs --copies 1");
        // A repair may copy the block to another machine when its disk returns.
        let write_on_c = || {
            c.ok(WRITE);
            a.ok("dfs snapshot create; dfs locate mnt/dfs/numbers | grep -F '(c)'");
        };
        write_on_c();
        c.fails("umount -l disk1; dfs disk remove disk1/dfs", "stays");
        c.ok("mount disk1.img disk1; dfs disk add disk1/dfs");
        a.until(&format!("{HEALTHY}; {READ}"));
        write_on_c();
        break_disk(&c, "disk1");
        let remove = printed(&a, kind::DISK_FAILED, "disk remove");
        c.fails(&remove, "/numbers");
        a.fails("dfs machine retire c", "/numbers");
        c.ok("umount disk1; mkdir moved; mount disk1.img moved; dfs disk add moved/dfs");
        a.until(&format!("{HEALTHY}; {READ}"));

        write_on_c();
        break_disk(&c, "moved");
        let remove = printed(&a, kind::DISK_FAILED, "disk remove");
        c.ok(&format!("{remove} --lose-blocks | cat; umount moved"));
        until_ended(&a, kind::DISK_FAILED);
        a.fails(&printed(&a, kind::BLOCKS_UNREADABLE, "check"), "/numbers");
        a.ok("dfs status | grep ^failing; rm mnt/dfs/numbers");
        until_ended(&a, kind::BLOCKS_UNREADABLE);
        a.ok("dfs status > said; ! grep ^failing said");
        obey(&a, kind::PAST_UNREADABLE, "forget");
    }

    #[test]
    fn a_slow_disk_is_named_alone_and_delays_no_start_of_the_other() {
        let (_machines, [a]) = Machines::named(["a"]);
        one_master(&[&a]);
        a.ok(&format!("{WRITE}; dfs disk add var/lib/dfs/minion --slow"));
        add_disk(&a, "sick", "1G", "--fast");
        a.until("dfs disk list | grep 'fast .*/sick/'");
        a.ok("head -c 70M /dev/zero > mnt/dfs/large; sync mnt/dfs/large; ls sick/dfs/blocks | grep .");
        // A folder in the place of the probe keeps the disk from recovering.
        a.ok("dfs disk add sick/dfs --slow; mkdir sick/dfs/probe
              fsfreeze -f sick; trap 'fsfreeze -u sick' EXIT
              (seq 9999 >> mnt/dfs/large; sync mnt/dfs/large) &> /dev/null &
              timeout 50 sh -c 'until dfs disk list | grep crawls.*/sick/; do sleep 0.2; done'");
        a.ok(&format!(
            "{} --wait",
            printed(&a, kind::DISK_SLOW, "/sick/dfs")
        ));
        until_ended(&a, kind::DISK_SLOW);

        kill(&a, "minion");
        // A lease makes the opening of the list wait.
        let lease = a.start(
            "touch sick/dfs/sealed; exec python3 -c 'import fcntl, signal
signal.signal(signal.SIGIO, signal.SIG_IGN)
file = open(\"sick/dfs/sealed\", \"r+\")
fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_WRLCK)
open(\"leased\", \"w\")
signal.pause()'",
        );
        a.until("test -e leased");
        start(&a, "minion");
        let list = printed(&a, kind::DISK_STARTING, "disk list");
        a.ok(&format!("{list} | grep starting.*/sick/; {READ}; {WRITE}"));
        drop(lease);
        until_ended(&a, kind::DISK_STARTING);
        a.until("dfs check");
    }

    #[test]
    fn nothing_is_written_below_a_bare_mount_point() {
        let (_machines, [a]) = Machines::named(["a"]);
        one_master(&[&a]);
        format(&a, "disk", "200M");
        a.ok("echo $PWD/disk.img $PWD/disk ext4 nofail > etc/fstab");
        let backup = "dfs backup disk/backups --every 1h --no-timer";
        a.fails("dfs disk add disk/dfs", "nothing is mounted");
        a.fails(backup, "nothing is mounted");
        a.ok("mkdir own; touch own/marker own/letter");
        a.fails("dfs disk add own", "has other files");
        a.ok(&format!(
            "mount disk.img disk; {backup}; dfs disk add disk/dfs"
        ));
        kill(&a, "minion");
        a.ok("umount disk");
        start(&a, "minion");
        a.until("dfs disk list | grep failed");
        a.ok("rmdir disk");
    }

    #[test]
    fn the_encrypted_disk_shows_no_name_and_no_content() {
        const SECRET: &str = "swordfish";
        let (_machines, [a, b]) = Machines::named(["a", "b"]);
        format(&a, "var", "2G");
        // These replace the host's /etc/fscrypt.conf and /.fscrypt.
        let confine = "export FSCRYPT_CONF=$PWD/fscrypt.conf FSCRYPT_ROOT_MNT=$PWD/var";
        let follow = |words| {
            let steps = recipe("disks", words).replace(" /var/", " $PWD/var/");
            a.ok(&format!("{confine}\n{steps}"))
        };
        a.ok("tune2fs -O encrypt var.img; mount var.img var; mkdir -p var/lib logs; ln -s ../logs var/log");
        follow("fscrypt encrypt");
        a.ok("test $(stat -c %a var/lib/dfs) = 755");
        one_master(&[&a, &b]);
        let lines = format!("seq -f '{SECRET} %g' 9000");
        a.ok(&format!(
            "cd mnt/dfs; echo {SECRET} > {SECRET}; {lines} > large; dfs sync ."
        ));
        kill(&b, "minion");
        kill(&a, "minion");
        let writer = a.start(&format!("({lines}; exec sleep inf) | cat > mnt/dfs/unsent"));
        a.until(&format!(
            "test $(stat -c %s mnt/dfs/unsent) = $({lines} | wc -c)"
        ));
        kill(&a, "master");
        a.until(&format!("grep -r {SECRET} var/lib/dfs/unsent"));
        kill(&a, "mount");
        drop(writer);
        for folder in ["master", "minion"] {
            a.ok(&format!("grep -rq {SECRET} var/lib/dfs/{folder}"));
        }
        a.until("umount var");
        a.ok(&format!(
            "test $(grep -c {SECRET} var.img) = 0; mount var.img var; find var > before"
        ));
        for daemon in ["master", "minion"] {
            a.fails(
                &format!("dfs-{daemon} --config etc/dfs/{daemon}.toml"),
                "key not available",
            );
        }
        a.ok("find var | cmp - before");
        follow("fscrypt unlock");
        start(&b, "minion");
        ["master", "minion", "mount"]
            .iter()
            .for_each(|daemon| start(&a, daemon));
        b.until(&format!(
            "cd mnt/dfs; grep {SECRET} {SECRET}; {lines} | cmp - large; {lines} | cmp - unsent"
        ));
    }
}
