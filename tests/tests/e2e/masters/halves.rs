//! The links between three machines fail by halves, while programs work (M17, M18).

use super::{leader, three_lines, under_load, until_whole};
use dfs_tests::cluster::{Machine, Machines};
use std::time::Duration;

const PAUSE_MAX: Duration = Duration::from_secs(10);

/// Drops the packets from other machines that meet an nft rule.
pub(super) fn filter(machine: &Machine, rule: &str) {
    machine.ok(&format!("nft 'table inet fault {{ chain input {{ type filter hook input priority 0; iif eth0 {rule} drop; }}; }}'"));
}

/// Waits until a machine syncs a file, and its status has these words.
fn works_and_says(machine: &Machine, words: &str) {
    machine.ok("seq 10000 | dd of=$(mktemp -p mnt/dfs) conv=fsync");
    machine.until(&format!("dfs status > said; cat said; grep '{words}' said"));
}

mod as_root {
    use super::*;

    #[test]
    fn a_leader_behind_a_filter_loses_the_lead_and_status_names_the_direction() {
        let (_machines, [a, b, c]) = Machines::named(["a", "b", "c"]);
        three_lines([&a, &b, &c]);
        let cases = [
            ("tcp dport { 7400, 7500 }", "Master b cannot reach master a"),
            ("meta length > 1400", "Large packets from b to a"),
        ];
        for (round, (rule, words)) in (0..).zip(cases) {
            a.ok("dfs master lead a");
            let stalls = under_load([&b, &c], round, || {
                filter(&a, rule);
                [&b, &c].iter().for_each(|one| works_and_says(one, words));
                assert_ne!(leader(&b), "a");
                a.until(&format!(
                    "dfs status &> said || true; cat said; grep '{words}' said"
                ));
                assert!(!b.ok("dfs status").contains("Master a cannot reach"));
            });
            assert!(stalls.longest < PAUSE_MAX, "{rule}: {:?}", stalls.longest);
            a.ok("nft delete table inet fault");
            until_whole(&b);
            b.until("dfs status --check");
        }
    }

    #[test]
    fn machines_that_each_miss_another_master_work_through_relays() {
        let (_machines, [a, b, c, d]) = Machines::named(["a", "b", "c", "d"]);
        three_lines([&a, &b, &c]);
        d.ok(&a.ok("chmod 777 mnt/dfs; dfs master lead a > /dev/null; dfs invite client"));
        let stalls = under_load([&a, &c, &d], 0, || {
            c.host().lose(a.host());
            d.host().lose(b.host());
            works_and_says(&c, "Master c cannot reach master a");
            b.until("dfs master list | grep '^b  *leader'");
            works_and_says(&b, "7400 cannot be reached by: .*the mount on c");
            works_and_says(&d, "The leader b cannot be reached by: the mount on d");
        });
        println!("the longest pause: {:?}", stalls.longest);
        assert!(stalls.longest < PAUSE_MAX);
    }
}
