//! Restores a volume, and fills its size and its history.

mod waiting_as_root {
    use super::super::{
        super::upkeep::{await_kind, obey},
        DB, call, enable, listed,
    };
    use dfs_host::report::kind;
    use dfs_tests::cluster::{Machine, Machines};

    fn volume(options: &str) -> (Machines, Machine) {
        let (machines, [a]) = Machines::named(["a"]);
        a.ok("dfs init");
        enable(&a);
        a.ok(&call("Create", &format!(r#", "Opts": {{{options}}}"#)));
        (machines, a)
    }

    #[test]
    fn a_rollback_keeps_the_options_and_can_be_undone() {
        let (_machines, a) = volume(r#""size": "1G", "copies": "1", "uid": "5""#);
        a.ok(&format!(
            "echo old > {DB}/rows; dfs snapshot create good; echo new > {DB}/rows; touch {DB}/more"
        ));
        a.ok(&format!("dfs volumes set db uid=7; {}", call("Mount", "")));
        a.fails("dfs volumes restore db --at good", "stop it");
        a.ok("dfs volumes restore db --at good --as copy");
        a.fails("dfs volumes restore db --at good --as copy", "exists");
        a.ok(&call("Unmount", ""));
        a.fails(
            "dfs volumes restore db --at 2020-01-01",
            "nothing was changed",
        );
        a.ok("dfs volumes take db");
        let said = a.ok("dfs volumes restore db --at good");
        for name in ["db", "copy"] {
            let found = a.ok(&format!(
                "cd mnt/dfs/volumes/{name}; cat *; ls; stat -c %u ."
            ));
            assert_eq!(found, "old\nrows\n7\n");
            assert_eq!(listed(&a, name)["bytes_max"], 1 << 30);
            a.ok(&format!("dfs policy list | grep volumes/{name}$"));
        }
        assert!(listed(&a, "db")["owner"].is_null());
        a.ok(said.split_once("run: ").expect(&said).1);
        assert_eq!(a.ok(&format!("cd {DB}; cat *; ls")), "new\nmore\nrows\n");
    }

    #[test]
    fn a_rollback_keeps_the_policy_of_a_subdirectory() {
        let (_machines, a) = volume("");
        a.ok(&format!(
            "mkdir -p {DB}/data/precious; dfs snapshot create good; mkdir {DB}/later
            for one in data/precious later; do dfs policy set {DB}/$one --copies 1; done
            dfs volumes restore db --at good; dfs policy list | grep volumes/db/data/precious$"
        ));
    }

    #[test]
    fn a_full_volume_raises_an_alarm_whose_remedy_ends_it() {
        let (_machines, a) = volume(r#""size": "4MiB""#);
        a.ok(&format!(
            "head -c 3900K /dev/urandom > {DB}/rows; sync {DB}/rows"
        ));
        await_kind(&a, kind::VOLUME_FILLING, true);
        a.fails(
            &format!("dd if=/dev/urandom of={DB}/more bs=1M count=1 conv=fsync"),
            "quota exceeded",
        );
        obey(&a, kind::VOLUME_FULL, "quota set");
        a.ok(&format!(
            "dd if=/dev/urandom of={DB}/more bs=1M count=1 conv=fsync"
        ));
    }

    /// Each instant has one large file and one small one, which begin with its number.
    #[test]
    fn a_long_history_loses_its_oldest_instants_and_the_others_restore_whole() {
        let (_machines, a) = volume(r#""size": "8MiB""#);
        a.ok(&format!(
            "for round in $(seq 10 19); do
                 for file in table:4M log:64K; do
                     (echo $round; head -c ${{file#*:}} /dev/urandom) | dd of={DB}/${{file%:*}} bs=1M iflag=fullblock conv=notrunc,fsync status=none
                 done
                 # Only the last snapshot of a second has a name.
                 dfs snapshot create; at=$(date +%s); until test $(date +%s) -gt $at; do sleep 0.05; done
             done"
        ));
        await_kind(&a, kind::VOLUME_PAST_CUT, true);
        let restored = a.ok(
            "for at in $(ls mnt/dfs/.snapshot); do
                 ! dfs volumes restore db --at $at --as copy 2> /dev/null || {
                     echo $(head -qn 1 mnt/dfs/volumes/copy/{table,log} 2> /dev/null); rm -r mnt/dfs/volumes/copy; }
             done",
        );
        let rounds = |line: &str| Vec::from_iter(line.split(' ').flat_map(str::parse::<u32>));
        let restored = Vec::from_iter(
            restored
                .lines()
                .filter(|line| !line.starts_with("The"))
                .map(rounds),
        );
        // An automatic snapshot can fall between the two files of a round.
        let is_whole =
            |one: &Vec<u32>| matches!(one[..], [table, log] if table > 10 && table - log <= 1);
        assert!(restored.iter().all(is_whole), "{restored:?}");
        assert!(
            restored.contains(&vec![18, 18]) && restored.contains(&vec![19, 19]),
            "{restored:?}"
        );
    }
}
