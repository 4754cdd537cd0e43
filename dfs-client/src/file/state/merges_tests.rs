//! Compares the merge of mapped pages with a model that retains a plain copy of each page as it was read.

use super::*;
use crate::{
    cache::attr,
    file::state::{Committed, Origins, Pages},
};
use dfs_proto::view::{self, View};
use proptest::prelude::*;
use std::collections::BTreeMap;

const PAGE: usize = 4;
const BYTES: usize = 3 * PAGE;

fn page_of(start: usize) -> FileRange {
    FileRange::of(start as u64, PAGE as u64)
}

#[derive(Default)]
struct World {
    file: [u8; BYTES],
    origins: Origins,
    /// The kernel's pages, each with its content at the last read or write-back.
    kernel: BTreeMap<usize, (Vec<u8>, Vec<u8>)>,
}

impl World {
    /// Retains the view with these uncommitted writes, before it changes without the kernel.
    fn outdate(&mut self, writes: Vec<(u64, Bytes)>) {
        let view = View {
            attr: attr(self.origins.era, BYTES as u64),
            content: view::Content::Inline(Bytes::copy_from_slice(&self.file)),
        };
        let former = self.origins.retain(&Committed::new(view, 0), writes);
        self.origins.outdate(former);
        self.origins.era += 1;
    }

    fn store(&mut self, at: usize, byte: u8) {
        let start = at / PAGE * PAGE;
        let (page, _) = self.kernel.entry(start).or_insert_with(|| {
            self.origins.renew(page_of(start));
            let read = self.file[start..][..PAGE].to_vec();
            (read.clone(), read)
        });
        page[at - start] = byte;
    }

    /// The old and the new bytes under an outdated page.
    fn fetch(&self, start: usize) -> Vec<Fetched> {
        let (mut pages, mut fetched) = (Pages::default(), Vec::new());
        self.origins.add_to(&mut pages, page_of(start));
        for (range, origin) in pages.iter() {
            let Some(Origin { former, writes }) = origin else {
                continue;
            };
            for old in spans(
                (&former.content, former.size),
                &former.writes[..*writes],
                range,
            )
            .unwrap()
            {
                let Source::Bytes(bytes) = old.source else {
                    panic!("the content is inline")
                };
                let new = &self.file[usize::try_from(old.range.start).unwrap()..][..bytes.len()];
                fetched.push((old.range.start, Some(bytes), Bytes::copy_from_slice(new)));
            }
        }
        fetched
    }

    fn write_back(&mut self, start: usize) {
        let Some((page, read)) = self.kernel.get(&start).cloned() else {
            return;
        };
        let mut wanted = self.file;
        for at in (0..PAGE).filter(|at| page[*at] != read[*at]) {
            wanted[start + at] = page[at];
        }
        let written = vec![(start as u64, Bytes::from(page.clone()))];
        let (segments, is_lost) = merged(&written, &self.fetch(start));
        self.origins.renew(page_of(start));
        if segments != written {
            self.outdate(written);
        }
        self.file[start..][..PAGE].copy_from_slice(&segments[0].1);
        self.kernel.insert(start, (page.clone(), page));
        assert_eq!((self.file, is_lost), (wanted, false));
    }
}

proptest! {
    #[test]
    fn a_write_back_changes_exactly_the_bytes_that_its_program_has_changed(
        steps in prop::collection::vec((0..8, 0..BYTES, 0..3_u8), 1..60),
    ) {
        let mut world = World::default();
        for (step, at, byte) in steps {
            let start = at / PAGE * PAGE;
            match step {
                0 | 1 => world.store(at, byte),
                2 | 3 => {
                    world.outdate(Vec::new());
                    world.file[at] = byte;
                }
                4 | 5 => world.write_back(start),
                6 => _ = world.kernel.remove(&start),
                _ => {
                    (0..BYTES).step_by(PAGE).for_each(|start| world.write_back(start));
                    world.kernel.clear();
                    world.origins.clear();
                }
            }
        }
    }

    #[test]
    fn without_an_origin_the_new_bytes_stay_and_any_difference_is_a_loss(
        page in prop::array::uniform4(0..2_u8),
        new in prop::array::uniform2(0..2_u8),
    ) {
        let fetched = [(9, None, Bytes::copy_from_slice(&new))];
        let (segments, is_lost) = merged(&[(8, Bytes::copy_from_slice(&page))], &fetched);
        prop_assert_eq!(&segments[0].1[..], [page[0], new[0], new[1], page[3]]);
        prop_assert_eq!(is_lost, page[1..3] != new);
    }
}
