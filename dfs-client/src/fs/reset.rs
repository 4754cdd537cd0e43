//! Resets a session for another process, in parts if its locks exceed one message.

use crate::{
    error::Error,
    link::{Master, Session},
};
use dfs_proto::{change::Change, id::InodeId, session::LockWish};

/// A part ends with the file that reaches this count.
const PART_LOCKS: usize = 16_384;

pub(super) async fn send(
    master: &Master,
    session: &Session,
    locks: Vec<(InodeId, LockWish)>,
) -> Result<(), Error> {
    for part in parts(locks, PART_LOCKS) {
        master.change(session, part).await?;
    }
    Ok(())
}

fn parts(mut locks: Vec<(InodeId, LockWish)>, count: usize) -> Vec<Change> {
    if locks.len() <= count {
        return vec![Change::Reset { locks }];
    }
    locks.sort_by_key(|(file, _)| *file);
    let (mut parts, mut next, mut rest) = (Vec::new(), Some(InodeId(0)), &locks[..]);
    while let Some(from) = next {
        let last = rest[count.min(rest.len()) - 1].0;
        let (part, later) = rest.split_at(rest.partition_point(|(file, _)| *file <= last));
        (rest, next) = (later, later.first().map(|(file, _)| *file));
        parts.push(Change::ResetPart {
            from,
            until: next,
            locks: part.to_vec(),
        });
    }
    parts
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_proto::session::{FLOCK_RANGE, LockKind};

    #[test]
    fn the_parts_of_a_reset_cover_all_files_and_split_none() {
        let wish = LockWish {
            owner: 1,
            range: FLOCK_RANGE,
            kind: LockKind::Shared,
            pid: 1,
        };
        let on = |files: &[u64]| Vec::from_iter(files.iter().map(|file| (InodeId(*file), wish)));
        let part = |from, until, locks| Change::ResetPart {
            from: InodeId(from),
            until,
            locks,
        };
        let expected = [
            part(0, Some(InodeId(9)), on(&[3, 5, 5])),
            part(9, None, on(&[9])),
        ];
        assert_eq!(parts(on(&[5, 9, 3, 5]), 2), expected);
        assert_eq!(parts(on(&[5]), 1), [Change::Reset { locks: on(&[5]) }]);
    }
}
