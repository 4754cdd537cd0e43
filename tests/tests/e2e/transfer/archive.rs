//! `-a` preserves what `cp -a` preserves, and no copy is open to more users than its source.

mod as_root {
    use crate::transfer::{AS_USER, FUNCTIONS};
    use dfs_tests::{cluster::Cluster, process::binary, shell};

    fn beside_a_mount(script: &str) {
        let cluster = Cluster::start();
        shell::ok(&format!(
            "cd {:?}; install {:?} dfs; export DFS_MASTER={}; {AS_USER}{FUNCTIONS}{script}",
            cluster.folder(),
            binary("dfs"),
            cluster.address()
        ));
        cluster.end();
    }

    const TREE: &str = r#"
        all() (cd $1; describe .; find . | sort | xargs stat -c '%n %u:%g %t:%T'; find . ! -type d -printf '%p %n\n' | sort
            find . | sort | xargs getfattr -hd -m - -e hex | sort)
        mkdir -p tree/{a/deep,team,fixed}; cd tree; echo text | tee file private tool fixed/file; seq 400000 > large
        ln file a/deep/second; ln file team/third; ln large a/large; ln -s file link; ln -P link a/link; mkfifo pipe; ln pipe a/pipe
        python3 -c 'import socket; socket.socket(socket.AF_UNIX).bind("socket")'
        chmod 600 private; setfacl -m u:5002:rw private pipe; setfacl -m g:50:rx -m d:g:50:rwx team
        setfattr -n user.tag -v kept file large a; setfattr -n user.empty private; setfattr -n user.long -v $(printf %0999d 1) large
        chmod 444 file; chmod 555 fixed; cd ..
    "#;

    #[test]
    fn root_archives_a_tree_as_cp_does() {
        beside_a_mount(&format!(
            r#"{TREE}
            mknod tree/null c 1 3; mknod -m 640 tree/disk b 259 70000; chown -hR 5001:5001 tree; chown 7:8 tree/team
            chmod 6755 tree/tool; chmod 3770 tree/team; setfattr -hn trusted.tag -v kept tree/link
            setfattr -n security.capability -v 0x0100000200200000000000000000000000000000 tree/tool
            mkdir mount-1/in out; setfacl -d -m u:9:rwx mount-1/in out; chmod g+s mount-1/in out
            for _ in new again; do
                ./dfs put -a tree /in; ./dfs get --archive /in/tree out
                diff <(all tree) <(all mount-1/in/tree); diff <(all tree) <(all out/tree)
            done
            ./dfs snapshot create old; ./dfs get -a mount-1/.snapshot/old/in/tree/a past; test $(stat -c %u past/deep/second) = 5001
            ./dfs put -a tree/file tree/team/third /; test mount-1/file -ef mount-1/third
            mkdir -p mount-1/split/team; ./dfs quota set /split/team --bytes 1GiB
            if ./dfs put -aT tree /split 2> said; then false; fi; grep 'hard link' said; cmp {{tree,mount-1/split}}/team/third"#
        ));
    }

    #[test]
    fn a_user_archives_as_much_as_cp_may() {
        beside_a_mount(&format!(
            r#"{TREE}
            chown -hR 1234:99 tree; chown 7 tree/large; chown 7:7 tree/tool; chmod 6755 tree/tool
            setfattr -n trusted.tag -v root tree/file; setfattr -n security.tag -v root tree/file
            mkdir -m 777 mount-1/in out; cp -a tree mount-1/root
            setpriv --reuid=1234 --regid=1234 --groups=99 cp -a tree out/cp
            user put -a tree /in; user get -a /root out
            diff <(all out/cp) <(all mount-1/in/tree); diff <(all out/cp) <(all out/root)
            mknod null c 1 3; refuses 'not permitted' user put -a null /in; test ! -e mount-1/in/null"#
        ));
    }

    #[test]
    fn no_copy_is_open_to_a_user_that_its_source_keeps_out() {
        beside_a_mount(
            r#"mkdir -p tree/{listed-dir,grouped-dir}; cd tree; files='private listed denied grouped shunned both'; echo text | tee $files public
            chown -R 1234:1234 .; chmod 600 private listed; chmod 700 listed-dir; setfacl -m u:8:rwx listed listed-dir; setfacl -m u:9:- denied
            chgrp 50 grouped* shunned both; chmod 750 grouped* both; setfacl -m u:8:r both; chmod 604 shunned; cd ..; cp -a tree mount-1
            readable() { for ids in 9:9 10:1234 11:50 12:99 13:0; do
                (cd $1; setpriv --reuid=${ids%:*} --regid=${ids#*:} --clear-groups find . -maxdepth 1 -readable -printf "$ids %p\n")
            done | sort; }
            readable tree > allowed; set +x
            for run in ./dfs user; do for option in '' -p -r -a; do for target in plain inheriting present; do
                name=$target$option${run#./}; mkdir -m 777 $name mount-1/$name
                case $target in
                    inheriting) chgrp 99 {,mount-1/}$name; chmod g+s {,mount-1/}$name; setfacl -d -m u:9:rx {,mount-1/}$name ;;
                    present) for at in {,mount-1/}$name; do (cd $at; touch $files; chmod 666 $files; setfacl -m u:9:rw private listed); done ;;
                esac
                sources=$(echo $files public; case $option in -[ra]) echo {listed,grouped}-dir; esac)
                $run put $option $(printf 'tree/%s ' $sources) /$name; $run get $option $(printf '/tree/%s ' $sources) $name
                for at in {,mount-1/}$name; do
                    echo $at; readable $at > found; test $(grep -c public found) = 5; comm -13 allowed found | diff /dev/null -
                done
            done; done; done"#,
        );
    }
}
