//! Tests that a clone delays no work on other trees, and continues under the next leader (H5).

use crate::kit::{MIB, SOON, World, change, make, name, open, service_of};
use dfs_host::disk::{Disk, SimulatedDisk};
use dfs_master::service::{AdminService, MasterService};
use dfs_meta::snapshots::turns::running;
use dfs_proto::{
    change::{Change, Make},
    error::FsError,
    id::InodeId,
    service::{
        Admin, Asker, Erasing, Retention, Subject, UndoRefusal, UndoReport, UndoRequest, UndoScope,
        UndoState,
    },
    time::Timestamp,
    wire::within,
};

const ROOT: InodeId = InodeId::ROOT;

/// The tree doubles this often. Its clone then takes 64 steps.
const DOUBLINGS: u64 = 14;

fn admin(service: &MasterService) -> AdminService {
    AdminService {
        leader: service.leader.clone(),
    }
}

fn subject(text: &str) -> Subject {
    Subject {
        directory: ROOT,
        name: Some(name(text)),
    }
}

/// Deletes the past of a name, and returns the number of its files.
async fn forget(service: &MasterService, old: &str, token: u64) -> Result<u64, FsError> {
    loop {
        let asker = Asker::privileged();
        let polled = admin(service).poll_erase(within(SOON), asker, subject(old), vec![], token);
        if let Erasing::Done(erased) = polled.await? {
            return Ok(erased.forgotten.files);
        }
    }
}

/// Clones `old` into a directory, under the token as its name, or undoes the removal of `old`.
async fn job(admin: AdminService, token: u64, old: &str, to: Option<InodeId>) -> UndoReport {
    try_job(admin, token, old, to).await.expect("is accepted")
}

async fn try_job(
    admin: AdminService,
    token: u64,
    old: &str,
    to: Option<InodeId>,
) -> Result<UndoReport, UndoRefusal> {
    let present = UndoScope::At(Timestamp {
        seconds: i64::MAX,
        nanos: 0,
    });
    loop {
        let request = UndoRequest {
            token,
            subject: subject(old),
            new_name: to.map(|_| name(&token.to_string())),
            scope: to.map_or(UndoScope::Latest, |_| present),
            user: None,
        };
        let (admin, asker) = (admin.clone(), Asker::privileged());
        let answer = match to {
            Some(to) => admin.clone_tree(within(SOON), asker, request, to).await,
            None => admin.undo_as(within(SOON), asker, request, false).await,
        };
        match answer.expect("is answered").state {
            UndoState::Ended(report) => return Ok(report),
            UndoState::Refused(why) => return Err(why),
            UndoState::Waiting | UndoState::Running(_) => {}
        }
    }
}

#[tokio::test]
async fn undo_forget_and_expiry_pass_a_clone_that_then_survives_a_restart() {
    let world = World {
        disk: SimulatedDisk::new(1, 1024 * MIB),
        ..World::new()
    };
    let service = service_of(&world.lead().await);
    let (session, mut directory) = (open(&service).await, make("tree"));
    if let Change::Make { what, .. } = &mut directory {
        *what = Make::Directory;
    }
    let removal = |text| Change::removal(ROOT, name(text), false, None);
    for (sequence, one) in (1..).zip([
        directory,
        make("file"),
        make("secret"),
        removal("file"),
        removal("secret"),
        Change::EndSession,
    ]) {
        admin(&service).take_snapshot(within(SOON)).await.unwrap();
        change(&service, session, sequence, one).await.unwrap();
    }
    let reader = service.leader.reader.clone();
    let tree = reader.lookup(ROOT, &name("tree")).unwrap().answer.inode;
    for token in 0..DOUBLINGS {
        job(admin(&service), token, "tree", Some(tree)).await;
    }
    let cloning = tokio::spawn(job(admin(&service), 100, "tree", Some(ROOT)));
    let is_cloning = || running(&reader.view_tables(), 100).unwrap().is_some();
    while !is_cloning() && !cloning.is_finished() {
        tokio::task::yield_now().await;
    }
    cloning.abort();

    assert_eq!(job(admin(&service), 101, "file", None).await.files, 1);
    assert_eq!(forget(&service, "secret", 102).await.unwrap(), 1);
    admin(&service)
        .set_retention(within(SOON), Retention::NONE)
        .await
        .unwrap();
    assert_eq!(
        service
            .leader
            .snapshots
            .history_rows()
            .unwrap()
            .0
            .snapshots
            .len(),
        1
    );
    assert!(is_cloning());

    let service = world.restart(service).await;
    // A forget of the source either waits for the clone's end, or is refused.
    let forgotten = forget(&service, "tree", 103).await;
    assert!(forgotten.is_err() || service.leader.reader.lookup(ROOT, &name("100")).is_ok());
    let report = job(admin(&service), 100, "tree", Some(ROOT)).await;
    assert_eq!((report.directories, report.failure), (1 << DOUBLINGS, None));
    assert!(service.leader.snapshots.pins().unwrap().jobs.is_empty());
}

#[tokio::test]
async fn a_clone_leaves_the_last_room_to_writers() {
    let world = World::new();
    let service = service_of(&world.lead().await);
    let session = open(&service).await;
    for (sequence, one) in (1..).zip([make("file"), Change::EndSession]) {
        change(&service, session, sequence, one).await.unwrap();
    }
    let space = world.disk.space().unwrap();
    world.disk.set_capacity(space.total - space.free + 2 * MIB);
    let refused = try_job(admin(&service), 1, "file", Some(ROOT)).await;
    assert_eq!(refused, Err(UndoRefusal::NoRoom(1)));
    world.disk.set_capacity(space.total);
    assert_eq!(job(admin(&service), 2, "file", Some(ROOT)).await.files, 1);
}
