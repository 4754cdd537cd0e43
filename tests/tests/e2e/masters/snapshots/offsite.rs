//! Backs up with restic to a folder and to an S3 service, loses machines, and restores.

use super::{
    super::{
        kill, one_master, three_lines,
        upkeep::{await_kind, obey, printed, recipe, until_ended},
    },
    AS, EVERYTHING, manifest,
};
use dfs_host::report::kind;
use dfs_tests::{
    cluster::{Machine, Machines},
    kernel, shell,
};
use std::os::unix::process::ExitStatusExt;

pub(super) const INIT: &str = "dfs offsite init $PWD/../repository --key ../key --no-timer";

/// Copies the programs to a folder that a user may enter.
const OWN_TOOLS: &str = "mkdir bin; cp $(command -v dfs restic) bin; PATH=$PWD/bin:$PATH";

/// Kills all processes of a machine.
fn destroy(machine: &Machine) {
    dfs_tests::mount::abandon(&machine.mount());
    machine
        .processes()
        .into_iter()
        .for_each(|pid| _ = kernel::signal(pid, libc::SIGKILL));
}

/// Starts a command, and kills it with its children once restic works on this verb and `until` holds.
fn interrupt(machine: &Machine, command: &str, verb: &str, until: &str) {
    let running = machine.start(&format!("echo $$ > pid; exec {command}"));
    let killer = machine.start(&format!(
        "until test -s pid && {until} && pgrep -P $(< pid) -f 'restic.* {verb} ' > child; do sleep 0.02; done
         kill -9 $(< pid) $(< child); rm pid"
    ));
    let ended = running.end(shell::PATIENCE);
    assert_eq!(ended.status.signal(), Some(libc::SIGKILL), "{ended:?}");
    killer.end(shell::PATIENCE).assert_success();
}

mod waiting_as_root {
    use super::*;

    #[test]
    fn the_fire_drill() {
        let (_machines, [a, b, c, vault, d, e, f]) =
            Machines::named(["a", "b", "c", "vault", "d", "e", "f"]);
        let _s3 = vault.start("MINIO_UPDATE=off MINIO_BROWSER=off MINIO_ROOT_USER=access MINIO_ROOT_PASSWORD=secret-key HOME=$PWD exec minio server data");
        three_lines([&a, &b, &c]);
        a.ok(EVERYTHING);
        a.ok("cd mnt/dfs; mkdir db; head -c 60M /dev/urandom > all/random; chmod 750 .; setfattr -n user.root -v yes .
              dfs quota set all --bytes 1GiB --inodes 999; dfs policy set all/deep --copies 2; dfs policy set db --snapshots none
              dfs snapshot keep 9m,8h,7d; sqlite3 db/db 'create table t(n)'; mkdir ../../plain; cd ../..
              dfs mount -o snapdir=none plain; mkdir plain/all/.snapshot; touch plain/all/.snapshot/real; dfs umount plain");
        let settings = "dfs quota list | awk '/all/ { print $NF, $3, $4 }'; dfs policy list; dfs snapshot list | grep -o 'keeping [^;]*'; stat -c %a mnt/dfs; getfattr -d mnt/dfs";
        let before = (manifest(&a, "mnt/dfs/all"), a.ok(settings));
        vault.until("curl -fs 127.0.0.1:9000/minio/health/ready");
        let init = recipe("offsite", "AWS_ACCESS_KEY_ID").replace(
            "https://s3.example.org",
            &format!("http://{}:9000", vault.host().address()),
        );
        let init = init
            .replace("/media/usb", "..")
            .replace("=ID", "=access")
            .replace("=SECRET", "=secret-key")
            .replace("sudo -E ", "");
        a.ok(&format!("{} --no-timer", init.trim_end()));
        b.ok("dfs offsite join ../dfs.key --no-timer");
        let sqlite = c.start("until test -e stop; do sqlite3 mnt/dfs/db/db 'insert into t values(randomblob(5000))'; done");
        interrupt(
            &a,
            "dfs offsite run",
            "backup",
            "test -d ../vault/data/dfs/data",
        );
        b.ok("dfs offsite run; dfs status | grep '^offsite   complete'; dfs offsite run --if-due | wc -c | grep -x 0");
        c.ok("touch stop");
        sqlite.end(shell::PATIENCE).assert_success();
        a.ok(r#"sed -n "s/.*PASSWORD='\(..*\)'/\1/p" ../dfs.key > ../password; grep -qFf ../password ../dfs.key
            code=0; grep -rlFf ../password ../[abc]/var || code=$?; test $code = 1"#);
        [&a, &b, &c].into_iter().for_each(destroy);

        three_lines([&d, &e, &f]);
        let restore = recipe("offsite", "offsite restore")
            .replace(" /mnt", " mnt")
            .replace(" dfs.key", " ../dfs.key")
            .replace("sudo ", "");
        interrupt(
            &d,
            restore.trim_end(),
            "restore",
            "test -s mnt/dfs/all/random",
        );
        d.ok(&restore);
        assert_eq!((manifest(&e, "mnt/dfs/all"), e.ok(settings)), before);
        e.ok("test $(sqlite3 mnt/dfs/db/db 'pragma integrity_check') = ok; test \"$(ls -A mnt/dfs | xargs)\" = 'all db'; dfs check");
        d.fails(&restore, "not empty");

        d.ok("dfs offsite join ../dfs.key --no-timer; dfs offsite run");
        d.fails("dfs offsite restore ../dfs.key local", "--filesystem");
        d.ok("test $(dfs offsite list | grep -c complete) = 2");
    }

    #[test]
    fn a_second_backup_reads_only_changed_files_and_restores_without_dfs() {
        let (_machines, [a, b]) = Machines::named(["a", "b"]);
        one_master(&[&a, &b]);
        a.ok(EVERYTHING);
        a.ok(&format!(
            "{INIT}; chmod 0 mnt/dfs/all/none; chmod 555 mnt/dfs/all/deep; dfs offsite run; seq 99999 > mnt/dfs/all/deep/er/7"
        ));
        let read = || {
            a.ok("curl -s 127.0.0.1:7480/metrics | awk '/seconds_count.*\"past\"/ { print $2 }'")
                .trim()
                .parse::<u32>()
                .unwrap()
        };
        let first = read();
        a.ok("dfs offsite run");
        assert!(read() - first < first / 2, "{first} {}", read());
        a.ok("set -a; . ../key; restic --no-cache snapshots --json --latest 1 | grep '\"files_new\":0,\"files_changed\":2,'");
        b.ok("cp ../key THIS-FILE; eval \"RESTIC_CACHE_DIR=$PWD/cache; export RESTIC_CACHE_DIR; $(sed -n 's/^# Without dfs: //p' THIS-FILE)\"
              diff -r mnt/dfs/all/deep DIRECTORY/all/deep
              (printf '\\357\\273\\277'; sed 's/$/\\r/' ../key) > saved; dfs offsite restore saved one --only '/all/deep/er/7'
              test $(find one -type f) = one/all/deep/er/7");
        b.ok(&format!("{OWN_TOOLS}; {AS}; install -d -o 11 home; chmod -R a+rX ../repository saved
              HOME=/nonexistent as 11 dfs offsite restore saved home/back --only all; cmp {{mnt/dfs,home/back}}/all/large; test ! -e home/back/all/null"));
        b.fails("dfs offsite restore saved two --only typo", "lacks /typo");
        b.fails(
            "dfs offsite restore saved two --at 2001-01-01",
            "no complete backup",
        );
        b.ok("test ! -e two; mkdir -p used/all; echo newer > used/all/small");
        b.fails(
            "strace -o /dev/null -P $PWD/used -e inject=getdents64:error=EIO dfs offsite restore saved used",
            "Input/output error",
        );
        b.ok("grep -x newer used/all/small");
        a.ok("rm mnt/dfs/all/small; dfs forget mnt/dfs/all/small | grep 'off-site backups still'");
    }

    #[test]
    fn a_wrong_key_or_repository_names_its_remedy_and_changes_nothing() {
        let (_machines, [a]) = Machines::named(["a"]);
        one_master(&[&a]);
        a.fails("dfs offsite run", "dfs offsite init");
        a.fails(
            "dfs offsite init mnt/dfs/r --key k --no-timer",
            "inside a dfs mount",
        );
        a.fails(
            "dfs offsite init r --key mnt/dfs/k --no-timer",
            "inside a dfs mount",
        );
        a.fails(
            "dfs offsite init https://host/r --key k --no-timer",
            "s3:https",
        );
        a.fails(
            "PATH=$DFS_BIN dfs offsite init r --key k --no-timer",
            "restic 0.17",
        );
        a.ok("mkdir bin; ln -s /bin/false bin/ssh");
        a.fails(
            "PATH=$PWD/bin:$PATH dfs offsite init sftp:u@vault:/r --key k --no-timer",
            "without a prompt",
        );
        let _frozen = a.start("exec python3 -c 'import socket, signal; s = socket.create_server((\"127.0.0.1\", 9000)); signal.pause()'");
        a.until(": < /dev/tcp/127.0.0.1/9000");
        a.fails("AWS_ACCESS_KEY_ID=a AWS_SECRET_ACCESS_KEY=b dfs offsite init s3:http://127.0.0.1:9000/bucket --key k --no-timer", "does not answer");
        a.ok(&format!("test ! -e k; test ! -e r; test ! -e etc/dfs/offsite.key; {INIT}; test $(stat -c %a ../key) = 600"));
        a.fails(INIT, "exists");
        a.ok(r#"printf '#!/bin/bash\n[[ " $* " = *" snapshots "* ]] || exec %s "$@"' $(command -v restic) > bin/restic; chmod +x bin/restic"#);
        a.fails("PATH=$PWD/bin:$PATH dfs offsite list", "no list of backups");
        a.ok("sed \"s/PASSWORD='/&x/\" ../key > wrong; sed \"s/repository'/typo'/\" ../key > typo");
        a.fails("dfs offsite join wrong --no-timer", "password is wrong");
        a.fails("dfs offsite restore typo new", "no repository");
        a.fails("dfs offsite init r --key k --no-timer", "offsite stop");
        a.ok("cmp ../key etc/dfs/offsite.key; test ! -e ../typo; dfs offsite stop");
        a.fails(
            "dfs offsite init ../repository --key k --no-timer",
            "repository already",
        );
        a.ok("test ! -e k");
    }

    #[test]
    fn a_backup_returns_over_sftp() {
        let (_machines, [a]) = Machines::named(["a"]);
        one_master(&[&a]);
        a.ok(r#"mkdir bin; printf '#!/bin/sh\nexec /usr/lib/openssh/sftp-server' > bin/ssh; chmod +x bin/ssh; PATH=$PWD/bin:$PATH
            seq 99999 > mnt/dfs/numbers; dfs offsite init sftp:u@vault:$PWD/far --key k --no-timer; dfs offsite run
            test -s far/config; dfs offsite restore k back; cmp {mnt/dfs,back}/numbers"#);
    }

    #[test]
    fn a_broken_link_is_neither_a_full_nor_a_damaged_repository_and_costs_no_upload() {
        let (_machines, [a]) = Machines::named(["a"]);
        one_master(&[&a]);
        let over = |link: &str, command: &str| {
            let link = link.replace("SFTP", "/usr/lib/openssh/sftp-server");
            format!(
                "printf '#!/bin/bash\\n%s\\nexit 255' '{link}' > bin/ssh; chmod +x bin/ssh; PATH=$PWD/bin:$PATH; {command}"
            )
        };
        let cut = |bytes| format!("exec 3<&0; stdbuf -o0 head -c {bytes} < <(SFTP <&3)");
        let packs = "find far/data -type f ! -name '*temp*'";
        a.ok("mkdir bin; head -c 24M /dev/urandom > mnt/dfs/file");
        a.ok(&over(
            "exec SFTP",
            "RESTIC_PACK_SIZE=4 dfs offsite init sftp:u@vault:$PWD/far --key k --no-timer",
        ));
        let broken = "link to the storage has broken";
        a.fails(
            &over("stdbuf -o0 head -c 24M | SFTP", "dfs offsite run"),
            broken,
        );
        a.ok(&format!("{packs} -size +1M | grep . > uploaded"));
        a.fails(&over("", "dfs offsite run"), "SFTP login");
        a.ok(&over("exec SFTP", "dfs offsite run"));
        // No pack is deleted, and none is uploaded twice.
        a.ok(&format!(
            "ls $(< uploaded); test $(cat $({packs}) | wc -c) -lt $((25 << 20))"
        ));

        a.fails(
            &over(&cut("1M"), "dfs offsite check --all 2>&1 | tee said >&2"),
            broken,
        );
        a.ok("! grep damaged said");
        // These breaks meet the listings of the keys and the packs, which restic would retry for 15 minutes.
        for bytes in ["700", "50K"] {
            a.fails(&over(&cut(bytes), "dfs offsite check"), broken);
        }
        await_kind(&a, kind::OFFSITE_DAMAGED, false);
        a.ok(&over("exec SFTP", "echo new > mnt/dfs/later; dfs offsite run; dfs offsite restore k back; diff -r mnt/dfs back"));
        for damage in ["truncate -s 9", "rm"] {
            let check = format!("{damage} $(head -n 1 uploaded); dfs offsite check");
            a.fails(&over("exec SFTP", &check), "is damaged");
        }
    }

    #[test]
    fn restic_gets_the_environment_of_the_timer_in_init_and_no_setting_of_the_caller() {
        let (_machines, [a]) = Machines::named(["a"]);
        one_master(&[&a]);
        a.ok(&format!(
            r#"mkdir bin; printf '#!/bin/sh\ncase "$*" in *config*) env | sort > %s/seen; esac; exec %s "$@"' $PWD $(command -v restic) > bin/restic
            chmod +x bin/restic; PATH=$PWD/bin:$PATH; export RESTIC_HOST=laptop
            HOME=$PWD SSH_AUTH_SOCK=agent RESTIC_COMPRESSION=off {INIT}; grep -x RESTIC_COMPRESSION=off seen; mv seen first
            env -i PATH="$PATH" HOME=~root DFS_ROOT="$DFS_ROOT" dfs offsite run; grep -v ^DFS_ROOT= seen | diff first -
            SSH_AUTH_SOCK=agent dfs offsite list | grep complete; grep SSH_AUTH_SOCK seen"#
        ));
    }

    #[test]
    fn only_the_first_timer_announces_the_first_backup() {
        shell::ok_in_namespaces(
            r#"mount -t tmpfs tmpfs /run; mkdir -p /run/{systemd/system,upper,work,test/bin}; cd /run/test
            mount -t overlay -o lowerdir=/etc,upperdir=/run/upper,workdir=/run/work etc /etc
            for own in /var/lib /var/cache; do mount -t tmpfs tmpfs $own; done
            rm -rf /etc/dfs; mkdir -p /etc/systemd/system; ln -s /bin/true bin/systemctl
            export XDG_STATE_HOME=$PWD/state PATH=$PWD/bin:$DFS_BIN:$PATH
            dfs up m --data data --minions 1; export DFS_MASTER=$(head -n 1 data/master/address)
            dfs offsite init $PWD/repository --key key | grep 'first backup has started'
            grep "^Environment=.PATH=.*$(dirname "$(command -v restic)"):" /etc/systemd/system/dfs-offsite.service
            dfs offsite join key | grep 'takes its turn'"#,
        );
    }

    #[test]
    fn late_failed_and_damaged_backups_raise_alarms_until_their_remedies() {
        let (_machines, [a, b, c]) = Machines::named(["a", "b", "c"]);
        three_lines([&a, &b, &c]);
        a.ok(&format!("dfs master lead b; {INIT} --every 1s"));
        kill(&b, "master");
        let run = printed(&a, kind::OFFSITE_LATE, "offsite run");
        obey(&a, kind::OFFSITE_LATE, "offsite stop");
        a.ok("dfs offsite join ../key --no-timer; mkdir mnt/dfs/one; dfs policy set mnt/dfs/one --copies 1; seq 99999 > mnt/dfs/safe");
        c.ok("seq 99999 > mnt/dfs/one/lost; dfs umount mnt/dfs");
        a.ok("dfs locate mnt/dfs/one/lost | grep -F '(c)'");
        c.until("dfs locate /one/lost --master 127.0.0.1:7400 | grep sealed");
        c.ok("for block in $(grep -rl 99999 var/lib/dfs/minion/blocks); do : > $block; done");
        a.fails(&run, "1 file cannot be read");
        let alarm = await_kind(&a, kind::OFFSITE_FAILED, true)
            .unwrap()
            .to_string();
        assert!(alarm.contains("on a") && !alarm.contains("lost"), "{alarm}");
        a.ok("dfs offsite list | grep 'partial, lacks /one/lost'; dfs offsite restore ../key part --partial; cmp part/safe mnt/dfs/safe; rm mnt/dfs/one/lost");
        a.ok("test -z \"$(dfs offsite run --if-due 2>&1)\"");
        obey(&a, kind::OFFSITE_FAILED, "offsite run");
        a.ok("pack=$(ls -S ../repository/data/*/* | sed -n 1p); cp $pack pack; echo $pack > name; echo rot | dd of=$pack conv=notrunc");
        a.fails("dfs offsite check --all", "is damaged");
        a.fails("dfs offsite run", "damaged");
        a.ok("dfs offsite list | tail -n 1 | grep partial");
        let check = printed(&a, kind::OFFSITE_DAMAGED, "check");
        a.ok(&format!("cp pack $(< name); {check}"));
        until_ended(&a, kind::OFFSITE_DAMAGED);
    }
}
