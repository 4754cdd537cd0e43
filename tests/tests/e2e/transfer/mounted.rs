//! Paths below a mount mean the same to the commands and to programs.

mod as_root {
    use crate::transfer::{AS_USER, FUNCTIONS};
    use dfs_tests::cluster::Machines;

    #[test]
    fn get_spares_the_last_match_and_undo_restores_what_it_replaces() {
        let (_machines, [alpha]) = Machines::named(["alpha"]);
        alpha.ok(&format!(
            r#"dfs init --masters 1; install $DFS_BIN/dfs dfs; {AS_USER}{FUNCTIONS}
            logs=mnt/dfs/logs; mkdir -m 777 $logs; echo 1 > $logs/1.txt; test $(dfs get $logs/*.txt) = 1
            for n in 2 3; do
                echo $n > $logs/$n.txt; code=0; dfs get $logs/*.txt 2> said || code=$?; test $code = 2; grep 'dfs cat' said
            done
            test "$(dfs cat $logs/*.txt | xargs)" = '1 2 3'; dfs get $logs/1.txt $logs/new
            refuses "also the output" sh -c "dfs cat $logs/*.txt > $logs/z.txt; dfs cat $logs/*.txt > $logs/z.txt"; test "$(xargs < $logs/z.txt)" = "1 2 3"
            dfs get -T $logs/[12].txt; dfs undo $logs/2.txt --as second; test $(cat $logs/second) = 2
            exec 3> $logs/open; seq 9000 >&3; echo -n end >&3; dfs get /logs/1.txt $logs/open; exec 3>&-
            dfs undo $logs/open --as closed; test $(tail -1 $logs/closed) = end
            echo own > own; user put own $logs; echo other > own; user put own $logs
            user undo $logs/own --as first; test "$(cat $logs/{{first,own}} | xargs)" = 'own other'"#
        ));
    }

    #[test]
    fn the_commands_know_a_renamed_directory_of_snapshots() {
        let (_machines, [alpha]) = Machines::named(["alpha"]);
        alpha.ok(&format!(
            r#"dfs init --masters 1; {FUNCTIONS}
            mkdir zfs; dfs mount -o snapdir=.zfs zfs; cd zfs; echo old > file; dfs snapshot create before; echo new > file
            ln -s .zfs/before/file link; cd ..; old=zfs/.zfs/before/file
            test "$(dfs cat $old zfs/link zfs/file | xargs)" = 'old old new'; dfs get -r zfs/.zfs/before tree; cmp $old tree/file
            refuses read-only dfs rm $old; refuses read-only dfs put zfs/file $old
            for command in stat locate ls du 'quota show'; do refuses 'and not .zfs' dfs $command $old; done
            for command in undo history; do refuses 'without .zfs' dfs $command $old; done
            dfs diff zfs --from before > changes; grep file changes; dfs umount zfs"#
        ));
    }
}
