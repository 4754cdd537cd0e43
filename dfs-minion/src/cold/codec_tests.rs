//! Tests the codec against the bytes that went in, and pins the parity of each shape.

use super::{
    codec::{self, Built, Packer, Pieces},
    convert::is_one_code,
    links::pieces_of,
};
use bytes::Bytes;
use dfs_proto::{
    checksum::{Crc32c, mix},
    cold::{StripeId, StripeShape},
    id::BlockId,
    minion::Coding,
};
use std::collections::BTreeMap;

const BLOCK: BlockId = BlockId(7);
const SHAPES: [(u8, u8); 10] = [
    (1, 0),
    (1, 2),
    (2, 1),
    (2, 2),
    (3, 2),
    (4, 2),
    (3, 3),
    (6, 3),
    (8, 3),
    (7, 3),
];

fn noise(seed: u64, words: u64) -> Bytes {
    (0..words)
        .flat_map(|word| mix(seed << 32 | word).to_le_bytes())
        .collect()
}

fn pieces(start: u32, bytes: &Bytes) -> Pieces {
    let payloads = bytes.chunks(16 << 10).map(|part| bytes.slice_ref(part));
    pieces_of(start, bytes).into_iter().zip(payloads).collect()
}

fn build(all: &Pieces, length: u32, (data, parity): (u8, u8)) -> Built {
    let mut packer = Packer::new(Coding {
        block: BLOCK,
        length,
        holes: Vec::new(),
    })
    .unwrap();
    packer.take(all).unwrap();
    packer
        .finish(StripeId::around(BlockId(64)), StripeShape { data, parity })
        .unwrap()
}

fn bodies(built: &Built) -> Vec<Bytes> {
    let outline = built.manifest.outline;
    (0..outline.shape.shards())
        .map(|index| built.range(index, (0, outline.body_bytes)).unwrap())
        .collect()
}

/// A seed for the fuzz target: a compressed frame, a hole and a raw frame.
pub(crate) fn small_shard() -> Vec<u8> {
    let all = [
        pieces(0, &Bytes::from(vec![1; 500])),
        pieces(600, &noise(1, 100)),
    ]
    .concat();
    let built = build(&all, 1400, (1, 2));
    built
        .range(0, (0, built.manifest.outline.shard_bytes))
        .unwrap()
        .to_vec()
}

#[test]
fn every_piece_survives_every_tolerated_loss() {
    let text = Bytes::from("a line of a log\n".repeat(9000));
    let all = [pieces(100, &noise(1, 20_000)), pieces(300_000, &text)].concat();
    for shape in SHAPES {
        let built = build(&all, 500_000, shape);
        let (manifest, bodies) = (&built.manifest, bodies(&built));
        let shape = manifest.outline.shape;
        assert_eq!(
            manifest.holes(),
            [(0, 100), (160_100, 300_000), (444_000, 500_000)]
        );
        assert!(manifest.cover(160_000, 300_001).is_none());
        let mut unpacked = Pieces::new();
        for frame in &manifest.frames {
            let bytes = built.range(frame.shard, frame.range()).unwrap();
            assert_eq!(frame.is_raw(), frame.span.start < 300_000);
            unpacked.extend(codec::unpack(BLOCK, &[*frame], bytes).unwrap());
        }
        assert_eq!(unpacked, all);
        for lost in
            (0_u32..1 << shape.shards()).filter(|lost| lost.count_ones() == u32::from(shape.parity))
        {
            let is_lost = |index: &u8| lost & 1 << index != 0;
            let left = (0..shape.shards()).filter(|index| !is_lost(index));
            let left = BTreeMap::from_iter(
                left.map(|index| (index, bodies[usize::from(index)].slice(192..1024))),
            );
            for index in (0..shape.shards()).filter(is_lost) {
                let restored = codec::restore(shape, index, &left).unwrap();
                assert_eq!(
                    restored,
                    bodies[usize::from(index)][192..1024],
                    "{shape} without {lost:b}"
                );
            }
        }
    }
}

/// A rebuilt shard must equal the stored one, so no version of the library may change these.
#[test]
fn the_parity_of_each_shape_stays() {
    let sums = SHAPES[2..].iter().map(|&(data, parity)| {
        let parts = Vec::from_iter((0..data).map(|index| noise(index.into(), 32)));
        Crc32c::of(
            &codec::parity(StripeShape { data, parity }, &parts)
                .unwrap()
                .concat(),
        )
        .0
    });
    let golden = [
        1586557437, 4037769437, 680421263, 1128153489, 4245617792, 3596676554, 579015725,
        1102453299,
    ];
    assert_eq!(Vec::from_iter(sums), golden);
}

#[test]
fn a_flipped_bit_or_two_swapped_shards_are_no_code() {
    let built = build(&pieces(0, &noise(2, 20_000)), 160_000, (4, 2));
    let (shape, right) = (built.manifest.outline.shape, bodies(&built));
    assert!(is_one_code(shape, &right).unwrap());
    for index in 0..right.len() {
        let (mut flipped, mut swapped, mut bytes) =
            (right.clone(), right.clone(), right[index].to_vec());
        bytes[77] ^= 4;
        flipped[index] = bytes.into();
        swapped.swap(index, (index + 1) % right.len());
        assert!(!is_one_code(shape, &flipped).unwrap() && !is_one_code(shape, &swapped).unwrap());
    }
}

/// Stored shards must stay readable, so no later build may change the meaning of these bytes.
#[test]
fn the_bytes_of_a_shard_stay() {
    let hex = include_str!("golden_shard.hex")
        .split_whitespace()
        .collect::<String>();
    let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
    let golden = Bytes::from_iter((0..hex.len()).step_by(2).map(byte));
    let all = [pieces(5, &noise(1, 9)), pieces(100, &noise(2, 7))].concat();
    let manifest = super::manifest::Manifest::decode(&golden).unwrap();
    let outline = manifest.outline;
    assert_eq!(
        (outline.stripe, outline.block),
        (StripeId::around(BlockId(64)), BLOCK)
    );
    assert_eq!(
        (outline.length, outline.hole_bytes, outline.shape.parity),
        (170, 0, 2)
    );
    assert_eq!(
        manifest.sums,
        [Crc32c::of(&golden[..outline.body_bytes as usize]); 3]
    );
    assert_eq!(manifest.holes(), [(0, 5), (77, 100), (156, 170)]);
    let unpack = |frame: &super::manifest::Located| {
        let (start, end) = frame.range();
        codec::unpack(BLOCK, &[*frame], golden.slice(start as usize..end as usize)).unwrap()
    };
    assert_eq!(Vec::from_iter(manifest.frames.iter().flat_map(unpack)), all);
}
