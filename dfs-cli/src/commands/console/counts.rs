//! [`Counts`]: counts directories in the background, so that a view can show the sums so far.
//!
//! A count costs the leader time, so only a person's visit starts one. The script's refreshes never do.

use crate::{
    args,
    shared::{
        admin::Admin,
        failure::Failure,
        job::{self, Job, Tally},
        place::Place,
        text::printable,
    },
};
use dfs_console::{Location, Tree};
use dfs_host::clock::{Clock, SystemClock};
use dfs_proto::id::InodeId;
use std::{collections::VecDeque, time::Duration};
use tokio::{
    sync::watch,
    task::spawn_local,
    time::{Instant, timeout},
};

/// The most remembered counts.
const COUNTS_MAX: usize = 32;
/// The wait for a new count, so that a small directory appears whole.
const FIRST_WAIT: Duration = Duration::from_millis(300);
/// A visit repeats a count after this multiple of its duration.
const REUSE_FACTOR: u32 = 30;
/// The timeout of a dial.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The sums so far, and their expiry once the count has ended.
type Progress = (Result<Tree, String>, Option<Instant>);

/// The latest counts, the last viewed one first. A count ends when it is dropped from here.
#[derive(Default)]
pub(super) struct Counts(VecDeque<(InodeId, watch::Receiver<Progress>)>);

impl Counts {
    /// The sums of a directory, from a remembered count or a new one.
    pub(super) async fn tree(
        &mut self,
        place: Place,
        directory: InodeId,
        location: &Location,
    ) -> Result<Tree, String> {
        let known = self
            .0
            .iter()
            .position(|(known, _)| *known == directory)
            .and_then(|at| self.0.remove(at));
        let is_valid = |(tree, expiry): &Progress| match tree {
            _ if location.is_refresh => true,
            Ok(tree) => {
                location.recount != Some(tree.number)
                    && expiry.is_none_or(|expiry| Instant::now() < expiry)
            }
            Err(_) => false,
        };
        let progress = match known.filter(|(_, progress)| is_valid(&progress.borrow())) {
            Some((_, progress)) => progress,
            None => {
                let began = SystemClock.wall();
                let tree = Tree {
                    number: began.millis_since(Default::default()),
                    began,
                    ..Tree::default()
                };
                let (sender, mut progress) = watch::channel((Ok(tree), None));
                spawn_local(run(place, directory, sender));
                let _ = timeout(
                    FIRST_WAIT,
                    progress.wait_for(|(_, expiry)| expiry.is_some()),
                )
                .await;
                progress
            }
        };
        let tree = progress.borrow().0.clone();
        self.0.push_front((directory, progress));
        self.0.truncate(COUNTS_MAX);
        tree
    }
}

async fn run(place: Place, directory: InodeId, progress: watch::Sender<Progress>) {
    let began = Instant::now();
    let outcome = count(place, directory, &progress).await;
    progress.send_modify(|(tree, expiry)| {
        *expiry = Some(began + began.elapsed() * REUSE_FACTOR);
        if let Err(failure) = outcome {
            *tree = Err(format!("The count has failed: {failure}."));
        }
    });
}

async fn count(
    place: Place,
    directory: InodeId,
    progress: &watch::Sender<Progress>,
) -> Result<(), Failure> {
    let update = |change: &dyn Fn(&mut Tree)| {
        progress.send_modify(|(tree, _)| tree.iter_mut().for_each(change));
        !progress.is_closed()
    };
    let admin = Admin::reach(place.masters.clone(), TIMEOUT).await?;
    // A relay answers only about inodes that its link has found.
    admin.find(&place, true).await?;
    let (shown, named) = (
        printable(&place.path),
        args::Master {
            master: Vec::new(),
            timeout: TIMEOUT,
        },
    );
    let mut job = Job::new(admin, place, &named);
    let directories = |sums: &Tally| {
        update(&|tree| {
            tree.unreadable = sums.unreadable.len() as u64;
            tree.directories = sums
                .groups
                .iter()
                .map(|(group, usage)| (sums.names.get(group).cloned(), *usage))
                .collect();
        })
    };
    job::walk(&mut job, &shown, (directory, false), directories).await?;
    if update(&|tree| tree.has_directories = true) {
        let owners = |sums: &Tally| {
            update(&|tree| {
                tree.owners = sums
                    .groups
                    .iter()
                    .map(|(uid, usage)| (*uid, *usage))
                    .collect()
            })
        };
        job::walk(&mut job, &shown, (directory, true), owners).await?;
        update(&|tree| tree.has_owners = true);
    }
    Ok(())
}
