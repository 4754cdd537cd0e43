//! Tests programs and policies that change cold files.

mod waiting {
    use super::super::*;

    #[test]
    fn a_cold_file_is_cloned_overwritten_truncated_undone_and_forgotten() {
        let mut cluster = coded(6, 6);
        let mut expected = pattern::read_uncached(file(&cluster)).unwrap();
        let run = |cluster: &Cluster, script: &str| {
            let dfs = dfs_tests::process::binary("dfs");
            shell::ok(&format!(
                "cd {:?}; {}",
                cluster.path(),
                script.replace("dfs ", &format!("{dfs:?} "))
            ))
        };
        run(
            &cluster,
            "dfs snapshot create old; dfs clone file twin; dd if=/dev/zero of=twin bs=1000 seek=77 count=50 conv=notrunc; truncate -s 1M twin",
        );
        run(
            &cluster,
            "cmp file .snapshot/old/file; rm file; dfs undo file",
        );
        verify(&mut cluster);
        run(&cluster, "dfs snapshot remove old; rm file; dfs forget .");
        // The dead bytes return with a new stripe.
        wait::until(SETTLED, "the space to return", || cluster.taken() < 2 << 20);
        expected.truncate(1 << 20);
        expected[77_000..127_000].fill(0);
        cluster.mounts[0].remount();
        assert!(fs::read(cluster.path().join("twin")).unwrap() == expected);
        run(&cluster, "rm twin; dfs forget .");
        wait::until(SETTLED, "empty disks", || cluster.taken() == 0);
        until_healthy(&cluster);
    }

    #[test]
    fn a_block_that_programs_keep_reading_stays_copies() {
        let mut cluster = cluster(4);
        write(&mut cluster);
        pattern::write(&cluster.path().join("unread"), 2, 2 << 20).expect("is written");
        verify(&mut cluster);
        dfs(&cluster, "cold after 20s");
        wait::until(SETTLED, "the younger file to be coded", || {
            verify(&mut cluster);
            dfs(&cluster, "locate /unread").contains("coded")
        });
        assert!(!dfs(&cluster, "locate /file").contains("coded"));
        until_files(&cluster, 0..4, (0, 4));
    }

    #[test]
    fn old_contents_count_by_the_space_that_they_take() {
        let mut cluster = cluster_of(Shape::default());
        shell::ok(&format!(
            "head -c 32M < <(yes a line) > {:?}",
            file(&cluster)
        ));
        cluster.mounts[0].remount();
        dfs(&cluster, "cold after 0s");
        until_files(&cluster, 0..3, (0, 3));
        dfs(&cluster, "snapshot create");
        fs::remove_file(file(&cluster)).expect("is removed");
        let held = wait::poll(SETTLED, || {
            let text = dfs(&cluster, "snapshot space");
            let figure = text.split_once("hold ")?.1.split_whitespace().take(2);
            Some(Vec::from_iter(figure).join(" ")).filter(|figure| !figure.starts_with("0 "))
        });
        assert!(
            held.as_ref().is_some_and(|held| held.contains("KiB")),
            "{held:?}"
        );
        assert!(dfs(&cluster, "forget /file").contains("Cold data frees less"));
    }

    #[test]
    fn a_policy_codes_a_directory_strengthens_it_and_reverses_it() {
        let mut cluster = cluster(6);
        write(&mut cluster);
        assert!(
            dfs(&cluster, "status --details").contains("cold      none; erasure coding starts at")
        );
        for (arguments, why) in [
            ("policy set /file --cold now", "not a directory"),
            ("cold rack-losses 1", "1 of 1 racks"),
            ("cold after 30", "30d"),
        ] {
            let refused = shell::run(&cluster.dfs(arguments));
            refused.assert_failure();
            refused.assert_says(why);
        }
        dfs(&cluster, "policy set / --cold now");
        until_files(&cluster, 0..6, (0, 6));
        dfs(&cluster, "policy set / --copies 5");
        wait::until(SETTLED, "five copies", || {
            !dfs(&cluster, "locate /file").contains("coded")
        });
        until_files(&cluster, 0..6, (5, 0));
        dfs(&cluster, "policy set / --copies 2");
        until_files(&cluster, 0..6, (0, 3));
        dfs(&cluster, "cold after 0s");
        dfs(&cluster, "policy set / --cold never");
        until_files(&cluster, 0..6, (2, 0));
        assert!(dfs(&cluster, "policy show /file").contains("never coded"));
        verify(&mut cluster);
        dfs(&cluster, "policy remove /");
        wait::until(SETTLED, "a stripe", || {
            dfs(&cluster, "locate /file").contains("coded")
        });
    }
}

mod waiting_as_root {
    use super::super::*;

    /// Writes files until the disks are full, and returns their number.
    fn fill(cluster: &Cluster, first: u64) -> u64 {
        let write = |seed: &u64| {
            pattern::write(&cluster.path().join(seed.to_string()), *seed, 8 << 20).is_ok()
        };
        let end = first + (first..).take_while(write).count() as u64;
        let _ = fs::remove_file(cluster.path().join(end.to_string()));
        end
    }

    #[test]
    fn the_way_back_to_copies_stops_before_it_fills_the_disks() {
        let cluster = cluster_of(Shape {
            minion_disk: Some(300),
            minion: vec!["--reserve=1MiB".into()],
            ..Shape::default()
        });
        dfs(&cluster, "cold after 0s");
        for part in 0..2 {
            shell::ok(&format!(
                "head -c 192M < <(yes a line) > {:?}/{part}",
                cluster.path()
            ));
            wait::until(SETTLED, "the space to return", || {
                cluster.taken() < 200 << 20
            });
        }
        dfs(&cluster, "policy set / --cold never");
        wait::until(SETTLED, "the obstacle", || {
            dfs(&cluster, "cold show").contains("become copies only below")
        });
        pattern::write(&file(&cluster), 1, 8 << 20).expect("has space");
    }

    #[test]
    fn full_disks_take_more_by_coding_and_return_the_space_of_removed_files() {
        let mut cluster = cluster_of(Shape {
            minions: 6,
            minion_disk: Some(160),
            minion: vec!["--reserve=1MiB".into()],
            ..Shape::default()
        });
        cluster.announce(&[logs::DISK_FULL, logs::CALLS_FAIL].concat());
        let size = cluster.status().space.bytes_total;
        dfs(&cluster, "cold after auto");
        let files = fill(&cluster, 0);
        assert!(
            files * (8 << 20) * 10 >= size * 17,
            "{files} files in {size} bytes"
        );
        (0..files)
            .step_by(2)
            .for_each(|seed| fs::remove_file(cluster.path().join(seed.to_string())).unwrap());
        let all = fill(&cluster, files);
        assert!(
            all - files >= files / 4,
            "{} files after half of {files} were removed",
            all - files
        );
        cluster.mounts[0].remount();
        for seed in (1..files).step_by(2).chain(files..all) {
            pattern::verify(&cluster.path().join(seed.to_string()), seed, 8 << 20)
                .expect("every byte is right");
        }
    }
}
