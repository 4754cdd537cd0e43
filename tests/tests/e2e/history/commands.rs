//! Tests that an undo takes back one command, and never a program's own clean-up.

use super::run;
use dfs_tests::cluster::Cluster;

/// `open MODE` starts an sqlite3 on `home/app/db`, `sql` runs statements in it, and `close` ends it.
const SQLITE: &str = r#"mkdir -p home/app; echo note > home/note
    sql() { echo "$1; select 'done';" >&${COPROC[1]}; until read -u ${COPROC[0]} line && [ "$line" = done ]; do :; done; }
    open() { coproc sqlite3 home/app/db; sql "pragma journal_mode = $1; create table t (text)"; }
    add() { sql "insert into t select hex(randomblob(200)) from generate_series(1, $1)"; }
    close() { pid=$COPROC_PID; echo .quit >&${COPROC[1]}; wait $pid; }
    has() { [ "$(sqlite3 home/app/db 'pragma integrity_check; select count(*) from t' | xargs)" = "ok $1" ]; }"#;

#[test]
fn a_log_that_a_database_has_removed_stays_away() {
    for steps in ["close; rm home/note", "rm home/note; close"] {
        let cluster = Cluster::without_snapshots();
        run(
            &cluster,
            &format!(
                r#"{SQLITE}; open wal; add 100; dfs snapshot create; add 200; {steps}
                says home/app/db-wal dfs undo home; says note cat home/note
                fails 'already undone' dfs undo home; fails 'files have changed' dfs undo home/app
                [ "$(ls home/app)" = db ]; has 300"#
            ),
        );
        cluster.end();
    }
}

#[test]
fn a_tree_returns_without_the_journal_of_an_earlier_snapshot() {
    let cluster = Cluster::without_snapshots();
    run(
        &cluster,
        &format!(
            r#"{SQLITE}; open delete; sql begin; add 9000; dfs snapshot create; sql commit; add 1000; close
            dfs snapshot create; rm -r home; dfs undo home; [ "$(ls home/app)" = db ]; has 10000"#
        ),
    );
    cluster.end();
}

#[test]
fn since_restores_no_journal_that_its_database_has_outlived() {
    for removed in ["home/note", "home"] {
        let cluster = Cluster::without_snapshots();
        run(
            &cluster,
            &format!(
                r#"{SQLITE}; open delete; sql begin; add 9000; dfs snapshot create; sql commit; add 1000; close
                dfs snapshot create; rm -r {removed}; dfs undo . --since 1h || true
                says note cat home/note; [ "$(ls home/app)" = db ]; has 10000"#
            ),
        );
        cluster.end();
    }
}

#[test]
fn since_rolls_back_no_repository_and_no_database_of_several_files() {
    for removed in ["home/note", "home"] {
        let cluster = Cluster::without_snapshots();
        run(
            &cluster,
            &format!(
                r#"mkdir -p home/level home/pg/{{global,pg_wal}}; echo note > home/note; git init -q --template= -b main home/repo
                commit() {{ git -C home/repo -c user.name=a -c user.email=a@b commit -q --allow-empty -m $1; }}
                touch home/level/{{LOCK,CURRENT,3.log}} home/pg/{{PG_VERSION,backup_label,pg_wal/1}}
                commit old; dfs snapshot create; commit new; git -C home/repo pack-refs --all
                apart rm home/level/3.log home/pg/{{backup_label,pg_wal/1}}; touch home/level/4.log home/pg/pg_wal/2
                dfs snapshot create; rm -r {removed}; dfs undo . --since 1h || true
                says note cat home/note; says new git -C home/repo log --format=%s; git -C home/repo fsck
                [ "$(find home/level home/pg -type f -printf '%f\n' | LC_ALL=C sort | xargs)" = '2 4.log CURRENT LOCK PG_VERSION' ]"#
            ),
        );
        cluster.end();
    }
}

#[test]
fn since_repairs_a_repository_that_rm_has_broken_and_ignores_a_stray_name() {
    let cluster = Cluster::without_snapshots();
    run(
        &cluster,
        r#"git init -q --template= -b main repo; git -C repo -c user.name=a -c user.email=a@b commit -q --allow-empty -m only
        touch ibdata1 thesis; dfs snapshot create; apart rm thesis; rm -r repo/.git/{HEAD,refs,config}
        dfs undo . --since 1h; says only git -C repo log --format=%s; [ -e thesis ]"#,
    );
    cluster.end();
}

#[test]
fn since_mixes_no_emptied_database_into_its_successor_and_restores_a_named_file() {
    let cluster = Cluster::without_snapshots();
    run(
        &cluster,
        r#"mkdir level; touch level/{LOCK,CURRENT,3.log}; dfs snapshot create; rm level/*; touch level/{LOCK,CURRENT}
        fails level/3.log dfs undo . --since 1h; [ ! -e level/3.log ]; dfs undo level/3.log --since 1h; [ -e level/3.log ]"#,
    );
    cluster.end();
}

#[test]
fn a_database_and_its_log_never_return_from_different_moments() {
    let cluster = Cluster::without_snapshots();
    run(
        &cluster,
        r#"mkdir app; touch app/{db,db-wal,db-x}; dfs snapshot create; rm app/*; echo new > app/db
        fails app/db-wal dfs undo app; [ "$(echo app/*)" = 'app/db app/db-x' ]
        echo old > app/db-wal; dfs snapshot create; rm app/db; echo new >> app/db-wal
        fails 'log has changed' dfs undo app/db; [ ! -e app/db ]; dfs undo app/db --as saved"#,
    );
    cluster.end();
}

#[test]
fn a_snapshot_after_the_removal_of_new_files_only_is_passed_over() {
    let cluster = Cluster::without_snapshots();
    run(
        &cluster,
        r#"mkdir tree; echo old > tree/index; dfs snapshot create; touch tree/object; echo object > tree/index
        coproc rm -ri tree/object tree 2> /dev/null; rm=$COPROC_PID; exec 3>&${COPROC[1]}
        echo y >&3; while [ -e tree/object ]; do :; done; dfs snapshot create; printf 'y\ny\ny\n' >&3; wait $rm
        dfs undo tree; says object cat tree/index; [ -e tree/object ]"#,
    );
    cluster.end();
}

#[test]
fn only_the_last_command_is_undone_and_a_dry_run_changes_nothing() {
    let cluster = Cluster::without_snapshots();
    run(
        &cluster,
        r#"mkdir -p d/sub; touch d/{first,a.o,sub/b.o,saved.o}; dfs snapshot create
        apart rm d/first; sed -i p d/saved.o; find d -name '*.o' -exec rm {} ';'
        says 'd/sub/b.o' dfs undo d --dry-run; [[ $out == *'would restore 3 files'* ]]; [ "$(find d | xargs)" = 'd d/sub' ]
        says '  d/first' dfs undo d; [ "$(echo d/* d/*/*)" = 'd/a.o d/saved.o d/sub d/sub/b.o' ]
        says 'restored 1 file' dfs undo d --since 1h; [ -e d/first ]"#,
    );
    cluster.end();
}

#[test]
fn a_file_that_has_gained_another_link_returns() {
    let cluster = Cluster::without_snapshots();
    run(
        &cluster,
        "mkdir -p monday/a; touch monday/a/{1..9} loose; cp -al monday tuesday; ln loose twin; dfs snapshot create
        rm -r monday; cp -al tuesday wednesday; says 'restored 9 files' dfs undo monday;
        [ monday/a/1 -ef tuesday/a/1 ]; rm loose; ln twin third; dfs undo .; [ loose -ef third ]
        dfs snapshot create; rm -r monday; dfs forget tuesday; dfs undo monday; dfs check",
    );
    cluster.end();
}

#[test]
fn a_name_in_use_again_does_not_lead_to_an_older_command() {
    let cluster = Cluster::without_snapshots();
    run(
        &cluster,
        "mkdir -p p/src; touch p/old p/src/main; dfs snapshot create; apart rm p/old; rm -r p/src; mkdir p/src
        fails p/src/ dfs undo p; [ ! -e p/old ]; dfs undo p/src --as was; [ -e p/was/main ]
        fails '' dfs forget typo/..; dfs undo p/old",
    );
    cluster.end();
}

#[test]
fn an_earlier_removal_of_a_program_does_not_age_its_later_one() {
    let cluster = Cluster::without_snapshots();
    run(
        &cluster,
        r#"mkdir doc; touch junk; echo old > doc/text; dfs snapshot create
        coproc perl -e 'unlink "junk"; <STDIN>; unlink <doc/*>; rmdir "doc"'; perl=$COPROC_PID; exec 3>&${COPROC[1]}
        while [ -e junk ]; do :; done; at=$(date +%s%3N); until [ $(date +%s%3N) -gt $((at + 100)) ]; do :; done
        echo new | tee doc/text > doc/more; dfs snapshot create; echo >&3; wait $perl
        dfs undo doc; says new cat doc/text; [ -e doc/more ]"#,
    );
    cluster.end();
}

#[test]
fn a_name_that_was_renamed_and_removed_returns_under_its_old_name() {
    let cluster = Cluster::without_snapshots();
    run(
        &cluster,
        r#"mkdir -p p/d; touch p/{old,draft,d/file}; dfs snapshot create; apart rm p/old
        mv p/draft p/final; mv p/d p/e; writer 'os.remove("p/final"); shutil.rmtree("p/e")'
        dfs undo p; [ "$(echo p/* p/d/*)" = 'p/d p/draft p/d/file' ]
        dfs snapshot create; cd p; rm -r ../p; dfs undo ../p; cd $PWD; [ -e draft ]; dfs check"#,
    );
    cluster.end();
}

#[test]
fn a_restored_directory_lists_its_names_in_their_old_order() {
    let cluster = Cluster::without_snapshots();
    run(
        &cluster,
        r#"mkdir d; touch d/{z,a,m}; dfs snapshot create; rm -r d; dfs undo d; [ "$(ls -U d | xargs)" = 'z a m' ]"#,
    );
    cluster.end();
}

#[test]
fn a_later_clean_up_does_not_hide_the_last_rm() {
    let cluster = Cluster::without_snapshots();
    run(
        &cluster,
        r#"mkdir -p d/.git; touch d/note d/.git/gc.pid; dfs snapshot create; rm d/note; perl -e 'unlink "d/.git/gc.pid"'
        dfs undo d; [ -e d/note ]; [ ! -e d/.git/gc.pid ]"#,
    );
    cluster.end();
}
