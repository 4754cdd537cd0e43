//! The commands read their arguments as cp and rm do, and trees arrive as they were.

use super::unmounted;

#[test]
fn a_tree_returns_with_its_modes_times_links_and_holes() {
    let script = r#"mkdir -p tree/{a/b,empty,closed}; cd tree
        for n in $(seq 60); do seq $((n * 100)) > a/$n; done; seq 600000 > a/b/large; : > zero
        echo odd > $'-\n\xff "'; echo long > $(printf %0255d 0); ln -s a/1 link; ln -s /missing dangling
        truncate -s 20M holes hole; echo middle >> holes; truncate -s 40M holes
        echo x > closed/file; chmod 444 closed/file; chmod 555 closed; chmod 4777 a/2
        touch -hd '1969-07-20 20:17:40.123456789' a/3 link a; cd ..
        for _ in new again; do dfs put -r tree /; dfs get -rT /tree back; same tree back; done
        test $(du -k back/holes | cut -f 1) -lt 4096; dfs get /tree/holes | cmp - tree/holes
        # An ordinary user cannot empty a read-only directory, so it gets the mode of another one.
        dfs put -rT tree/empty /tree/closed; dfs rm -r /tree; test -z "$(names /)"
        dfs undo /tree; dfs get -r /tree undone; diff -r --no-dereference tree undone"#;
    unmounted("", script);
}

#[test]
fn operands_mean_what_they_mean_to_cp() {
    let script = r#"mkdir -p from/{d/sub,e} start/dir; cd from; echo f > f; seq 500000 > d/g; echo g > e/g; echo other > e/f; ln -s f l; ln -s d ld; cd ..
        echo old > start/file; chmod 600 start/file; ln -s file start/link; ln -s dir start/ldir; dfs put -r from /
        state() (cd $1; find . -printf '%p %y %m %l\n' | sort; find . -type f -exec cksum {} + | sort)
        while read -r line; do
            rm -rf cp get put; cp -a start cp; cp -a start get; dfs rm -rf /put; dfs put -r start /put
            code() { local words=${line//</$1/}; "${@:3}" ${words//>/$2/} && echo 0 || echo $?; }
            expected=$(code from cp cp)
            test $(code from /put dfs put) = $expected; test $(code /from get dfs get) = $expected
            dfs get -r /put put; diff <(state cp) <(state put); diff <(state cp) <(state get)
        done < <(printf '%s\n' '<f >new' '<f >file' '<f >link' '<l >ldir' '<f >new/' '<f >file/' '<f/ >new' '<f <d/g >dir/' \
            '<f <d/g >file' '<missing <f >dir' '<f <e/f >dir' '<d >dir' '<d -r >dir' '-r <d/ >new/' '-r <d/. >dir' \
            '-rT <d >dir' '-T <f >dir' '-r <d >file' '-r <ld >new' '-r <ld/ >new' '-r <d >no/new' '<d/sub/../g >dir/..' \
            '-r <d/. <e/. >dir' '-p <f >file')"#;
    unmounted("", script);
}

#[test]
fn pipes_and_devices_are_read_and_written_in_place() {
    let script = r#"seq 400000 > numbers; seq 400000 | dfs put - /numbers; dfs get /numbers | cmp - numbers
        dfs put <(echo one) /one; dfs put /proc/version /; dfs get /version | cmp - /proc/version
        { echo zero; dfs get /one /one -; dfs get /one /dev/stdout; } > lines; test "$(xargs < lines)" = 'zero one one one'
        mkfifo pipe; dfs get /numbers pipe & cmp pipe numbers; wait $!; test -p pipe
        test $(dfs get /numbers | head -1) = 1
        refuses 'no space' sh -c 'dfs get /numbers > /dev/full'
        mkdir dir; dfs put -r dir /; refuses 'is a directory' dfs get /dir
        refuses 'has no name' dfs put - /; refuses 'is a pipe' dfs put -r pipe /"#;
    unmounted("", script);
}

#[test]
fn cat_prints_all_its_operands() {
    let script = r#"echo one | dfs put - /1; echo two | dfs put - /2; test "$(dfs cat /1 /2 /1 | xargs)" = 'one two one'
        refuses 'no such file' dfs cat /missing /2 > lines; grep -x two lines; refuses 'is a directory' dfs cat /"#;
    unmounted("", script);
}

#[test]
fn undo_restores_a_young_file_that_put_has_replaced() {
    let script = r#"for n in 1 2 3; do
            seq $n 9000 | dfs put - /file; echo new | dfs put - /file
            dfs undo /file --as $n; dfs cat /$n | cmp - <(seq $n 9000)
        done
        # A tree has more files than the trash has claims.
        mkdir tree; for text in old new; do for n in $(seq 100); do echo $text > tree/$n; done; ln -sfn $text tree/link; dfs put -r tree /; done
        for n in $(seq 1 9 100) link; do dfs undo /tree/$n --as $n.old; done
        dfs get -r /tree back; test "$(cat back/[0-9]*.old | uniq) $(readlink back/link.old)" = 'old old'
        # Beyond the rate of the trash, undo either has the last file or says that it does not.
        for n in $(seq 40); do echo $n | dfs put - /busy; done
        if dfs undo /busy --as last; then test $(dfs cat /last) = 39; fi
        echo young | dfs put - /young; dfs rm /young; dfs undo /young"#;
    unmounted("", script);
}

#[test]
fn a_closed_standard_input_replaces_no_file() {
    let script = r#"echo old | dfs put - /file
        refuses 'standard input is closed' sh -c 'dfs put - /file <&-'; test "$(dfs get /file)" = old
        dfs put - /file < /dev/null; test -z "$(dfs get /file)""#;
    unmounted("", script);
}

#[test]
fn get_writes_nothing_outside_its_target() {
    let script = r#"mkdir -p tree/sub outside target/tree other; echo new | tee tree/file > tree/sub/file; dfs put -r tree /
        echo old > outside/file; cp -a outside before
        ln -s ../../outside target/tree/sub; ln -s ../../outside/file target/tree/file; ln -s ../outside other/tree
        refuses 'tree/sub: not a directory' dfs get -r /tree target; cmp {.,target}/tree/file
        refuses 'not a directory' dfs get -r /tree other; same before outside"#;
    unmounted("", script);
}

#[test]
fn rm_refuses_what_rm_refuses_and_is_one_command_for_undo() {
    let script = r#"mkdir -p d/sub; touch d/{a,b,c,sub/e}; ln -s sub d/link; dfs put -r d /
        for path in / /d/. /d/sub/..; do refuses 'are refused' dfs rm -rf $path; done
        refuses '-r removes' dfs rm /d; refuses 'not a directory' dfs rm -r /d/link/
        refuses 'no such file' dfs rm /d/missing /d/a; dfs rm -f /d/missing /no/file; dfs rm -f
        dfs rm -r /d/link /d/b; test "$(names /d) $(names /d/sub)" = 'c sub e'
        dfs undo /d; test "$(names /d)" = 'b c link sub'"#;
    unmounted("", script);
}

#[test]
fn a_full_quota_gives_one_line_and_leaves_whole_files() {
    let script = r#"mkdir q many; echo old > q/file; dfs put -r q /; dfs quota set /q --bytes 2MiB
        seq 900000 > large; refuses quota dfs put large /q/file
        test "$(names /q) $(dfs get /q/file)" = 'file old'
        for n in $(seq 40); do seq 30000 > many/$n; done; refuses quota dfs put -r many /q
        for name in $(names /q/many); do dfs get /q/many/$name | cmp - many/$name; done"#;
    unmounted("", script);
}
