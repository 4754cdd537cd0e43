//! Every call and change of a limited client, on raw sessions.

use super::site::{ROOT_USER, Raw, Site, below, mkdir, name, open};
use crate::trust::world::{read, soon, write};
use dfs_proto::{
    attr::SetAttr,
    change::{
        Change, Changed, CommitBytes, FileCommit, Make, RangeMode, Remover, RemoverKind,
        RenameMode, XattrMode,
    },
    error::FsError,
    extent::FileRange,
    id::InodeId,
    service::{AdminClient, Rights},
    session::{LockKind, LockWish, SpaceRequest, Watch},
    time::Timestamp,
    view::Limits,
};

const ROOT: InodeId = InodeId::ROOT;
const RANGE: FileRange = FileRange { start: 0, end: 1 };
const WISH: LockWish = LockWish {
    owner: 1,
    range: RANGE,
    kind: LockKind::Shared,
    pid: 1,
};
const XATTR: &str = "user.a";

/// All changes that modify `inode`, in each position where a change can name it.
#[rustfmt::skip]
fn modifications(inode: InodeId, own: InodeId) -> Vec<Change> {
    let (parent, mode, caller, kill_privileges) = (inode, 0o644, ROOT_USER, false);
    let bytes = CommitBytes::Inline { offset: 0, bytes: "x".into(), data_version: 0 };
    let commit = FileCommit { inode, truncations: 0, mtime: Timestamp::EPOCH, kill_privileges, bytes };
    let rename = |parent, new_parent| Change::Rename {
        parent, name: name("f"), new_parent, new_name: name("g"), mode: RenameMode::Replace,
    };
    let remover = Remover { command: 1, began: Timestamp::EPOCH, uid: 0, kind: RemoverKind::Tool, program: "rm".into() };
    vec![
        Change::Make { parent, name: name("g"), what: Make::Fifo, mode, caller },
        Change::MakeUnnamed { parent, mode, caller },
        Change::Link { inode, parent: ROOT, name: name("g") },
        Change::Link { inode: own, parent, name: name("g") },
        Change::LinkUnnamed { inode, parent: ROOT, name: name("g") },
        Change::LinkUnnamed { inode: own, parent, name: name("g") },
        Change::Unlink { parent, name: name("f") },
        Change::Rmdir { parent, name: name("f") },
        Change::Remove { parent, name: name("f"), is_directory: false, remover },
        rename(inode, ROOT),
        rename(ROOT, inode),
        Change::Rename { parent: ROOT, name: name("g"), new_parent: ROOT, new_name: name("f"), mode: RenameMode::Unnamed(inode) },
        Change::SetAttr { inode, set: SetAttr::default() },
        Change::SetXattr { inode, name: XATTR.into(), value: XATTR.into(), mode: XattrMode::Any, kill_set_group: false },
        Change::RemoveXattr { inode, name: XATTR.into() },
        Change::Open { inode, truncate: true, kill_privileges },
        Change::Open { inode, truncate: false, kill_privileges: true },
        Change::Commit { files: vec![commit], synced: Vec::new(), durable: false },
        Change::Fallocate { inode, range: RANGE, mode: RangeMode::Zero, kill_privileges },
        Change::CloneRange { source: own, from: 0, inode, at: 0, len: 1, kill_privileges },
    ]
}

/// The outcomes of all requests that modify `inode`, or prepare for that.
async fn writes(raw: &Raw, inode: InodeId, own: InodeId) -> Vec<Option<FsError>> {
    let (master, session) = (&raw.master, raw.session);
    let space = SpaceRequest {
        held: Vec::new(),
        write: Some((inode, RANGE)),
    };
    let mut errors = vec![
        master.claim(soon(), session, inode).await.unwrap().err(),
        master
            .is_running(soon(), session, inode)
            .await
            .unwrap()
            .err(),
        master
            .grant_space(soon(), session, space)
            .await
            .unwrap()
            .err(),
    ];
    for change in modifications(inode, own) {
        errors.push(raw.change(change).await.err());
    }
    errors
}

/// The outcomes of all requests that read `inode`.
#[rustfmt::skip]
async fn reads(raw: &Raw, admin: &AdminClient, inode: InodeId, own: InodeId) -> Vec<Option<FsError>> {
    let (master, session) = (&raw.master, raw.session);
    let clone = Change::CloneRange { source: inode, from: 0, inode: own, at: 0, len: 1, kill_privileges: false };
    vec![
        master.lookup(soon(), session, inode, name("f")).await.unwrap().err(),
        master.parent(soon(), session, inode).await.unwrap().err(),
        master.getattr(soon(), session, inode).await.unwrap().err(),
        master.view(soon(), session, inode, RANGE, 0).await.unwrap().err(),
        master.locate(soon(), session, inode, 0).await.unwrap().err(),
        master.unsynced(soon(), session, inode, Vec::new()).await.unwrap().err(),
        master.readdir(soon(), session, inode, 0, 9, true).await.unwrap().err(),
        master.readlink(soon(), session, inode).await.unwrap().err(),
        master.getxattr(soon(), session, inode, XATTR.into()).await.unwrap().err(),
        master.listxattr(soon(), session, inode).await.unwrap().err(),
        master.test_lock(soon(), session, inode, WISH).await.unwrap().err(),
        master.note_running(soon(), session, inode).await.unwrap().err(),
        master.await_lock(soon(), session, inode, WISH).await.unwrap().err(),
        raw.change(open(inode)).await.err(),
        raw.change(Change::OpenNamed { parent: inode, name: name("f") }).await.err(),
        raw.change(clone).await.err(),
        raw.change(Change::Lock { inode, wish: WISH, known: None }).await.err(),
        raw.change(Change::Locks { inode, held: vec![WISH] }).await.err(),
        admin.list(soon(), inode, 0, 9).await.unwrap().err(),
        admin.layout(soon(), inode, 0).await.unwrap().err(),
        admin.target(soon(), inode).await.unwrap().err(),
        admin.quotas_of(soon(), inode).await.unwrap().err(),
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn every_call_treats_a_foreign_inode_like_a_missing_one() {
    let site = Site::start().await;
    let own = write(&site.all, site.ann, "f", b"ann").await;
    let foreign = write(&site.all, site.bob, "f", b"bob").await;
    let member = site.world.limited(below(site.ann)).await;
    let (raw, admin) = (site.raw(&member).await, site.world.call(&member).await);
    for inode in [foreign, site.bob, site.home, InodeId(987_654)] {
        let mut errors = reads(&raw, &admin, inode, own).await;
        errors.extend(writes(&raw, inode, own).await);
        assert_eq!(errors, vec![Some(FsError::Stale(inode)); errors.len()]);
        let space = raw.master.statfs(soon(), inode).await.unwrap().unwrap();
        assert_eq!(
            (space.inodes_used, space.bytes_total - space.bytes_spare),
            (2, 3)
        );
    }
    assert_eq!(read(&site.all, foreign).await.unwrap(), b"bob");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_uncommitted_block_is_unsynced_for_its_writer_and_missing_for_a_neighbour() {
    let site = Site::start().await;
    let ann = site.raw(&site.world.limited(below(site.ann)).await).await;
    let bob = site.raw(&site.world.limited(below(site.bob)).await).await;
    let allocate = Change::Allocate {
        inode: ROOT,
        policy: None,
        avoid: Vec::new(),
        near: None,
    };
    let Ok(Changed::Placed { place, .. }) = ann.change(allocate).await else {
        panic!("no block was allocated");
    };
    let block = place.block;
    for (raw, expected) in [(&ann, vec![(block, 9)]), (&bob, Vec::new())] {
        let pending = raw
            .master
            .unsynced(soon(), raw.session, ROOT, vec![(block, 9)]);
        assert_eq!(pending.await.unwrap().unwrap().answer, expected);
    }
    let sealed = bob.change(Change::Seal { block, length: 0 }).await;
    assert_eq!(sealed, Err(FsError::NotYourBlock(block)));
}

#[tokio::test(flavor = "multi_thread")]
async fn parents_paths_and_quotas_end_at_the_subtree() {
    let site = Site::start().await;
    let inner = mkdir(&site.all, site.ann, "inner").await;
    let local: AdminClient = site.world.local().await;
    for (directory, inodes) in [(site.home, Some(4)), (inner, Some(9))] {
        let set = local.set_quota(
            soon(),
            directory,
            Limits {
                bytes: None,
                inodes,
            },
        );
        set.await.unwrap().unwrap();
    }
    let member = site.world.limited(below(site.ann)).await;
    let (raw, admin): (_, AdminClient) = (site.raw(&member).await, site.world.call(&member).await);
    for directory in [inner, ROOT, site.ann] {
        let parent = raw.master.parent(soon(), raw.session, directory).await;
        let parent = parent.unwrap().unwrap().answer;
        assert_eq!((parent.inode, parent.size), (ROOT, 1));
    }
    for (path, expected) in [
        ("/../inner", Ok(inner)),
        ("/inner/../..", Ok(ROOT)),
        ("/../bob", Err(FsError::NotFound)),
        ("/home", Err(FsError::NotFound)),
    ] {
        let found = admin.find(soon(), path.into()).await.unwrap();
        assert_eq!(found.map(|attr| attr.inode), expected, "{path}");
    }
    let quotas = admin.quotas_of(soon(), inner).await.unwrap().unwrap();
    let paths: Vec<_> = quotas.into_iter().map(|quota| quota.path).collect();
    assert_eq!(paths, ["/inner", "/"]);
    let make = modifications(ROOT, ROOT).remove(0);
    let full = FsError::QuotaOfInodes {
        directory: ROOT,
        limit: 4,
    };
    assert_eq!(raw.change(make).await, Err(full));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_only_client_opens_and_locks_but_changes_nothing() {
    let site = Site::start().await;
    let inode = write(&site.all, site.ann, "f", b"ann").await;
    let rights = Rights {
        read_only: true,
        ..Rights::default()
    };
    let raw = site.raw(&site.world.limited(rights).await).await;
    let mut errors = writes(&raw, inode, inode).await;
    let allocate = Change::Allocate {
        inode,
        policy: None,
        avoid: Vec::new(),
        near: None,
    };
    errors.push(raw.change(allocate).await.err());
    let is_read_only = |error| matches!(error, &Some(FsError::ReadOnly(_)));
    assert!(errors.iter().all(is_read_only), "{errors:?}");
    for change in [
        open(inode),
        Change::Access {
            accesses: Vec::new(),
        },
        Change::Lock {
            inode,
            wish: WISH,
            known: None,
        },
        Change::Unlock {
            inode,
            owner: 1,
            range: RANGE,
        },
        Change::Sync,
        Change::Close {
            inodes: vec![inode],
        },
        Change::EndSession,
    ] {
        raw.change(change).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_squashed_client_cannot_change_the_files_of_root() {
    let site = Site::start().await;
    let own = write(&site.all, site.ann, "f", b"ann").await;
    let roots = write(&site.all, site.ann, "roots", b"root").await;
    let folder = mkdir(&site.all, site.ann, "folder").await;
    for (inode, uid) in [(site.ann, 1000), (own, 1000), (roots, 0)] {
        let set = SetAttr {
            uid: Some(uid),
            gid: Some(uid),
            mode: Some(0o775),
            ..SetAttr::default()
        };
        site.all.setattr(inode, set).await.unwrap();
    }
    let rights = Rights {
        squash: true,
        ..below(site.ann)
    };
    let raw = site.raw(&site.world.limited(rights).await).await;
    for inode in [roots, folder] {
        let errors = writes(&raw, inode, own).await;
        let is_denied = |error| matches!(error, &Some(FsError::Denied(_)));
        assert!(errors.iter().all(is_denied), "{errors:?}");
    }
    raw.change(open(roots)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watcher_hears_only_of_its_subtree() {
    let site = Site::start().await;
    let raw = site.raw(&site.world.limited(below(site.ann)).await).await;
    let since = site.all.master_time();
    let added = vec![ROOT, site.bob, site.home];
    let request = Watch {
        number: 0,
        since,
        added,
        added_since: Some(since),
        removed: vec![],
        root: site.home,
    };
    let watch = async |request| {
        raw.master
            .watch(soon(), raw.session, request)
            .await
            .unwrap()
    };
    // A new master refuses until it has indexed its names.
    let subscribed = async { while watch(request.clone()).await.is_err() {} };
    tokio::time::timeout(dfs_tests::wait::PATIENCE, subscribed)
        .await
        .unwrap();
    write(&site.all, site.bob, "foreign", b"bob").await;
    write(&site.all, site.ann, "own", b"ann").await;
    let next = Watch {
        number: 1,
        added: vec![],
        ..request
    };
    let notices = watch(next).await.unwrap().unwrap();
    assert_eq!(
        (notices.paths, notices.unnamed),
        (vec![".".into(), "own".into()], vec![])
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_by_name_holds_the_file_beyond_its_removal() {
    let site = Site::start().await;
    let file = write(&site.all, site.ann, "f", b"ann").await;
    let raw = site.raw(&site.world.limited(below(site.ann)).await).await;
    let open = || {
        raw.change(Change::OpenNamed {
            parent: ROOT,
            name: name("f"),
        })
    };
    assert!(matches!(open().await, Ok(Changed::Opened(view)) if view.attr.inode == file));
    raw.change(Change::Unlink {
        parent: ROOT,
        name: name("f"),
    })
    .await
    .unwrap();
    site.all.shutdown(dfs_tests::wait::PATIENCE).await.unwrap();
    assert_eq!(open().await, Err(FsError::NotFound));
    let found = raw.master.getattr(soon(), raw.session, file).await.unwrap();
    assert_eq!(found.unwrap().answer.links, 0);
}
