//! Tests that `dfs diff` chooses no snapshot from a part of their list.

use super::run;
use dfs_tests::{cluster::Cluster, process::binary};

#[test]
fn a_cut_listing_selects_no_snapshot() {
    let cluster = Cluster::without_snapshots();
    // The first call returns the names, and the second would report their end.
    run(
        &cluster,
        &format!(
            "dfs snapshot create first; touch new; says new dfs diff . --from first
            fails 'cannot list' strace -o $top/calls -e trace=getdents64 -e inject=getdents64:error=EIO:when=2 \
                {:?} diff . --from first",
            binary("dfs")
        ),
    );
    cluster.end();
}
