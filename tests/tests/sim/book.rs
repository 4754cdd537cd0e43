//! The simulation's oracle for file data: it checks reads against the writes acknowledged so far.
//!
//! Each 512-byte stripe of a file identifies the write that produced it. Per stripe, the book
//! records all issued writes and the latest one acknowledged by write, close and sync. Each file
//! has one writing client, and all clients read it.

use crate::machine;
use dfs_proto::id::InodeId;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write,
    ops::Range,
};

/// The unit of atomic writes, in bytes.
pub(crate) const STRIPE: usize = 512;

/// A write's sequence number. 0 means never written.
pub(crate) type Version = u64;

/// The write history of one stripe.
#[derive(Clone, Default)]
struct Stripe {
    /// Writes issued and not yet superseded by `synced`.
    issued: BTreeSet<Version>,
    /// The latest write acknowledged to the writer.
    written: Version,
    /// The latest synced write, which survives any fault.
    synced: Version,
    /// The latest closed write, which survives any fault except a power cut.
    closed: Version,
}

/// The model of one file.
#[derive(Clone, Default)]
struct Content {
    stripes: Vec<Stripe>,
    /// Whether the writer has had no fault since its open, and so must read its own writes.
    certain: bool,
    /// A read that missed an acknowledged write. A failed background flush allows this, but the
    /// writer's next sync or close must then fail.
    suspect: Option<String>,
}

/// The versions that a write, sync or close guarantees once it is acknowledged.
pub(crate) struct Promise {
    inode: InodeId,
    versions: Vec<(usize, Version)>,
    cuts: u64,
}

/// The guarantee that applies to a read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Expecting {
    /// Closed and synced writes, which all clients must see.
    Promised,
    /// Additionally, all writes acknowledged to the writer.
    Written,
}

/// The oldest versions of a stripe that a read may return.
#[derive(Clone, Copy, Default)]
pub(crate) struct Least {
    promised: Version,
    written: Version,
}

/// The record of issued and acknowledged writes.
#[derive(Default)]
pub(crate) struct Book {
    files: BTreeMap<InodeId, Content>,
    /// Every inode id ever allocated.
    pub(crate) inodes: BTreeSet<InodeId>,
    last: Version,
    /// Power cuts so far.
    pub(crate) cuts: u64,
    /// The invariant violations found.
    pub(crate) violations: Vec<String>,
    /// The violations by late changes, which do not stop the run.
    pub(crate) late_violations: Vec<String>,
    /// A digest of all recorded results.
    pub(crate) digest: u64,
    /// The number of recorded results, for display.
    pub(crate) answers: u64,
    /// The number of those results that were errors.
    pub(crate) errors: u64,
}

impl Book {
    /// Records the result of an operation.
    pub(crate) fn note(&mut self, what: &str, well: bool) {
        self.answers += 1;
        self.errors += u64::from(!well);
        let at = turmoil::sim_elapsed().unwrap_or_default().as_micros();
        let mut line = String::new();
        let _ = write!(line, "{at} {what} {well}");
        for byte in line.bytes() {
            self.digest = (self.digest ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        }
        tracing::debug!(target: "sim", "{line}");
    }

    /// Records an invariant violation.
    pub(crate) fn violated(&mut self, what: String) {
        let at = machine::elapsed();
        tracing::error!(target: "sim", "{what}");
        self.violations.push(format!("{at:?}: {what}"));
    }

    /// Records a violation by a late change. The run continues, so that its log shows the final tree.
    pub(crate) fn violated_late(&mut self, what: String) {
        self.violated(what);
        self.late_violations.extend(self.violations.pop());
    }

    /// Records a new file.
    pub(crate) fn made(&mut self, inode: InodeId) {
        if !self.inodes.insert(inode) {
            self.violated(format!("inode {inode} was allocated twice"));
        }
        let content = Content {
            certain: true,
            ..Content::default()
        };
        self.files.insert(inode, content);
    }

    /// Whether a file is known.
    pub(crate) fn knows(&self, inode: InodeId) -> bool {
        self.files.contains_key(&inode)
    }

    /// Returns a file's length in stripes, counting every issued write.
    pub(crate) fn stripes(&self, inode: InodeId) -> usize {
        self.files.get(&inode).map_or(0, |file| file.stripes.len())
    }

    /// Allocates a version, also for writes to files outside this book.
    pub(crate) fn next_version(&mut self) -> Version {
        self.last += 1;
        self.last
    }

    /// Issues a write to `stripes`. Returns its data and its pending guarantee.
    pub(crate) fn write(&mut self, inode: InodeId, stripes: Range<usize>) -> (Vec<u8>, Promise) {
        let version = self.next_version();
        let file = self.files.get_mut(&inode).expect("it was made");
        if file.stripes.len() < stripes.end {
            file.stripes.resize(stripes.end, Stripe::default());
        }
        let mut bytes = Vec::with_capacity(stripes.len() * STRIPE);
        for at in stripes.clone() {
            file.stripes[at].issued.insert(version);
            stamp(inode, at, version, &mut bytes);
        }
        let promise = Promise {
            inode,
            versions: stripes.map(|at| (at, version)).collect(),
            cuts: self.cuts,
        };
        (bytes, promise)
    }

    /// Records an acknowledged write.
    pub(crate) fn written(&mut self, promise: &Promise) {
        let file = self.files.get_mut(&promise.inode).expect("it was made");
        for &(at, version) in &promise.versions {
            file.stripes[at].written = version;
        }
    }

    /// Returns the guarantee of a sync or close that starts now.
    pub(crate) fn promise(&self, inode: InodeId) -> Promise {
        let file = self.files.get(&inode).expect("it was made");
        let versions = file.stripes.iter().enumerate();
        Promise {
            inode,
            versions: versions.map(|(at, stripe)| (at, stripe.written)).collect(),
            cuts: self.cuts,
        }
    }

    /// Records an acknowledged sync.
    pub(crate) fn synced(&mut self, promise: &Promise) {
        self.must_be_whole(promise);
        let file = self.files.get_mut(&promise.inode).expect("it was made");
        for &(at, version) in &promise.versions {
            let stripe = &mut file.stripes[at];
            stripe.synced = stripe.synced.max(version);
            stripe.closed = stripe.closed.max(version);
            stripe.issued.retain(|issued| *issued >= version);
        }
    }

    /// Reports a violation if a sync or close succeeds after the writer missed its own write.
    fn must_be_whole(&mut self, promise: &Promise) {
        let file = self.files.get_mut(&promise.inode).expect("it was made");
        if let Some(seen) = file.suspect.take() {
            self.violated(format!("sync or close succeeded, but {seen}"));
        }
    }

    /// Records an acknowledged close.
    pub(crate) fn closed(&mut self, promise: &Promise) {
        if promise.cuts != self.cuts {
            return;
        }
        self.must_be_whole(promise);
        let file = self.files.get_mut(&promise.inode).expect("it was made");
        for &(at, version) in &promise.versions {
            file.stripes[at].closed = file.stripes[at].closed.max(version);
        }
    }

    /// Records that the writer got an error or died. Writes that were neither closed nor synced may
    /// be lost.
    pub(crate) fn failed(&mut self, inode: InodeId) {
        if let Some(file) = self.files.get_mut(&inode) {
            file.certain = false;
            file.suspect = None;
            for stripe in &mut file.stripes {
                stripe.written = stripe.closed;
            }
        }
    }

    /// Records that the writer has reopened the file.
    pub(crate) fn opened(&mut self, inode: InodeId) {
        if let Some(file) = self.files.get_mut(&inode) {
            file.certain = true;
        }
    }

    /// Records a power cut on any machine.
    pub(crate) fn cut(&mut self) {
        self.cuts += 1;
        for file in self.files.values_mut() {
            file.certain = false;
            file.suspect = None;
            for stripe in &mut file.stripes {
                stripe.closed = stripe.synced;
            }
        }
    }

    /// Returns the oldest versions allowed for a read of these stripes that starts now.
    pub(crate) fn expect(&self, inode: InodeId, of: Range<usize>, how: Expecting) -> Vec<Least> {
        let file = self.files.get(&inode).expect("it was made");
        let certain = file.certain && how == Expecting::Written;
        let least = |at| {
            let stripe: &Stripe = file.stripes.get(at)?;
            let promised = stripe.closed.max(stripe.synced);
            Some(Least {
                promised,
                written: if certain {
                    promised.max(stripe.written)
                } else {
                    promised
                },
            })
        };
        of.map(|at| least(at).unwrap_or_default()).collect()
    }

    /// Checks that each stripe read was written at this offset of this file, and is no older than
    /// `least`.
    pub(crate) fn check(
        &mut self,
        reader: &str,
        inode: InodeId,
        first: usize,
        least: &[Least],
        bytes: &[u8],
    ) {
        let (mut wrong, mut less) = (Vec::new(), None);
        let file = self.files.get(&inode).expect("it was made");
        for (i, least) in least.iter().enumerate() {
            let at = first + i;
            let part = bytes.get(i * STRIPE..).unwrap_or_default();
            let part = &part[..part.len().min(STRIPE)];
            let seen = match read_stamp(inode, at, part) {
                Ok(seen) => seen,
                Err(why) => {
                    wrong.push(format!("{reader}: inode {inode}, stripe {at}: {why}"));
                    continue;
                }
            };
            let stripe = file.stripes.get(at);
            let issued = seen == 0 || stripe.is_some_and(|stripe| stripe.issued.contains(&seen));
            // A sync during the read removes superseded versions from `issued`. Only their age is
            // checked.
            let outdated = stripe.is_some_and(|stripe| seen < stripe.synced);
            let short = |least| {
                let len = bytes.len();
                let was = format!("found write {seen}, expected {least}; {len} bytes from {first}");
                format!("{reader}: inode {inode}, stripe {at}: {was}")
            };
            if seen < least.promised {
                wrong.push(short(least.promised));
            } else if seen < least.written {
                less.get_or_insert_with(|| short(least.written));
            } else if !issued && !outdated {
                let was = format!("write {seen}, which was never written there");
                wrong.push(format!("{reader}: inode {inode}, stripe {at}: {was}"));
            }
        }
        if let Some(less) = less {
            tracing::info!(target: "sim", "lost write; sync or close must fail: {less}");
            let file = self.files.get_mut(&inode).expect("it was made");
            file.suspect.get_or_insert(less);
        }
        // One violation per read is enough.
        if let Some(first) = wrong.into_iter().next() {
            self.violated(first);
        }
    }
}

/// Appends a stripe that encodes its inode, position and version.
pub(crate) fn stamp(inode: InodeId, at: usize, version: Version, into: &mut Vec<u8>) {
    let begin = into.len();
    for word in [inode.0, at as u64, version] {
        into.extend_from_slice(&word.to_le_bytes());
    }
    let mut rest = inode.0 ^ (at as u64) << 32 ^ version;
    while into.len() < begin + STRIPE {
        rest = dfs_tests::pattern::mix(rest);
        into.extend_from_slice(&rest.to_le_bytes());
    }
}

/// Decodes a stripe's version. Returns 0 for unwritten data, including beyond the end of the file.
pub(crate) fn read_stamp(inode: InodeId, at: usize, bytes: &[u8]) -> Result<Version, String> {
    if bytes.iter().all(|byte| *byte == 0) {
        return Ok(0);
    }
    let word = |i: usize| {
        let part = bytes.get(i * 8..i * 8 + 8);
        part.map(|part| u64::from_le_bytes(part.try_into().expect("8 bytes")))
    };
    let version = word(2).ok_or("truncated stamp")?;
    let mut whole = Vec::new();
    stamp(inode, at, version, &mut whole);
    match bytes == whole {
        true => Ok(version),
        false if word(0) != Some(inode.0) => Err(format!("bytes of inode {:?}", word(0))),
        false if word(1) != Some(at as u64) => Err(format!("bytes of stripe {:?}", word(1))),
        false => Err(format!("torn: {} bytes of write {version}", bytes.len())),
    }
}

/// Returns a random number below `end`.
pub(crate) fn below(end: usize) -> usize {
    usize::try_from(machine::roll() % end as u64).expect("below a usize")
}
