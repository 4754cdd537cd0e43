//! Counts the calls in directories that several clients change, and checks that the saved ones hide no change.

use super::{
    CALLER,
    behind::{content, mkdir, put},
    name,
    tapped::Tapped,
};
use dfs_client::Dfs;
use dfs_proto::{
    attr::{AclKind, SetAttr},
    change::{Change, RenameMode},
    error::FsError,
    id::InodeId,
    service::{MasterRequest, MasterResponse},
};
use dfs_tests::wait::{PATIENCE, eventually};
use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::SeqCst},
};

/// Two clients, and a hot directory with the files 0 to 19, which neither holds open.
async fn queue() -> (Tapped, [Dfs; 2], InodeId) {
    let tapped = Tapped::simulated().await;
    let clients = [tapped.client().await, tapped.client().await];
    let producers = [tapped.client().await, tapped.client().await];
    let queue = mkdir(&producers[0], InodeId::ROOT, "queue").await.unwrap();
    for (number, dfs) in producers.iter().cycle().take(20).enumerate() {
        let text = number.to_string();
        put(dfs, queue, &text, text.as_bytes()).await.unwrap();
    }
    for dfs in producers {
        dfs.shutdown(PATIENCE).await.unwrap();
    }
    for dfs in &clients {
        dfs.getattr(queue).await.unwrap();
        assert!(dfs.try_getattr(queue).is_none(), "the directory is hot");
    }
    (tapped, clients, queue)
}

async fn claim(dfs: &Dfs, queue: InodeId, job: &str, new: &str) -> InodeId {
    let (job, new) = (name(job), name(new));
    let inode = dfs.lookup(queue, &job).await.unwrap().inode;
    let renamed = dfs.rename(queue, &job, queue, &new, RenameMode::Replace);
    renamed.await.unwrap();
    inode
}

#[tokio::test]
async fn a_job_takes_a_lookup_a_rename_and_a_removal() {
    let (tapped, clients, queue) = queue().await;
    let calls = tapped.master.count(|request| match request {
        MasterRequest::Change { change, .. } => !matches!(change, Change::Close { .. }),
        other => !matches!(
            other,
            MasterRequest::Events { .. } | MasterRequest::Survey { .. }
        ),
    });
    for (number, dfs) in clients.iter().cycle().take(20).enumerate() {
        let job = number.to_string();
        assert!(matches!(dfs.hot_acl(queue).await, Some(None)));
        claim(dfs, queue, &job, "mine").await;
        let file = dfs.lookup(queue, &name("mine")).await.unwrap().inode;
        assert_eq!(content(dfs, file).await, job.as_bytes());
        dfs.unlink(queue, &name("mine")).await.unwrap();
    }
    assert_eq!(calls(), 20 * 3 + 2);
}

#[tokio::test]
async fn a_name_under_its_files_lease_ends_with_each_change_of_it() {
    let (_tapped, [ours, theirs], queue) = queue().await;
    let mine = name("mine");
    for round in 0..6 {
        let file = match round % 2 {
            0 => put(&ours, queue, "mine", b"").await.unwrap(),
            _ => claim(&ours, queue, &round.to_string(), "mine").await,
        };
        assert_eq!(ours.try_named(queue, &mine), Some(file));
        assert!(
            ours.cache_grant()
                .name(queue, &mine)
                .unwrap()
                .name_for
                .is_zero()
        );
        let mut expected = None;
        match round / 2 {
            0 => drop(theirs.unlink(queue, &mine).await.unwrap()),
            1 => drop(claim(&theirs, queue, "mine", "stolen").await),
            _ => expected = Some(claim(&theirs, queue, &format!("1{round}"), "mine").await),
        }
        // A new lease on the file must not revive the name.
        let _ = ours.getattr(file).await;
        let found = ours.lookup(queue, &mine).await.ok();
        assert_eq!(found.map(|attr| attr.inode), expected);
    }
}

#[tokio::test]
async fn a_hot_directorys_name_and_permissions_last_until_any_client_changes_them() {
    let (_tapped, [ours, theirs], queue) = queue().await;
    let (root, text) = (InodeId::ROOT, name("queue"));
    for (owner, changer) in [(5, &theirs), (6, &ours)] {
        ours.getattr(root).await.unwrap();
        let attr = ours.lookup(root, &text).await.unwrap();
        let cached = || {
            let grant = ours.cache_grant();
            let kept = grant.name_or(root, &text, Some(attr.clone()));
            assert!(kept.attr_for.is_zero() && kept.name_for.is_zero());
            [
                grant.hot_name(root, &text).is_some(),
                grant.has_no_acl(queue, AclKind::Access),
            ]
        };
        theirs
            .unlink(queue, &name(&owner.to_string()))
            .await
            .unwrap();
        assert_eq!(cached(), [true; 2]);
        let set = SetAttr {
            uid: Some(owner),
            ..SetAttr::default()
        };
        changer.setattr(queue, set).await.unwrap();
        assert_eq!(cached(), [false; 2]);
    }
}

#[tokio::test]
async fn a_rename_closes_a_file_whose_view_it_does_not_get() {
    let (tapped, [ours, _theirs], queue) = queue().await;
    tapped.master.on_reply(|reply| {
        if let MasterResponse::RenameAndOpen(Ok((_, Some(view)))) = reply {
            *view = Err(FsError::NotPermitted);
        }
        true
    });
    let (file, session) = (
        claim(&ours, queue, "0", "mine").await,
        tapped.cluster.sessions().await[0],
    );
    let reader = &tapped.cluster.leader().reader;
    let is_open = || {
        reader
            .opens(session, InodeId(0), 99)
            .unwrap()
            .contains(&file)
    };
    assert!(is_open());
    eventually("the close", async || !is_open()).await;
    assert_eq!(content(&ours, file).await, b"0");
}

/// Creates a file in the queue, and returns it after a close that has not waited.
async fn put_deferred(dfs: &Dfs, queue: InodeId, text: &str) -> InodeId {
    let (attr, file) = dfs.create(queue, &name(text), 0o644, CALLER).await.unwrap();
    file.write(Some(0), text.as_bytes(), false).await.unwrap();
    file.try_flush().expect("is deferred").unwrap();
    attr.inode
}

#[tokio::test]
async fn a_close_in_a_hot_directory_is_deferred_and_the_next_create_does_not_await_its_reply() {
    let (tapped, [ours, theirs], queue) = queue().await;
    ours.enable_write_behind();
    let first = put_deferred(&ours, queue, "first").await;
    assert_eq!(content(&theirs, first).await, b"first");
    tapped
        .master
        .on_reply(|reply| !matches!(reply, MasterResponse::Batch(_)));
    let second = put_deferred(&ours, queue, "second").await;
    let batches = tapped
        .master
        .count(|request| matches!(request, MasterRequest::Batch { .. }));
    ours.create(queue, &name("third"), 0o644, CALLER)
        .await
        .unwrap();
    assert_eq!(batches(), 1);
    let stored = tapped.cluster.leader().reader.getattr(second).unwrap();
    assert_eq!(stored.answer.size, 6);
}

#[tokio::test]
async fn a_create_never_passes_the_close_before_it() {
    let (tapped, [ours, _theirs], queue) = queue().await;
    ours.enable_write_behind();
    let data = put_deferred(&ours, queue, "data").await;
    let is_refused = Arc::new(AtomicBool::new(false));
    let (seen, noted) = (is_refused.clone(), is_refused.clone());
    tapped.master.on_request(move |request| {
        !matches!(request, MasterRequest::Batch { .. }) || seen.load(SeqCst)
    });
    tapped.master.on_reply(move |reply| {
        noted.fetch_or(matches!(reply, MasterResponse::Create(Err(_))), SeqCst);
        true
    });
    ours.create(queue, &name("done"), 0o644, CALLER)
        .await
        .unwrap();
    assert!(is_refused.load(SeqCst));
    let stored = tapped.cluster.leader().reader.getattr(data).unwrap();
    assert_eq!(stored.answer.size, 4);
}
