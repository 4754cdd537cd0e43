//! Settles the kernel's requests that a predecessor has read, and starts fuser in mid-connection.
//!
//! fuser expects a handshake. It therefore first reads from a socket, which repeats the handshake and
//! the lock waits. The device then takes the socket's descriptor number.

use super::channel::Channel;
use crate::{
    metrics::Verb,
    record::{Record, Terms},
    requests::answer::Answers,
};
use dfs_host::{disk::redirect, journal::Journal};
use dfs_proto::session::{FLOCK_RANGE, LOCK_END_MAX, LockKind};
use fuser::InitFlags;
use nix::poll::{PollFd, PollFlags, poll};
use std::{
    collections::{BTreeMap, VecDeque},
    fs::File,
    io::{self, Read, Write},
    os::fd::{AsFd, AsRawFd, OwnedFd, RawFd},
    sync::atomic::Ordering,
    thread,
    time::Duration,
};
use tokio::time::{Instant, sleep};

/// Operations, a notification and a lock flag of linux/fuse.h.
const FORGET: u32 = 2;
const INIT: u32 = 26;
const SETLKW: u32 = 33;
const NOTIFY_RESEND: i32 = 7;
const LK_FLOCK: u32 = 1;

/// The sizes of the headers of a request and of a reply.
const REQUEST_HEADER: usize = 40;
const REPLY_HEADER: u32 = 16;

/// Threads read requests concurrently, so the journal's cursor may be off by some numbers.
const CURSOR_MARGIN: u64 = 1 << 16;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum remembered samples of the cursor: an hour's.
const SAMPLES_MAX: usize = 3600;

fn cursor(journal: &Journal) -> u64 {
    journal
        .cursor()
        .map_or(0, |cursor| cursor.load(Ordering::Relaxed))
}

/// Keeps [`Record::Answered`] current. Never returns.
pub(super) async fn record_progress(journal: Journal, answers: Answers) {
    let (mut samples, mut _record) = (VecDeque::new(), None);
    loop {
        samples.truncate(SAMPLES_MAX);
        samples.push_back((Instant::now(), cursor(&journal)));
        let pending = answers.board.read(usize::MAX).into_iter();
        // Only a lock request that awaits no unlock leaves the answers busy.
        let mut timed = pending.filter(|(age, request)| {
            request.verb != Verb::Lock || !answers.is_idle() && *age < answers.deadline
        });
        let oldest = timed.next().map_or(Duration::ZERO, |(age, _)| age) + PROGRESS_INTERVAL;
        while samples.get(1).is_some_and(|(at, _)| at.elapsed() > oldest) {
            samples.pop_front();
        }
        _record = Some(journal.write(&Record::Answered(samples[0].1)));
        sleep(PROGRESS_INTERVAL).await;
    }
}

fn request(operation: u32, number: u64, inode: u64, (long, short): (&[u64], &[u32])) -> Vec<u8> {
    let length = u32::try_from(REQUEST_HEADER + size_of_val(long) + size_of_val(short))
        .expect("a few words");
    let mut bytes = [length, operation].map(u32::to_ne_bytes).concat();
    bytes.extend(
        [number, inode, 0, 0]
            .iter()
            .chain(long)
            .flat_map(|word| word.to_ne_bytes()),
    );
    bytes.extend(short.iter().flat_map(|word| word.to_ne_bytes()));
    bytes
}

fn reply(mut device: &File, number: u64, code: i32) -> io::Result<()> {
    device.write_all(
        &[
            &REPLY_HEADER.to_ne_bytes()[..],
            &code.to_ne_bytes(),
            &number.to_ne_bytes(),
        ]
        .concat(),
    )
}

/// The recorded lock waits as the kernel sent them, by their numbers.
pub(super) fn lock_waits(records: &[Record]) -> BTreeMap<u64, Vec<u8>> {
    let encode = |record: &Record| {
        let Record::LockWait {
            request: number,
            inode,
            handle,
            wish,
        } = *record
        else {
            return None;
        };
        let (owner, start, end, flags) = match wish.range == FLOCK_RANGE {
            true => (wish.owner.wrapping_sub(handle), 0, LOCK_END_MAX, LK_FLOCK),
            false => (wish.owner, wish.range.start, wish.range.end, 0),
        };
        let kind = match wish.kind {
            LockKind::Shared => libc::F_RDLCK,
            LockKind::Exclusive => libc::F_WRLCK,
        };
        let words: (&[u64], &[u32]) = (
            &[handle, owner, start, end - 1],
            &[kind.cast_unsigned(), wish.pid, flags, 0],
        );
        Some((number, request(SETLKW, number, inode.0, words)))
    };
    records.iter().filter_map(encode).collect()
}

/// Has the kernel queue all unanswered requests again. Returns `false` before Linux 6.9.
pub(super) fn resend(device: &File, terms: &Terms) -> bool {
    terms.offered & InitFlags::FUSE_HAS_RESEND.bits() != 0
        && reply(device, 0, NOTIFY_RESEND).is_ok()
}

/// Fails all requests that the predecessor may have left unanswered, except lock waits.
pub(super) fn fail_unanswered(device: &File, journal: &Journal, records: &[Record]) {
    let (last, waits) = (cursor(journal), lock_waits(records));
    let answered = records.iter().filter_map(|record| match record {
        Record::Answered(below) => Some(*below),
        _ => None,
    });
    // Odd numbers belong to interrupts, and 0 to notifications.
    let first = answered
        .min()
        .unwrap_or(last)
        .saturating_sub(CURSOR_MARGIN)
        .max(2)
        & !1;
    for number in (first..last + CURSOR_MARGIN)
        .step_by(2)
        .filter(|number| !waits.contains_key(number))
    {
        // The kernel rejects a reply to a request that is answered, or not yet read.
        let _ = reply(device, number, -libc::EIO);
    }
}

/// The socket that stands in for the device while fuser starts.
pub(super) struct StandIn {
    ours: File,
    /// A copy of fuser's end, and the number under which fuser has it.
    theirs: OwnedFd,
    number: RawFd,
}

impl StandIn {
    /// Also returns the descriptor for fuser, on which the handshake waits.
    pub(super) fn new(terms: &Terms) -> io::Result<(StandIn, OwnedFd)> {
        let (ours, theirs) = Channel::pair()?;
        let mut ours = File::from(ours.as_fd().try_clone_to_owned()?);
        let offered = terms.offered | InitFlags::FUSE_INIT_EXT.bits();
        let [low, high] = [0, 32]
            .map(|shift| u32::try_from(offered >> shift & u64::from(u32::MAX)).expect("masked"));
        let mut words = [0; 16];
        words[..5].copy_from_slice(&[terms.version.0, terms.version.1, 0, low, high]);
        ours.write_all(&request(INIT, 2, 0, (&[], &words)))?;
        Ok((
            StandIn {
                ours,
                number: theirs.as_raw_fd(),
                theirs: theirs.try_clone()?,
            },
            theirs,
        ))
    }

    /// Passes `waits` to fuser's running threads, and then connects those to the device.
    pub(super) fn switch(
        mut self,
        device: File,
        waits: BTreeMap<u64, Vec<u8>>,
        threads: u16,
    ) -> io::Result<()> {
        let mut bytes = [0; 4096];
        let _handshake = self.ours.read(&mut bytes)?;
        let (mut replies, mut kernel) = (self.ours.try_clone()?, device.try_clone()?);
        thread::Builder::new()
            .name("fuse-replies".to_owned())
            .spawn(move || {
                loop {
                    match replies.read(&mut bytes) {
                        Ok(0) => return,
                        Ok(length) => _ = kernel.write(&bytes[..length]),
                        // A reset only says that a wake-up was not needed.
                        Err(_) => {}
                    }
                }
            })?;
        waits
            .values()
            .try_for_each(|wait| self.ours.write_all(wait))?;
        while poll(
            &mut [PollFd::new(self.theirs.as_fd(), PollFlags::POLLIN)],
            0u8,
        ) != Ok(0)
        {
            thread::yield_now();
        }
        redirect(self.number, &device)?;
        (0..threads).try_for_each(|_| self.ours.write_all(&request(FORGET, 0, 0, (&[0], &[]))))
    }
}
