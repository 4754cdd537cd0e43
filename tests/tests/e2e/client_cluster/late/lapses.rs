//! Tests the rule of late changes: groups, ancestors, whole files, writers, and sessions that only lapse.

use super::{
    super::{
        behind::{content, deferred, mkdir, put, warm},
        name, open,
    },
    LOCK, ROOT, World, files,
};
use dfs_client::{Dfs, Error, Program};
use dfs_proto::{attr::SetAttr, change::RenameMode, id::InodeId, session::Watch};

async fn overwrite(dfs: &Dfs, inode: InodeId, at: u64, bytes: &[u8]) {
    let file = open(dfs, inode).await;
    file.write(Some(at), bytes, false).await.unwrap();
    file.fsync().await.unwrap();
}

fn mode(mode: u16) -> SetAttr {
    SetAttr {
        mode: Some(mode),
        ..SetAttr::default()
    }
}

fn enter(id: u32, uid: u32) {
    Program::enter(Some(Program { id, uid, gid: uid }));
}

#[test]
fn the_groups_before_a_conflict_apply_and_all_later_ones_are_set_aside() {
    let world = World::new();
    let (ours, theirs) = (&world.ours, &world.theirs);
    let tops = world.run(async {
        let tops = [
            warm(ours, "a").await,
            warm(ours, "b").await,
            warm(ours, "c").await,
        ];
        ours.sync_names().await.unwrap();
        for top in tops {
            deferred(put(ours, top, "late", b"x"));
        }
        tops
    });
    world.fence();
    world.there.block_on(async {
        put(theirs, tops[1], "late", b"").await.unwrap();
        theirs.unlink(tops[1], &name("late")).await.unwrap();
    });
    world.run(ours.sync_names()).unwrap_err();
    assert_eq!(
        ["a", "b", "c"].map(|top| world.files(&[top]).contains_key("/late")),
        [true, false, false]
    );
    assert_eq!(
        world.files(&["dfs-conflicts", "client-7"]),
        files([("/b/late", b"x"), ("/c/late", b"x")])
    );
    world.run(ours.sync_all()).unwrap_err();
}

#[test]
fn a_marker_does_not_arrive_without_the_dirty_data_before_it() {
    let world = World::new();
    let data = world.run(async {
        let top = warm(&world.ours, "top").await;
        let data = open(
            &world.ours,
            put(&world.ours, ROOT, "data", b"old").await.unwrap(),
        )
        .await;
        data.write(Some(0), b"new", false).await.unwrap();
        deferred(put(&world.ours, top, "done", b""));
        data
    });
    world.fence();
    world
        .there
        .block_on(overwrite(&world.theirs, data.inode(), 0, b"two"));
    world.run(data.fsync()).unwrap_err();
    assert!(!world.files(&["top"]).contains_key("/done"));
}

#[test]
fn an_ancestor_may_get_new_entries_but_no_new_name_or_mode() {
    for case in ["entry", "name", "mode"] {
        let world = World::new();
        let (ours, theirs) = (&world.ours, &world.theirs);
        let top = world.run(async {
            let top = warm(ours, "top").await;
            let inner = mkdir(ours, top, "inner").await.unwrap();
            ours.sync_names().await.unwrap();
            deferred(put(ours, inner, "late", b"x"));
            top
        });
        world.fence();
        world.there.block_on(async {
            match case {
                "entry" => _ = mkdir(theirs, top, "other").await.unwrap(),
                "name" => theirs
                    .rename(ROOT, &name("top"), ROOT, &name("old"), RenameMode::Replace)
                    .await
                    .unwrap(),
                _ => _ = theirs.setattr(top, mode(0o777)).await.unwrap(),
            }
        });
        assert_eq!(world.run(ours.sync_names()).is_ok(), case == "entry");
        assert_eq!(
            world
                .files(&["dfs-conflicts"])
                .contains_key("/client-7/top/inner/late"),
            case != "entry"
        );
    }
}

#[test]
fn a_writer_gets_the_whole_file_only_if_it_could_read_it() {
    for (bits, path, mut expected) in [
        (0o666, "/text", vec![1; 9000]),
        (0o622, "/text.partial", vec![0; 5004]),
    ] {
        let world = World::new();
        let file = world.run(async {
            let inode = put(&world.ours, ROOT, "text", &[1; 9000]).await.unwrap();
            world.ours.setattr(inode, mode(bits)).await.unwrap();
            let file = open(&world.ours, inode).await;
            enter(1, 20);
            file.note_writer(false);
            Program::enter(None);
            file.write(Some(5000), b"late", false).await.unwrap();
            file
        });
        world.fence();
        world
            .there
            .block_on(world.theirs.unlink(ROOT, &name("text")))
            .unwrap();
        world.run(file.fsync()).unwrap_err();
        expected[5000..5004].copy_from_slice(b"late");
        assert!(world.files(&["dfs-conflicts", "client-20"]) == files([(path, &expected)]));
        let top = world
            .run(world.theirs.lookup(ROOT, &name("dfs-conflicts")))
            .unwrap()
            .inode;
        let folder = world
            .run(world.theirs.lookup(top, &name("client-20")))
            .unwrap();
        assert_eq!((folder.uid, folder.mode), (20, 0o700));
        let copy = world
            .run(world.theirs.lookup(folder.inode, &name(&path[1..])))
            .unwrap();
        assert_eq!((copy.uid, copy.gid), (20, file.attr().gid));
    }
}

#[test]
fn only_the_program_whose_changes_were_set_aside_fails_its_next_change() {
    let world = World::new();
    let top = world.run(async {
        let top = warm(&world.ours, "top").await;
        enter(1, 20);
        deferred(put(&world.ours, top, "object", b"x"));
        top
    });
    world.fence();
    enter(2, 20);
    world
        .there
        .block_on(put(&world.theirs, top, "object", b"newer"))
        .unwrap();
    world.run(world.ours.sync_names()).unwrap_err();
    world.run(mkdir(&world.ours, ROOT, "innocent")).unwrap();
    enter(1, 20);
    assert!(matches!(
        world.run(mkdir(&world.ours, ROOT, "reference")),
        Err(Error::HandleLost(_))
    ));
    world.run(mkdir(&world.ours, ROOT, "reference")).unwrap();
    world
        .run(world.ours.unlink(top, &name("object")))
        .unwrap_err();
    assert_eq!(world.files(&["top"])["/object"], b"newer");
}

#[test]
fn an_ancestor_counts_by_its_state_at_the_outage_whatever_the_cache_has() {
    for is_before in [true, false] {
        let world = World::new();
        let (ours, theirs) = (&world.ours, &world.theirs);
        let (top, log) = world.run(async {
            let top = mkdir(theirs, ROOT, "top").await.unwrap();
            let inner = mkdir(theirs, top, "inner").await.unwrap();
            put(theirs, inner, "log", b"").await.unwrap();
            let log = open(ours, ours.lookup(inner, &name("log")).await.unwrap().inode).await;
            if is_before {
                ours.lookup(ROOT, &name("top")).await.unwrap();
                ours.lookup(top, &name("inner")).await.unwrap();
                theirs.setattr(top, mode(0o777)).await.unwrap();
                // The reply advances the client's stopped clock.
                mkdir(ours, ROOT, "later").await.unwrap();
            }
            log.write(None, b"line", false).await.unwrap();
            (top, log)
        });
        world.fence();
        if !is_before {
            world
                .there
                .block_on(theirs.setattr(top, mode(0o777)))
                .unwrap();
        }
        assert_eq!(world.run(log.flush()).is_ok(), is_before);
    }
}

mod waiting {
    use super::*;

    #[test]
    fn a_lock_that_is_long_released_costs_a_paused_client_no_other_one() {
        let world = World::new();
        let [idle, held] = ["idle", "held"].map(|text| {
            world.run(async {
                let file = open(
                    &world.ours,
                    put(&world.ours, ROOT, text, b"").await.unwrap(),
                )
                .await;
                file.lock(LOCK).await.unwrap();
                file
            })
        });
        world.run(async {
            idle.unlock(LOCK.owner, LOCK.range).await.unwrap();
            let _ = tokio::time::timeout(
                std::time::Duration::from_secs(5),
                std::future::pending::<()>(),
            )
            .await;
        });
        world.there.block_on(async {
            open(&world.theirs, idle.inode())
                .await
                .lock(LOCK)
                .await
                .unwrap()
        });
        world.run(held.write(None, b"row", false)).unwrap();
    }

    #[test]
    fn a_listing_costs_a_paused_client_no_change_no_handle_and_no_lock() {
        let world = World::new();
        let (ours, theirs) = (&world.ours, &world.theirs);
        let (top, log, data) = world.run(async {
            let top = warm(ours, "top").await;
            let data = open(ours, put(ours, top, "data", b"row").await.unwrap()).await;
            data.lock(LOCK).await.unwrap();
            let log = deferred(ours.create(top, &name("log"), 0o644, super::super::CALLER)).1;
            deferred(log.write(None, b"one", false));
            (top, log, data)
        });
        assert_eq!(
            world
                .there
                .block_on(theirs.readdir(top, 0, 10, true))
                .unwrap()
                .entries
                .len(),
            2
        );
        world.run(async {
            for file in [&log, &data] {
                file.write(None, b"two", false).await.unwrap();
                file.fsync().await.unwrap();
            }
            ours.sync_all().await.unwrap();
            assert_eq!(content(theirs, log.inode()).await, b"onetwo");
            open(theirs, data.inode())
                .await
                .lock(LOCK)
                .await
                .unwrap_err();
        });
    }

    #[test]
    fn a_page_of_a_paused_client_does_not_replace_newer_bytes() {
        let world = World::new();
        let file = world.run(async {
            let inode = put(&world.theirs, ROOT, "table", &[1; 8192]).await.unwrap();
            let file = open(&world.ours, inode).await;
            // This obtains a grant of space, and no write lease.
            file.write_back(0, &[1; 4096], false).await.unwrap();
            file.fsync().await.unwrap();
            file
        });
        world
            .there
            .block_on(overwrite(&world.theirs, file.inode(), 0, &[2; 8192]));
        world.run(async {
            // A kernel would hold the round back until it has written the page. This client has none.
            deferred(file.write_back(0, &[3; 4096], false));
            file.fsync().await.unwrap_err();
        });
        let whole = [[3; 4096], [1; 4096]].concat();
        assert!(
            world.files(&[])
                == files([
                    ("/table", &[2; 8192]),
                    ("/dfs-conflicts/client-7/table", &whole)
                ])
        );
    }
}

#[test]
fn names_that_another_client_has_only_added_are_no_conflict() {
    for case in [
        "added", "same", "removed", "passing", "replaced", "moved", "mode",
    ] {
        let world = World::new();
        let (ours, theirs) = (&world.ours, &world.theirs);
        let top = world.run(async {
            let top = warm(ours, "top").await;
            put(ours, top, "old", b"").await.unwrap();
            // A new master turns this rule on together with its index, which a watch needs too.
            let watch = Watch {
                number: 0,
                since: ours.master_time(),
                added: vec![],
                added_since: None,
                removed: vec![ROOT],
                root: ROOT,
            };
            while ours.watch(&watch).await.is_err() {}
            ours.sync_names().await.unwrap();
            deferred(put(ours, top, "late", b"x"));
            top
        });
        world.fence();
        world.there.block_on(async {
            let rename = async |from, to, new| {
                theirs
                    .rename(ROOT, &name(from), to, &name(new), RenameMode::Replace)
                    .await
                    .unwrap()
            };
            put(theirs, ROOT, "outside", b"").await.unwrap();
            put(theirs, top, "new", b"").await.unwrap();
            match case {
                "added" => rename("outside", top, "inside").await,
                "same" => rename("outside", top, "late").await,
                "removed" => _ = theirs.unlink(top, &name("old")).await.unwrap(),
                "passing" => _ = theirs.unlink(top, &name("new")).await.unwrap(),
                "replaced" => rename("outside", top, "old").await,
                "moved" => rename("top", ROOT, "other").await,
                _ => _ = theirs.setattr(top, mode(0o777)).await.unwrap(),
            }
            mkdir(theirs, top, "last").await.unwrap();
        });
        assert_eq!(
            world.run(ours.sync_names()).is_ok(),
            case == "added",
            "{case}"
        );
        let place: &[&str] = if case == "added" {
            &["top"]
        } else {
            &["dfs-conflicts", "client-7", "top"]
        };
        assert_eq!(world.files(place)["/late"], b"x", "{case}");
        world.run(ours.lookup(top, &name("last"))).unwrap();
    }
}
