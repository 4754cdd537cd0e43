//! Runs each part of tests/checker, which needs python3.

mod as_root {
    use dfs_tests::{long, process, shell};
    use std::time::Duration;

    /// The checker detects hangs itself, so this only bounds a defect of the checker.
    const PATIENCE: Duration = Duration::from_secs(3_600);

    fn check(part: &str, long_minutes: u32) {
        let form = match long() {
            true => format!("--minutes {long_minutes} --seed ${{DFS_SEED:-$(date +%y%j0000)}}"),
            // A busy machine can starve a mount beyond the short lease of a group.
            false => "--masters 1".to_owned(),
        };
        let script = format!(
            "ulimit -S -v unlimited; export DFS_BIN=$(dirname '{}')
             exec python3 -B '{}/checker/check.py' --parts {part} {form}",
            process::binary("dfs").display(),
            env!("CARGO_MANIFEST_DIR"),
        );
        let ended = shell::start(&script).end(PATIENCE);
        ended.assert_success();
        println!("{}", ended.output);
    }

    #[test]
    fn calls_in_turns_agree_with_a_local_folder() {
        check("turns", 9);
    }

    #[test]
    fn calls_at_once_give_only_the_results_of_a_local_disk() {
        check("once", 18);
    }

    #[test]
    fn programs_that_share_mapped_pages_lose_no_byte() {
        check("pages", 6);
    }

    #[test]
    fn a_change_is_seen_at_once_on_a_mount_that_has_locked_its_directory() {
        check("names", 6);
    }

    #[test]
    fn stalled_files_block_no_other_file_and_no_kill() {
        check("stall", 3);
    }
}
