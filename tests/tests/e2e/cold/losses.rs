//! Tests the space that stripes take, and the losses that they survive.

mod waiting {
    use super::super::*;

    #[test]
    fn six_minions_hold_random_bytes_in_half_the_space_and_may_lose_any_two() {
        let mut cluster = coded(6, 6);
        assert!(
            cluster.taken() * 100 <= file_bytes() * 155,
            "{} bytes",
            cluster.taken()
        );
        let shown = dfs(&cluster, "cold show --wait");
        assert!(
            shown.contains("coded 4+2: it survives the loss of any 2 minions"),
            "{shown}"
        );
        assert!(dfs(&cluster, "locate /file").contains("coded 4+2"));
        assert!(dfs(&cluster, "why /file").contains("coded 4+2 on minions 1, 2, 3, 4, 5, 6"));
        let blocks = dfs_host::report::count(cluster.status().blocks, "block");
        assert!(dfs(&cluster, "check").contains(&blocks));
        for (first, second) in
            (0..6).flat_map(|first| (0..first).map(move |second| (first, second)))
        {
            cluster.minions[first].kill();
            cluster.minions[second].kill();
            verify(&mut cluster);
            cluster.start_minion(first);
            cluster.start_minion(second);
            cluster.wait_alive();
        }
        [0, 3]
            .iter()
            .for_each(|minion| cluster.minions[*minion].freeze());
        verify(&mut cluster);
        [0, 3]
            .iter()
            .for_each(|minion| cluster.minions[*minion].thaw());
        until_healthy(&cluster);
    }

    #[test]
    fn three_minions_compress_text_and_leave_random_bytes_as_copies() {
        let mut cluster = cluster(3);
        let (text, sources) = (
            cluster.path().join("text"),
            concat!(env!("CARGO_MANIFEST_DIR"), "/../dfs-*/src"),
        );
        let sum = shell::ok(&format!(
            "find {sources} -name '*.rs' | xargs cat | tee {text:?} | sha256sum"
        ));
        cluster.mounts[0].remount();
        dfs(&cluster, "cold after 0s");
        until_files(&cluster, 0..3, (0, 3));
        assert!(
            cluster.taken() < fs::metadata(&text).unwrap().len(),
            "{} bytes",
            cluster.taken()
        );
        write(&mut cluster);
        wait::until(SETTLED, "the random bytes to be sealed", || {
            !dfs(&cluster, "locate /file").contains("open")
        });
        assert!(dfs(&cluster, "cold show --wait").contains("compressed only"));
        assert!(!dfs(&cluster, "locate /file").contains("coded"));
        cluster.minions[0].kill();
        cluster.minions[2].kill();
        verify(&mut cluster);
        assert_eq!(shell::ok(&format!("sha256sum < {text:?}")), sum);
    }

    #[test]
    fn a_lost_machine_is_replaced_by_a_spare_and_a_removed_one_by_a_narrower_stripe() {
        let mut cluster = coded(6, 6);
        cluster.add_minion();
        cluster.minions[0].kill();
        until_files(&cluster, 1..7, (0, 6));
        cluster.minions[1].kill();
        wait::until(SETTLED, "its death", || {
            dfs(&cluster, "minion list").matches("dead").count() == 2
        });
        dfs(&cluster, "minion remove 2");
        dfs(&cluster, "minion remove 1");
        wait::until(SETTLED, "a narrower stripe", || {
            !dfs(&cluster, "locate /file").contains("coded 4+2")
        });
        until_files(&cluster, 2..7, (0, 5));
        cluster.minions[2].kill();
        cluster.minions[3].kill();
        verify(&mut cluster);
        (2..4).for_each(|minion| cluster.start_minion(minion));
        until_healthy(&cluster);
    }

    #[test]
    fn an_outage_narrows_a_stripe_only_once_it_has_no_parity_left() {
        let mut cluster = coded(6, 6);
        let shards = Vec::from_iter((1..6).map(|minion| files(&cluster, minion, true)));
        cluster.minions[0].kill();
        // Sixteen repair delays.
        wait::last(Duration::from_secs(64));
        assert!(
            (1..6)
                .map(|minion| files(&cluster, minion, true))
                .eq(shards)
        );
        cluster.minions[1].kill();
        wait::until(SETTLED, "a narrower stripe", || {
            !dfs(&cluster, "locate /file").contains("coded 4+2")
        });
        until_files(&cluster, 2..6, (0, 4));
        cluster.minions[2].kill();
        cluster.minions[3].kill();
        verify(&mut cluster);
        (0..4).for_each(|minion| cluster.start_minion(minion));
        until_files(&cluster, 0..6, (0, 6));
        until_healthy(&cluster);
    }

    #[test]
    fn three_missing_holders_cost_no_shard_and_block_their_removal() {
        let mut cluster = coded(6, 6);
        (0..3).for_each(|minion| cluster.minions[minion].kill());
        wait::until(SETTLED, "the alarm", || {
            cluster.status().under_replicated.first() > Some(&0)
        });
        wait::until(SETTLED, "their deaths", || {
            dfs(&cluster, "minion list").matches("dead").count() == 3
        });
        shell::run(&cluster.dfs("minion remove 1")).assert_says("/file");
        assert!(dfs(&cluster, "why /file").contains("cannot be read now"));
        assert!(!dfs(&cluster, "cold show").contains("survives"));
        cluster.start_minion(1);
        verify(&mut cluster);
        until_files(&cluster, 0..6, (0, 6));
    }

    #[test]
    fn stripes_widen_with_the_cluster_and_narrow_for_a_drain() {
        let mut cluster = coded(4, 4);
        (4..10).for_each(|_| cluster.add_minion());
        until_files(&cluster, 0..10, (0, 9));
        // The shards are on disk before the master records their stripe.
        wait::until(SETTLED, "the wider stripe", || {
            dfs(&cluster, "locate /file").contains("coded 6+3")
        });
        (4..=10).for_each(|minion| drop(dfs(&cluster, &format!("minion drain {minion}"))));
        until_files(&cluster, 3..10, (0, 0));
        until_files(&cluster, 0..3, (3, 0));
        verify(&mut cluster);
    }
}
