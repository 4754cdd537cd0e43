//! `dfs put`, `dfs get`, `dfs cat` and `dfs rm`. Only the tests of `archive`, `mounted` and `rights` need FUSE.

mod archive;
mod library;
mod mishaps;
mod mounted;
mod operands;
mod rights;

use dfs_tests::{process::binary, shell};

/// `refuses WORDS COMMAND...` expects exit code 1 and one line. `describe` prints all that a tree must retain.
const FUNCTIONS: &str = r#"
refuses() { code=0; (set +x; "${@:2}" 2> said) || code=$?; cat said; test $code = 1; test $(wc -l < said) = 1; grep -qiF -- "$1" said; }
describe() (cd "$1"; find . -printf '%p %y %m %T@ %l\n' | sort; find . -type f -exec cksum {} + | sort)
same() { test -d "$1"; diff -a <(describe "$1") <(describe "$2"); }
names() { dfs ls "$1" --json | sed -n 's/.*"name": *"\([^"]*\)".*/\1/p' | xargs; }
umask 022; set -x
"#;

/// Runs `dfs` of the current directory as an ordinary user with the extra group 99.
const AS_USER: &str = r#"user() { setpriv --reuid=1234 --regid=1234 --groups=99 ./dfs "$@"; }"#;

/// Runs a script in an empty folder, beside a cluster without a mount in `../data`.
fn unmounted(options: &str, script: &str) {
    let folder = tempfile::tempdir().expect("a folder");
    shell::ok(&format!(
        r#"ulimit -S -v unlimited; top={:?}; PATH=$(dirname {:?}):$PATH; mkdir $top/work; cd $top/work
        export DFS_MASTER=unix:$top/data/master/socket
        up() {{ dfs up --no-mount --data $top/data {options}; }}
        trap 'set +x; dfs down --data $top/data; chmod -R u+rwx $top' EXIT; up
        {FUNCTIONS}{script}"#,
        folder.path(),
        binary("dfs")
    ));
}
