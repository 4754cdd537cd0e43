//! Neither a wrong clock nor a long absence locks a machine out (T7).

use crate::trust::world::{PATIENCE, World, read, until, write};
use dfs_proto::id::InodeId;
use dfs_tests::cluster::{Machine, Machines};
use dfs_trust::Role;
use std::{fs, time::Duration};

/// A preloaded library that shifts the wall clock, which time namespaces cannot do.
const SHIFT: &str = "
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
int clock_gettime(clockid_t clock, struct timespec *now) {
    int failed = syscall(SYS_clock_gettime, clock, now);
    if (!failed && clock == CLOCK_REALTIME) now->tv_sec += SECONDS;
    return failed;
}";

/// Runs a script, and the daemons that it starts, on the first day of `year`.
fn in_year(machine: &Machine, year: u32, script: &str) {
    fs::write(machine.root().join("shift.c"), SHIFT).unwrap();
    machine.ok(&format!(
        "cc -shared -fPIC -o shift.so shift.c -DSECONDS=$(($(date -ud {year}-01-01 +%s) - $(date +%s)))
         export LD_PRELOAD=$PWD/shift.so
         {script}
         grep -q {year}-01-01T var/log/dfs/*minion*"
    ));
}

#[tokio::test(flavor = "multi_thread")]
async fn machines_that_were_off_for_a_year_work_again() {
    let mut world = World::secured(1).await;
    let (laptop, data) = (world.member(Role::Client).await, vec![7; 100_000]);
    let mounted = world.mount(&laptop).await;
    let file = write(&mounted, InodeId::ROOT, "old", &data).await;
    mounted.shutdown(PATIENCE).await.unwrap();
    let minion = world.minions.remove(0);
    let (id, member, disk) = (minion.id, minion.member.clone(), minion.data.clone());
    minion.stop().await;

    // Each quarter outdates one of the block keys that the minion had.
    for _ in 0..4 {
        let before = world.leader().trust.key_number();
        world.clock.skip(Duration::from_secs(92 * 24 * 3600));
        until("the block keys change", async || {
            world.leader().trust.key_number() > before
        })
        .await;
    }
    let minion = world.start_minion(member, world.copy(&disk)).await;
    until("the minion has reported again", async || {
        let roster = world.leader().minions.roster.lock();
        let known = roster.get(id).unwrap();
        known.registration.addresses.contains(&minion.address) && !known.report_wanted
    })
    .await;
    let mounted = world.mount(&laptop).await;
    assert!(read(&mounted, file).await.unwrap() == data);
    write(&mounted, InodeId::ROOT, "new", &data).await;
}

mod as_root {
    use super::*;

    #[test]
    fn a_machine_with_its_clock_at_1970_joins_and_works() {
        let (_all, [alpha, beta]) = Machines::named(["alpha", "beta"]);
        in_year(&alpha, 2100, "dfs init");
        alpha.ok("seq 50000 > mnt/dfs/first");
        in_year(&beta, 1970, &alpha.ok("dfs invite"));
        beta.ok("tac mnt/dfs/first > mnt/dfs/second; sync mnt/dfs/second");
        alpha.ok("seq 50000 | tac | cmp - mnt/dfs/second");
    }
}
