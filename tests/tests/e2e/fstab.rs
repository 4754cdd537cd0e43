//! dfs with the system's tools: mount(8), /etc/fstab, autofs, shutdown and cluster discovery.
//!
//! Each test has its own mount, network and process namespaces. It sees no other cluster, installs
//! nothing on the host, and its daemons end with it.

use dfs_tests::shell;

/// Installs the mount programs and starts a master at `$M`. Small files need no minion.
const MACHINE: &str = r#"
for own in /run /var/lib /var/log; do mount -t tmpfs tmpfs $own; done
mkdir -p /run/test/{sbin,bin,m,n}; cd /run/test
cp -a "$TOP"/packaging/*mount.* sbin; sed -i "s|^PATH=.*|export PATH=$PWD/bin:$DFS_BIN:$PATH|" sbin/*
mount --bind sbin /sbin
export HOME=$PWD PATH=$PWD/bin:$DFS_BIN:$PATH LIBMOUNT_FSTAB=$PWD/fstab LC_ALL=C
unset DFS_MASTER XDG_STATE_HOME XDG_RUNTIME_DIR
has() { [[ ,$(findmnt -no OPTIONS "$PWD/m"), = *,$1,* ]]; }
master() { dfs-master --data "$1" --listen "${2:-127.0.0.1:0}" --reserve 1MiB & eventually test -s "$1/address"; }
master "$PWD/my c++ dätä"; MASTER=$!
M=$(grep ^127 my*/address) SOCKET=$(grep ^unix: my*/address)
set -x
"#;

fn on_a_machine(script: &str) {
    shell::ok_in_namespaces(&format!("{MACHINE}{script}\nexit"));
}

mod as_root {
    use super::*;

    #[test]
    fn mount_all_mounts_each_line_once() {
        on_a_machine(
            r#"for source in "$M" "$M,$M" "dfs@$M"; do
                echo "$source $PWD/m dfs defaults,_netdev 0 0" > fstab
                mount -a; mount -a
                test "$(findmnt -no SOURCE "$PWD/m")" = "$source"
                dfs ls m; umount m; fails mountpoint m
            done"#,
        );
    }

    #[test]
    fn a_subdirectory_serves_commands_and_the_past_across_a_reload_and_a_crash() {
        on_a_machine(
            r#"master "$PWD/default" 127.0.0.1:7400; export DFS_TIMEOUT=60s
            dfs mount 127.0.0.1 n; top="n/a/b, c"; mkdir -p "$top/d"; ln -s a n/link; echo outside > n/f
            refused() { fails dfs mount ":$1" m 2> out; grep "$2" out; }
            refused /link/b '"/link" is a symbolic link'; refused /f 'not a directory'
            refused /none 'does not exist'; refused /a/.. without
            dfs mount ':/a//b, c/' m; dfs mounts | grep '7400:/a/b, c'
            fails test -e m/f; ls m; echo inside > "$top/f"; grep inside m/f; ls m | grep -x f
            chmod 751 "$top"; test "$(stat -c %a,%i m)" = "$(stat -c %a,%i "$top")"
            ln -s "$PWD/m/d" m/in; ln -s ../../f m/out; mv m/f m/d; ln m/d/f m/f
            dfs stat m/in/f; fails dfs ls m/out; dfs why m/f | grep '^/a/b, c/f'
            dfs get m/f got; dfs put got m/put; grep inside "$top/put"
            dfs quota set m --bytes 1MiB; df -k --output=size m | grep -w 1024
            dfs snapshot create first --master 127.0.0.1; rm m/put
            grep inside m/.snapshot/first/put; dfs undo m/put; grep inside m/put
            fails dfs undo m --at first 2> out; grep "below it" out
            mkdir old; dfs mount ':/a/b, c' old --at first; dfs reload old; grep inside old/put
            mv n/a n/moved; mkdir -p "$top"; touch "$top/f"
            fails dfs stat m/f 2> out; grep 'has moved' out
            dfs reload m; echo reloaded > m/g; sync m/g
            kill -KILL $(dfs mounts | sed -n 's|.*/m  from.* pid \([0-9]*\).*|\1|p')
            eventually touch m/crashed; ls n/moved/b*/{g,crashed}; dfs umount m"#,
        );
    }

    #[test]
    fn a_mount_of_fstab_takes_no_writes_until_a_late_master_answers() {
        on_a_machine(
            r#"dfs mount "$M" n; mkdir n/home; echo text > n/home/f; dfs umount n
            printf '#!/bin/sh\necho starting\n' > bin/systemctl
            printf '#!/bin/sh\necho "$@" > /run/test/flagged\n' > bin/chattr; chmod +x bin/*
            echo "$M $PWD/m dfs user 0 0" > fstab; mount m; umount m; test ! -e flagged
            echo "$M $PWD/m dfs defaults 0 0" > fstab; mount m; umount m; rm flagged
            echo "$M:/home/ $PWD/m dfs defaults 0 0" > fstab
            kill -STOP $MASTER; mount -a; fails touch m/astray; grep -x "+i $PWD/m" flagged
            kill -CONT $MASTER; eventually grep text m/f; mount -a"#,
        );
    }

    #[test]
    fn a_mount_reports_its_disk_cache_and_mistyped_options() {
        on_a_machine(
            r#"warns() { dfs mount "$M" m -o "acl,$1" 2> out; grep "$2" out; dfs mounts > shown; dfs umount m; }
            warns 'cache_dir=~/c' 'not expanded'; fails grep cache shown; test ! -e ./~
            warns "cache_dir=$PWD/c,cache_size=50" 'cache_size: 50 B is too small'; grep 'holds up to 50 B' shown
            touch file; warns "cache_dir=$PWD/file/c" 'Not a directory'; grep 'is bypassed' shown"#,
        );
    }

    #[test]
    fn options_of_mount_and_remount_take_effect() {
        on_a_machine(
            r#"mount -t dfs "$M" m
            has allow_other; has nosuid; has nodev
            mount -o remount,ro,nosuid m; has nosuid; fails touch m/file
            mount -o remount,rw,suid m; fails has nosuid; touch m/file
            (cd m; fails umount "$PWD"); umount m
            mount -t dfs -o suid,dev "$M" m; fails has nosuid; fails has nodev; umount m
            mount -t dfs -o user "$M" m; has nosuid; has nodev; umount m
            echo "$M $PWD/m dfs defaults,suid 0 0" > fstab
            mount m; fails has nosuid; has nodev; mount -o remount,ro m; has ro; fails has nosuid; has nodev; umount m; : > fstab
            rmdir m 2> /dev/null || chattr -i m; mkdir -p m
            mount -t dfs -o nosymfollow,lazytime,norelatime "$M" m; ln -s file m/link; fails cat m/link; umount m
            touch m/covered; code=0; mount -t dfs "$M" m || code=$?; test $code = 32
            mount -t dfs -o owner_only,nonempty "$M" m; has rw; fails has allow_other"#,
        );
    }

    #[test]
    fn a_setting_is_also_a_mount_option() {
        on_a_machine(
            r#"fails mount -t dfs -o op-timeout=soon "$M" m 2> out; grep 'op-timeout.*invalid value' out
            fails mount -t dfs "dfs://$M/home" m 2> out; grep -F "write $M:/home" out
            fails dfs "$M" "$PWD/m" -o rw,dev,suid 2> out; grep -F "write \`$M $PWD/m dfs" out
            mount -t dfs -o _netdev,op-timeout=1s,stop_timeout=1s,log=debug "$M" m
            kill -STOP $MASTER; fails mkfifo m/pipe; kill -CONT $MASTER
            grep DEBUG /var/log/dfs/*"#,
        );
    }

    #[test]
    fn umount_returns_only_after_the_mount_has_ended() {
        on_a_machine(
            r#"daemon() { pgrep -f "dfs-fuse.*$PWD/m"; }
            for point in m "$PWD/m"; do
                dfs mount "$M" m; unshare --mount umount "$point"; daemon
                exec 7>> m/file; code=0; umount -v -n "$point" 2> out || code=$?; test $code = 32; grep '^dfs: ' out
                echo stored >&7; exec 7>&-; umount "$point"; fails daemon
            done
            dfs mount "$M" m; test "$(grep -c stored m/file)" = 2"#,
        );
    }

    #[test]
    fn a_mount_that_ends_with_its_container_defers_nothing() {
        on_a_machine(
            r#"dfs mount "$M" n
            for round in 1 2 3 4 5; do
                env -u DFS_FUSE_SUPERVISED unshare --mount --pid --fork --mount-proc bash -ec "dfs mount $M m
                    mkdir m/$round; for name in {1..40}; do echo \$name > m/$round/\$name; done; mv m/$round/40 m/$round/done"
                test "$(cat n/$round/* | wc -l)" = 40; grep -x 40 n/$round/done
            done"#,
        );
    }

    #[test]
    fn a_master_opens_no_port_unasked() {
        on_a_machine(
            r#"dfs-master --data "$PWD/bare" --reserve 1MiB & eventually dfs ls / --master "unix:$PWD/bare/socket"
            test "$(cat bare/address)" = "unix:$PWD/bare/socket"; test -z "$(ss -Htln 'sport = 7400')""#,
        );
    }

    #[test]
    fn an_automounter_mounts_on_first_access() {
        // The shell acts as systemd does: it owns the trigger, and runs mount(8) in its own process group.
        on_a_machine(
            r#"mkfifo requests; exec 7<> requests
            mount -t autofs -o fd=7,minproto=5,maxproto=5,direct automounter m
            setsid ls m &
            timeout 30 head -c 1 <&7 > /dev/null
            dfs mount "$M" n; mkdir n/sub; mount -t dfs "$M:/sub" m
            echo text > m/file; dfs stat m/file; grep text n/sub/file"#,
        );
    }

    #[test]
    fn umount_at_shutdown_waits_for_the_last_write() {
        on_a_machine(
            r#"printf '#!/bin/sh\necho stopping\n' > bin/systemctl
            printf '#!/bin/sh\n%s "$@" || { touch busy; exit 1; }\n' "$(command -v fusermount3)" > bin/fusermount3
            chmod +x bin/*
            mount -t dfs "$M" m; exec 7> m/file
            umount "$PWD/m" -c 7>&- &
            eventually test -e busy; echo last >&7; exec 7>&-
            wait $!; fails mountpoint m
            mount -t dfs "$M" m; grep last m/file
            exec 7>> m/file; echo held >&7
            dfs umount --grace 100ms m 7>&-; exec 7>&-; fails mountpoint m
            mount -t dfs "$M" m; grep held m/file"#,
        );
    }

    #[test]
    fn mounting_needs_no_writable_folder() {
        on_a_machine(
            r#"mkdir /run/log frozen
            for folder in /var/log frozen; do mount -t tmpfs -o ro tmpfs $folder; done
            export HOME=$PWD/frozen TMPDIR=$PWD/frozen
            dfs mount m --master "$M"; dfs umount m
            test "$(stat -c %a /run/log/dfs/*.log)" = 600
            mount -t tmpfs -o ro tmpfs /run/log
            fails dfs mount m --master "$M" -o misspelt 2> out; grep 'option "misspelt"' out
            dfs mount m --master "$M" -- --log debug 2> out; grep 'without a log' out
            echo text > m/file; dfs umount m
            dfs status --master "$M" --json | grep -F '"sessions": []'"#,
        );
    }

    #[test]
    fn a_dead_master_is_reported_and_does_not_delay_umount() {
        on_a_machine(
            r#"dfs mount m --master "$M"; kill -KILL $MASTER; fails wait $MASTER
            dfs umount --timeout 1500ms m
            fails dfs-fuse m --master "$M" --wait 200ms 2> out; grep 'Connection refused' out"#,
        );
    }

    #[test]
    fn a_request_timeout_of_the_kernel_causes_a_warning() {
        // Plain files cover the sysctls, which apply to the whole host.
        on_a_machine(
            r#"mkdir -p fs/fuse; echo 0 > fs/fuse/default_request_timeout; echo 60 > fs/fuse/max_request_timeout
            mount --bind fs /proc/sys/fs; dfs mount m --master "$M"
            grep 'WARN.*fs.fuse.max_request_timeout is 60 s' /var/log/dfs/*
            fails grep default_request_timeout /var/log/dfs/*"#,
        );
    }

    #[test]
    fn the_only_cluster_is_found_from_any_directory() {
        on_a_machine(
            r#"identity() { dfs status --timeout 20s --json "$@" | grep '"filesystem"'; }
            finds() { found=$(identity); test "$found" = "$(identity --master "$1")"; }
            fails dfs status 2> out; grep 'it is the default' out
            dfs mount m --master "$SOCKET"; dfs mount n --master "$SOCKET"; finds "$M"
            "$TOP/scripts/quickstart" --minions 1; quick=$(head -n 1 .local/state/dfs/*/master/address)
            fails dfs status 2> out; grep -F "$SOCKET" out; grep -F "$quick" out
            (cd m; finds "$M")
            for point in m n dfs; do dfs umount $point; done; finds "$quick"
            master /var/lib/dfs/master; finds "$(head -n 1 /var/lib/dfs/master/address)"
            master "$PWD/default" 127.0.0.1:7400; finds 127.0.0.1:7400"#,
        );
    }
}
