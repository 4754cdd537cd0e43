//! The command behind a removal, which an undo takes back.

use crate::time::Timestamp;
use serde::{Deserialize, Serialize};

/// The longest [`Remover::program`], in bytes: the kernel's limit for the name of a process.
pub const PROGRAM_BYTES_MAX: usize = 15;

/// The command that removed a name: one line of a shell, or a run of removals by another program.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Remover {
    /// Identifies the command among those of all clients. Its last 24 bits may
    /// have the [origin](Remover::origin) instead.
    pub command: u64,
    /// The time of the process's first removal, by the client's estimate of the master's clock (N7). Except
    /// for a tool, it is that of the first removal after a short pause with writes.
    pub began: Timestamp,
    /// The user that runs it.
    pub uid: u32,
    /// The kind of program.
    pub kind: RemoverKind,
    /// The name of the process. The master cuts it to [`PROGRAM_BYTES_MAX`].
    pub program: String,
}

impl Remover {
    const ORIGIN_BITS: u32 = 24;
    /// Precedes an origin. The commands of earlier clients have random bits there.
    const ORIGIN_MARK: u8 = 0xa5;

    /// Whether a [`Remover::command`] means the same command, whatever its origin.
    pub fn belongs_to(&self, command: u64) -> bool {
        self.command == command
            || self.origin().is_some() && self.without_origin() == command >> Self::ORIGIN_BITS
    }

    /// The part of [`Remover::command`] that all processes of the command share.
    pub fn without_origin(&self) -> u64 {
        self.command >> Self::ORIGIN_BITS
    }

    /// A digest of the programs that have started the process. It separates a build from a person.
    pub fn origin(&self) -> Option<u16> {
        let [.., mark, high, low] = self.command.to_be_bytes();
        (mark == Self::ORIGIN_MARK).then_some(u16::from_be_bytes([high, low]))
    }

    /// A [`Remover::command`] with an origin.
    pub fn with_origin(command: u64, origin: u16) -> u64 {
        let marked = u64::from(Self::ORIGIN_MARK) << u16::BITS | u64::from(origin);
        command >> Self::ORIGIN_BITS << Self::ORIGIN_BITS | marked
    }
}

/// The kind of program that removed a name.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum RemoverKind {
    /// rm, rmdir, unlink, find, xargs or rsync.
    Tool,
    /// Another process that has opened or closed a file for writing on the same mount.
    Writer,
    /// Any other process.
    Other,
}
