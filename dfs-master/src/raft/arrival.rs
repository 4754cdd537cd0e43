//! Loads an image into a new file as it arrives. A member without room for both files makes room by
//! rejoining (M8), but only while a majority of the other voters has everything.

use super::{
    arrears::{STALLED_AFTER, disk_fault},
    group::Group,
    image::{Arriving, Stage},
    peers::ANSWERS_FOR,
    segment::space_needed,
};
use dfs_host::{settings::show_bytes, threads};
use dfs_meta::apply::Incoming;
use dfs_proto::{
    error::FsError,
    log::record::{Place, record_bytes},
    service::StreamPart,
};
use std::{
    fmt::Display,
    sync::{Arc, atomic::Ordering},
};

/// An error after which the sender begins another image.
fn refused(why: impl Display) -> FsError {
    FsError::Invalid(why.to_string())
}

impl Group {
    /// The free bytes that an image must leave for the log.
    fn floor(&self) -> u64 {
        self.reserve / 4
    }

    /// Updates [`Group::is_choked`].
    pub fn measure_disk(&self) {
        let least = self.needed.load(Ordering::Relaxed).max(self.floor() / 4);
        let is_choked =
            self.is_shared() && (self.disk.space()).is_ok_and(|space| space.free < least);
        self.is_choked.store(is_choked, Ordering::Relaxed);
    }

    /// Whether a leader serves, and can write with a majority of the other voters.
    pub fn is_dispensable(&self) -> bool {
        let (mut peers, now) = (self.peers.all(), self.peers.now());
        peers.retain(|_, peer| peer.answers(now));
        let leader = self.leader().and_then(|id| peers.get(&id));
        leader.is_some_and(|leader| {
            let membership = &leader.state.membership;
            let able = peers.iter().filter(|(id, peer)| {
                membership.voters.contains(*id)
                    && !leader.report.broken.contains_key(*id)
                    && disk_fault(&peer.state).is_none()
                    && self.peers.behind(&peer.state, 0).is_none()
            });
            leader.state.epoch.is_some() && able.count() >= membership.majority()
        })
    }

    /// Whether this member leaves new entries to the others, because a failed append would stop it.
    pub(crate) fn spares_log(&self, entries: usize, bytes: usize) -> bool {
        let records = (bytes + entries * record_bytes(1)) as u64;
        let needed = match records > u64::from(self.shared.journal.room()) {
            true => space_needed(&*self.disk, self.segment_bytes, records),
            false => 0,
        };
        if self.needed.swap(needed, Ordering::Relaxed).max(needed) > 0 {
            self.measure_disk();
            // Even a member that the others need is of no use once it has stopped.
            if (self.disk.space()).is_ok_and(|space| space.free < needed) {
                return true;
            }
        }
        self.is_choked.load(Ordering::Relaxed)
            && (self.peers.now() < self.opened + ANSWERS_FOR || self.is_dispensable())
    }

    /// The largest tables with which this member would be writable after rejoining. `None` if it has none to delete.
    pub fn capacity(&self) -> Option<u64> {
        let (used, reusable) = self.shared.reader.file_bytes().ok()?;
        let space = self.disk.space().ok().filter(|_| used > 0)?;
        let log = Some(self.log_bytes.load(Ordering::Relaxed)).filter(|bytes| *bytes < u64::MAX);
        let log = log.unwrap_or(0).saturating_sub(self.segment_bytes.into());
        let reserved = self.reserve.min(space.total / 2) + 2 * self.floor();
        (space.free + used + reusable + log).checked_sub(reserved)
    }

    /// Loads a part, which may repeat earlier bytes, and installs the image with the last one.
    pub(super) async fn load(
        &self,
        process: u64,
        last: Place,
        mut part: StreamPart,
    ) -> Result<(), FsError> {
        let (mut arriving, of) = (self.arriving.lock().await, (process, part.stream));
        if part.offset == 0 && arriving.as_ref().is_none_or(|one| one.of != of) {
            let stage = self.begin_image(&mut arriving, last).await?;
            *arriving = Some(Arriving {
                of,
                bytes: 0,
                at: self.peers.now(),
                stage,
            });
        }
        let one = arriving.take_if(|one| one.of == of && part.offset <= one.bytes);
        let mut one = one.ok_or_else(|| refused("the part does not continue its stream"))?;
        if let Stage::Loading(rows, free) = one.stage {
            let known = usize::try_from(one.bytes - part.offset).map_err(refused)?;
            part.bytes.0 = part.bytes.0.slice(known.min(part.bytes.0.len())..);
            one.bytes += part.bytes.0.len() as u64;
            one.stage = self.continue_image(rows, free, last, part).await?;
            one.at = self.peers.now();
        }
        match &arriving.insert(one).stage {
            Stage::Failed(why, _) => Err(refused(why)),
            Stage::Loading(..) | Stage::Installed => Ok(()),
        }
    }

    async fn begin_image(
        &self,
        earlier: &mut Option<Arriving>,
        last: Place,
    ) -> Result<Stage, FsError> {
        let mut free = self.disk.space().map_err(refused)?.free;
        match earlier.as_ref().map(|one| &one.stage) {
            // The same failure would load the leader's disk and link without a pause.
            Some(Stage::Failed(why, had)) if free <= had + self.floor() => {
                return Err(refused(why));
            }
            // The space of its file returns in the background.
            Some(Stage::Loading(_, had)) => free = free.max(*had),
            _ => {}
        }
        // The image's size is unknown, and this member's own rows are the best estimate.
        if free < self.shared.reader.file_bytes()?.0 + self.floor() {
            let is_early = self.peers.now() < self.opened + ANSWERS_FOR;
            if self.make_room(last, free)? || is_early || free < self.floor() {
                return Err(refused(no_room(free)));
            }
        }
        let (rewriter, earlier) = (self.rewriter.clone(), earlier.take());
        let beginning = threads::blocking(move || {
            drop(earlier);
            rewriter.receive()
        });
        Ok(Stage::Loading(
            Box::new(beginning.await.map_err(refused)?.map_err(refused)?),
            free,
        ))
    }

    async fn continue_image(
        &self,
        mut rows: Box<Incoming>,
        free: u64,
        last: Place,
        part: StreamPart,
    ) -> Result<Stage, FsError> {
        let (disk, floor, is_last) = (Arc::clone(&self.disk), self.floor(), part.is_last);
        let writing = threads::blocking(move || {
            let written = rows
                .extend(&part.bytes.0)
                .and_then(|()| if is_last { rows.finish() } else { Ok(()) });
            let is_full = disk.space().is_ok_and(|space| space.free <= floor);
            (!is_full).then(|| written.map(|()| rows))
        });
        let why = match writing.await.map_err(refused)? {
            Some(Ok(rows)) if is_last => {
                self.reopen_with(Some((last, *rows)))
                    .await
                    .map_err(refused)?;
                return Ok(Stage::Installed);
            }
            Some(Ok(rows)) => return Ok(Stage::Loading(rows, free)),
            Some(Err(damage)) => damage.to_string(),
            None => self.make_room(last, free).map(|_| no_room(free))?,
        };
        tracing::warn!("this master cannot load an image: {why}");
        Ok(Stage::Failed(why, free))
    }

    /// Makes this member rejoin with empty stores, if that can help and is safe. Returns whether it does.
    fn make_room(&self, last: Place, free: u64) -> Result<bool, FsError> {
        let (used, reusable) = self.shared.reader.file_bytes()?;
        let states = self.peers.answering(Clone::clone);
        let leader = states
            .iter()
            .filter(|one| one.epoch.is_some())
            .max_by_key(|one| one.epoch);
        let is_safe = leader.is_some_and(|leader| {
            let voters = states
                .iter()
                .filter(|one| leader.membership.voters.contains(&one.member));
            voters.filter(|one| one.synced >= last.index).count() >= leader.membership.majority()
        });
        let rejoins = is_safe && self.applied() > 0 && used > 0 && free + reusable >= self.floor();
        if rejoins {
            self.lacks_room.cancel();
        }
        Ok(rejoins)
    }

    /// Frees the file of an image that has stalled, and allows another attempt after a failed one.
    pub(super) async fn expire_image(&self) {
        let is_over = |one: &mut Arriving| {
            let patience = if matches!(one.stage, Stage::Failed(..)) {
                1
            } else {
                3
            };
            self.peers.now() > one.at + STALLED_AFTER * patience
        };
        let expired = self
            .arriving
            .try_lock()
            .ok()
            .and_then(|mut one| one.take_if(is_over));
        if expired.is_some() {
            let _ = threads::blocking(move || drop(expired)).await;
        }
    }
}

fn no_room(free: u64) -> String {
    format!(
        "its disk has {} free, too little for an image of the tables",
        show_bytes(free)
    )
}
