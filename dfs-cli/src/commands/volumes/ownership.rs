//! Claims and releases volumes for this machine's containers. Each call may block.

use super::{
    error::Error,
    marks::Use,
    store::{Lock, Store},
    uses::{self, Pending},
};
use dfs_host::volume;
use dfs_proto::{
    id::InodeId,
    volume::{Force, Standing, VolumeCall},
};
use std::time::Duration;
use tokio::time::Instant;

/// The time for which a start waits for an owner that answers. In a planned move, that owner is just stopping.
const HANDOVER: Duration = Duration::from_secs(8);

/// The pause between two attempts.
const PAUSE: Duration = Duration::from_millis(200);

/// The use that keeps a taken volume here until its container starts.
pub(super) const TAKEN: &str = "dfs volumes take";

/// Blocks between two looks at another machine's use of a volume.
#[expect(
    clippy::disallowed_methods,
    reason = "nothing announces the end of that use"
)]
pub(super) fn pause() {
    std::thread::sleep(PAUSE);
}

impl Store {
    /// Makes a directory a volume. One that several machines have used without ownership becomes shared.
    pub(super) fn register(&self, name: &str, volume: InodeId) -> Result<Option<Standing>, Error> {
        let standing = self
            .ask(VolumeCall::Inspect(volume))?
            .map(|one| one.standing);
        let unowned = self
            .marks
            .of(name)?
            .into_iter()
            .filter(|mark| mark.kind == Use::Unowned);
        let is_shared = match (standing, unowned.count()) {
            (Some(Standing::Plain | Standing::Free), 2..) => {
                tracing::warn!(name, "several machines use a volume, so it becomes shared");
                Some(true)
            }
            (Some(Standing::Plain), _) => None,
            _ => return Ok(standing),
        };
        Ok(self
            .ask(VolumeCall::Define(volume, is_shared))?
            .map(|one| one.standing))
    }

    /// Claims a volume, unless it is shared, and marks it as running here (V3, V5).
    pub(super) fn claim(
        &self,
        name: &str,
        force: Force,
        _: &Lock,
    ) -> Result<Option<Standing>, Error> {
        let volume = self.find(name)?;
        let Some(held) = volume::held(&self.directory)? else {
            return Ok(self.marks.set(name, Use::Unowned, true).map(|()| None)?);
        };
        // After a rollback, the lost directory is not the present one.
        let mut lost = held
            .iter()
            .filter(|one| one.name == name || one.volume == volume);
        if let Some(why) = lost.find_map(volume::refusal) {
            return Err(Error::Lost(why));
        }
        let standing = self.register(name, volume)?;
        if !matches!(standing, Some(Standing::Shared | Standing::Owned)) {
            // No fence would stop such a container.
            self.marks.refuse(name, |mark| {
                mark.kind == Use::Unowned && mark.machine != self.marks.machine
            })?;
        }
        if let Some(why) = volume::claim(&self.directory, volume, force)? {
            let name = name.to_owned();
            return Err(Error::Owned { why, name });
        }
        self.marks.set(name, Use::Running, true)?;
        self.marks.set(name, Use::Unowned, false)?;
        Ok(standing)
    }

    /// Claims a volume, and waits briefly for its owner, or for this machine's surrender.
    pub(super) fn await_claim(
        &self,
        name: &str,
        force: Force,
    ) -> Result<(Lock, Option<Standing>), Error> {
        let until = Instant::now() + HANDOVER;
        loop {
            let lock = self.lock(name)?;
            match self.claim(name, force, &lock) {
                Err(Error::Owned { .. } | Error::Lost(_)) if Instant::now() < until => drop(lock),
                claimed => return Ok((lock, claimed?)),
            }
            pause();
        }
    }

    /// Whether another machine has had the volume since this one.
    pub(super) fn has_moved(&self, name: &str) -> Result<bool, Error> {
        let mut held = volume::held(&self.directory)?.into_iter().flatten();
        let tenure = self.ask(VolumeCall::Inspect(self.find(name)?))?;
        Ok(tenure.is_some_and(|one| one.moved_to.is_some())
            || held.any(|one| one.name == name && one.standing == Standing::Lost))
    }

    /// Whether a container of this machine has the volume, or is about to get it.
    pub(super) fn is_used(&self, name: &str) -> Result<bool, Error> {
        Ok(uses::is_recorded(name) || self.bound()?.contains(name))
    }

    /// Ends this machine's ownership.
    pub(super) fn release(
        &self,
        name: &str,
        volume: Option<InodeId>,
        _: &Lock,
    ) -> Result<(), Error> {
        if let Some(volume) = volume {
            self.ask(VolumeCall::Release(volume))?;
        }
        self.marks.set(name, Use::Running, false)?;
        Ok(self.marks.set(name, Use::Unowned, false)?)
    }

    /// Releases a volume unless a container uses it. Returns whether it did.
    pub(super) fn release_unused(&self, name: &str) -> Result<bool, Error> {
        let lock = self.lock(name)?;
        let is_unused = !self.is_used(name)?;
        if is_unused {
            self.release(name, self.lookup(name)?, &lock)?;
        }
        Ok(is_unused)
    }

    /// Runs `dfs volumes take`, and returns its message.
    pub(super) fn take(&self, name: &str) -> Result<String, Error> {
        let before = self
            .ask(VolumeCall::Inspect(self.find(name)?))?
            .ok_or(Error::Outdated)?;
        if before.standing == Standing::Shared {
            return Ok(format!(
                "The volume {name} is shared, so every machine may use it."
            ));
        }
        let pending = Pending::begin(name, TAKEN)?;
        let (_lock, standing) = self.await_claim(name, Force::Always)?;
        pending.confirm();
        let former = before
            .moved_to
            .filter(|_| standing == Some(Standing::Foreign));
        let former = former.map(|host| {
            format!(
                " Its containers on {} will be stopped.",
                host.escape_debug()
            )
        });
        Ok(format!(
            "This machine owns the volume {name}.{} Start its container within two minutes, or it is free again.",
            former.unwrap_or_default()
        ))
    }
}
