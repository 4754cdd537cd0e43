//! Checks progress: while one half failure stays, each call succeeds in time and the lead rests.
//!
//! The clients run a light workload of synced files. The scenarios use the same files to detect a loss.

use crate::{
    book::below,
    client::{CALLER, finish, name, read},
    halves::Half,
    run::Run,
    world::{Place, World},
};
use dfs_client::{Dfs, Error, OpenHow};
use dfs_proto::{id::InodeId, name::Name};
use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    rc::Rc,
    time::Duration,
};

/// The longest call beside a half failure, including the failure's detection. One call of a slow disk adds to it.
const BOUND: Duration = Duration::from_secs(10);
/// The duration of the failure. It covers three of the leader's waits before a handover.
const STAY: Duration = Duration::from_secs(35);
/// One failure may cause an election, and then a handover to a master with better links.
const MOVES_MAX: usize = 2;
/// The time for a sound cluster to resume its work.
pub(crate) const RESUMPTION: Duration = Duration::from_secs(60);

/// The state of the workload.
#[derive(Default)]
pub(crate) struct Progress {
    /// Whether a starting client runs this workload.
    pub(crate) is_on: Cell<bool>,
    /// The failure under which calls must meet the bound.
    half: Cell<Option<Half>>,
    files: Cell<u64>,
    /// The writer and the number of each synced file.
    synced: RefCell<Vec<(usize, u64)>>,
}

impl Progress {
    /// The name of the file that was synced last.
    pub(crate) fn newest(&self) -> Option<Name> {
        let (_, number) = *self.synced.borrow().last()?;
        Some(name(&format!("synced-{number}")))
    }
}

/// The content of a file. Each exceeds one packet, and every second one is stored on minions.
fn content(file: u64) -> Vec<u8> {
    let mut bytes = vec![0; [3_000, 9_000][usize::from(file.is_multiple_of(2))]];
    dfs_tests::pattern::fill(file, 0, &mut bytes);
    bytes
}

/// The client machine's main task.
pub(crate) async fn live(world: Rc<World>, number: usize) -> turmoil::Result {
    world.journals.borrow_mut().remove(&number);
    let dfs = world.connect(number).await;
    loop {
        write_and_read(&world, number, &dfs).await;
        tokio::time::sleep(Duration::from_millis(below(2_000) as u64)).await;
    }
}

async fn call<T>(
    (world, number): (&World, usize),
    what: &str,
    work: impl Future<Output = Result<T, Error>>,
) -> Option<T> {
    let (begun, before) = (world.elapsed(), world.progress.half.get());
    let result = finish(world, number, what, work).await;
    let (took, error) = (world.elapsed() - begun, result.as_ref().err());
    if let Some(half) = before.or(world.progress.half.get())
        && (took > BOUND + half.disk_delay() || error.is_some())
    {
        world.book().violated(format!(
            "no progress beside {half:?}: {what} of client-{number} took {took:?}, error {error:?}"
        ));
    }
    result.ok()
}

async fn write_and_read(world: &World, number: usize, dfs: &Dfs) -> Option<()> {
    let (progress, caller) = (&world.progress, (world, number));
    let next = progress.files.replace(progress.files.get() + 1);
    let name = name(&format!("synced-{next}"));
    let creating = dfs.create(InodeId::ROOT, &name, 0o644, CALLER);
    let (_, file) = call(caller, "create", creating).await?;
    call(caller, "write", file.write(Some(0), &content(next), false)).await?;
    call(caller, "fsync", file.fsync()).await?;
    file.release();
    progress.synced.borrow_mut().push((number, next));
    let count = progress.synced.borrow().len();
    let (_, earlier) = progress.synced.borrow()[below(count)];
    call(caller, "read", verify(world, dfs, earlier)).await
}

async fn verify(world: &World, dfs: &Dfs, number: u64) -> Result<(), Error> {
    let (name, expected) = (name(&format!("synced-{number}")), content(number));
    let mut found = None;
    if let Some(attr) = dfs_client::absence(dfs.lookup(InodeId::ROOT, &name).await)? {
        let file = dfs.open(attr.inode, OpenHow::default()).await?.file;
        found = Some(read(&file, 0, expected.len()).await?);
        file.release();
    }
    if found.is_none_or(|found| found != expected) {
        world.book().violated(format!("the file {name} is lost"));
    }
    Ok(())
}

impl Run {
    /// Restarts the clients with this workload.
    pub(crate) fn start_work(&mut self) -> Option<()> {
        self.world.progress.is_on.set(true);
        for number in 1..=self.world.clients() {
            self.sim.bounce(Place::Client(number).name());
        }
        self.work(1)
    }

    /// Waits until each client has synced `count` more files, and the masters are settled.
    pub(crate) fn work(&mut self, count: usize) -> Option<()> {
        self.sync_files("the clients sync no files", count, RESUMPTION)?;
        self.until("the masters are not settled", RESUMPTION, |world| {
            world.elapsed().subsec_millis() % 100 == 0 && world.masters.is_settled()
        })
    }

    /// Waits until each client has synced `count` more files.
    pub(crate) fn sync_files(&mut self, wrong: &str, count: usize, limit: Duration) -> Option<()> {
        let before = self.world.progress.synced.borrow().len();
        self.until(wrong, limit, |world| {
            let synced = world.progress.synced.borrow();
            let of = |client| {
                synced[before..]
                    .iter()
                    .filter(|one| one.0 == client)
                    .count()
            };
            (1..=world.clients()).all(|client| of(client) >= count)
        })
    }

    /// Draws a failure of one master or of its links. The other masters remain a sound majority.
    pub(crate) fn draw_half(&self) -> Half {
        let place = self.world.masters.any();
        let mut others = [self.world.masters.places(), self.world.places()][below(2)].clone();
        others.retain(|other| *other != place);
        Half::draw(place, others[below(others.len())])
    }

    /// Lets one failure stay, and demands progress meanwhile.
    pub(crate) fn endure(&mut self, half: Half) -> Option<()> {
        half.begin(&self.world, &self.sim, STAY);
        self.world.progress.half.set(Some(half));
        let mut leads = BTreeSet::new();
        self.throughout(STAY, |world| {
            let leading = world.masters.leading();
            leads.extend(leading.map(|(place, leader)| (leader.trust.ids.epoch(), place)));
            (leads.len() > 1 + MOVES_MAX)
                .then(|| format!("the lead keeps moving beside {half:?}: {leads:?}"))
        })?;
        self.world.progress.half.set(None);
        Some(())
    }

    /// Reads every synced file in a new session.
    pub(crate) fn verify_synced(&mut self) -> Option<()> {
        self.errand("the reader", RESUMPTION, async |world| {
            let number = world.clients() + 1;
            world.journals.borrow_mut().remove(&number);
            let dfs = world.connect(number).await;
            let synced = world.progress.synced.borrow().clone();
            for (_, file) in synced {
                if let Err(error) = verify(&world, &dfs, file).await {
                    let wrong = format!("the file synced-{file} is unreadable: {error}");
                    return world.book().violated(wrong);
                }
            }
        })
    }
}
