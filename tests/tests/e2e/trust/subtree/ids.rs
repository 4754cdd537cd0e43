//! Root squash and mapped ids on an invited machine.

mod as_root {
    use dfs_tests::cluster::Machines;

    const FUNCTIONS: &str = r#"umask 022; export LC_ALL=C; PATH=$PWD/bin:$PATH; all=$PWD/../alpha/mnt/dfs
        trap 'echo "failed: $BASH_COMMAND: ${out-}" >&2' ERR
        ann() { setpriv --reuid 1000 --regid 1000 --groups 50 "$@"; }
        fails() { if out=$("${@:2}" 2>&1); then echo "allowed: $*" >&2; false; else [[ $out == *"$1"* ]]; fi; }
        says() { out=$("${@:2}"); [[ $out == *"$1"* ]]; }
        "#;

    #[test]
    fn a_squashed_root_has_the_permissions_of_user_65534() {
        let (_machines, [alpha, laptop]) = Machines::named(["alpha", "laptop"]);
        alpha.ok("dfs init --masters 1; umask 022; cd mnt/dfs; mkdir -m 700 ann; mkdir -m 777 ann/open; mkdir -m 1777 tmp
            echo text | tee ann/{gone,linked,open/file} tmp/{public,secret,listed}; ln ann/linked tmp
            chmod 666 ann/open/file; chmod 600 tmp/{secret,listed}; setfacl -m u:65534:r tmp/listed
            setfattr -n user.a -v b tmp/secret; chown -R 1000:1000 ann tmp/*; dfs snapshot create first; rm ann/gone");
        laptop.ok(&alpha.ok("dfs invite client"));
        let run = |script: &str| laptop.ok(&format!("{FUNCTIONS}{script}"));
        run(
            r#"install -D $DFS_BIN/dfs bin/dfs; echo new > new; cd mnt/dfs; file=ann/open/file
            for line in 'ls ann' 'ls ann/open' {cat,rm,touch,'truncate -s 0','dfs rm','dfs get','dfs put ../../new'}" $file" \
                {mv,ln}" $file tmp/mine" {mkdir,touch}' ann/open/new' 'cat tmp/secret' 'touch tmp/public' 'dfs ls ann' \
                'dfs undo ann/gone' {'getfattr -n','setfattr -n','setfattr -x'}' user.a tmp/secret'; do
                ann grep -r text ann tmp; fails denied $line
            done
            for line in rm 'chmod 666' 'chown 0' 'setfacl -m o:w' 'dfs rm'; do fails 'not permitted' $line tmp/public; done
            ann cat .snapshot/first/$file; fails '' cat .snapshot/first/$file
            cat tmp/{linked,public,listed}; ann ln tmp/linked ann/again; cat tmp/linked
            mkdir tmp/own; dfs put ../../new tmp/own; chmod 600 tmp/own/new; mv tmp/own/new tmp; says new ls tmp
            fails 'not permitted' mv tmp/new tmp/public; rm tmp/new; dfs undo tmp/new; says 'keep their past' dfs forget tmp
            cd ../..; dfs reload mnt/dfs; fails denied cat mnt/dfs/$file
            export DFS_MASTER=$(dfs mounts | sed -n "s|^$PWD/mnt/dfs  from \([^,]*\),.*|\1|p"); dfs umount mnt/dfs
            for line in rm get 'put new'; do fails denied dfs $line /$file; done"#,
        );

        // The mount's own processes run as root.
        run(
            "mkdir mnt/ann; dfs mount :/ann mnt/ann -o notify; ann ls mnt/ann; fails denied ls mnt/ann",
        );
        let watcher = laptop.start(&format!(
            "{FUNCTIONS}ann inotifywait -e modify mnt/ann/open; touch seen"
        ));
        alpha.until("echo more >> mnt/dfs/ann/open/file; test -e ../laptop/seen");
        drop(watcher);
        run(
            "cd mnt/ann/open; mkdir $all/ann/above; mv $all/ann/{open,above}
            timeout 60 sh -c 'until /bin/pwd -P | grep above; do ls -d .; sleep 0.1; done'",
        );
        run("dfs umount mnt/ann");
    }

    #[test]
    fn mapped_ids_are_swapped_for_programs_and_commands() {
        let (_machines, [alpha]) = Machines::named(["alpha"]);
        let script = r#"dfs init --masters 1; install -D $DFS_BIN/dfs bin/dfs; mkdir mnt/own; echo new > new
            for bad in 0:5 5:0 5 ann:5 5:4294967295 5:6,map_user=6:7; do
                fails LOCAL:CLUSTER dfs mount mnt/own -o sloppy,map_user=$bad
            done
            install -d -m 700 -o 2417 $all/ann; install -m 600 -o 1000 new $all/other; install -m 640 -g 60 new $all/team
            echo 'options = ["map_user=1000:2417", "map_group=1000:2418", "map_group=50:60"]' > own.toml
            dfs mount mnt/own -- --config $PWD/own.toml; top=$PWD; cd mnt/own
            says 2417 stat -c %u other; fails denied ann cat other; fails denied ann dfs get other
            ann dfs put $top/new ann; says 2417:2418 stat -c %u:%g $all/ann/new; says 1000:1000 stat -c %u:%g ann/new
            ann chgrp 50 ann/new; says 60 stat -c %g $all/ann/new; ann setfacl -m u:2000:r,u:2417:w,g:50:x ann/new
            says $'user:1000:-w-\nuser:2000:r--\ngroup::r--\ngroup:60:--x' getfacl -n $all/ann/new
            dfs snapshot create first; ann cat team .snapshot/first/{team,ann/new}; ann dfs locate team
            for file in {.,.snapshot/first}/ann/new; do says user:2417:-w- getfacl -n $file; done
            ann rm ann/new; ann dfs undo ann; cmp ann/new team
            for line in stat ls 'du --by owner'; do ann dfs $line ann --json | grep -E '"uid": ?1000'; done
            cd $top; dfs reload mnt/own; sed -i s/2417/7/ own.toml; fails 'new mount' dfs reload mnt/own
            ann cat mnt/own/ann/new; dfs umount mnt/own"#;
        alpha.ok(&format!("{FUNCTIONS}{script}"));
    }
}
