//! A block file that a minion lends to a client on its machine, and the exchange that passes it.
//!
//! tarpc cannot carry an open file, so loans have a Unix socket of their own.
//! Stored bytes never change (D1), so a piece that verifies is right however old the loan is.
//!
//! The minion listens at `SOCKET.loans`, for its own user and root. Each connection has one exchange:
//!
//! | direction | content |
//! |---|---|
//! | request | file system id (16 bytes), block id (8) |
//! | reply | one byte with the read-only file (`SCM_RIGHTS`); each piece's payload offset and the block's length (4 bytes each) |
//! | refusal | the connection closes: the replica is absent or damaged, or has more than 32,768 pieces |

use crate::disk::{read_cached_at, receive_file, send_file};
use bytes::{Buf, BufMut, Bytes};
use dfs_proto::{
    block_file::{Index, PIECE_HEADER_BYTES, PieceHeader},
    checksum::Crc32c,
    id::{BlockId, FilesystemId},
    payload::Gathered,
    wire::{Buffer, connect_stream},
};
use nix::{
    fcntl::{PosixFadviseAdvice, posix_fadvise},
    sys::uio::preadv,
};
use std::{
    fs::File,
    io::{self, IoSliceMut},
    path::{Path, PathBuf},
    time::Duration,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, Interest},
    net::UnixStream,
};

/// The deadline of one exchange, at both ends.
pub const EXCHANGE_MAX: Duration = Duration::from_secs(1);

/// The most pieces of a lent block. Its index then takes 128 KiB.
const PIECES_MAX: usize = 32 << 10;

/// A read-only block file, and the pieces that it had when it was lent.
#[derive(Debug)]
pub struct Loan {
    block: BlockId,
    file: File,
    index: Index,
}

/// Why a loan did not deliver a range.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Miss {
    /// The disk is reading the range.
    Pending,
    /// The range was appended after the loan was made.
    Newer,
    /// The file is unreadable, damaged or punched. The minion knows which.
    Failed,
}

/// The socket for loans of the minion whose RPC service listens at `socket`.
pub fn socket_beside(socket: &Path) -> PathBuf {
    socket.with_added_extension("loans")
}

/// Reads a borrower's request.
pub async fn read_request(stream: &mut UnixStream) -> io::Result<(FilesystemId, BlockId)> {
    let filesystem = FilesystemId(stream.read_u128_le().await?);
    Ok((filesystem, BlockId(stream.read_u64_le().await?)))
}

impl Loan {
    /// Makes a loan, unless the block has too many pieces.
    pub fn new(block: BlockId, file: File, index: Index) -> Option<Loan> {
        (index.pieces() <= PIECES_MAX).then_some(Loan { block, file, index })
    }

    /// Replies to a request with this loan.
    pub async fn send(&self, stream: &mut UnixStream) -> io::Result<()> {
        let send = || send_file(stream, &self.file);
        stream.async_io(Interest::WRITABLE, send).await?;
        let mut offsets = Vec::new();
        for offset in self.index.starts().iter().chain([&self.index.length()]) {
            offsets.put_u32_le(*offset);
        }
        stream.write_all(&offsets).await
    }

    /// Borrows a block at a minion's socket for loans.
    pub async fn borrow(
        socket: &Path,
        filesystem: FilesystemId,
        block: BlockId,
    ) -> io::Result<Loan> {
        let mut stream = connect_stream(socket).await?;
        let request = [&filesystem.0.to_le_bytes()[..], &block.0.to_le_bytes()].concat();
        stream.write_all(&request).await?;
        let file = stream.async_io(Interest::READABLE, || receive_file(&stream));
        let file = file.await?.ok_or(io::ErrorKind::NotFound)?;
        let mut bytes = Vec::new();
        let mut reply = stream.take(4 * (PIECES_MAX as u64 + 1));
        reply.read_to_end(&mut bytes).await?;
        let mut starts: Vec<u32> = bytes
            .chunks_exact(4)
            .map(|mut one| one.get_u32_le())
            .collect();
        let index = starts.pop().and_then(|length| Index::of(starts, length));
        let index = index.ok_or(io::ErrorKind::InvalidData)?;
        Ok(Loan { block, file, index })
    }

    /// Returns the verified bytes `[start, end)` of the block, without waiting for the disk.
    pub fn read(&self, start: u32, end: u32) -> Result<Bytes, Miss> {
        let span = self.index.cover(start, end).ok_or(Miss::Newer)?;
        let mut buffer = vec![0; span.file_bytes];
        match read_cached_at(&self.file, &mut buffer, span.position) {
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Err(Miss::Pending),
            Err(_) => return Err(Miss::Failed),
        }
        let unpacked = span.unpack(self.block, &buffer.into());
        let (_, payloads) = unpacked.map_err(|_| Miss::Failed)?;
        let wanted = (start - span.start) as usize..(end - span.start) as usize;
        Ok(Gathered(payloads).joined().slice(wanted))
    }

    /// Like [`Loan::read`], for a large range, and waits for the disk. The kernel separates headers from
    /// payloads, which saves a copy. It rejects a range of more than 512 pieces.
    pub fn read_large(&self, start: u32, end: u32) -> Result<Bytes, Miss> {
        let span = self.index.cover(start, end).ok_or(Miss::Newer)?;
        let starts = self.index.starts();
        let [first, after] =
            [span.start, span.end].map(|offset| starts.partition_point(|at| *at < offset));
        let ends = starts[first + 1..after].iter().chain([&span.end]);
        let mut headers = vec![[0; PIECE_HEADER_BYTES]; after - first];
        let mut buffer = Buffer::take((span.end - span.start) as usize);
        let (mut parts, mut rest) = (Vec::new(), buffer.bytes_mut());
        for ((header, from), to) in headers.iter_mut().zip(&starts[first..]).zip(ends) {
            let payload = rest
                .split_off_mut(..(to - from) as usize)
                .ok_or(Miss::Failed)?;
            parts.extend([IoSliceMut::new(header), IoSliceMut::new(payload)]);
        }
        // The kernel's read-ahead fills large folios. Without the advice, the read is only slower.
        let _ = posix_fadvise(&self.file, 0, 0, PosixFadviseAdvice::POSIX_FADV_NORMAL);
        let read = preadv(&self.file, &mut parts, span.position.cast_signed());
        let is_intact = |(part, from): (&[IoSliceMut<'_>], &u32)| {
            PieceHeader::decode(self.block, &part[0]).is_some_and(
                |PieceHeader { piece, .. }| {
                    (piece.block_offset, piece.len as usize, piece.crc)
                        == (*from, part[1].len(), Crc32c::of(&part[1]))
                },
            )
        };
        if read != Ok(span.file_bytes) || !parts.chunks(2).zip(&starts[first..]).all(is_intact) {
            return Err(Miss::Failed);
        }
        Ok(buffer
            .freeze()
            .slice((start - span.start) as usize..(end - span.start) as usize))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_proto::{
        block::Piece,
        block_file::{HEADER_BYTES, PieceHeader},
        checksum::Crc32c,
        id::InodeId,
        wire::SocketFile,
    };
    use std::{fs, os::unix::fs::FileExt};

    const BLOCK: BlockId = BlockId(7);

    /// Writes a block of two pieces, and borrows it as block `asked`.
    async fn borrowed(path: &Path, asked: BlockId) -> Loan {
        let (mut bytes, mut index) = (vec![0; HEADER_BYTES], Index::default());
        for payload in [b"hello", b"world"] {
            let piece = Piece {
                block_offset: index.length(),
                len: 5,
                crc: Crc32c::of(payload),
                inode: InodeId(2),
                file_offset: 0,
                sequence: 0,
            };
            let header = PieceHeader {
                piece,
                synced: 0,
                flags: 0,
            };
            bytes.extend(header.encode(BLOCK).iter().chain(payload));
            index.push(5);
        }
        fs::write(path, bytes).unwrap();
        let socket = socket_beside(path);
        let listener = SocketFile::bind(&socket).await.unwrap();
        let lend = async {
            let mut stream = listener.accept_stream().await.unwrap();
            assert_eq!(
                read_request(&mut stream).await.unwrap(),
                (FilesystemId(9), asked)
            );
            let loan = Loan::new(BLOCK, File::open(path).unwrap(), index).unwrap();
            loan.send(&mut stream).await.unwrap();
        };
        tokio::join!(Loan::borrow(&socket, FilesystemId(9), asked), lend)
            .0
            .unwrap()
    }

    #[tokio::test]
    async fn a_loan_delivers_only_verified_bytes_of_its_block() {
        // Unlike tmpfs, the build's disk has reads that never wait.
        let beside = std::env::current_exe().unwrap();
        let folder = tempfile::tempdir_in(beside.parent().unwrap()).unwrap();
        let path = folder.path().join("block");
        for read in [Loan::read, Loan::read_large] {
            assert_eq!(
                read(&borrowed(&path, BlockId(8)).await, 0, 1),
                Err(Miss::Failed)
            );

            let loan = borrowed(&path, BLOCK).await;
            assert_eq!(read(&loan, 3, 8).unwrap(), "lowor");
            assert_eq!(read(&loan, 9, 11), Err(Miss::Newer));
            let file = File::options().write(true).open(&path).unwrap();
            file.write_all_at(b"j", 128).unwrap();
            assert_eq!(read(&loan, 4, 5), Err(Miss::Failed));
            assert_eq!(read(&loan, 5, 10).unwrap(), "world");
            file.set_len(200).unwrap();
            assert_eq!(read(&loan, 5, 6), Err(Miss::Failed));
        }
    }
}
