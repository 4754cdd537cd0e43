//! Removes and restores parts of a tree in which SQLite, git and a package store work.
//!
//! The master takes its automatic snapshots in the middle of that work.

use super::run;
use dfs_tests::{cluster::Cluster, long};
use rand::{RngExt, SeedableRng, rngs::StdRng};

/// `work PART` changes one part of `tree`, and `check` verifies all of them. Each transaction adds rows
/// and their count, so a mix of two instants shows.
const PROGRAMS: &str = r#"export GIT_{AUTHOR,COMMITTER}_{NAME=test,EMAIL=test@example.com}
    work() { case $1 in
        delete | wal) { echo "pragma journal_mode = $1; create table if not exists t (text);
                create table if not exists n as select 0 as rows;"
            for _ in 1 2 3 4 5 6; do echo "begin; delete from t where rowid % 3 = 0;
                insert into t select hex(randomblob(300)) from generate_series(1, 40);
                update n set rows = (select count(*) from t); commit;"; done; } | sqlite3 -bail tree/$1/db > /dev/null ;;
        repo) (cd tree/repo; find .git \( -name '*.lock' -o -name packed-refs.new -o -name gc.pid \) -delete
            for n in 1 2; do echo $RANDOM $SRANDOM > $n; git add $n; git commit -qm $n; done; git gc -q --prune=now) ;;
        store) (cd tree/store; [ ! -e next ] || rm -r next; cp -al packages next; mv -T next env-$SRANDOM
            ls -dt env-* | tail -n +3 | xargs -r rm -r) ;;
    esac; }
    all() { pids=(); for part; do work $part & pids+=($!); done; for pid in ${pids[@]}; do wait $pid; done; }
    check() {
        for db in tree/{delete,wal}/db; do
            [ "$(sqlite3 $db 'pragma integrity_check; select rows = (select count(*) from t) and rows > 0 from n' | xargs)" = 'ok 1' ]
        done
        git -C tree/repo fsck --no-dangling --no-progress; git -C tree/repo log -1 > /dev/null
        says note cat tree/note; [ $(ls tree/store/packages | wc -l) = 20 ]
    }
    outside() { find tree -path "$1" -prune -o -type f -print0 2> /dev/null | sort -z | xargs -0r md5sum; }"#;

const PARTS: [&str; 4] = ["delete", "wal", "repo", "store"];

#[test]
fn programs_find_their_files_whole_after_random_removals_and_undos() {
    let (cluster, mut random) = (Cluster::of(Default::default()), StdRng::seed_from_u64(33));
    run(
        &cluster,
        &format!(
            "{PROGRAMS}; mkdir -p tree/{{delete,wal,store/packages}}; git init -q tree/repo
            echo note > tree/note; seq 2000 | tee tree/store/packages/{{1..20}} > /dev/null; all {}",
            PARTS.join(" ")
        ),
    );
    for round in 0..if long() { 200 } else { 6 } {
        let victim = match round % 3 {
            0 => "tree/note".to_owned(),
            1 => format!("tree/{}", PARTS[random.random_range(0..4)]),
            _ => "tree".to_owned(),
        };
        let named = if random.random() { &victim } else { "tree" };
        // The store's own `rm` would be the last command.
        let survives =
            |part: &&str| *part != "store" && !format!("tree/{part}").starts_with(&victim);
        let later: Vec<&str> = PARTS.into_iter().filter(survives).collect();
        let snapshot = if random.random() {
            "dfs snapshot create"
        } else {
            "true"
        };
        let (parts, later) = (PARTS.join(" "), later.join(" ").replace("repo", "gc"));
        run(
            &cluster,
            &format!(
                "{PROGRAMS}; dfs snapshot create; all {parts}
                apart rm -rf {victim} & {snapshot}; wait $!; all {later}; [ ! -d tree/repo ] || git -C tree/repo gc -q
                outside {victim} > $top/before || true; dfs undo {named}; outside {victim} | cmp - $top/before; check"
            ),
        );
        println!("round {round}: {victim} returned by an undo of {named}");
    }
    run(&cluster, "dfs check");
    cluster.end();
}
