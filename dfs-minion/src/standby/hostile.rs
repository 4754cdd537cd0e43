//! Fuzz targets for standby copy data from a disk or a master, shared by tests and cargo-fuzz.

use super::{
    copy::Copy,
    manifest::{FOLDER, Manifest},
};
use dfs_host::disk::{Disk, SimulatedDisk};
use dfs_proto::{
    checksum::Crc32c,
    id::FilesystemId,
    log::{
        StandbyFile,
        record::{RECORD_HEADER_BYTES, Spot, record_bytes},
    },
};
use std::sync::Arc;

/// The file system id expected in all inputs.
const FILESYSTEM: FilesystemId = FilesystemId(7);

/// Parses a manifest. The first byte selects whether its checksum is recomputed.
pub(crate) fn manifest(bytes: &[u8]) -> Result<(), String> {
    let (fix, text) = bytes.split_first().ok_or("empty input")?;
    let mut text = String::from_utf8_lossy(text).into_owned();
    if *fix >= 128
        && let Some((said, _)) = text.trim_end().rsplit_once('\n')
    {
        let said = format!("{said}\n");
        let crc = Crc32c::of(said.as_bytes());
        text = format!("{said}checksum {crc:?}\n");
    }
    let manifest = Manifest::parse(&text).ok_or("no manifest")?;
    assert_eq!(Manifest::parse(&manifest.text()), Some(manifest));
    Ok(())
}

/// Loads segment 1 of a log. The first byte holds flags:
/// - 1: recompute the checksums
/// - 2: receive the segment from a master in two parts, instead of reading it from disk
/// - the other bits, times 8: the offset between the two parts
pub(crate) fn segment(bytes: &[u8]) -> Result<(), String> {
    let (flags, bytes) = bytes.split_first().ok_or("empty input")?;
    let mut bytes = bytes.to_vec();
    if flags & 1 != 0 {
        with_chain(&mut bytes);
    }
    let disk = SimulatedDisk::new(1, 1 << 20);
    let there = || Arc::clone(&disk) as Arc<dyn Disk>;
    let mut copy = Copy::begin(there(), FILESYSTEM, 1).expect("free space");
    if flags & 2 != 0 {
        let split = (usize::from(flags >> 2) * 8).max(64).min(bytes.len());
        let (first, second) = bytes.split_at(split);
        let spot = |offset| Spot { segment: 1, offset };
        let taken = copy.take_log(spot(0), first);
        taken.map_err(|error| error.to_string())?;
        let split = u32::try_from(split).expect("small");
        let taken = copy.take_log(spot(split), second);
        taken.map_err(|error| error.to_string())?;
        copy.sync().expect("syncs");
    } else {
        let manifest = Manifest {
            filesystem: FILESYSTEM,
            epoch: 1,
            snapshot: 0,
            snapshot_bytes: 0,
            oldest: 1,
        };
        manifest.write(&*disk).expect("free space");
        let file = disk
            .create(&format!("{FOLDER}/00000001.seg"))
            .expect("free space");
        file.write_at(&[&bytes], 0).expect("free space");
        copy = opened(there());
    }
    let (_, damage) = copy.identity();
    if let Some(damage) = damage {
        assert!(damage.contains("keepsake/"), "no file is named: {damage}");
        return Err(damage);
    }
    let kept = copy.kept().ok_or("no data stored")?;
    let again = opened(there());
    let seen = again.kept().expect("the copy reopens");
    assert_eq!(
        (seen.end, seen.chain, seen.index),
        (kept.end, kept.chain, kept.index)
    );
    let read = again.read(StandbyFile::Segment(1), 0).expect("reads");
    let end = usize::try_from(kept.end.offset).expect("32 bits");
    assert_eq!(read, bytes[..end], "stored bytes differ from the input");
    Ok(())
}

fn opened(disk: Arc<dyn Disk>) -> Copy {
    let copy = Copy::open(disk, FILESYSTEM).expect("the disk works");
    copy.expect("there is a manifest")
}

fn put(file: &mut [u8], at: usize, word: u32) {
    if let Some(to) = file.get_mut(at..at + 4) {
        to.copy_from_slice(&word.to_le_bytes());
    }
}

/// Recomputes a segment's checksums and each record's link to its predecessor.
pub(crate) fn with_chain(segment: &mut [u8]) {
    let Some(head) = segment.get(16..64) else {
        return;
    };
    let mut chain = Crc32c::of(head).0;
    put(segment, 8, chain);
    let mut at = 64;
    while let Some(record) = segment.get_mut(at..)
        && record.len() >= RECORD_HEADER_BYTES
        && record.starts_with(b"dfsR")
    {
        let length = u32::from_le_bytes([record[12], record[13], record[14], record[15]]) as usize;
        put(record, 8, chain);
        let Some(summed) = record.get(8..RECORD_HEADER_BYTES.saturating_add(length)) else {
            break;
        };
        chain = Crc32c::of(summed).0;
        put(record, 4, chain);
        at += record_bytes(length);
    }
}
