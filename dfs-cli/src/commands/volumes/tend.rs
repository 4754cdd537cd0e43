//! Derives this machine's ownerships and marks from the present state of its engines and binds.
//!
//! The calls of an engine are not enough: one that crashes returns nothing, and none learns of a takeover.

use super::{
    engine::{Container, Engine, end_evictions},
    error::Error,
    marks::{Mark, Use},
    store::{Options, Store},
    uses,
};
use dfs_host::volume;
use dfs_proto::{
    id::InodeId,
    volume::{Force, Standing, Tenure, VolumeCall},
};
use std::collections::{BTreeMap, BTreeSet};

/// The state that one round finds.
struct Round<'a> {
    store: &'a Store,
    held: Vec<Tenure>,
    present: BTreeMap<String, InodeId>,
    /// This machine's marks.
    marks: Vec<Mark>,
    bound: BTreeSet<String>,
    /// The containers of each engine that has answered.
    answers: BTreeMap<Engine, Vec<Container>>,
}

/// The memory between two rounds.
#[derive(Default)]
pub(super) struct Tender {
    /// The volumes that the last round found idle. A single look can fall between two runs of a container.
    idle: BTreeSet<String>,
    /// The failures of the last round.
    logged: BTreeSet<String>,
}

impl Tender {
    /// Makes one round, and logs each failure once.
    pub(super) fn round(&mut self, store: &Store) {
        let mut failures = BTreeSet::new();
        // The engine's own start of a container reports an outage.
        if let Ok(round) = Round::of(store) {
            let mut idle = BTreeSet::new();
            for name in round.names() {
                match round.settle(&name, self.idle.contains(&name)) {
                    Ok(is_idle) => idle.extend(is_idle.then_some(name)),
                    Err(why) => {
                        _ = failures.insert(format!("cannot tend the volume {name}: {why}"))
                    }
                }
            }
            self.idle = idle;
        }
        failures
            .difference(&self.logged)
            .for_each(|failure| tracing::warn!(?failure));
        self.logged = failures;
    }
}

/// Makes the existing directories volumes. Returns whether the mount and the masters support that.
pub(super) fn register_all(store: &Store) -> Result<bool, Error> {
    let all = store.volumes()?;
    let is_supported = volume::held(&store.directory)?.is_some();
    for (name, volume) in all.iter().filter(|_| is_supported) {
        store.register(name, *volume)?;
    }
    Ok(is_supported)
}

/// Makes a plain directory a volume, with the options that Docker has for it. Docker sends no `Create` for a
/// volume that `Get` finds.
pub(super) fn adopt(store: &Store, name: &str) -> Result<(), Error> {
    let known = Engine::running()
        .find(|one| *one == Engine::Docker)
        .and_then(|docker| docker.volume(name));
    let options = known
        .filter(|one| one["Driver"] == "dfs")
        .map(|one| one["Options"].clone());
    let options: BTreeMap<String, String> = options
        .and_then(|all| serde_json::from_value(all).ok())
        .unwrap_or_default();
    store.set(name, &Options::of(options)?)
}

impl Round<'_> {
    fn of(store: &Store) -> Result<Round<'_>, Error> {
        let present = store.volumes()?;
        let mut held = volume::held(&store.directory)?.unwrap_or_default();
        for one in &mut held {
            // An owned directory may have been renamed.
            let found = present.iter().find(|(_, volume)| **volume == one.volume);
            if let (Some((name, _)), Standing::Owned) = (found, one.standing) {
                one.name.clone_from(name);
            }
        }
        let mut marks = store.marks.all()?;
        marks.retain(|mark| mark.machine == store.marks.machine);
        // Podman needs no daemon, and so can answer before its first run in this boot.
        let is_marked = marks
            .iter()
            .any(|mark| mark.kind == Use::Named(Engine::Podman));
        let engines =
            BTreeSet::from_iter(Engine::running().chain(is_marked.then_some(Engine::Podman)));
        let answers = engines
            .into_iter()
            .filter_map(|engine| Some((engine, engine.containers().ok()?)));
        let answers = BTreeMap::from_iter(answers);
        for (engine, all) in &answers {
            end_evictions(*engine, all)?;
        }
        let bound = store.bound()?;
        Ok(Round {
            store,
            held,
            present,
            marks,
            bound,
            answers,
        })
    }

    /// The volumes that concern this machine.
    fn names(&self) -> BTreeSet<String> {
        let named = self
            .answers
            .values()
            .flatten()
            .flat_map(|one| one.volumes("dfs"));
        let marked = self.marks.iter().map(|mark| &*mark.volume);
        let held = self.held.iter().map(|one| &*one.name);
        named.chain(marked).chain(held).map(str::to_owned).collect()
    }

    fn users(&self, name: &str) -> impl Iterator<Item = &Container> {
        let all = self.answers.values().flatten();
        all.filter(move |one| one.volumes("dfs").contains(name))
    }

    fn evict(&self, name: &str) -> Result<(), Error> {
        self.users(name).try_for_each(|one| one.evict(name))
    }

    /// Brings one volume in line with its containers. Returns whether it is idle, but not yet released.
    fn settle(&self, name: &str, was_idle: bool) -> Result<bool, Error> {
        let own = || self.held.iter().filter(|one| one.name == name);
        if let Some(lost) = own().find(|one| one.standing == Standing::Lost) {
            return self.surrender(lost).map(|()| false);
        }
        let has_mark =
            |is: &dyn Fn(&Mark) -> bool| self.marks.iter().any(|one| one.volume == name && is(one));
        let is_recorded = uses::is_recorded(name);
        for engine in self.answers.keys() {
            let is_named = self.present.contains_key(name)
                && self
                    .users(name)
                    .any(|one| one.engine == *engine && one.may_run());
            // A recorded container may be newer than the engine's answer.
            if is_named != has_mark(&|mark| mark.kind == Use::Named(*engine))
                && (is_named || !is_recorded)
            {
                self.store.marks.set(name, Use::Named(*engine), is_named)?;
            }
        }
        let (owned, is_marked) = (own().next(), has_mark(&Mark::is_running));
        let (is_bound, runs) = (
            self.bound.contains(name),
            self.users(name).any(Container::is_running),
        );
        if is_bound && (runs || is_marked) && !(owned.is_some() && is_marked) {
            self.catch_up(name)?;
        }
        let is_idle = !is_bound && !runs && !is_recorded && (owned.is_some() || is_marked);
        if is_idle
            && was_idle
            && let Some(lock) = self.store.try_lock(name)?
            && !self.store.is_used(name)?
        {
            self.store
                .release(name, owned.map(|one| one.volume), &lock)?;
        }
        Ok(is_idle)
    }

    /// Stops the containers of a lost volume, and then ends its fence (V7).
    fn surrender(&self, lost: &Tenure) -> Result<(), Error> {
        self.evict(&lost.name)?;
        // An engine that starts late would start the containers that this round cannot see.
        let is_named = |engine: Engine| {
            let mut own = self.marks.iter().filter(|mark| mark.volume == lost.name);
            own.any(|mark| mark.kind == Use::Named(engine))
        };
        let mut silent = Engine::ALL
            .into_iter()
            .filter(|engine| !self.answers.contains_key(engine));
        let why = match silent.find(|engine| is_named(*engine)) {
            Some(engine) => format!(
                "{} has a container for it, and does not answer",
                engine.program()
            ),
            None if self.is_bound(lost)? => "a program binds its directory".to_owned(),
            None => {
                self.store.ask(VolumeCall::Surrender(lost.volume))?;
                tracing::info!(
                    name = lost.name,
                    "this machine no longer uses a volume that has moved"
                );
                return Ok(());
            }
        };
        Err(Error::Program(format!(
            "it has moved, and stays fenced while {why}"
        )))
    }

    /// Whether a program binds a lost volume. After a rollback, the bind may show either name of its directory.
    fn is_bound(&self, lost: &Tenure) -> Result<bool, Error> {
        let (bound, present) = (self.store.bound()?, self.store.volumes()?);
        let is_lost = |name: &String| *name == lost.name || present.get(name) == Some(&lost.volume);
        Ok(bound.iter().any(is_lost))
    }

    /// Claims a volume that a container has got without a claim, as after an upgrade or a restart by Podman.
    fn catch_up(&self, name: &str) -> Result<(), Error> {
        let (Some(lock), Some(_)) = (self.store.try_lock(name)?, self.store.lookup(name)?) else {
            return Ok(());
        };
        let has_moved = self.store.has_moved(name)?;
        // The only owner that this claim can meet is an earlier session of this mount.
        match (!has_moved).then(|| self.store.claim(name, Force::IfSilent, &lock)) {
            None | Some(Err(Error::Owned { .. })) => self.evict(name),
            Some(claimed) => claimed.map(drop),
        }
    }
}
