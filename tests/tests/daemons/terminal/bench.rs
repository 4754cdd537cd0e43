//! `dfs bench` stays within the free space and removes its files. No test judges a speed.

use crate::quickstart::Quickstart;
use serde_json::Value;

#[test]
fn the_benchmark_fits_the_free_space_and_always_cleans_up() {
    let cluster = Quickstart::start();
    let run = |script: &str| {
        let output = cluster.run(&format!(
            "export DFS_TIMEOUT=20s; mkdir -p mnt/d; cd mnt/d\n{script}"
        ));
        assert_eq!(cluster.run("ls -A mnt/d"), "", "{script}");
        output
    };
    run("dfs quota set . --bytes 10MiB --inodes 50");
    let report: Value =
        serde_json::from_str(&run("dfs bench --json --time 1h 2> /dev/null")).expect("JSON");
    let results = report["results"].as_array().expect("a list");
    let counts: Vec<_> = results
        .iter()
        .map(|result| result["count"].clone())
        .collect();
    assert_eq!(counts, [2, 2, 12, 12, 12, 12, 12, 12], "{report}");
    assert_eq!(report["dfs"], true);
    assert!(run("dfs bench ../.. --time 1ms").contains("is not in a dfs mount"));

    for (disturbance, ending) in [
        ("kill -INT $!", "the test files are removed\n130"),
        (
            "dfs quota set . --bytes 1MiB --inodes 3 > /dev/null",
            "(os error 122)\n1",
        ),
    ] {
        let output = run(&format!(
            "dfs quota set . --bytes 400MiB --inodes none
            dfs bench --time 1h &
            until [ -e dfs-bench-*/large-0 ]; do kill -0 $!; sleep 0.01; done
            {disturbance}; wait $! || echo $?"
        ));
        assert!(output.trim().ends_with(ending), "{output}");
    }
    assert!(run("dfs quota set . --inodes none; ! dfs bench").contains("make room"));
}
