//! Destroys data on purpose, and checks the report of the loss as other runs check the data.
//!
//! While a file cannot be read, the status must not be healthy, and the list of `dfs check` must have
//! exactly those files. Each read of them must fail at once. Their removal must make the cluster healthy.

mod report;

use crate::{
    book::below,
    client::{CALLER, name},
    invariants::copies::{self, PATIENCE},
    machine, masters,
    run::Run,
    scenarios::{start, stop},
    world::{DISK_BYTES, Place, World},
};
use dfs_client::{Dfs, Error};
use dfs_host::disk::{Disk, SimulatedDisk};
use dfs_master::recover::{AuthorityOptions, Inheritance, Source, build};
use dfs_meta::cold::{Form, form};
use dfs_proto::{
    block::Copies,
    change::Make,
    id::{InodeId, MinionId},
    log::StreamSpot,
    service::{Asker, ColdAfter, ColdRule, ColdSetting, Erasing, Subject},
    view::Content,
    wire::within,
};
use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::time::sleep;

/// The limit for each step.
const LIMIT: Duration = Duration::from_secs(400);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The directory of the files that the losses aim at.
const FOLDER: &str = "loss";
/// The files that share one block. The block of the next number stays open.
const FILES: u64 = 16;
/// The files that are removed after a backup. The first are worth a punch, and no compaction.
/// The block of the last one is still open in the backup.
const REMOVED: [u64; 4] = [4, 5, 6, FILES + 1];

/// A way to lose data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Loss {
    /// The minions of a block lose their disks, and are removed.
    Minions,
    /// All copies of a block rot in the same place.
    Rot,
    /// The masters return to a backup, whose removed files have been freed.
    Restore,
}

impl Loss {
    pub(crate) const ALL: [Loss; 3] = [Loss::Minions, Loss::Rot, Loss::Restore];
}

/// Defines [`named`], and a test for each loss.
macro_rules! losses {
    ($($name:ident: $loss:expr,)*) => {
        /// The loss of the test with this name, and whether its blocks are coded.
        pub(crate) fn named(name: &str) -> Option<(Loss, bool)> {
            match name {
                $(stringify!($name) => Some($loss),)*
                _ => None,
            }
        }
        $(#[test]
        fn $name() {
            crate::run_scenario(stringify!($name));
        })*
    };
}

losses! {
    the_files_of_lost_minions_are_named: (Loss::Minions, false),
    the_files_of_lost_shards_are_named: (Loss::Minions, true),
    the_files_of_rotten_last_copies_are_named: (Loss::Rot, false),
    the_files_of_a_rotten_stripe_are_named: (Loss::Rot, true),
    the_files_that_a_restore_lacks_are_named: (Loss::Restore, false),
    the_coded_files_that_a_restore_lacks_are_named: (Loss::Restore, true),
}

/// Makes every sealed block a stripe.
pub(crate) async fn code_all() {
    let after = ColdSetting::After(ColdAfter::Age(Duration::ZERO));
    let admin = copies::admin().await.expect("no fault strikes");
    let set = admin.set_cold(within(PATIENCE), after).await;
    set.expect("answers").expect("is set");
}

/// Stops the clients, destroys data, and checks the report. Returns the number of lost names.
pub(crate) fn suffer(run: &mut Run, loss: Loss) -> Option<usize> {
    tracing::info!(target: "sim", ?loss, "data is about to be lost");
    run.is_losing = true;
    for client in 1..=run.world.clients() {
        run.sim.crash(Place::Client(client).name());
    }
    run.until("the masters are not whole", LIMIT, |world| {
        world.elapsed().subsec_millis() % 100 == 0 && world.masters.wants().is_none()
    })?;
    run.errand("the author", LIMIT, async |world| {
        if let Err(error) = write_files(&world).await {
            world.book().violated(format!("the author: {error}"));
        }
    })?;
    match loss {
        Loss::Minions => lose_minions(run)?,
        Loss::Rot => rot(run)?,
        Loss::Restore => restore(run)?,
    }
    report::check(run, loss)
}

fn content(file: u64) -> Vec<u8> {
    let mut bytes = vec![0; if file < FILES { 400_000 } else { 20_000 }];
    dfs_tests::pattern::fill(file, 0, &mut bytes);
    bytes
}

/// A new session, which has cached nothing.
async fn connect(world: &World) -> Dfs {
    let number = world.clients() + 1;
    world.journals.borrow_mut().remove(&number);
    world.connect(number).await
}

/// Writes the files, each second time with one copy. Waits until their first block has its final form.
async fn write_files(world: &World) -> Result<(), Error> {
    let mut dfs = connect(world).await;
    let top = name(FOLDER);
    let made = dfs.make(InodeId::ROOT, &top, Make::Directory, 0o755, CALLER);
    let folder = made.await?.inode;
    dfs.sync_all().await?;
    let admin = copies::admin().await.expect("no fault strikes");
    // A storm may have ended while the root's blocks were to stay copies.
    let rule = ColdSetting::Rule(InodeId::ROOT, None::<ColdRule>);
    let set = admin.set_cold(within(PATIENCE), rule).await;
    set.expect("answers").expect("is set");
    let cold = admin.condition(within(PATIENCE), false).await;
    let cold = cold.expect("answers").expect("leads").cold.expect("is new");
    let is_coded = cold.after == ColdAfter::Age(Duration::ZERO);
    if !is_coded && below(2) == 0 {
        let one = Some(Copies {
            wanted: 1,
            least: 1,
        });
        let set = admin.set_policy(within(PATIENCE), folder, one).await;
        set.expect("answers").expect("is set");
    }
    for number in 0..=FILES {
        if number == FILES {
            dfs.shutdown(LIMIT).await?;
            dfs = connect(world).await;
        }
        write_file(&dfs, folder, number).await?;
    }
    dfs.sync_all().await?;
    // A small cluster makes no stripes.
    let until = world.elapsed() + Duration::from_secs(if is_coded { 30 } else { 3 });
    while world.elapsed() < until
        && !target(world).is_some_and(|form| form.stripe.is_some() && form.row.replicas.is_empty())
    {
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

async fn write_file(dfs: &Dfs, folder: InodeId, number: u64) -> Result<(), Error> {
    let (attr, file) = dfs
        .create(folder, &name(&number.to_string()), 0o644, CALLER)
        .await?;
    file.write(Some(0), &content(number), false).await?;
    file.fsync().await?;
    file.release();
    if number == REMOVED[0] {
        dfs.link(attr.inode, folder, &name("link")).await?;
    }
    Ok(())
}

/// The block of the first file.
fn target(world: &World) -> Option<Form> {
    let reader = world.masters.leader()?.reader.clone();
    let find = |parent, text| Some(reader.lookup(parent, &name(text)).ok()?.answer.inode);
    let file = find(find(InodeId::ROOT, FOLDER)?, "0")?;
    let Content::Extents(layout) = reader.view(file).ok()?.answer.content else {
        return None;
    };
    form(&reader.view_tables(), layout.extents.first()?.block).ok()?
}

fn minion_places(world: &World) -> Vec<Place> {
    (1..=world.minions()).map(Place::Minion).collect()
}

/// Empties the disks of so many minions that the block is lost, removes them, and adds their machines anew.
fn lose_minions(run: &mut Run) -> Option<()> {
    run.until("no master leads", LIMIT, |world| target(world).is_some())?;
    let (form, leader) = (target(&run.world)?, run.world.masters.leader()?);
    let mut lost: Vec<MinionId> = Vec::new();
    for holder in form.holders() {
        if form.copies(|_, minion| !lost.contains(&minion)) > 0 {
            lost.push(holder);
        }
    }
    let place = |minion: &MinionId| {
        let host = leader
            .minions
            .roster
            .lock()
            .get(*minion)?
            .registration
            .host
            .clone();
        Some(Place::Minion(host.strip_prefix("host-")?.parse().ok()?))
    };
    let places = Vec::from_iter(lost.iter().filter_map(place));
    drop(leader);
    stop(run, &places);
    for disk in places
        .iter()
        .flat_map(|place| run.world.machine(*place).disks())
    {
        disk.restore(&SimulatedDisk::new(machine::roll(), DISK_BYTES));
    }
    run.errand("the remover", LIMIT, async move |_| {
        for minion in lost {
            // The master refuses until it misses the minion.
            let remove = async || {
                let removed = copies::admin()
                    .await
                    .ok()?
                    .remove_minion(within(PATIENCE), minion, true)
                    .await;
                removed.ok()?.ok()
            };
            while remove().await.is_none() {
                sleep(POLL_INTERVAL).await;
            }
        }
    })?;
    start(run, &places);
    Some(())
}

/// Flips one byte of each file of the block, and reads all replicas, as a scrub does.
fn rot(run: &mut Run) -> Option<()> {
    run.until("no master leads", LIMIT, |world| target(world).is_some())?;
    let (form, share) = (target(&run.world)?, 10 + below(80) as u64);
    let files = BTreeSet::from_iter(
        form.files()
            .map(|(file, ..)| format!("blocks/{:016x}", file.0)),
    );
    for place in minion_places(&run.world) {
        for (disk, name) in run
            .world
            .machine(place)
            .disks()
            .flat_map(|disk| files.iter().map(move |name| (disk, name)))
        {
            if let Ok(len) = disk.open(name).and_then(|file| file.len()) {
                disk.flip(name, len * share / 100, 1)
                    .expect("is within the file");
            }
        }
    }
    run.errand("the scrub", LIMIT, async |world| {
        while copies::look_at_all(world.minions()).await.is_err() {
            sleep(POLL_INTERVAL).await;
        }
    })?;
    // The minions report the damage with their next heartbeats.
    run.throughout(Duration::from_secs(3), |_| None)
}

/// Makes a backup, frees some of its files, and replaces all masters by that backup.
fn restore(run: &mut Run) -> Option<()> {
    let file = PathBuf::from(format!(
        "{}/sim-{}.backup",
        env!("CARGO_TARGET_TMPDIR"),
        std::process::id()
    ));
    let saved = file.clone();
    run.errand("the backup", LIMIT, async move |world| {
        if let Err(error) = back_up_and_remove(&world, &saved).await {
            world.book().violated(format!("the removal: {error}"));
        }
    })?;
    // Sessions become dormant, and the grace periods of garbage and holes pass.
    for _ in 0..4 {
        let minute = Duration::from_secs(60);
        run.world
            .machines
            .iter()
            .for_each(|one| one.clock.skip(minute));
        run.throughout(Duration::from_secs(5), |_| None)?;
    }
    let (masters, minions) = (run.world.masters.places(), minion_places(&run.world));
    stop(run, &[&masters[..], &minions].concat());
    masters
        .iter()
        .for_each(|place| masters::wipe(&run.world, *place));
    // A lone master would be recovered from its newer standby copies instead.
    for disk in minions
        .iter()
        .flat_map(|place| run.world.machine(*place).disks())
    {
        for name in disk.list("keepsake").unwrap_or_default() {
            disk.remove(&format!("keepsake/{name}")).expect("exists");
        }
    }
    start(run, &minions);
    run.throughout(Duration::from_secs(1), |_| None)?;
    run.errand("the restore", LIMIT, async move |world| {
        let place = Place::Master(1);
        let (stores, clock) = (
            masters::stores(&world, place),
            world.machine(place).clock.clone(),
        );
        let open = Inheritance::find(
            &AuthorityOptions::default(),
            &file.with_extension("d").join("master"),
        );
        let (source, open) = (Source::Backup(&file), open.expect("there is no authority"));
        if let Err(error) = build(
            stores,
            source,
            None,
            &open,
            machine::roll(),
            Arc::new(clock),
        )
        .await
        {
            world.book().violated(format!("the restore: {error}"));
        }
        std::fs::remove_file(file).expect("exists");
    })?;
    start(run, &masters);
    Some(())
}

async fn back_up() -> Vec<u8> {
    let admin = copies::admin().await.expect("no fault strikes");
    let (mut bytes, mut at) = (Vec::new(), None);
    loop {
        let reply = admin.backup(within(LIMIT), at).await;
        let part = reply.expect("answers").expect("leads").part;
        bytes.extend_from_slice(&part.bytes.0);
        if part.last {
            return bytes;
        }
        let offset = bytes.len() as u64;
        at = Some(StreamSpot { offset, ..part.at });
    }
}

/// Saves a backup, and then removes some of its files from the present and from all snapshots.
async fn back_up_and_remove(world: &World, file: &Path) -> Result<(), Error> {
    let dfs = connect(world).await;
    let directory = dfs.lookup(InodeId::ROOT, &name(FOLDER)).await?.inode;
    write_file(&dfs, directory, FILES + 1).await?;
    std::fs::write(file, back_up().await).expect("is saved");
    for text in REMOVED
        .map(|number| number.to_string())
        .into_iter()
        .chain(["link".to_owned()])
    {
        dfs.unlink(directory, &name(&text)).await?;
    }
    dfs.shutdown(LIMIT).await?;
    let admin = copies::admin().await.expect("no fault strikes");
    let subject = Subject {
        directory,
        name: None,
    };
    let poll = || {
        admin.poll_erase(
            within(LIMIT),
            Asker::privileged(),
            subject.clone(),
            vec![],
            1,
        )
    };
    while let Erasing::Running(_) = poll().await.expect("answers").expect("forgets") {}
    Ok(())
}
