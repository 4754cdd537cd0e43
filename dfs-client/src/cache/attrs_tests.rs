//! Tests of the cache of attributes and names.

use super::*;
use dfs_proto::{attr::FileKind, time::Timestamp};

pub(crate) fn attr(data_version: u64, size: u64) -> Attr {
    Attr {
        inode: FILE,
        kind: FileKind::File,
        mode: 0o644,
        uid: 0,
        gid: 0,
        links: 1,
        size,
        stored: 0,
        rdev: 0,
        atime: Timestamp::EPOCH,
        mtime: Timestamp::EPOCH,
        ctime: Timestamp::EPOCH,
        btime: Timestamp::EPOCH,
        data_version,
        truncations: 0,
        policy: None,
        xattrs: 0,
        acls: dfs_proto::attr::Acls::default(),
    }
}

const FILE: InodeId = InodeId(5);
const DIR: InodeId = InodeId(6);
const SECOND: Duration = Duration::from_secs(1);

fn leased() -> (Arc<Lease>, Attrs) {
    let lease = Arc::new(Lease::default());
    lease.renew(Duration::ZERO, SECOND * 8, Duration::ZERO);
    let attrs = Attrs::new(
        lease.clone(),
        Arc::default(),
        Arc::new(crate::cache_holder::NoCache),
    );
    (lease, attrs)
}

fn source(lease: &Lease, index: u64) -> Source {
    let stamp = Some(lease.stamp());
    Source {
        index,
        stamp,
        ..Source::default()
    }
}

fn recall(inode: InodeId, names: Vec<Name>, whole: bool) -> Recall {
    Recall {
        inode,
        names,
        whole,
        content: false,
        writes: None,
    }
}

#[test]
fn entries_are_served_while_leased_and_the_later_reply_wins() {
    let (lease, cache) = leased();
    cache.learn(&attr(2, 10), source(&lease, 7), SECOND);
    cache.learn(&attr(1, 5), source(&lease, 6), SECOND);
    let granted = cache.attr(FILE, SECOND).map(|(a, left)| (a.size, left));
    assert_eq!(granted, Some((10, SECOND * 7)));
    assert_eq!(cache.attr(FILE, SECOND * 9), None);
    assert_eq!(cache.old_attr(FILE).map(|a| a.size), Some(10));
    let (index, stamp) = (8, None);
    cache.learn(
        &attr(3, 11),
        Source {
            index,
            stamp,
            ..Source::default()
        },
        SECOND,
    );
    assert_eq!(cache.attr(FILE, SECOND), None, "not leased");
}

#[test]
fn a_reply_requested_before_a_recall_is_not_cached() {
    let (lease, cache) = leased();
    let before = source(&lease, 7);
    cache.recall(&recall(FILE, Vec::new(), true));
    cache.learn(&attr(2, 10), before, SECOND);
    assert_eq!(cache.attr(FILE, SECOND), None);
    cache.learn(&attr(2, 10), source(&lease, 8), SECOND);
    assert!(cache.attr(FILE, SECOND).is_some());
    cache.forget_all();
    assert_eq!(cache.attr(FILE, SECOND), None);
}

#[test]
fn a_recall_invalidates_only_the_recalled_names() {
    let (lease, cache) = leased();
    let name = |text: &str| Name::new(text.as_bytes()).expect("a name");
    let (one, two) = (name("one"), name("two"));
    cache.learn_name(DIR, &one, Some(FILE), source(&lease, 1), SECOND);
    cache.learn_name(DIR, &two, None, source(&lease, 1), SECOND);
    cache.recall(&recall(DIR, vec![one.clone()], false));
    assert_eq!(cache.name(DIR, &one, SECOND), None);
    assert_eq!(
        cache.name(DIR, &two, SECOND).map(|(named, _)| named),
        Some(None)
    );
    cache.learn_name(DIR, &one, None, source(&lease, 3), SECOND);
    cache.learn_name(DIR, &one, Some(FILE), source(&lease, 2), SECOND);
    assert_eq!(
        cache.name(DIR, &one, SECOND).map(|(named, _)| named),
        Some(None)
    );
    cache.recall(&recall(DIR, Vec::new(), true));
    assert_eq!(cache.name(DIR, &one, SECOND), None);
    assert_eq!(cache.name(DIR, &two, SECOND), None);
}

#[test]
fn pages_survive_local_writes_but_not_remote_writes() {
    let (lease, cache) = leased();
    let open = |version, size, index| {
        let opened = cache.open(&attr(version, size), source(&lease, index), SECOND);
        (opened.keep_pages, opened.moved)
    };
    assert!(!open(1, 5, 1).0);
    assert_eq!(open(1, 5, 1), (true, false));
    cache.learn_own(&attr(2, 9), 1, source(&lease, 2), SECOND);
    assert_eq!(open(2, 9, 2), (true, false));
    assert_eq!(open(3, 9, 3), (false, true));
    cache.learn(&attr(4, 9), source(&lease, 4), SECOND);
    assert_eq!(open(4, 9, 4), (false, false));
}

#[test]
fn a_prediction_outranks_replies_until_its_batch_is_applied() {
    let (lease, cache) = leased();
    let predicted = |deferred| Source {
        deferred,
        ..source(&lease, 0)
    };
    let size = || cache.attr(FILE, SECOND).map(|(attr, _)| attr.size);
    cache.learn(&attr(1, 1), predicted(1), SECOND);
    cache.learn(&attr(2, 2), predicted(2), SECOND);
    let newer = cache.learn(&attr(0, 0), source(&lease, 7), SECOND);
    assert_eq!(newer.map(|attr| attr.size), Some(2));
    cache.settle(&attr(1, 1), 1, source(&lease, 8), SECOND);
    assert_eq!(size(), Some(2), "a later change is still deferred");
    cache.settle(&attr(2, 3), 2, source(&lease, 9), SECOND);
    assert_eq!(size(), Some(3), "the master's attributes win");

    cache.learn(&attr(3, 4), predicted(3), SECOND);
    lease.abandon(3);
    cache.learn(&attr(2, 3), source(&lease, 10), SECOND);
    assert_eq!(size(), Some(3), "a lost change is no longer predicted");
}

#[test]
fn old_names_and_attributes_are_dropped_unless_a_late_change_may_need_them() {
    let (lease, attrs) = leased();
    let name = |inode: u64| Name::new(inode.to_string().as_bytes()).unwrap();
    for (id, kind, at) in [
        (1, FileKind::File, 0),
        (2, FileKind::File, 0),
        (3, FileKind::Directory, 0),
        (4, FileKind::File, 500),
    ] {
        let (inode, source, at) = (InodeId(100 + id), source(&lease, 1), SECOND * at);
        attrs.learn(
            &Attr {
                inode,
                kind,
                ..attr(1, 0)
            },
            source,
            at,
        );
        attrs.learn_name(DIR, &name(id), Some(inode), source, at);
    }
    attrs.learn_name(DIR, &name(5), None, source(&lease, 1), Duration::ZERO);
    attrs.drop_expired(SECOND * 600, |inode| inode == InodeId(102));
    let mut recalls = [recall(DIR, Vec::new(), true)];
    attrs.add_names(&mut recalls);
    recalls[0].names.sort();
    assert_eq!(recalls[0].names, [2, 3, 4].map(name));
    attrs.drop_expired(SECOND * 900, |inode| inode == InodeId(102));
    let mut left = attrs.inodes();
    left.sort();
    assert_eq!(left, [102, 103, 104].map(InodeId));
}

#[test]
fn pages_outlast_the_eviction_of_their_file_unless_it_changes_or_they_are_doubted() {
    let (lease, cache) = leased();
    let file = |number, version| Attr {
        inode: InodeId(number),
        ..attr(version, 10)
    };
    for number in 1..=4 {
        cache.open(&file(number, 1), source(&lease, 1), SECOND);
    }
    for number in 0..INODES_MAX.get() as u64 {
        cache.learn(&file(100 + number, 1), source(&lease, 1), SECOND);
    }
    assert_eq!(cache.old_attr(InodeId(4)), None);
    let keeps = |number, version| {
        cache.learn(&file(number, version), source(&lease, 2), SECOND);
        let reopened = cache.open(&file(number, version), source(&lease, 2), SECOND);
        reopened.keep_pages
    };
    cache.doubt_pages(InodeId(3));
    assert_eq!(
        [keeps(1, 1), keeps(2, 2), keeps(3, 1)],
        [true, false, false]
    );
    cache.doubt_all_pages();
    assert!(!keeps(4, 1));
}
