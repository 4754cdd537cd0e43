//! Packs pieces into frames and shards, and unpacks them. Pure, and too slow for an async thread.
//!
//! The decoder returns wrong bytes for swapped indexes, without an error. The output of zstd may differ between
//! versions, so a shard is rebuilt from shards, and never by compressing again.

use super::manifest::{COLUMN_BYTES, FRAME_BYTES, Fields, Frame, Located, Manifest};
use bytes::Bytes;
use dfs_proto::{
    block::Piece,
    block_file::PieceHeader,
    checksum::Crc32c,
    cold::{StripeId, StripeShape},
    id::BlockId,
    minion::Coding,
};
use std::{collections::BTreeMap, io};
use zstd::bulk::{Compressor, Decompressor};

/// The level of zstd: its default.
const LEVEL: i32 = 3;
/// The bytes of each shard from which parity is computed at once.
const STEP_BYTES: u32 = 256 << 10;

/// Pieces with their payloads.
pub(super) type Pieces = Vec<(Piece, Bytes)>;

fn narrow(bytes: usize) -> u32 {
    u32::try_from(bytes).expect("a block with its headers is below 4 GiB")
}

/// Compresses the live pieces of a block, in their order.
pub(super) struct Packer {
    coding: Coding,
    compressor: Compressor<'static>,
    data: Vec<u8>,
    frames: Vec<Frame>,
    /// The unfinished frame, and its pieces.
    open: Option<Frame>,
    raw: Vec<u8>,
    /// The block offset after the last piece.
    end: u32,
}

impl Packer {
    pub(super) fn new(coding: Coding) -> io::Result<Packer> {
        // Untouched pages cost no memory, whereas growth would copy.
        let data = Vec::with_capacity(coding.length as usize / 4 * 5);
        Ok(Packer {
            coding,
            compressor: Compressor::new(LEVEL)?,
            data,
            frames: Vec::new(),
            open: None,
            raw: Vec::new(),
            end: 0,
        })
    }

    pub(super) fn take(&mut self, pieces: &Pieces) -> io::Result<()> {
        for (piece, payload) in pieces {
            let gap = piece
                .block_offset
                .checked_sub(self.end)
                .ok_or(io::ErrorKind::InvalidInput)?;
            if gap > 0 || self.raw.len() >= FRAME_BYTES {
                self.close()?;
            }
            let frame = self.open.get_or_insert(Frame {
                gap,
                len: 0,
                pieces: 0,
                stored: 0,
            });
            (frame.len, frame.pieces) = (frame.len + piece.len, frame.pieces + 1);
            let header = PieceHeader {
                piece: *piece,
                synced: 0,
                flags: 0,
            };
            self.raw
                .extend_from_slice(&header.encode(self.coding.block));
            self.raw.extend_from_slice(payload);
            self.end = piece.block_end();
        }
        Ok(())
    }

    /// A frame that would shrink by less than a sixteenth stays raw, and is cheaper to read.
    fn close(&mut self) -> io::Result<()> {
        let Some(frame) = self.open.take() else {
            return Ok(());
        };
        let packed = self.compressor.compress(&self.raw)?;
        let stored = if packed.len() * 16 < self.raw.len() * 15 {
            &packed
        } else {
            &self.raw
        };
        self.data.extend_from_slice(stored);
        self.frames.push(Frame {
            stored: narrow(stored.len()),
            ..frame
        });
        self.raw.clear();
        Ok(())
    }

    /// Cuts the frames into data shards of about equal size, and adds the parity.
    pub(super) fn finish(mut self, stripe: StripeId, shape: StripeShape) -> io::Result<Built> {
        self.close()?;
        let count = usize::from(shape.data);
        let (mut frames, mut at) = (vec![Vec::new(); count], 0);
        for frame in self.frames {
            frames[(at + frame.stored as usize / 2) * count / self.data.len()].push(frame);
            at += frame.stored as usize;
        }
        let mut data = Bytes::from(self.data);
        let cut =
            |frames: &Vec<Frame>| data.split_to(frames.iter().map(|one| one.stored as usize).sum());
        let mut bodies: Vec<Bytes> = frames.iter().map(cut).collect();
        let longest = bodies.iter().map(Bytes::len).max().unwrap_or(0);
        let body_bytes = narrow(longest).max(1).next_multiple_of(COLUMN_BYTES);
        bodies.extend(all_parity(shape, &bodies, body_bytes)?);
        let sum = |body: &Bytes| {
            Crc32c::of_parts([&body[..], &vec![0; body_bytes as usize - body.len()]])
        };
        let Coding {
            block,
            length,
            holes,
        } = self.coding;
        let hole_bytes = holes.iter().map(|(start, end)| end - start).sum();
        let sums = bodies.iter().map(sum).collect();
        let fields = Fields {
            stripe,
            block,
            length,
            hole_bytes,
            shape,
            body_bytes,
            frames,
            sums,
        };
        let manifest = Manifest::decode(&fields.tail()).ok_or(io::ErrorKind::InvalidData)?;
        Ok(Built { manifest, bodies })
    }
}

/// All shards of a stripe, in memory.
pub(super) struct Built {
    pub(super) manifest: Manifest,
    /// The bodies without their padding.
    bodies: Vec<Bytes>,
}

impl Built {
    /// A range of a shard's payload.
    pub(super) fn range(&self, index: u8, (start, end): (u32, u32)) -> Option<Bytes> {
        let body = self.bodies.get(usize::from(index))?;
        let body_bytes = self.manifest.outline.body_bytes;
        let of_tail =
            start.saturating_sub(body_bytes) as usize..end.saturating_sub(body_bytes) as usize;
        let tail = self.manifest.tail.get(of_tail)?;
        let body = padded(body, (start.min(body_bytes), end.min(body_bytes)));
        Some(if tail.is_empty() {
            body
        } else {
            [&body[..], tail].concat().into()
        })
    }
}

fn padded(body: &Bytes, (start, end): (u32, u32)) -> Bytes {
    let (start, end) = (start as usize, end as usize);
    if end <= body.len() {
        return body.slice(start..end);
    }
    let mut bytes = body.get(start..).unwrap_or_default().to_vec();
    bytes.resize(end - start, 0);
    bytes.into()
}

fn all_parity(shape: StripeShape, data: &[Bytes], body_bytes: u32) -> io::Result<Vec<Bytes>> {
    if let [only] = data {
        return Ok(vec![only.clone(); shape.parity.into()]);
    }
    let mut all =
        Vec::from_iter((0..shape.parity).map(|_| Vec::with_capacity(body_bytes as usize)));
    for start in (0..body_bytes).step_by(STEP_BYTES as usize) {
        let range = (start, body_bytes.min(start + STEP_BYTES));
        let data = Vec::from_iter(data.iter().map(|body| padded(body, range)));
        for (body, part) in all.iter_mut().zip(parity(shape, &data)?) {
            body.extend_from_slice(&part);
        }
    }
    Ok(all.into_iter().map(Bytes::from).collect())
}

/// The parity of one range of all data shards.
pub(super) fn parity(shape: StripeShape, data: &[Bytes]) -> io::Result<Vec<Bytes>> {
    if let [only] = data {
        return Ok(vec![only.clone(); shape.parity.into()]);
    }
    let parity = reed_solomon_simd::encode(shape.data.into(), shape.parity.into(), data);
    Ok(parity
        .map_err(io::Error::other)?
        .into_iter()
        .map(Bytes::from)
        .collect())
}

/// One range of a shard, from the same range of enough others. It must consist of whole columns.
pub(super) fn restore(
    shape: StripeShape,
    index: u8,
    others: &BTreeMap<u8, Bytes>,
) -> io::Result<Bytes> {
    let mut data = BTreeMap::from_iter(
        others
            .range(..shape.data)
            .map(|(at, bytes)| (usize::from(*at), bytes.clone())),
    );
    let count = usize::from(shape.data);
    if let (1, Some(copy)) = (count, others.values().next()) {
        return Ok(copy.clone());
    }
    if data.len() < count {
        let parity = others
            .range(shape.data..)
            .map(|(at, bytes)| (usize::from(at - shape.data), bytes));
        let restored = reed_solomon_simd::decode(count, shape.parity.into(), data.clone(), parity);
        data.extend(
            restored
                .map_err(io::Error::other)?
                .into_iter()
                .map(|(at, bytes)| (at, bytes.into())),
        );
    }
    let mut all = Vec::from_iter(data.into_values());
    if index >= shape.data {
        all.extend(parity(shape, &all)?);
    }
    Ok(all
        .get(usize::from(index))
        .ok_or(io::ErrorKind::InvalidInput)?
        .clone())
}

/// The verified pieces of consecutive frames of one shard, whose stored bytes are `bytes` (C5).
pub(super) fn unpack(block: BlockId, frames: &[Located], mut bytes: Bytes) -> Option<Pieces> {
    let (mut all, mut decompressor) = (Pieces::new(), None);
    for frame in frames {
        let stored = frame.stored as usize;
        let mut raw = (stored <= bytes.len()).then(|| bytes.split_to(stored))?;
        if !frame.is_raw() {
            if decompressor.is_none() {
                decompressor = Decompressor::new().ok();
            }
            raw = decompressor
                .as_mut()?
                .decompress(&raw, frame.span.file_bytes)
                .ok()?
                .into();
        }
        let (pieces, payloads) = frame.span.unpack(block, &raw).ok()?;
        all.extend(pieces.into_iter().zip(payloads));
    }
    Some(all)
}

/// Parses the payload of a first shard, and returns the number of its pieces.
#[cfg(any(test, fuzzing))]
pub(crate) fn parse_shard(payload: &[u8]) -> Option<usize> {
    let manifest = Manifest::decode(payload)?;
    for (start, end) in manifest.holes() {
        assert!(manifest.cover(start, end).is_none(), "a hole has no frame");
    }
    let own = &manifest.frames[..manifest.frames.partition_point(|frame| frame.shard == 0)];
    Some(unpack(manifest.outline.block, own, Bytes::copy_from_slice(payload))?.len())
}
