//! The clients take one volume from each other, and each runs a small database in it.
//!
//! A term lasts from a claim until the first error, a release or a crash. Its database appends numbered records
//! to a log, and creates files. It goes on for a while after an error, as a real one would.
//!
//! - No change of another client appears during a term (V6).
//! - A term can neither read nor sync once a successor has synced (V6).
//! - Every synced record is there at each later start, and in the end.

use crate::{
    book::below,
    client::{CALLER, finish, name, read},
    survey,
    world::{Place, RESTART, World},
};
use dfs_client::{Dfs, Error, OpenFile, OpenHow, absence};
use dfs_proto::{
    change::Make,
    id::InodeId,
    volume::{Force, Standing, VolumeCall},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    sync::Arc,
    time::Duration,
};
use tokio::time::sleep;

/// The size of a record. The log soon outgrows the bytes that the masters store themselves.
const RECORD: usize = 512;

/// The client and the number of a term.
type Term = (u8, u16);

/// The oracle.
#[derive(Default)]
pub(crate) struct Tenancy {
    /// The volume and its log.
    base: Option<(InodeId, InodeId)>,
    terms: u16,
    /// The writer of each synced record.
    synced: BTreeMap<usize, Term>,
    superseded: BTreeSet<Term>,
    takeovers: u32,
}

/// The writers of all records and files.
#[derive(Default)]
struct Content {
    records: Vec<Term>,
    files: BTreeSet<String>,
}

fn record((client, number): Term) -> Vec<u8> {
    [[client, 1], number.to_le_bytes()]
        .concat()
        .repeat(RECORD / 4)
}

async fn content(dfs: &Dfs, volume: InodeId, log: &OpenFile) -> Result<Content, Error> {
    let bytes = read(log, 0, 1 << 20).await?;
    let writer = |one: &[u8]| (one[0], u16::from_le_bytes([one[2], one[3]]));
    let names = survey::names(dfs, volume, "").await?;
    Ok(Content {
        records: bytes.chunks_exact(RECORD).map(writer).collect(),
        files: names.into_iter().map(|one| one.name).collect(),
    })
}

fn check_synced(world: &World, synced: &BTreeMap<usize, Term>, found: &Content) {
    let mut lost = synced.iter();
    if let Some((at, term)) = lost.find(|(at, term)| found.records.get(**at) != Some(term)) {
        let found = found.records.get(*at);
        world.book().violated(format!(
            "the synced record {at} of {term:?} has become {found:?}"
        ));
    }
}

struct Database<'a> {
    world: &'a World,
    dfs: &'a Dfs,
    term: Term,
    volume: InodeId,
    log: Arc<OpenFile>,
    start: Content,
    /// The number of the next record.
    next: usize,
}

impl Database<'_> {
    async fn call<T>(&self, what: &str, work: impl Future<Output = Result<T, Error>>) -> Option<T> {
        finish(self.world, self.term.0.into(), what, work)
            .await
            .ok()
    }

    fn is_superseded(&self) -> bool {
        self.world.tenancy().superseded.contains(&self.term)
    }

    fn violated(&self, what: &str) {
        self.world
            .book()
            .violated(format!("the term {:?} {what}", self.term));
    }

    async fn append(&mut self) -> Option<()> {
        let (at, bytes) = (self.next * RECORD, record(self.term));
        self.next += 1;
        self.call("append", self.log.write(Some(at as u64), &bytes, false))
            .await
            .map(drop)
    }

    async fn commit(&mut self) -> Option<()> {
        let was_superseded = self.is_superseded();
        self.append().await?;
        self.call("commit", self.log.fsync()).await?;
        if was_superseded {
            self.violated("has synced after its takeover");
        }
        let mut tenancy = self.world.tenancy();
        tenancy.synced.insert(self.next - 1, self.term);
        let former = self.start.records.iter().filter(|one| one.0 != self.term.0);
        tenancy.superseded.extend(former);
        Some(())
    }

    async fn create(&self) -> Option<()> {
        let text = format!("{}-{}-{}", self.term.0, self.term.1, below(1 << 30));
        let (_, file) = self
            .call(
                "create",
                self.dfs.create(self.volume, &name(&text), 0o644, CALLER),
            )
            .await?;
        self.call("write", file.write(None, &record(self.term), false))
            .await?;
        self.call("close", file.flush()).await?;
        file.release();
        Some(())
    }

    async fn query(&self) -> Option<()> {
        let was_superseded = self.is_superseded();
        self.call("read", read(&self.log, 0, RECORD)).await?;
        if was_superseded {
            self.violated("has read after its takeover");
        }
        let now = self
            .call("query", content(self.dfs, self.volume, &self.log))
            .await?;
        let is_foreign = |(at, one): &(usize, &Term)| {
            ![0, self.term.0].contains(&one.0) && self.start.records.get(*at) != Some(one)
        };
        let mut added = now.files.difference(&self.start.files);
        if let Some(record) = now.records.iter().enumerate().find(is_foreign) {
            self.violated(&format!("finds the record {record:?} of another client"));
        } else if let Some(file) =
            added.find(|file| !file.starts_with(&format!("{}-", self.term.0)))
        {
            self.violated(&format!("finds the file {file} of another client"));
        }
        Some(())
    }

    async fn run(&mut self) {
        let mut steps = 10 + below(120);
        while steps > 0 && !self.world.is_over() {
            let done = match below(16) {
                0..=4 => self.commit().await,
                5..=9 => self.append().await,
                10 => self.create().await,
                _ => self.query().await,
            };
            steps = if done.is_some() {
                steps - 1
            } else {
                (steps - 1).min(4)
            };
            if below(12) == 0 {
                self.world.note_unsent(Place::Client(self.term.0.into()));
            }
            sleep(Duration::from_millis(below(300) as u64)).await;
        }
    }
}

async fn make_base(dfs: &Dfs) -> Result<(InodeId, InodeId), Error> {
    let volume = match absence(dfs.lookup(InodeId::ROOT, &name("volume")).await)? {
        Some(found) => found,
        None => {
            dfs.make(
                InodeId::ROOT,
                &name("volume"),
                Make::Directory,
                0o755,
                CALLER,
            )
            .await?
        }
    };
    let log = match absence(dfs.lookup(volume.inode, &name("log")).await)? {
        Some(found) => found,
        None => {
            dfs.create(volume.inode, &name("log"), 0o644, CALLER)
                .await?
                .0
        }
    };
    dfs.volume(VolumeCall::Define(volume.inode, None)).await?;
    dfs.sync_names().await?;
    Ok((volume.inode, log.inode))
}

/// Claims the volume, and runs the database if that succeeds.
async fn start(
    world: &World,
    dfs: &Dfs,
    number: usize,
    (volume, log): (InodeId, InodeId),
) -> Option<()> {
    // These calls may wait for the backlog of a cut-off client.
    let ask = async |call| Some(dfs.volume(call).await.ok()?.pop()?.standing);
    let before = ask(VolumeCall::Inspect(volume)).await?;
    let force = [Force::IfSilent, Force::Always][usize::from(below(12) == 0)];
    match ask(VolumeCall::Claim(volume, force)).await? {
        Standing::Owned => world.tenancy().takeovers += u32::from(before == Standing::Foreign),
        Standing::Lost => return ask(VolumeCall::Surrender(volume)).await.map(drop),
        _ => return None,
    }
    let (term, synced) = {
        let mut tenancy = world.tenancy();
        tenancy.terms += 1;
        (
            (u8::try_from(number).ok()?, tenancy.terms),
            tenancy.synced.clone(),
        )
    };
    let log = finish(world, number, "open", dfs.open(log, OpenHow::default()))
        .await
        .ok()?
        .file;
    let start = finish(world, number, "recovery", content(dfs, volume, &log))
        .await
        .ok()?;
    check_synced(world, &synced, &start);
    let next = start.records.len();
    let mut database = Database {
        world,
        dfs,
        term,
        volume,
        log,
        start,
        next,
    };
    database.run().await;
    let _ = database.call("close", database.log.flush()).await;
    database.log.release();
    drop(database);
    ask(VolumeCall::Release(volume)).await.map(drop)
}

/// The main task of a client's machine.
pub(crate) async fn live(world: Rc<World>, number: usize) -> turmoil::Result {
    let dfs = world.connect(number).await;
    dfs.enable_write_behind();
    while !world.is_over() {
        let base = world.tenancy().base;
        match base {
            Some(base) => drop(start(&world, &dfs, number, base).await),
            None if number == 1 => {
                let base = make_base(&dfs).await.ok();
                world.tenancy().base = base;
            }
            None => {}
        }
        sleep(RESTART + Duration::from_millis(below(2000) as u64)).await;
    }
    let _ = dfs.shutdown(Duration::from_secs(100)).await;
    drop(dfs);
    world.client_is_done();
    std::future::pending().await
}

/// Verifies the log in the end.
pub(crate) async fn check(world: &World, dfs: &Dfs) {
    let (volume, log) = world
        .tenancy()
        .base
        .expect("is made before the first fault");
    let found = async {
        let log = dfs.open(log, OpenHow::default()).await?.file;
        content(dfs, volume, &log).await
    };
    let found = found.await;
    let tenancy = world.tenancy();
    tracing::info!(target: "sim", terms = tenancy.terms, takeovers = tenancy.takeovers, synced = tenancy.synced.len(), "the volume");
    match found {
        Ok(found) => check_synced(world, &tenancy.synced, &found),
        Err(error) => world
            .book()
            .violated(format!("at the end, the volume cannot be read: {error}")),
    }
}
