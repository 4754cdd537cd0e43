//! Tests that a kernel follows the directories that another mount moves, and a slow unmount.

use dfs_tests::{cluster::Cluster, process::binary, shell};

/// Runs a script with the mounts `$a` and `$b`. `arrives` waits for a working directory's path.
fn on_two_mounts(script: &str) {
    let cluster = Cluster::with_mounts(2);
    let ([a, b], dfs, folder) = (cluster.paths(), binary("dfs"), cluster.folder());
    shell::ok(&format!(
        r#"a={a:?} b={b:?} dfs={dfs:?}; cd {folder:?}
        arrives() {{ until [ "$(readlink /proc/$$/cwd)" = $1 ]; do sleep 0.02; done; }}
        mkdir $a/{{new,running,done}}; set -x
        {script}"#
    ));
}

#[test]
fn a_directory_that_another_mount_has_moved_can_be_moved_at_once() {
    on_two_mounts(
        "mkdir $b/new/{1,2,3,4,5}
         mv $a/new/1 $a/running; mv $b/running/1 $b/done
         (cd $b/running; mv $a/new/2 $a/running; mv 2 ../done)
         mv $a/new/{3,4} $a/running; mv $b/running/3 $b/running/4
         $dfs reload $b
         mv $a/new/5 $a/running; mv $b/running/5 $b/done
         ls -d $a/done/{1,2,5} $a/running/4/3",
    );
}

#[test]
fn a_working_directory_follows_the_moves_of_another_mount() {
    on_two_mounts(
        "mkdir -p $a/new/job/inside; cd $b/new/job/inside
         mv $a/new/job $a/running; : > ../../status; test -e $a/running/status
         mv $a/running/job $a/done/renamed; arrives $b/done/renamed/inside
         mv $a/done/renamed/inside $a/new; test ! -e $b/done/renamed/inside
         mv $a/new/inside $a/done/renamed; arrives $b/done/renamed/inside
         $dfs reload $b
         mv $a/done/renamed $a/new/job; arrives $b/new/job/inside",
    );
}

#[test]
fn a_mount_below_a_moved_directory_stays_as_root() {
    on_two_mounts(
        "mkdir -p outside/file $a/new/job/bound; mount --bind outside $b/new/job/bound
         mv $a/new/job $a/running; test ! -e $b/new/job
         test -e $b/running/job/bound/file; umount $b/running/job/bound",
    );
}

#[test]
fn a_slow_unmount_leaves_a_busy_mount() {
    on_two_mounts(
        r#"mkdir slow; exec 3< $a/new
        printf '#!/bin/sh\nsleep 1; PATH=${PATH#*:} exec fusermount3 "$@"' > slow/fusermount3
        chmod +x slow/fusermount3
        PATH=$PWD/slow:$PATH $dfs umount $a && exit 1
        test -e $a/new"#,
    );
}
