//! Acquisitions and batches of limited clients stay within their rights.

use super::site::{ROOT_USER, Raw, Site, below, mkdir, name};
use crate::trust::world::soon;
use dfs_proto::{
    attr::SetAttr,
    change::{Caller, Change, Changed, Make},
    error::FsError,
    id::InodeId,
    service::Rights,
    session::{
        acquire::{Acquired, Acquisition, Intent, Survey},
        batch::Deferred,
    },
    time::Timestamp,
};
use std::time::Duration;

const ROOT: InodeId = InodeId::ROOT;
const USER: Caller = Caller {
    uid: 7,
    gid: 7,
    umask: 0,
};

/// Claims to have no bounds.
async fn acquire(
    raw: &Raw,
    intent: Intent,
    directory: InodeId,
    previous: InodeId,
) -> Result<Vec<Acquired>, FsError> {
    let request = Acquisition {
        intent,
        directory,
        name: None,
        previous: Some(previous),
        most: u32::MAX,
        root: ROOT,
        squash: false,
    };
    Ok(raw
        .master
        .acquire(soon(), raw.ticket(), request)
        .await
        .unwrap()?
        .answer)
}

async fn batch(raw: &Raw, inode: Option<u64>, change: Change) -> Result<(), FsError> {
    let deferred = Deferred {
        time: Timestamp::EPOCH,
        inode: inode.map(InodeId),
        change,
    };
    raw.master
        .batch(soon(), raw.ticket(), vec![deferred])
        .await
        .unwrap()
        .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_limited_client_acquires_and_defers_only_within_its_rights() {
    let site = Site::start().await;
    let own = site
        .all
        .make(site.ann, &name("own"), Make::Directory, 0o755, USER)
        .await
        .unwrap()
        .inode;
    let roots = mkdir(&site.all, own, "roots").await;
    site.all.shutdown(Duration::from_secs(30)).await.unwrap();
    let limited = async |rights| site.raw(&site.world.limited(rights).await).await;
    let raw = limited(Rights {
        squash: true,
        ..below(site.ann)
    })
    .await;
    let Ok(Changed::Ids(ids)) = raw.change(Change::LeaseIds).await else {
        panic!("no ids");
    };
    let acquired = acquire(&raw, Intent::Change, own, site.bob).await.unwrap();
    assert_eq!(
        Vec::from_iter(acquired.iter().map(|one| (
            one.attr.inode,
            one.writes.is_some(),
            one.quota
        ))),
        [(own, true, Some(ROOT))]
    );
    let make = |parent, what, caller| Change::Make {
        parent,
        name: name("new"),
        what,
        mode: 0o755,
        caller,
    };
    for (change, outcome) in [
        (
            make(site.bob, Make::Directory, USER),
            Err(FsError::Stale(site.bob)),
        ),
        (
            make(roots, Make::Directory, USER),
            Err(FsError::NotPermitted),
        ),
        (
            make(own, Make::Directory, ROOT_USER),
            Err(FsError::NotPermitted),
        ),
        (
            make(own, Make::BlockDevice(8), USER),
            Err(FsError::NotPermitted),
        ),
        (make(own, Make::Directory, USER), Ok(())),
    ] {
        assert_eq!(batch(&raw, Some(ids.start), change).await, outcome);
    }
    let set = SetAttr {
        uid: Some(0),
        ..SetAttr::default()
    };
    assert_eq!(
        batch(&raw, None, Change::SetAttr { inode: own, set }).await,
        Err(FsError::NotPermitted)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_only_client_acquires_only_read_leases_in_its_subtree() {
    let site = Site::start().await;
    let roots = mkdir(&site.all, site.ann, "roots").await;
    let limited = async |rights| site.raw(&site.world.limited(rights).await).await;
    let reader = limited(Rights {
        read_only: true,
        ..below(site.bob)
    })
    .await;
    for (directory, expected) in [
        (ROOT, vec![ROOT]),
        (site.home, vec![]),
        (roots, vec![]),
        (InodeId(1 << 50), vec![]),
    ] {
        let acquired = acquire(&reader, Intent::Read, directory, roots)
            .await
            .unwrap();
        assert_eq!(
            Vec::from_iter(acquired.iter().map(|one| one.attr.inode)),
            expected
        );
    }
    assert!(matches!(
        acquire(&reader, Intent::Change, ROOT, ROOT).await,
        Err(FsError::ReadOnly(_))
    ));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_limited_client_previews_holds_and_revalidates_only_its_own_files() {
    let site = Site::start().await;
    let (mut files, raw) = (
        Vec::new(),
        site.raw(&site.world.limited(below(site.ann)).await).await,
    );
    for directory in [site.ann, site.bob] {
        let (text, file) = (name("sample"), Make::File { open: false });
        files.push(
            site.all
                .make(directory, &text, file, 0o644, USER)
                .await
                .unwrap()
                .inode,
        );
    }
    let (session, mut seen) = (raw.ticket().session, Vec::new());
    for directory in [ROOT, site.bob] {
        let request = Acquisition {
            intent: Intent::Read,
            directory,
            name: None,
            previous: Some(site.bob),
            most: u32::MAX,
            root: ROOT,
            squash: false,
        };
        let all = raw
            .master
            .preview(soon(), session, request)
            .await
            .unwrap()
            .unwrap();
        seen.extend(all.answer.iter().map(|one| one.attr.inode));
    }
    assert!(seen.contains(&files[0]) && !seen.contains(&files[1]));
    let held = raw.master.hold(soon(), raw.ticket(), files.clone()).await;
    assert_eq!(held.unwrap().unwrap().answer, files[..1]);
    let leased = raw.master.revalidate(soon(), session, files.clone()).await;
    let leased = leased.unwrap().unwrap().answer;
    assert_eq!(
        Vec::from_iter(leased.iter().map(|attr| attr.inode)),
        files[..1]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_survey_lists_neither_foreign_directories_nor_those_of_a_squashed_root() {
    let site = Site::start().await;
    let (open, closed) = (
        mkdir(&site.all, site.ann, "open").await,
        mkdir(&site.all, site.ann, "closed").await,
    );
    let (seen, hidden) = (
        mkdir(&site.all, open, "seen").await,
        mkdir(&site.all, closed, "hidden").await,
    );
    site.all
        .setattr(
            closed,
            SetAttr {
                mode: Some(0o711),
                ..SetAttr::default()
            },
        )
        .await
        .unwrap();
    let raw = site
        .raw(
            &site
                .world
                .limited(Rights {
                    squash: true,
                    ..below(site.ann)
                })
                .await,
        )
        .await;
    let request = Survey {
        directories: vec![site.bob, site.home, closed, ROOT],
        descends: true,
        root: ROOT,
        squash: false,
    };
    let items = raw
        .master
        .survey(soon(), raw.ticket().session, request)
        .await
        .unwrap()
        .unwrap()
        .answer;
    let has = |inode| items.iter().any(|item| item.attr.inode == inode);
    assert_eq!([ROOT, seen, closed].map(has), [true; 3]);
    assert_eq!([site.ann, site.bob, site.home, hidden].map(has), [false; 4]);
}
