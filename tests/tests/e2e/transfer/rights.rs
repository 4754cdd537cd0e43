//! The commands obey the caller's permissions and the identity's rights, and agree with a mount.

mod as_root {
    use crate::transfer::{AS_USER, FUNCTIONS};
    use dfs_tests::{
        cluster::{Cluster, Machines},
        process::binary,
        shell,
    };

    #[test]
    fn a_user_has_the_permissions_that_a_mount_gives() {
        let cluster = Cluster::start();
        shell::ok(&format!(
            r#"cd {:?}; install {:?} dfs; export DFS_MASTER={}; {AS_USER}{FUNCTIONS}
            echo new > new; cd mount-1; mkdir -m 700 closed; mkdir -m 1777 sticky; mkdir -m 777 open
            echo old | tee closed/file sticky/file open/{{secret,listed,fixed,team}}
            chmod 666 sticky/file; chmod 600 open/{{secret,listed}}; setfacl -m u:1234:r open/listed
            chown 7:99 open/team; chmod 660 open/team; setfacl -m u:8:r open/team; ln -s ../closed open/link; cd ..
            for words in 'get /closed/file' 'get /open/link/file' 'get /open/secret' 'put new /' 'put new /open/fixed' 'rm -r /closed'; do
                refuses 'permission denied' user $words
            done
            refuses 'not permitted' user rm /sticky/file; refuses 'not permitted' user put new /sticky/file
            test $(user get /open/listed) = old; test "$(ls -A mount-1/sticky)" = file
            user put new /sticky; test $(stat -c %u:%g:%a mount-1/sticky/new) = 1234:1234:644; user rm /sticky/new
            getfacl mount-1/open/team > before; ./dfs put new /open/team; getfacl mount-1/open/team | diff before -
            user put new /open/team; getfacl mount-1/open/team | diff -I owner before -
            chmod 6755 mount-1/open/team; ./dfs get -r /open/team team; test $(stat -c %a team) = 755
            mkdir mount-1/open/sub; refuses 'into itself' ./dfs put -r mount-1/open /open/sub/copy
            ln -s mount-1/open link; refuses 'are refused' ./dfs rm -r link; test -e link/fixed
            mkfifo link/pipe; refuses 'is a pipe' ./dfs get /open/pipe; refuses 'is a pipe' ./dfs put new /open/pipe
            chown 7 team; setpriv --bounding-set=-chown ./dfs get /open/fixed team; cmp team link/fixed
            touch -a -d @1 link/fixed; sync link/fixed; ./dfs get /open/fixed; ./dfs stat /open/fixed --json | grep -E 'accessed_unix_s": [0-9]{{10}}'
            ./dfs put new /open/.snapshot; cmp new link/.snapshot"#,
            cluster.folder(),
            binary("dfs"),
            cluster.address()
        ));
        cluster.end();
    }

    #[test]
    fn a_squashed_root_cannot_look_into_a_closed_home() {
        let (_machines, [alpha]) = Machines::named(["alpha"]);
        alpha.ok(&format!(
            r#"dfs init --masters 1; {FUNCTIONS}
            (cd mnt/dfs; install -d -m 700 -o 1000 ann listed; touch {{ann,listed}}/file; ln -s /listed ann/link
                install -m 600 -o 1000 /dev/null secret; setfacl -m u:65534:rx listed; sync .)
            $(dfs invite client --squash-root=no) --identity $PWD/trusted; $(dfs invite client) --identity $PWD/squashed
            export DFS_IDENTITY=$PWD/squashed; dfs stat /ann; dfs ls / | grep secret; dfs ls /listed | grep file
            for words in 'ls /ann' 'stat /ann/file' 'stat /ann/missing' 'locate /ann/file' 'ls /ann/link/' 'locate /secret' 'policy show /ann/file'; do
                refuses 'squashes root' dfs $words
            done
            export DFS_IDENTITY=$PWD/trusted; dfs ls /ann | grep file; dfs locate /ann/file"#
        ));
    }

    #[test]
    fn a_revoked_mount_erases_its_disk_cache_at_its_next_start() {
        let (_machines, [alpha]) = Machines::named(["alpha"]);
        let mount = "dfs --identity $PWD/laptop mount far -o cache_dir=$PWD/cache";
        alpha.ok(&format!(
            "dfs init --masters 1; $(dfs invite client) --identity $PWD/laptop; mkdir far; {mount}; dfs umount far"
        ));
        let (all, status) = (alpha.json("identity list"), alpha.json("status"));
        let (laptop, own) = (
            all.as_array().unwrap().last().unwrap(),
            &status["filesystem"],
        );
        let laptop = &laptop["identity"];
        let name = format!("{0:016x}-{0:016x}", 1);
        alpha.ok(&format!(
            "mkdir -p cache/{{{own},other}}; echo secret | tee cache/{{{own},other}}/{name}; dfs revoke {laptop}"
        ));
        alpha.fails(mount, "revoked");
        alpha.ok(&format!(
            "test ! -e cache/{own}/{name}; test -e cache/other/{name}"
        ));
    }

    #[test]
    fn identities_limit_the_commands_and_a_user_without_one_uses_the_mount() {
        let (_machines, [alpha]) = Machines::named(["alpha"]);
        alpha.ok(&format!(
            r#"dfs init --masters 1; install $DFS_BIN/dfs dfs; {AS_USER}{FUNCTIONS}
            mkdir tree; seq 9000 > tree/file; mkdir -m 777 mnt/dfs/jobs; dfs put tree/file /secret
            user put -r tree mnt/dfs/jobs; same tree mnt/dfs/jobs/tree; refuses 'no identity' user get /secret
            dfs snapshot create first; user rm -r mnt/dfs/jobs/tree; refuses 'are refused' user rm -r mnt/dfs
            dfs get mnt/dfs/.snapshot/first/jobs/tree/file | cmp - tree/file; user undo mnt/dfs/jobs/tree
            $(dfs invite client --below /jobs --read-only) --identity $PWD/reader
            $(dfs invite client --below /jobs --squash-root) --identity $PWD/writer
            export DFS_IDENTITY=$PWD/reader; dfs get /tree/file | cmp - tree/file
            refuses 'no such file' dfs get /secret; refuses 'leads out' dfs get /tree/../../secret
            refuses read-only dfs put -r tree /new; refuses read-only dfs rm -r /tree
            flock mnt/dfs/jobs/tree/file dfs why /tree/file > said; grep 'client is read-only' said; grep 'locked by a program' said
            test $(grep -c -e 'and written' -e 'open on' said) = 0
            export DFS_IDENTITY=$PWD/writer; for _ in new again; do dfs put -rT tree /new; done; dfs put -rT tree /
            same tree mnt/dfs/jobs/new; test $(stat -c %u mnt/dfs/jobs/new/file) = 65534"#
        ));
    }
}
