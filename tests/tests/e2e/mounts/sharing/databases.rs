//! Databases that share memory take turns between mounts. The tests need sqlite3 and mdb_load.

use super::script;
use dfs_tests::cluster::Cluster;

#[test]
fn short_commands_take_turns_with_wal_and_lmdb_databases() {
    let cluster = Cluster::with_mounts(2);
    let text = r#"sqlite3 $a/wal 'pragma journal_mode=wal; create table t(x)' > /dev/null
        mkdir $a/folder; seq 2 | mdb_load -Tn $a/file
        add() { for n in $(seq 5); do
            sqlite3 -cmd '.timeout 60000' $1/wal 'insert into t values(1)'
            for base in $1/folder "-n $1/file"; do printf "$2$n\nx\n" | mdb_load -T $base; done
        done; }
        add $a a & one=$!; add $b b & two=$!; add $b c; wait $one; wait $two
        sqlite3 $a/wal 'select count(*) from t; pragma integrity_check'
        { mdb_stat $a/folder; mdb_stat -n $b/file; } | awk '/Entries/ { print $2 }'"#;
    assert_eq!(script(&cluster, text), "15\nok\n15\n16\n");
    cluster.end();
}

#[test]
fn short_lmdb_readers_wait_for_their_turn_beside_a_writer() {
    let cluster = Cluster::with_mounts(2);
    let text = r#"mkdir $a/db; seq 2 | mdb_load -T $a/db
        look() { for n in $(seq 6); do mdb_stat $1/db > /dev/null; done; }
        look $a & one=$!; look $b & two=$!
        for n in 3 5 7 9; do seq $n $((n + 1)) | mdb_load -T $a/db; done
        wait $one; wait $two; mdb_stat $b/db | grep 'Entries: 5'"#;
    script(&cluster, text);
    cluster.end();
}

mod waiting {
    use super::*;

    #[test]
    fn lmdb_readers_share_a_database_and_exclude_the_writers_of_other_mounts() {
        let mut cluster = Cluster::with_mounts(2);
        cluster.announce(&["LMDB database refused"]);
        // A full pipe keeps the first reader open.
        let text = r#"mkdir $a/db; seq 20000 | mdb_load -T $a/db
            exec 3< <(mdb_dump $a/db); read -r <&3
            mdb_stat $b/db | grep 'Entries: 10000'
            printf 'a\nb\n' > more; mdb_load -T $b/db < more 2> said || :; grep 'No locks' said
            cat <&3 > /dev/null; mdb_load -T $b/db < more; mdb_stat $a/db | grep 'Entries: 10001'"#;
        script(&cluster, text);
        cluster.end();
    }
}
