//! Scans a block file after a crash and distinguishes a torn tail from corruption.
//!
//! A sealed block's footer gives its length. An open block is scanned piece by piece. Piece headers
//! and the footer record synced lengths:
//! - A bad piece above all of them is a torn tail. The block ends there.
//! - A bad piece below one is corruption. It stays as a gap, and the block is marked as damaged.
//!
//! After a damaged header the scan searches for the next intact one, whose offset identifies its
//! piece. This module writes nothing; the caller truncates and syncs.
//!
//! If a file has both a torn tail and corruption, the tail stays, because it may hold the evidence of the synced
//! length. A block with a hole list was sealed, so it has no torn tail.

use crate::format::{
    BlockHeader, HEADER_BYTES, PIECE_HEADER_BYTES, PIECE_MAGIC, PIECES_MAX, PieceHeader,
    TRAILER_BYTES, Trailer, decode_index,
};
use dfs_host::disk::DiskFile;
use dfs_proto::{
    block::Piece,
    block_file::{Index, pieces_before, position},
    checksum::Crc32c,
    extent::PIECE_BYTES_MAX,
    id::BlockId,
};
use std::io;

/// The result of scanning a block file.
#[derive(Debug)]
pub(crate) struct Found {
    /// The header; `None` if it is damaged or was never written.
    pub(crate) header: Option<BlockHeader>,
    /// The retained pieces, including damaged ones.
    pub(crate) index: Index,
    /// Whether the footer is present.
    pub(crate) sealed: bool,
    /// Whether retained bytes are damaged.
    pub(crate) damaged: bool,
    /// Whether the file extends beyond the retained pieces.
    pub(crate) torn: bool,
}

/// Reads the trailer, if there is one that matches the file's length.
pub(crate) fn read_trailer(file: &dyn DiskFile, block: BlockId) -> io::Result<Option<Trailer>> {
    let file_bytes = file.len()?;
    let Some(at) = file_bytes.checked_sub(TRAILER_BYTES as u64) else {
        return Ok(None);
    };
    let mut bytes = [0; TRAILER_BYTES];
    let got = file.read_at(&mut bytes, at)?;
    Ok(Trailer::decode(block, &bytes[..got]).filter(|trailer| {
        let pieces = trailer.pieces as usize;
        position(trailer.length, pieces) + pieces as u64 * 4 == at
    }))
}

/// The header of a block's file.
pub(crate) fn read_header(file: &dyn DiskFile) -> io::Result<Option<BlockHeader>> {
    let mut bytes = [0; HEADER_BYTES];
    let got = file.read_at(&mut bytes, 0)?;
    Ok(BlockHeader::decode(&bytes[..got]))
}

/// Reads the index from a sealed block's footer; returns `None` if it is damaged.
pub(crate) fn read_index(file: &dyn DiskFile, trailer: &Trailer) -> io::Result<Option<Index>> {
    let mut bytes = vec![0; trailer.pieces as usize * 4];
    let at = position(trailer.length, trailer.pieces as usize);
    let got = file.read_at(&mut bytes, at)?;
    Ok(decode_index(&bytes[..got], trailer).and_then(|starts| Index::of(starts, trailer.length)))
}

/// Scans a whole block file. `end` is its length and piece count, if known from outside the footer.
pub(crate) fn scan(
    file: &dyn DiskFile,
    block: BlockId,
    end: Option<(u32, u32)>,
) -> io::Result<Found> {
    scan_slowly(file, block, end, &|| {})
}

/// Like [`scan`], and calls `progress` for each piece.
pub(super) fn scan_slowly(
    file: &dyn DiskFile,
    block: BlockId,
    end: Option<(u32, u32)>,
    progress: &dyn Fn(),
) -> io::Result<Found> {
    let header = read_header(file)?;
    let trailer = read_trailer(file, block)?;
    let file_bytes = file.len()?;
    let end = trailer.map(|t| (t.length, t.pieces)).or(end);
    let pieces_end = end.map_or(file_bytes, |(length, pieces)| {
        position(length, pieces as usize)
    });
    let mut scan = Scan {
        window: Window::new(file, pieces_end),
        block,
        index: Index::default(),
        bad: Vec::new(),
        synced: end.map_or(0, |(length, _)| length),
    };
    scan.run(progress)?;
    if let Some((length, pieces)) = end {
        scan.gap(length, pieces as usize);
    }
    let torn_at = scan.bad.iter().copied().find(|at| *at >= scan.synced);
    let index = match torn_at {
        Some(at) => scan
            .index
            .cut(at)
            .expect("a bad piece begins where one ends"),
        None => scan.index,
    };
    let rotten = scan.bad.iter().any(|at| *at < index.length());
    let headless = header.is_none() && index.length() > 0;
    Ok(Found {
        header,
        sealed: trailer.is_some(),
        damaged: rotten || headless,
        torn: trailer.is_none() && index.position_end() != file_bytes,
        index,
    })
}

/// Reads pieces with known boundaries sequentially from the disk.
pub(super) struct Walk<'a>(Scan<'a>);

impl<'a> Walk<'a> {
    /// Reads nothing beyond the file offset `end`.
    pub(super) fn new(file: &'a dyn DiskFile, block: BlockId, end: u64) -> Walk<'a> {
        Walk(Scan {
            window: Window::new(file, end),
            block,
            index: Index::default(),
            bad: Vec::new(),
            synced: 0,
        })
    }

    /// Returns the piece of this number and payload range, if it is present and intact.
    pub(super) fn piece(
        &mut self,
        number: usize,
        (start, end): (u32, u32),
    ) -> io::Result<Option<Piece>> {
        let found = self.0.piece_at(position(start, number))?;
        Ok(found.and_then(|(header, whole)| {
            let piece = header.piece;
            let right = whole && piece.block_offset == start && piece.len == end - start;
            right.then_some(piece)
        }))
    }
}

struct Scan<'a> {
    window: Window<'a>,
    block: BlockId,
    index: Index,
    bad: Vec<u32>,
    synced: u32,
}

impl Scan<'_> {
    fn run(&mut self, progress: &dyn Fn()) -> io::Result<()> {
        while self.index.pieces() < PIECES_MAX {
            progress();
            let at = self.index.position_end();
            match self.piece_at(at)? {
                Some((header, whole)) if header.piece.block_offset == self.index.length() => {
                    self.synced = self.synced.max(header.synced);
                    if !whole {
                        self.bad.push(self.index.length());
                    }
                    self.index.push(header.piece.len);
                }
                _ => match self.next_header(at + 1)? {
                    Some((start, before)) => self.gap(start, before),
                    None => return Ok(()),
                },
            }
        }
        Ok(())
    }

    /// Returns the header at `at`, if valid, and whether its payload matches the checksum.
    fn piece_at(&mut self, at: u64) -> io::Result<Option<(PieceHeader, bool)>> {
        let block = self.block;
        let bytes = self.window.bytes(at, PIECE_HEADER_BYTES)?;
        let Some(header) = PieceHeader::decode(block, bytes) else {
            return Ok(None);
        };
        let len = header.piece.len as usize;
        let payload = self.window.bytes(at + PIECE_HEADER_BYTES as u64, len)?;
        let whole = payload.len() == len && Crc32c::of(payload) == header.piece.crc;
        Ok(Some((header, whole)))
    }

    /// Searches past damage for the next plausible header of this block. Returns its payload offset
    /// and piece number.
    fn next_header(&mut self, from: u64) -> io::Result<Option<(u32, usize)>> {
        let mut at = from;
        loop {
            let bytes = self.window.bytes(at, SEARCH_BYTES)?;
            if bytes.len() < PIECE_HEADER_BYTES {
                return Ok(None);
            }
            let tried = bytes.len() - PIECE_HEADER_BYTES + 1;
            for (n, candidate) in bytes.windows(PIECE_HEADER_BYTES).enumerate() {
                if candidate[..4] == PIECE_MAGIC[..]
                    && let Some(header) = PieceHeader::decode(self.block, candidate)
                    && let start = header.piece.block_offset
                    && let Some(before) = pieces_before(at + n as u64, start)
                    && can_follow(&self.index, start, before)
                {
                    return Ok(Some((start, before)));
                }
            }
            at += tried as u64;
        }
    }

    /// Fills the index with bad pieces up to payload offset `until` and `pieces` pieces. The real
    /// boundaries are lost. Any boundaries work, because these bytes fail every check.
    fn gap(&mut self, until: u32, pieces: usize) {
        while self.index.pieces() < pieces && self.index.length() < until {
            let left = u32::try_from(pieces - self.index.pieces()).unwrap_or(u32::MAX);
            let bytes = until - self.index.length();
            self.bad.push(self.index.length());
            // Cap the length even if the file claims more, because a piece is always read whole.
            let bytes = if left == 1 { bytes } else { bytes / left };
            self.index.push(bytes.min(PIECE_BYTES_MAX));
        }
    }
}

/// Whether piece number `before` at payload offset `start` can follow `index` after a gap. Each
/// missing piece must have 1 to `PIECE_BYTES_MAX` bytes.
fn can_follow(index: &Index, start: u32, before: usize) -> bool {
    let missing = before.saturating_sub(index.pieces());
    let bytes = start.saturating_sub(index.length()) as usize;
    let most = missing.saturating_mul(PIECE_BYTES_MAX as usize);
    missing > 0 && (missing..=most).contains(&bytes) && before < PIECES_MAX
}

const SEARCH_BYTES: usize = 256 << 10;
const WINDOW_BYTES: usize = 1 << 20;

/// A file read front to back through one buffer.
struct Window<'a> {
    file: &'a dyn DiskFile,
    end: u64,
    at: u64,
    filled: usize,
    buffer: Vec<u8>,
}

impl Window<'_> {
    fn new(file: &dyn DiskFile, end: u64) -> Window<'_> {
        Window {
            file,
            end,
            at: 0,
            filled: 0,
            buffer: Vec::new(),
        }
    }

    /// Returns `len` bytes at `at`, or fewer at the end of the file.
    fn bytes(&mut self, at: u64, len: usize) -> io::Result<&[u8]> {
        let want = usize::try_from(self.end.saturating_sub(at)).map_or(len, |left| left.min(len));
        let inside = at >= self.at && at + want as u64 <= self.at + self.filled as u64;
        if !inside {
            let left = usize::try_from(self.end.saturating_sub(at)).unwrap_or(usize::MAX);
            let fill = left.min(WINDOW_BYTES.max(want));
            if self.buffer.len() < fill {
                self.buffer.resize(fill, 0);
            }
            self.filled = self.file.read_at(&mut self.buffer[..fill], at)?;
            self.at = at;
        }
        let from = usize::try_from(at - self.at).expect("inside the buffer");
        let to = (from + want).min(self.filled);
        Ok(&self.buffer[from.min(to)..to])
    }
}
