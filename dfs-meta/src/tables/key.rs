//! The key schema of the tables: every kind of key and its encoding.
//!
//! A key is one letter for its kind, followed by big-endian parts. Byte order thus equals the order
//! of the parts. One range scan yields a directory's entries, a file's extents or a block's
//! references. Letters and widths are on-disk format: they never change, and a retired letter is
//! never reused.

pub mod all;
mod counter;

pub use all::{Class, EndingId, LinkId};
pub use counter::Counter;

use crate::tables::damage::Damage;
use dfs_proto::{
    cold::StripeId,
    id::{BlockId, InodeId, MinionId, SessionId},
};
use dfs_trust::IdentityId;
use std::{
    fmt,
    ops::{Bound, Deref},
};

/// The longest key: the ending of a directory entry or attribute with a name of 255 bytes.
pub const KEY_BYTES_MAX: usize = 10 + (1 + 8 + 255);

/// A decoded key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Key<'a> {
    /// `I inode`: an inode's stat(2) attributes and internal state.
    Inode(InodeId),
    /// `F inode`: the bytes of a small file, or the target of a symbolic link.
    Inline(InodeId),
    /// `D parent name`: a directory entry, by name.
    Dirent {
        /// The directory.
        parent: InodeId,
        /// The name.
        name: &'a [u8],
    },
    /// `N parent cookie`: a directory entry, in creation order, which is the listing order.
    Listing {
        /// The directory.
        parent: InodeId,
        /// From the directory's own counter, never reused.
        cookie: u64,
    },
    /// `X inode name`: an extended attribute.
    Xattr {
        /// The inode.
        inode: InodeId,
        /// The attribute's name.
        name: &'a [u8],
    },
    /// `E inode generation offset`: the extent that starts at `offset`. Only the inode's current
    /// generation is its content. Truncating a file with very many extents starts a new generation,
    /// and the old one is removed in bounded steps.
    Extent {
        /// The file.
        inode: InodeId,
        /// Counts such truncations.
        generation: u32,
        /// Offset in the file.
        offset: u64,
    },
    /// `B block`: a block's writer, replicas and state.
    Block(BlockId),
    /// `U block block-offset inode generation file-offset [until]`: the reverse of an extent.
    Use {
        /// The block.
        block: BlockId,
        /// Offset in the block.
        block_offset: u32,
        /// The file.
        inode: InodeId,
        /// As in the extent's key.
        generation: u32,
        /// Offset in the file.
        file_offset: u64,
        /// As in the key of an extent's old version; `None` for a present extent.
        until: Option<u32>,
    },
    /// `W session block`: an unsettled block. It is still open, or some replica has not confirmed
    /// its seal.
    Writing {
        /// The session that it was allocated to.
        session: SessionId,
        /// The block.
        block: BlockId,
    },
    /// `G block`: a sealed block that no extent references.
    Unused(BlockId),
    /// `Y block`: a sealed block that may contain dead bytes.
    Fragmented(BlockId),
    /// `g inode offset`: a stretch of a file that has got short extents.
    Scattered(InodeId, u64),
    /// `H block`: the punched ranges of a block.
    Holes(BlockId),
    /// `r block`: a block that a backup of the masters needs as it is.
    Retained(BlockId),
    /// `z stripe`: the shards of a coded block.
    Stripe(StripeId),
    /// `y stripe`: a stripe that is not its block's form.
    Spare(StripeId),
    /// `n block`: a block whose stripe would save too little.
    Declined(BlockId),
    /// `S session`: a session.
    Session(SessionId),
    /// `a session`: the blocks of the session's earlier processes.
    Abandoned(SessionId),
    /// `o session`: the progress of a session's unsent changes.
    Outbox(SessionId),
    /// `k session`: the files whose locks a session has lost.
    LostLocks(SessionId),
    /// `d session`: the redo block of a session.
    Redo(SessionId),
    /// `e number`: an entry of the event log.
    Event(u64),
    /// `O session inode`: an inode that a session holds open.
    Open {
        /// The session.
        session: SessionId,
        /// The open inode.
        inode: InodeId,
    },
    /// `L inode session owner`: one owner's locks on an inode.
    Lock {
        /// The inode.
        inode: InodeId,
        /// The owner's session.
        session: SessionId,
        /// The owner's number in its session.
        owner: u64,
    },
    /// `K session inode`: a session's count of locked ranges on an inode. Inode 0 holds its total.
    Locked {
        /// The session.
        session: SessionId,
        /// The inode.
        inode: InodeId,
    },
    /// `R session sequence`: a reply, cached until the session acknowledges it. Sequence 0 holds
    /// the session's progress.
    Reply {
        /// The requesting session.
        session: SessionId,
        /// The request's sequence number, from 1.
        sequence: u64,
    },
    /// `M minion`: a minion.
    Minion(MinionId),
    /// `T inode`: an inode with extents to remove in bounded steps: old generations, or all extents
    /// once it is unlinked and closed.
    Trim(InodeId),
    /// `Q directory`: the quota of a directory.
    Quota(InodeId),
    /// `q directory`: a directory's default quota, and the origin of its own.
    QuotaRule(InodeId),
    /// `u directory`: a volume, with its present and former owners.
    Volume(InodeId),
    /// `w inode`: the bytes that an inode's extended attributes add to its quota.
    Charge(InodeId),
    /// `Z inode`: an inode whose entries or blocks await quota or policy propagation.
    Uncounted(InodeId),
    /// `P directory`: the policy of a directory.
    Policy(InodeId),
    /// `p directory`: the last policy of a deleted directory.
    FormerPolicy(InodeId),
    /// `J block`: a block that may have more replicas than its files require.
    Ample(BlockId),
    /// `V identity`: an identity.
    Identity(IdentityId),
    /// `A number`: an entry of the audit log.
    Audit(u64),
    /// `v key 00 until`: an old version of a row. No name contains a zero byte, so versions sort
    /// like their rows.
    Version {
        /// The row's encoded key.
        of: &'a [u8],
        /// The first snapshot that lacks the version.
        until: u32,
    },
    /// `b inode parent cookie [until]`: the reverse of a directory entry, or of its old version.
    Link(LinkId),
    /// `x class until since key`: a state of a row has ended.
    Ending(EndingId<'a>),
    /// `C counter`: a singleton row.
    Counter(Counter),
}

/// The bytes of a key, without an allocation.
#[derive(Clone, Copy)]
pub struct KeyBytes {
    len: usize,
    bytes: [u8; KEY_BYTES_MAX],
}

impl Deref for KeyBytes {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

impl fmt::Debug for KeyBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.escape_ascii())
    }
}

impl KeyBytes {
    fn of(letter: u8) -> KeyBytes {
        let mut bytes = [0; KEY_BYTES_MAX];
        bytes[0] = letter;
        KeyBytes { len: 1, bytes }
    }

    fn then(mut self, part: &[u8]) -> KeyBytes {
        self.bytes[self.len..self.len + part.len()].copy_from_slice(part);
        self.len += part.len();
        self
    }

    fn u64(self, part: u64) -> KeyBytes {
        self.then(&part.to_be_bytes())
    }

    fn u32(self, part: u32) -> KeyBytes {
        self.then(&part.to_be_bytes())
    }

    /// Appends a length, and the number without its leading zero bytes. That preserves the order.
    fn short(self, part: u64) -> KeyBytes {
        let digits = &part.to_be_bytes()[part.leading_zeros() as usize / 8..];
        let length = u8::try_from(digits.len()).expect("at most 8");
        self.then(&[length]).then(digits)
    }

    /// The prefix of the versions of all rows whose keys begin with these bytes.
    pub fn versions(&self) -> KeyBytes {
        KeyBytes::of(b'v').then(self)
    }

    /// The prefix of the versions of the one row with this key.
    pub fn own_versions(&self) -> KeyBytes {
        self.versions().then(&[0])
    }

    /// The prefix of the endings of one class and lifetime.
    pub fn endings(class: Class, until: u32, since: u32) -> KeyBytes {
        let key = KeyBytes::of(b'x').then(&[class as u8]);
        key.u32(until).u32(since)
    }

    /// The bounds of the keys that begin with these bytes.
    pub fn prefix(&self) -> KeyRange {
        let mut end = *self;
        // No letter is 0xff, so some byte can be incremented.
        while end.bytes[end.len - 1] == 0xff {
            end.len -= 1;
        }
        end.bytes[end.len - 1] += 1;
        KeyRange {
            from: Bound::Included(*self),
            to: Bound::Excluded(end),
        }
    }
}

/// A range of keys.
#[derive(Clone, Copy, Debug)]
pub struct KeyRange {
    /// The lower bound.
    pub from: Bound<KeyBytes>,
    /// The upper bound.
    pub to: Bound<KeyBytes>,
}

impl KeyRange {
    /// Keys that begin with the parts of `prefix`, from `from` on.
    pub fn from(prefix: KeyBytes, from: Key<'_>) -> KeyRange {
        KeyRange {
            from: Bound::Included(from.bytes()),
            to: prefix.prefix().to,
        }
    }

    /// Keys that begin with the parts of `prefix`, after `after`.
    pub fn after(prefix: KeyBytes, after: Key<'_>) -> KeyRange {
        KeyRange {
            from: Bound::Excluded(after.bytes()),
            to: prefix.prefix().to,
        }
    }

    /// Keys from `from` on, before `to`.
    pub fn between(from: Key<'_>, to: Key<'_>) -> KeyRange {
        KeyRange {
            from: Bound::Included(from.bytes()),
            to: Bound::Excluded(to.bytes()),
        }
    }

    /// Every key.
    pub fn all() -> KeyRange {
        KeyRange {
            from: Bound::Unbounded,
            to: Bound::Unbounded,
        }
    }

    /// The bounds as slices.
    pub fn bounds(&self) -> (Bound<&[u8]>, Bound<&[u8]>) {
        (
            self.from.as_ref().map(|key| &**key),
            self.to.as_ref().map(|key| &**key),
        )
    }

    /// Whether the range can contain no key.
    pub fn is_empty(&self) -> bool {
        match self.bounds() {
            (Bound::Included(from), Bound::Included(to)) => from > to,
            (Bound::Included(from) | Bound::Excluded(from), Bound::Excluded(to))
            | (Bound::Excluded(from), Bound::Included(to)) => from >= to,
            (Bound::Unbounded, _) | (_, Bound::Unbounded) => false,
        }
    }
}

impl Key<'_> {
    /// The inode that the row belongs to, if snapshots contain rows of this kind.
    pub fn versioned_inode(&self) -> Option<InodeId> {
        match *self {
            Key::Inode(inode)
            | Key::Inline(inode)
            | Key::Dirent { parent: inode, .. }
            | Key::Xattr { inode, .. }
            | Key::Extent { inode, .. } => Some(inode),
            _ => None,
        }
    }

    /// Encodes the key.
    pub fn bytes(&self) -> KeyBytes {
        let of = KeyBytes::of;
        match *self {
            Key::Inode(inode) => of(b'I').u64(inode.0),
            Key::Inline(inode) => of(b'F').u64(inode.0),
            Key::Dirent { parent, name } => of(b'D').u64(parent.0).then(name),
            Key::Listing { parent, cookie } => of(b'N').u64(parent.0).u64(cookie),
            Key::Xattr { inode, name } => of(b'X').u64(inode.0).then(name),
            Key::Extent {
                inode,
                generation,
                offset,
            } => of(b'E').u64(inode.0).u32(generation).u64(offset),
            Key::Block(block) => of(b'B').u64(block.0),
            Key::Use {
                block,
                block_offset,
                inode,
                generation,
                file_offset,
                until,
            } => {
                let place = of(b'U').u64(block.0).u32(block_offset);
                let key = place.u64(inode.0).u32(generation).u64(file_offset);
                until.map_or(key, |until| key.u32(until))
            }
            Key::Writing { session, block } => of(b'W').u64(session.0).u64(block.0),
            Key::Unused(block) => of(b'G').u64(block.0),
            Key::Fragmented(block) => of(b'Y').u64(block.0),
            Key::Scattered(inode, offset) => of(b'g').u64(inode.0).u64(offset),
            Key::Holes(block) => of(b'H').u64(block.0),
            Key::Retained(block) => of(b'r').u64(block.0),
            Key::Stripe(stripe) => of(b'z').u64(stripe.0),
            Key::Spare(stripe) => of(b'y').u64(stripe.0),
            Key::Declined(block) => of(b'n').u64(block.0),
            Key::Abandoned(session) => of(b'a').u64(session.0),
            Key::Outbox(session) => of(b'o').u64(session.0),
            Key::LostLocks(session) => of(b'k').u64(session.0),
            Key::Redo(session) => of(b'd').u64(session.0),
            Key::Session(session) => of(b'S').u64(session.0),
            Key::Open { session, inode } => of(b'O').u64(session.0).u64(inode.0),
            Key::Lock {
                inode,
                session,
                owner,
            } => of(b'L').u64(inode.0).u64(session.0).u64(owner),
            Key::Locked { session, inode } => of(b'K').u64(session.0).u64(inode.0),
            Key::Reply { session, sequence } => of(b'R').u64(session.0).u64(sequence),
            Key::Minion(minion) => of(b'M').u32(minion.0),
            Key::Trim(inode) => of(b'T').u64(inode.0),
            Key::Quota(directory) => of(b'Q').u64(directory.0),
            Key::QuotaRule(directory) => of(b'q').u64(directory.0),
            Key::Volume(directory) => of(b'u').u64(directory.0),
            Key::Charge(inode) => of(b'w').u64(inode.0),
            Key::Uncounted(inode) => of(b'Z').u64(inode.0),
            Key::Policy(directory) => of(b'P').u64(directory.0),
            Key::FormerPolicy(directory) => of(b'p').u64(directory.0),
            Key::Ample(block) => of(b'J').u64(block.0),
            Key::Identity(identity) => of(b'V').u64(identity.0),
            Key::Event(number) => of(b'e').u64(number),
            Key::Audit(number) => of(b'A').u64(number),
            Key::Version { of: row, until } => of(b'v').then(row).then(&[0]).u32(until),
            Key::Link(id) => {
                let key = of(b'b').u64(id.inode.0).short(id.parent.0).short(id.cookie);
                id.until.map_or(key, |until| key.u32(until))
            }
            Key::Ending(id) => KeyBytes::endings(Class::of(id.of), id.until, id.since).then(id.of),
            Key::Counter(counter) => of(b'C').then(&[counter.letter()]),
        }
    }

    /// Decodes a key.
    pub fn parse(bytes: &[u8]) -> Result<Key<'_>, Damage> {
        let mut parts = Parts(bytes);
        let key = match parts.letter().ok_or_else(|| unknown(bytes))? {
            b'I' => parts.u64().map(|inode| Key::Inode(InodeId(inode))),
            b'F' => parts.u64().map(|inode| Key::Inline(InodeId(inode))),
            b'D' => parts.named().map(|(parent, name)| Key::Dirent {
                parent: InodeId(parent),
                name,
            }),
            b'N' => parts.pair().map(|(parent, cookie)| Key::Listing {
                parent: InodeId(parent),
                cookie,
            }),
            b'X' => parts.named().map(|(inode, name)| Key::Xattr {
                inode: InodeId(inode),
                name,
            }),
            b'E' => parts.extent(),
            b'B' => parts.u64().map(|block| Key::Block(BlockId(block))),
            b'U' => parts.usage(),
            b'W' => parts.pair().map(|(session, block)| Key::Writing {
                session: SessionId(session),
                block: BlockId(block),
            }),
            b'G' => parts.u64().map(|block| Key::Unused(BlockId(block))),
            b'Y' => parts.u64().map(|block| Key::Fragmented(BlockId(block))),
            b'g' => parts.pair().map(|(of, at)| Key::Scattered(InodeId(of), at)),
            b'H' => parts.u64().map(|block| Key::Holes(BlockId(block))),
            b'r' => parts.u64().map(|block| Key::Retained(BlockId(block))),
            b'z' => parts.u64().map(|id| Key::Stripe(StripeId(id))),
            b'y' => parts.u64().map(|id| Key::Spare(StripeId(id))),
            b'n' => parts.u64().map(|id| Key::Declined(BlockId(id))),
            b'a' => parts.u64().map(|id| Key::Abandoned(SessionId(id))),
            b'o' => parts.u64().map(|id| Key::Outbox(SessionId(id))),
            b'k' => parts.u64().map(|id| Key::LostLocks(SessionId(id))),
            b'd' => parts.u64().map(|id| Key::Redo(SessionId(id))),
            b'S' => parts.u64().map(|session| Key::Session(SessionId(session))),
            b'O' => parts.pair().map(|(session, inode)| Key::Open {
                session: SessionId(session),
                inode: InodeId(inode),
            }),
            b'L' => parts.lock(),
            b'K' => parts.pair().map(|(session, inode)| Key::Locked {
                session: SessionId(session),
                inode: InodeId(inode),
            }),
            b'R' => parts.pair().map(|(session, sequence)| Key::Reply {
                session: SessionId(session),
                sequence,
            }),
            b'M' => parts.u32().map(|minion| Key::Minion(MinionId(minion))),
            b'T' => parts.u64().map(|inode| Key::Trim(InodeId(inode))),
            b'Q' => parts.u64().map(|inode| Key::Quota(InodeId(inode))),
            b'q' => parts.u64().map(|inode| Key::QuotaRule(InodeId(inode))),
            b'u' => parts.u64().map(|inode| Key::Volume(InodeId(inode))),
            b'w' => parts.u64().map(|inode| Key::Charge(InodeId(inode))),
            b'Z' => parts.u64().map(|inode| Key::Uncounted(InodeId(inode))),
            b'P' => parts.u64().map(|inode| Key::Policy(InodeId(inode))),
            b'p' => parts.u64().map(|inode| Key::FormerPolicy(InodeId(inode))),
            b'J' => parts.u64().map(|block| Key::Ample(BlockId(block))),
            b'V' => parts.u64().map(|id| Key::Identity(IdentityId(id))),
            b'e' => parts.u64().map(Key::Event),
            b'A' => parts.u64().map(Key::Audit),
            b'v' => parts.version(),
            b'b' => parts.link(),
            b'x' => parts.ending(),
            b'C' => parts.counter(),
            _ => None,
        };
        key.filter(|_| parts.0.is_empty())
            .ok_or_else(|| unknown(bytes))
    }
}

fn unknown(key: &[u8]) -> Damage {
    Damage::Content(format!(
        "the tables have a key that this build does not know: {}; start a build that is at \
         least as new as the one that wrote them",
        key.escape_ascii()
    ))
}

/// The unparsed remainder of a key.
struct Parts<'a>(&'a [u8]);

impl<'a> Parts<'a> {
    fn letter(&mut self) -> Option<u8> {
        let (letter, rest) = self.0.split_first()?;
        self.0 = rest;
        Some(*letter)
    }

    fn u64(&mut self) -> Option<u64> {
        let (part, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(u64::from_be_bytes(*part))
    }

    fn u32(&mut self) -> Option<u32> {
        let (part, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(u32::from_be_bytes(*part))
    }

    fn pair(&mut self) -> Option<(u64, u64)> {
        Some((self.u64()?, self.u64()?))
    }

    fn named(&mut self) -> Option<(u64, &'a [u8])> {
        let id = self.u64()?;
        let name = std::mem::take(&mut self.0);
        (!name.is_empty() && name.len() <= 255).then_some((id, name))
    }

    fn extent(&mut self) -> Option<Key<'a>> {
        Some(Key::Extent {
            inode: InodeId(self.u64()?),
            generation: self.u32()?,
            offset: self.u64()?,
        })
    }

    fn usage(&mut self) -> Option<Key<'a>> {
        Some(Key::Use {
            block: BlockId(self.u64()?),
            block_offset: self.u32()?,
            inode: InodeId(self.u64()?),
            generation: self.u32()?,
            file_offset: self.u64()?,
            until: self.u32(),
        })
    }

    fn version(&mut self) -> Option<Key<'a>> {
        let (rest, until) = std::mem::take(&mut self.0).split_last_chunk()?;
        let of = rest
            .strip_suffix(&[0])
            .filter(|of| of.first() != Some(&b'v'))?;
        let until = u32::from_be_bytes(*until);
        Key::parse(of).ok()?.versioned_inode()?;
        Some(Key::Version { of, until })
    }

    fn short(&mut self) -> Option<u64> {
        let length = self.letter().filter(|length| *length <= 8)?;
        let (digits, rest) = self.0.split_at_checked(length.into())?;
        self.0 = rest;
        let append = |number, digit: &u8| number << 8 | u64::from(*digit);
        (digits.first() != Some(&0)).then(|| digits.iter().fold(0, append))
    }

    fn link(&mut self) -> Option<Key<'a>> {
        Some(Key::Link(LinkId {
            inode: InodeId(self.u64()?),
            parent: InodeId(self.short()?),
            cookie: self.short()?,
            until: self.u32(),
        }))
    }

    fn ending(&mut self) -> Option<Key<'a>> {
        let (class, until, since) = (self.letter()?, self.u32()?, self.u32()?);
        let of = std::mem::take(&mut self.0);
        let is_valid = b"INEDFX".contains(of.first()?) && class == Class::of(of) as u8;
        (is_valid && Key::parse(of).is_ok()).then_some(Key::Ending(EndingId { of, since, until }))
    }

    fn lock(&mut self) -> Option<Key<'a>> {
        Some(Key::Lock {
            inode: InodeId(self.u64()?),
            session: SessionId(self.u64()?),
            owner: self.u64()?,
        })
    }

    fn counter(&mut self) -> Option<Key<'a>> {
        Counter::of(self.letter()?).map(Key::Counter)
    }
}
