//! The mount option `notify`. The tests need inotifywait.

use super::script;
use dfs_tests::{cluster::Cluster, logs, shell};

/// A cluster whose second mount has the option, and a watcher of `site` that writes to `events`.
fn watched() -> (Cluster, shell::Running) {
    let mut cluster = Cluster::start();
    cluster.add_mount_with(&["-o", "notify"]);
    script(&cluster, "mkdir $a/{site,other}; touch $a/site/old");
    let (folder, site) = (cluster.folder(), cluster.mounts[1].path().join("site"));
    let watcher = shell::start(&format!(
        "cd {folder:?}; exec inotifywait -m -e modify --format /%f {site:?} >> events 2> ready"
    ));
    script(&cluster, "await 'grep -qs established ready'");
    (cluster, watcher)
}

/// Makes a change on the first mount, and waits for the event of `name`. Two marks drain earlier events.
fn expect(cluster: &Cluster, change: &str, name: &str) {
    let text = format!(
        r#"for _ in 1 2; do : > events; touch $a/site/mark; await 'grep -qx /mark events'; done
        : > events; (cd $a/site; {change}); await 'grep -qx /{name} events'"#
    );
    script(cluster, &text);
}

mod waiting {
    use super::*;

    #[test]
    fn a_watcher_hears_of_each_change_of_another_mount_and_no_time_moves() {
        let (cluster, watcher) = watched();
        expect(&cluster, "echo 1 > page", "page");
        expect(&cluster, "echo 2 >> page", "page");
        expect(&cluster, "sed -i s/1/3/ page", "page");
        expect(&cluster, "rm old", "");
        expect(&cluster, "mkdir -p new/deep", "new");
        expect(&cluster, "echo 1 > new/deep/file", "new");
        expect(&cluster, "ln -s $OLDPWD/ready link", "link");
        expect(
            &cluster,
            "touch ../other/x; touch -d @77 page; stat -c '%y %z' page > $OLDPWD/times",
            "page",
        );
        let text = "stat -c '%y %z' $b/site/page | cmp - times; test ready -nt $b/site/page; sort -u events";
        assert_eq!(script(&cluster, text), "/page\n");
        watcher.kill();
        cluster.end();
    }

    #[test]
    fn a_watcher_misses_no_change_across_a_new_master_and_a_reload() {
        let (mut cluster, watcher) = watched();
        cluster.announce(logs::MASTER_DOWN);
        expect(&cluster, "mkdir -p new/deep", "new");
        script(&cluster, "touch $a/site/before; sync $a/site");
        cluster.restart_master();
        script(
            &cluster,
            "touch $a/site/after; await 'grep -q before events && grep -q after events'",
        );
        script(&cluster, "touch $a/site/during");
        crate::mounts::handover::reload(cluster.mounts[1].path()).assert_success();
        script(&cluster, "await 'grep -q during events'");
        expect(&cluster, "touch new/deep/file", "new");
        watcher.kill();
        cluster.end();
    }
}

mod as_root {
    use super::*;

    #[test]
    fn the_watcher_of_one_file_hears_of_its_replacement() {
        let (cluster, watcher) = watched();
        expect(&cluster, "echo 1 > old", "old");
        let (folder, file) = (cluster.folder(), cluster.mounts[1].path().join("site/old"));
        let own = shell::start(&format!(
            "exec inotifywait -m -e modify {file:?} >> {folder:?}/own"
        ));
        script(&cluster, r#"await "touch $a/site/old; test -s own""#);
        expect(&cluster, ": > $OLDPWD/own; echo 2 > new; mv new old", "old");
        script(&cluster, "await 'test -s own'");
        own.kill();
        watcher.kill();
        cluster.end();
    }
}
