//! Computes which pages the kernel may hold locked for a pending write or read. Pure.

use dfs_proto::extent::FileRange;

/// The kernel's page size. Unit tests use one size on every machine.
fn page_bytes() -> u64 {
    match cfg!(test) {
        true => 4096,
        false => dfs_host::disk::page_bytes(),
    }
}

/// A write that is not yet acknowledged.
#[derive(Debug)]
pub(super) struct Write {
    pub(super) number: u64,
    pub(super) range: FileRange,
    /// The write's last page has been read since the write arrived.
    pub(super) read: bool,
    /// Its bytes have entered the buffer.
    pub(super) is_buffered: bool,
}

impl Write {
    /// Records a read of the pages in `range`.
    pub(super) fn note_read(&mut self, range: FileRange) {
        self.read |= !held_by(self.range).overlap(range).is_empty();
    }
}

/// Returns the last page of a write, the only one that the kernel may hold. Earlier pages are fully
/// overwritten and unlocked after the copy; a request ends at its first partial page.
pub(super) fn held_by(write: FileRange) -> FileRange {
    last_page(write, page_bytes())
}

/// Returns the whole pages that a read of `range` fills.
pub(super) fn filled_by(range: FileRange) -> FileRange {
    match range.is_empty() {
        true => range,
        false => FileRange {
            start: range.start / page_bytes() * page_bytes(),
            end: held_by(range).end,
        },
    }
}

fn last_page(write: FileRange, page_bytes: u64) -> FileRange {
    let start = write.end.saturating_sub(1) / page_bytes * page_bytes;
    FileRange::of(start, page_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_holds_its_last_page_unless_that_page_is_read() {
        let of = |start, end| FileRange { start, end };
        assert_eq!(held_by(of(0, 8192)), of(4096, 8192));
        assert_eq!(held_by(of(0, 8193)), of(8192, 12_288));
        assert_eq!(last_page(of(0, 8193), 65_536), of(0, 65_536));
        let mut write = Write {
            number: 1,
            range: of(100, 5000),
            read: false,
            is_buffered: false,
        };
        write.note_read(of(0, 4096));
        assert!(!write.read);
        write.note_read(of(8000, 9000));
        assert!(write.read);
    }
}
