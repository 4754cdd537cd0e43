//! Tests default quotas, and that neither an undo nor extended attributes bypass a quota.

use super::run;
use dfs_tests::cluster::Cluster;

/// `has DIRECTORY LIMIT` checks the inode limit of the nearest quota, and `used DIRECTORY` prints its bytes.
const TOOLS: &str = r#"nearest() { dfs quota show $1 --json | grep -o "\"$2\": *[0-9a-z]*" | sed -n '1s/.*: *//p'; }
    has() { [ "$(nearest $1 inodes_max)" = $2 ]; }; used() { nearest $1 bytes; }
    rename() { python3 -c 'import os, sys; os.rename(*sys.argv[1:])' "$@"; }"#;

fn check(commands: &str) {
    let cluster = Cluster::without_snapshots();
    run(&cluster, &format!("{TOOLS}\n{commands}\ndfs check"));
    cluster.end();
}

#[test]
fn each_subdirectory_has_the_default_quota_or_an_exception() {
    check(
        "mkdir -p home/{ann/d,bob,own,dfs-conflicts} empty; touch home/ann/d/f home/file; dfs quota set home/own --inodes 7
        dfs quota set home --each --bytes 0 2> $top/said; grep -q -e '--bytes none' $top/said
        dfs quota set home --each --bytes 1MiB 2> $top/said; grep -q -e --inodes $top/said
        says 'this quota: 2; with their own: 1' dfs quota set home --each --inodes 4
        says '/home: each subdirectory gets 1.00 MiB and 4 inodes' dfs quota list
        has home/own 7; has home/dfs-conflicts null; touch home/ann/g; fails quota touch home/ann/h
        mkdir home/{1..40}; touch home/40/{1..3}; fails quota touch home/40/4; rename empty home/moved; has home/moved 4
        dfs quota set home/bob --bytes none --inodes none; dfs quota set home --each --inodes 6; has home/ann 6; has home/bob null
        says 'default applies' dfs quota remove home/bob; has home/bob 6
        says --each dfs quota remove home; dfs clone home/ann home/twin; has home/twin 6; dfs check
        rename home/ann home/own/ann; has home/own/ann 7
        rename home/40 home/bob/40; fails quota rename home/twin home/bob/twin; dfs check
        fails directory dfs quota set home/file --each --inodes 1
        dfs quota remove home --each; fails 'no default' dfs quota remove home --each
        until [ $(dfs quota list | wc -l) = 2 ]; do sleep 0.1; done; has home/own 7",
    );
}

#[test]
fn an_undo_restores_quotas_and_defaults() {
    check(
        "mkdir -p home/{ann,bob} plain; echo x > home/ann/f; ln home/ann/f home/ann/g; ln home/ann/f home/bob/f
        dfs quota set plain --inodes 5; dfs quota set home --each --inodes 10; dfs quota set home/bob --inodes 20
        dfs snapshot create; exec 3< plain; rm -r home plain; dfs undo plain; exec 3<&-; has plain 5
        until [ $(dfs quota list | wc -l) = 2 ]; do sleep 0.1; done
        dfs undo home; has home/ann 10; cmp home/ann/f home/bob/f; [ home/ann/f -ef home/ann/g ]
        mkdir home/new; has home/new 10; dfs quota set home --each --inodes 11; has home/ann 11; has home/bob 20",
    );
}

#[test]
fn an_undo_restores_policies_and_a_copy_takes_those_of_its_place() {
    check(
        "mkdir -p home/precious/inner/scratch; dfs policy set home/precious --copies 2 --cold never
        dfs policy set home/precious/inner/scratch --copies 1; seq 100000 > home/precious/inner/f
        rules() { dfs policy list | grep home/ | tr -s ' ' | sort; }; settle() { while dfs policy list --json | grep -q '\"propagating\": true'; do sleep 0.1; done; }
        settle; before=$(rules); dfs snapshot create; rm -r home; dfs undo home; settle; [ \"$(rules)\" = \"$before\" ]
        says '\"copies\": 2' dfs policy show home/precious/inner/f --json
        dfs clone home twin; [ -z \"$(dfs policy list | grep twin)\" ]",
    );
}

#[test]
fn extended_attributes_count_in_a_quota() {
    check(
        "tag() ( set +x; setfattr -n user.$1 -v $(printf %060250d 1) $2 )
        mkdir -p q/d; touch q/{a,b,c} free; tag a q/a; dfs quota set q --bytes 120000; [ $(used q) = 60000 ]
        tag a q/b; fails quota tag a q/c; tag a q/b; setfacl -m u:11:r q/c
        mv q/a a; [ $(used q) = 60000 ]; setfattr -x user.a q/b; [ $(used q) = 0 ]
        setfacl -d -m $(seq -s, -f u:%g:r 500) q/d; fails quota touch q/d/{1..40}; dfs check
        rm -r q/d; until [ $(used q) = 0 ]; do sleep 0.1; done
        for name in {a..q}; do tag $name free; done; fails 'No space' tag r free; tag a free",
    );
}
