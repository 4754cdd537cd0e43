//! Tests that ordinary users undo, list and forget by themselves, and obtain no file of another user.

mod as_root {
    use dfs_tests::shell;

    /// Runs commands in the mount of root's `dfs up`. `as UID COMMAND` runs one as that user.
    fn run(commands: &str) {
        let folder = tempfile::tempdir().expect("a folder");
        let folder = folder.path().display();
        shell::ok_in_namespaces(&format!(
            r#"cd {folder}; chmod 755 .; mkdir bin; mount --bind "$DFS_BIN" bin; export PATH=$PWD/bin:$PATH LC_ALL=C
            export DFS_ROOT=$PWD/root XDG_STATE_HOME=$PWD/state DFS_TIMEOUT=20s; top=$PWD; umask 022
            trap 'cd $top; dfs down mnt --data data' EXIT; dfs up mnt --data data --minions 1; cd mnt
            as() {{ setpriv --reuid $1 --regid $1 --groups 50 "${{@:2}}"; }}
            fails() {{ if out=$(set +x; "${{@:2}}" 2>&1); then false; else [[ $out == *"$1"* ]]; fi; }}
            says() {{ out=$("${{@:2}}"); [[ $out == *"$1"* ]]; }}
            set -x; {commands}"#
        ));
    }

    #[test]
    fn open_and_later_files_return_and_an_undo_reports_an_exhausted_rate() {
        run(
            r#"python3 -c 'import os, sys; os.write(os.open("log", os.O_CREAT | os.O_WRONLY), b"x" * 5000); print(flush=True); open(sys.argv[1])' \
                $(mkfifo $top/end; echo $top/end) | { read; rm log; : > $top/end; }
            dfs undo log; says 5000 stat -c %s log
            mkdir d; touch d/{a,b,c}; find d -type f -name '?' -exec cp {} {}.x ';' -exec rm {}.x ';'; says '3 files' dfs undo d
            for n in $(seq 20); do echo $n > f; rm f; dfs undo f; says $n cat f; rm f; done
            mkdir e; for n in $(seq 40); do echo $n > e/f; rm e/f; done
            fails 'snapshot lacks' dfs undo e --dry-run; fails 'snapshot lacks' dfs undo e/f"#,
        );
    }

    #[test]
    fn a_tree_returns_however_young_it_was_also_beside_a_build() {
        run(
            r#"mkdir -p $top/tree/sub; for n in $(seq 20); do seq $((n * 300)) > $top/tree/sub/$n; done; seq 999999 > $top/tree/large
            chmod 777 .; round() { echo $1 >> $top/tree/sub/1; as 11 sh -ec "cp -r $top/tree .; rm -rf tree; dfs undo tree"; diff -r $top/tree tree; }
            round 1; round 2; round 3
            as 11 sh -c 'n=0; until test -e stop; do n=$((n + 1)); echo > $n.o; rm $n.o; test $n != 100 || : > busy; done' &
            until test -e busy; do kill -0 $!; done 2> /dev/null; round 4; touch stop; wait
            echo young > file; rm file; dfs undo file; says young cat file; dfs check"#,
        );
    }

    #[test]
    fn a_clone_follows_a_last_slash_and_a_diff_names_an_opened_directory() {
        run(
            r#"mkdir v7; touch v7/file; ln -s v7 current; dfs clone current/ try; dfs clone current link; [ -L link ]
            rm try/file; [ -e v7/file ]; fails directory dfs clone v7/file/ other
            ln -s try into; dfs clone current/file into/; [ -f try/file ]
            dfs snapshot create s; setfacl -d -m u:12:rwx v7; setfattr -n user.a -v b try
            [ "$(dfs diff . --from s | xargs)" = 'changed try/ changed v7/' ]"#,
        );
    }

    #[test]
    fn a_remover_is_named_only_to_the_readers_of_the_file() {
        run(
            r#"mkdir -m 777 lab; as 54321 sh -c 'touch lab/open; umask 077; touch lab/closed'; dfs snapshot create
            as 54321 rm lab/{open,closed}; says '54321 (rm)  closed' dfs history lab
            says '54321 (rm)  open' as 12 dfs history lab; grep -E ' - +closed' <<< $out
            [ $(as 12 dfs history lab --json | grep -c '"removed_by_uid": 54321') = 1 ]
            fails 'another user' as 12 dfs undo lab/closed; [[ $out != *54321* ]]
            says 'removed by 54321 (rm)' dfs undo lab --dry-run; says 'removed by 54321 (rm)' as 12 dfs undo lab/open"#,
        );
    }

    #[test]
    fn holders_and_busy_users_are_named_only_to_an_administrator() {
        run(
            r#"mkdir lab other; for d in lab other; do dfs quota set $d --bytes 1MiB; done; host=$(uname -n)
            ( exec 7> lab/log 8> lab/db 9> lab/closed; chmod 600 lab/closed; flock 9; flock -s 8 & wait $!
            says "locked for reading on $host, by process $!" dfs why lab/db; [[ $out == *"open on $host"* && $out != *'nothing is'* ]]
            says 'locked by a program' as 12 dfs why lab/db; [[ $out != *'open on'* && $out != *'by process'* ]]
            fails 'may not read' as 12 dfs why lab/closed; [[ $out != *locked* ]]
            flock -u 9; says /lab/closed dfs why lab/closed; [[ $out != *locked* ]]
            flock lab/db true & until says '1 request' dfs why lab/db; do kill -0 $!; done; flock -u 8; wait $!
            head -c 8192 /dev/zero >&7; sync lab/log; rm lab/log; sync lab
            says "8.00 KiB of the quota are in 1 removed file, open on $host" dfs why lab
            out=$(as 12 dfs why lab; dfs why other); [[ $out != *removed* ]] )
            chmod 777 other; as 54321 sh -c "while echo \$\$ >> other/job; test ! -e $top/stop; do sleep 0.1; done" &
            until says '54321: sh, ' dfs top -n 1; do kill -0 $!; sleep 0.2; done; touch $top/stop; wait $!
            [[ $out == *"54321: sh, $(head -1 other/job) on $host (1 mount)"* ]]; fails identity as 12 dfs top -n 1"#,
        );
    }

    #[test]
    fn a_user_undoes_and_forgets_on_the_mount_of_roots_cluster() {
        run(
            r#"install -d -o 11 home; install -d -g 50 -m 2775 team; as 11 sh -c 'echo 1 > home/thesis; echo 2 > home/key'
            as 12 sh -c 'echo 3 > team/report'; echo 4 > home/roots; mkdir home/volume; touch home/volume/data; dfs snapshot create
            as 11 rm home/thesis; says thesis as 11 dfs history home; as 11 dfs undo home; says 1 cat home/thesis
            as 11 rm -f team/report; as 11 dfs undo team; says 12 stat -c %u team/report
            fails 'another user' as 11 dfs forget team/report; touch home/volume/late
            as 11 dfs undo home/volume --at 0s --as copy; [ ! -e home/copy/late ]; [ -e home/copy/data ]; as 11 rm -r home/copy
            as 11 rm -f home/{key,roots}; fails 'no snapshot has a file of yours' as 12 dfs forget home/key
            as 11 dfs forget home/key; fails 'no snapshot has' dfs undo home/key
            fails 'of other users stays' as 11 dfs forget home/roots; dfs undo home/roots
            fails identity as 11 dfs snapshot keep none; dfs check"#,
        );
    }

    #[test]
    fn the_past_shows_a_user_no_file_that_is_or_was_closed() {
        run(
            r#"install -d -o 12 mine; install -d -m 700 private; mkdir private/work mine/{theirs,replaced}
            echo SECRET | tee private/work/SECRET-name mine/{theirs,replaced}/file > mine/edited
            echo old > private/plan; chmod 666 private/plan; ln private/plan mine/plan; dfs snapshot create
            at=$(date +%s); until [ $(date +%s) -gt $at ]; do :; done; at=$(date -d @$at +%FT%T%:z)
            rm private/work/* mine/plan mine/theirs/file; echo SECRET > private/plan; chmod 700 mine/theirs
            rm -r mine/replaced; mkdir -m 700 mine/replaced; sed -i p mine/edited; chmod 600 mine/edited
            mv private/work mine; chown 12 mine/work; dfs snapshot create
            { as 12 dfs history mine/work; as 12 dfs undo mine --since 1h; as 12 dfs undo mine/plan
                for name in theirs replaced edited; do as 12 dfs undo mine/$name --at $at --as copy-$name; done; } &> $top/said || true
            [ $(grep -c 'another user' $top/said) = 4 ]; fails '' grep SECRET $top/said
            [ -z "$(as 12 grep -rs SECRET mine)" ]; [ ! -e mine/plan ]"#,
        );
    }

    #[test]
    fn a_withdrawn_version_is_closed_to_mere_readers() {
        run(
            r#"install -d -o 1001 -g 1002 -m 775 www; install -d -o 1003 mine; install -d -m 1777 drop
            echo SECRET | tee www/{removed,edited,replaced} drop/removed > www/open-to-all; echo public > www/same
            chown 1001 www/* drop/*; chmod 666 www/open-to-all; dfs snapshot create s
            rm {www,drop}/removed www/open-to-all; echo public > www/edited; sed -i s/SECRET/public/ www/replaced; chmod 755 www/same
            past=.snapshot/s; withdrawn=$(echo $past/www/{removed,edited,replaced})
            for file in $withdrawn $past/drop/removed; do fails denied as 1003 cat $file; says SECRET as 1001 cat $file; done
            for file in $withdrawn; do says SECRET as 1002 cat $file; done
            says public as 1003 cat $past/www/same; says SECRET as 1003 cat $past/www/open-to-all
            as 1003 dfs clone www mine/copy --at s || true; says public cat mine/copy/same
            [ -z "$(grep -rl SECRET mine --exclude open-to-all)" ]; says 'removed  removed' as 1003 dfs diff www --from s

            chown 33 www; for place in . www; do fails 'No such file' as 33 ls $place/.snapshot; done; ls $past
            fails 'No such file' ls www/.snapshot; says 'removed  removed' as 33 dfs diff www --from s
            mkdir www/.snapshot; echo real > www/.snapshot/file; says real as 33 cat www/.snapshot/file"#,
        );
    }

    #[test]
    fn a_withdrawn_extended_attribute_is_closed_to_mere_readers() {
        run(
            r#"install -d -o 1001 www; install -d -o 1003 mine; echo public > www/file; chown 1001 www/file
            for one in www www/file; do
                for name in removed edited; do setfattr -n user.$name -v SECRET $one; done; setfattr -n user.same -v public $one
            done
            dfs snapshot create s; setfattr -x user.removed www www/file; setfattr -n user.edited -v new www www/file
            as 1003 dfs clone www mine/copy --at s
            for one in {.snapshot/s/www,mine/copy}{,/file}; do
                says 'user.same="public"' as 1003 getfattr -d $one; [[ $out != *SECRET* ]]
                fails 'No such attribute' as 1003 getfattr -n user.removed $one
            done
            says 'user.removed="SECRET"' as 1001 getfattr -d .snapshot/s/www/file"#,
        );
    }

    #[test]
    fn no_way_into_the_past_opens_a_withdrawn_version_even_after_an_earlier_read() {
        run(
            r#"install -d -o 1001 www; install -d -o 1003 mine; echo SECRET | tee www/{removed,edited} > www/replaced
            ln -s SECRET www/link; chown -h 1001 www/*; dfs snapshot create s; mkdir $top/old
            dfs mount --at s $top/old --master unix:$top/data/master/socket; trap "cd $top; dfs umount old; dfs down mnt --data data" EXIT
            for past in $top/old .snapshot/s; do as 1003 cat $past/www/{removed,edited,replaced}; done
            rm www/{removed,link}; echo public > www/edited; sed -i s/SECRET/public/ www/replaced; sync www www/*
            for past in $top/old .snapshot/s; do
                for name in removed edited replaced; do
                    says SECRET as 1001 cat $past/www/$name; fails denied as 1003 cat $past/www/$name
                done
                says SECRET as 1001 readlink $past/www/link; fails denied as 1003 readlink -v $past/www/link
            done
            for name in removed edited replaced link; do
                for way in "clone www/$name mine/$name --at s" "undo www/$name --as copy" "undo www/$name --at s --as copy"; do
                    fails '' as 1003 dfs $way
                done
            done
            fails '' as 1003 dfs undo www --since 1h; [ -z "$(ls -A mine)" ]; [ "$(ls -A www | xargs)" = 'edited replaced' ]
            says removed as 1003 dfs history www; [[ $out != *'(rm)'* ]]; says '(rm)' as 1001 dfs history www
            says edited as 1003 dfs diff www --from s; [[ $out != *SECRET* ]]
            as 1001 dfs undo www/removed; says SECRET cat www/removed"#,
        );
    }

    #[test]
    fn snapshot_mount_diff_and_clone_withhold_what_an_undo_withholds() {
        run(
            r#"install -d -o 12 mine; install -d -m 700 private; mkdir private/work mine/{theirs,replaced}
            echo SECRET | tee private/work/SECRET-name mine/{theirs,replaced}/file mine/{edited,moved} mine/theirs/SECRET-name > private/plan
            ln private/plan mine/plan; echo open | tee mine/open > mine/own; chown 12 mine/own; dfs snapshot create s
            rm private/work/* mine/plan mine/theirs/file mine/own; chmod 700 mine/theirs; mv mine/moved private
            rm -r mine/replaced; mkdir -m 700 mine/replaced; sed -i p mine/edited; chmod 600 mine/edited
            mv private/work mine; chown 12 mine/work; mkdir $top/old; dfs mount --at s $top/old --master unix:$top/data/master/socket; trap "cd $top; dfs umount old; dfs umount all; dfs down mnt --data data" EXIT
            mkdir $top/all; dfs mount -o snapdir_all $top/all --master unix:$top/data/master/socket; cd $top/all
            places="$top/old .snapshot/s mine/.snapshot/s mine/work/.snapshot/s"; [ $(grep -r SECRET $places | wc -l) = 23 ]
            { as 12 grep -r . $places; as 12 find $places; as 12 dfs diff mine --from s; as 12 dfs diff mine/work --from s
                as 12 dfs clone mine mine/then --at s; as 12 dfs clone mine mine/now; as 12 grep -r . mine; } 2> /dev/null > $top/said || true
            fails '' grep SECRET $top/said; says open as 12 cat mine/then/open mine/now/open mine/.snapshot/s/own
            says 12 stat -c %u mine/then/open; fails 'permission to write' as 12 dfs clone mine/open .; fails 'may not read' as 12 dfs clone mine/edited mine/copy
            fails reserved as 12 dfs undo mine/open --at s --as .snapshot; fails 'in a snapshot' dfs diff .snapshot/s --from s
            fails 'named snapshot' as 12 dfs forget mine/own; says open cat mine/.snapshot/s/own; fails identity as 12 dfs snapshot create mine"#,
        );
    }

    #[test]
    fn the_master_compares_for_a_user_in_several_pages() {
        run(
            r#"mkdir -p tree/{open,private}; chmod 700 tree/private; dfs snapshot create s
            seq -f open/%0200g 1000 > $top/names; (cd tree; xargs touch private/SECRET < $top/names)
            install -o 12 /dev/null $top/calls
            as 12 strace -o $top/calls -e trace=file dfs diff tree --from s > $top/said 2> $top/errors && false
            sed 's/^/added    /' $top/names | cmp - $top/said; grep 'tree/private: Permission denied' $top/errors
            grep tree $top/calls; fails '' grep -e tree/open -e SECRET $top/{calls,errors}"#,
        );
    }

    #[test]
    fn a_file_that_was_closed_before_its_end_stays_closed() {
        run(
            r#"install -d -o 12 mine; install -d -m 700 private; mkdir mine/db; echo SECRET | tee mine/moved > mine/db/key
            dfs snapshot create; at=$(date +%s); until [ $(date +%s) -gt $at ]; do :; done; at=$(date -d @$at +%FT%T%:z)
            mv mine/moved private; sed -i p private/moved; dfs policy set mine/db --snapshots none
            touch mine/db/key; chmod 600 mine/db/key; dfs snapshot create; rm mine/db/key
            fails 'another user' as 12 dfs undo mine/moved --at $at; as 12 dfs undo mine/db --at $at --as copy || true
            [ -z "$(as 12 grep -rs SECRET mine)" ]
            mkdir -m 777 mine/tree; touch mine/tree/{open,closed}; chmod 600 mine/tree/closed; dfs snapshot create; rm -r mine/tree
            fails '`sudo dfs undo PATH` restores one' as 12 dfs undo mine/tree; dfs undo mine/tree/closed; [ -e mine/tree/open ]"#,
        );
    }
}
