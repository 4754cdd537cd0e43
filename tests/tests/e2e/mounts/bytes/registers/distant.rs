//! Tests linearizability across a slow link, in the root and below it. No operation may fail.

use super::{Game, Seen, play, play_in, versions::FOR_SLOW_LINKS};
use dfs_tests::{
    cluster::{Cluster, Shape},
    long, wait,
};
use std::{env, time::Duration};

const GAME: Game = Game {
    registers: FOR_SLOW_LINKS,
    seen: Seen::FromClose,
    seed: 23,
    cut_off: 0,
};

/// Prolongs the long form. The short form ends when each thread has made its operations.
fn prolong() {
    wait::last(Duration::from_secs(if long() { 120 } else { 0 }));
}

mod as_root {
    use super::*;

    /// `DFS_MOUNTS=/far:/near` names two mounts of any cluster instead, the slow one first. The
    /// files stay there.
    #[test]
    fn files_stay_registers_across_a_slow_link() {
        if let Some(named) = env::var_os("DFS_MOUNTS") {
            play_in(&Vec::from_iter(env::split_paths(&named)), GAME, prolong);
            return;
        }
        let mut cluster = Cluster::of(Shape {
            mounts: 2,
            hosts: true,
            ..Shape::default()
        });
        // The transfers fill the link's queue, which delays all other packets by up to 400 ms.
        cluster.host("mount-1").narrow(2);
        play(&mut cluster, GAME, |_| prolong());
        cluster.end();
    }
}
