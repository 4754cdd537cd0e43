//! Masters return from images, as clones, or after their revocation (M8, M16).

use super::{halves::filter, kill, start, three_lines, until_whole};
use dfs_tests::cluster::{Machine, Machines};

const DAEMONS: [&str; 3] = ["master", "minion", "mount"];
const WRITE: &str = "seq 100000 > mnt/dfs/later; sync mnt/dfs/later";
const READ: &str = "seq 100000 | cmp - mnt/dfs/later";

/// The masters end last. Otherwise a minion could witness an entry that the first one killed lacks.
fn cut_power(machines: &[&Machine]) {
    for daemon in DAEMONS.into_iter().rev() {
        machines.iter().for_each(|one| kill(one, daemon));
    }
}

fn boot(machines: &[&Machine]) {
    for daemon in DAEMONS {
        machines.iter().for_each(|one| start(one, daemon));
    }
}

/// Builds a group, takes images of its machines while they are off, and then writes a file.
fn imaged(all: [&Machine; 3]) {
    three_lines(all);
    all.iter()
        .for_each(|one| one.until("grep ^mark var/lib/dfs/master/masters"));
    cut_power(&all);
    all.iter()
        .for_each(|one| _ = one.ok("cp -a --sparse=always var/lib/dfs image"));
    boot(&all);
    until_whole(all[0]);
    all[0].until(&format!("dfs ls mnt/dfs; {WRITE}"));
    await_marks(all[0]);
}

/// Makes changes until this machine's master and minion have saved a mark of one.
fn await_marks(machine: &Machine) {
    for folder in ["master", "minion"] {
        // The first new mark may be of an earlier change.
        for _ in 0..2 {
            machine.ok(&format!(
                "cp var/lib/dfs/{folder}/masters saved; sync $(mktemp -p mnt/dfs); sync $(mktemp -p mnt/dfs)"
            ));
            machine.until(&format!("! cmp saved var/lib/dfs/{folder}/masters"));
        }
    }
}

fn put_back(machine: &Machine, folder: &str) {
    machine.ok(&format!(
        "rm -r var/lib/dfs/{folder}; cp -a --sparse=always image/{folder} var/lib/dfs/{folder}"
    ));
}

fn until_stopped(machine: &Machine, words: &str) {
    machine.until(&format!(
        "if dfs status &> said; then exit 1; fi; cat said; grep '{words}' said"
    ));
}

/// Runs the command that the last [`until_stopped`] has shown on this machine.
pub(super) fn keep_as_printed(machine: &Machine) {
    machine.ok("$(grep -o 'sudo dfs master keep.*' said | head -n 1)");
}

/// Empties the last two masters, and waits until the group stops for that reason. Only the last
/// one stays running.
pub(super) fn lose_logs([kept, late, early]: [&Machine; 3]) {
    let empty = |one| {
        kill(one, "master");
        one.ok("rm -r var/lib/dfs/master var/log/dfs/master.log");
    };
    let until_advised = || until_stopped(kept, "If none is, run on a: sudo dfs master keep");
    // This one finds a leader, which cannot send it the log.
    empty(early);
    filter(early, "tcp dport 7400");
    start(early, "master");
    early.until("grep 'serving filesystem' var/log/dfs/master.log");
    // This one finds none.
    empty(late);
    kept.until("! DFS_TIMEOUT=1s dfs master list &> said && grep '1 of 3' said");
    start(late, "master");
    until_advised();
    kill(late, "master");
    early.ok("nft delete table inet fault");
    until_advised();
}

mod waiting_as_root {
    use super::*;

    #[test]
    fn a_restored_majority_stops_and_one_command_keeps_the_newer_state() {
        let (_machines, [a, b, c]) = Machines::named(["a", "b", "c"]);
        imaged([&a, &b, &c]);
        a.fails("dfs master keep", "no rollback");
        cut_power(&[&a, &b, &c]);
        [&b, &c].iter().for_each(|one| put_back(one, ""));
        boot(&[&b, &c]);
        b.until("dfs ls mnt/dfs; seq 2 100001 > mnt/dfs/stale; sync mnt/dfs/stale");
        let stale = b.ok("stat -c %i mnt/dfs/stale");
        start(&a, "master");
        start(&a, "minion");
        for one in [&a, &b, &c] {
            until_stopped(one, "run on a: sudo dfs master keep");
        }
        b.fails("dfs master keep", "run this on a");
        kill(&c, "master");
        keep_as_printed(&a);
        b.until("dfs status | grep 'Only master a votes'");
        start(&c, "master");
        start(&a, "mount");
        until_whole(&b);
        [&a, &b, &c].iter().for_each(|one| one.until(READ));
        assert!(
            !a.ok("find mnt/dfs -printf '%i\\n'")
                .lines()
                .any(|inode| inode == stale.trim())
        );
        b.ok("test -s var/lib/dfs/master/former/tables/tables.mdb; test ! -e mnt/dfs/stale");
        // An image from before the recovery needs no command.
        kill(&c, "master");
        put_back(&c, "master");
        start(&c, "master");
        c.until("grep 'predates a recovery' var/log/dfs/master.log");
        until_whole(&a);
        a.until("dfs check; test ! -e var/lib/dfs/master/kept");
    }

    #[test]
    fn a_restarted_minion_holds_back_restored_masters_until_the_intact_one_returns() {
        let (_machines, [a, b, c]) = Machines::named(["a", "b", "c"]);
        imaged([&a, &b, &c]);
        cut_power(&[&a, &b, &c]);
        [&b, &c].iter().for_each(|one| put_back(one, ""));
        start(&a, "minion");
        boot(&[&b, &c]);
        until_stopped(
            &b,
            &format!(
                "lacks changes that a mount or minion on {}",
                a.host().address()
            ),
        );
        start(&a, "master");
        until_whole(&b);
        b.until(READ);
    }

    #[test]
    fn masters_from_images_of_two_ages_all_name_the_later_one() {
        let (_machines, [a, b, c]) = Machines::named(["a", "b", "c"]);
        imaged([&a, &b, &c]);
        kill(&c, "master");
        await_marks(&a);
        for one in [&a, &b] {
            kill(one, "master");
        }
        [&a, &b].iter().for_each(|one| put_back(one, "master"));
        [&a, &b, &c].iter().for_each(|one| start(one, "master"));
        for one in [&a, &b, &c] {
            until_stopped(one, "give them up on c: sudo dfs master keep");
        }
        keep_as_printed(&c);
        until_whole(&a);
        b.until(READ);
    }

    #[test]
    fn a_clone_is_named_and_gets_no_vote_while_its_original_restarts() {
        let (_machines, [a, b, c, d]) = Machines::named(["a", "b", "c", "d"]);
        imaged([&a, &b, &c]);
        a.ok("dfs master lead a");
        let members = "dfs master list | grep -o '[0-9]*  *dfs .*'";
        let before = a.ok(members);
        d.ok("mkdir -p var/{lib,log/dfs} run/dfs; cp -a ../c/image var/lib/dfs; cp -a ../c/etc .; sed -i s,/c/,/d/,g etc/dfs/*");
        start(&d, "master");
        a.until(&format!(
            "dfs status | grep 'A clone of master c runs at {}'",
            d.host().address()
        ));
        kill(&c, "master");
        a.until("dfs status | grep 'c is silent for 1[0-9][.]'");
        start(&c, "master");
        until_whole(&a);
        assert_eq!(a.ok(members), before);
    }

    #[test]
    fn the_old_majority_stops_although_its_authority_was_replaced() {
        let (_machines, [a, b, c]) = Machines::named(["a", "b", "c"]);
        three_lines([&a, &b, &c]);
        cut_power(&[&b, &c]);
        kill(&a, "master");
        a.ok("dfs-master recover --alone --data $PWD/var/lib/dfs/master");
        start(&a, "master");
        a.ok("echo text | dd of=mnt/dfs/alone conv=fsync; dfs revoke b; dfs revoke c");
        kill(&a, "master");
        start(&a, "master");
        a.until("dfs master list");
        boot(&[&b, &c]);
        for old in [&b, &c] {
            old.until("test -e var/lib/dfs/master/replaced");
        }
    }
}
