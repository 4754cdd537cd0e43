//! Tests `dfs du` on a real mount.

mod as_root {
    use dfs_tests::shell;

    /// Runs commands in the mount of root's `dfs up`. `is TEXT COMMAND` compares the lines below the heading.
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
            is() {{ [ "$("${{@:2}}" | sed '1d; s/^ *//; s/  */ /g' | paste -sd ,)" = "$1" ]; }}
            put() {{ head -c $1 /dev/urandom > "$2"; }}
            set -x; {commands}"#
        ));
    }

    #[test]
    fn status_has_the_bytes_of_the_files_and_counts_full_quotas() {
        run(
            r#"mkdir full near far; put 1 full/f; put 90 near/f; put 89 far/f; sync .
            dfs quota set far --bytes 100B; [[ $(dfs status) != *'dfs quota'* ]]
            dfs quota set near --bytes 100B --inodes 100,000; fails invalid dfs quota set full --inodes 1,5
            fails 6months dfs cold after 6M; dfs cold after '6 months'; dfs quota set full --inodes 2
            says ' 180 B used' dfs status; says '"file_bytes": 180,' dfs status --json
            for form in '' --details; do says '3; 1 full, 1 more above 90 %' dfs status $form; done
            [ "$(dfs quota list --above 90% | grep -o '/.*' | sort | xargs)" = '/full /near' ]"#,
        );
    }

    #[test]
    fn du_counts_each_stored_byte_once() {
        run(
            r#"mkdir -p a/deep b holes; put 100 a/deep/f; ln a/deep/f a/again; put 300 b/f; chown 4711 b/f
            truncate -s 1G holes/f; ln -s b link
            is '300 B 1 1 b,100 B 1 2 a,1 B 1 1 .,0 B 1 1 holes,401 B 4 5 (total)' dfs du
            ln b/f a/other; is '300 B 1 0 4711,101 B 3 5 root,401 B 4 5 (total)' dfs du --by owner
            is '1.00 GiB 1 1 .,1.00 GiB 1 1 (total)' dfs du holes --apparent-size
            is '300 B 1 1 .,300 B 1 1 (total)' dfs du link; is '300 B 1 0 f,300 B 1 0 (total)' dfs du b/f
            mkdir -p odd/$'\e[2J\n\xff'; [ $(dfs du odd | wc -l) = 4 ]; [[ $(dfs du odd) != *$'\e'* ]]; says xff dfs du odd --json
            put 3000000 odd/new; says '"bytes": 3000401' dfs du --json; fails missing dfs du missing
            is '300 B 1 0 f,300 B 1 0 (total of b/f),BYTES FILES DIRECTORIES NAME,300 B 1 1 .,300 B 1 1 (total of b)' dfs du b/f b
            fails '(total of b)' dfs du missing b
            dfs snapshot create old; fails 'only present files' dfs du .snapshot/old"#,
        );
    }

    #[test]
    fn du_and_diff_include_the_writes_to_an_open_file() {
        run(
            r#"mkdir t; put 1 t/log; dfs snapshot create one; mkfifo ../in ../out
            tee -a t/log < ../in > ../out & exec 3> ../in 4< ../out
            append() { echo >&3; read <&4; echo >&3; read <&4; }
            append; says log dfs diff --from one t
            append; [[ $(dfs du t --json) =~ '"bytes": '[45], ]]; exec 3>&-; wait"#,
        );
    }

    #[test]
    fn du_enters_only_directories_that_its_user_may_read() {
        run(
            r#"mkdir -p t/{closed/SECRET,team,granted,barred,listed}; cd t
            put 1 team/f; put 2 granted/f; put 4 barred/f; put 8 listed/f; put 16 closed/SECRET/f
            chmod 750 closed team granted; chgrp 50 team; chmod 744 listed; setfacl -m u:11:rx granted; setfacl -m u:11:- barred
            cd ..; is '3 B 2 6 t,0 B 0 1 .,3 B 2 7 (total)' as 11 dfs du
            is '5 B 2 6 root,5 B 2 6 (total)' as 12 dfs du t --by owner; says '31 B' dfs du
            fails '3 unreadable trees' as 11 dfs du; fails '"./t/barred"' as 11 dfs du --json; [[ $out != *SECRET* ]]
            fails 'may not read' as 11 dfs du t/closed; fails 'may not read' as 11 dfs du t/closed/SECRET"#,
        );
    }
}
