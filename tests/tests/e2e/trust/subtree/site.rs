//! A secured cluster with the directories `/home/ann` and `/home/bob`, and raw sessions on it.

use crate::trust::world::{Member, World, soon};
use dfs_client::Dfs;
use dfs_proto::{
    change::{Caller, Change, Changed, Make, RenameMode, Ticket},
    error::FsError,
    id::{InodeId, SessionId},
    name::Name,
    service::{MasterClient, Rights},
    session::Event,
};
use dfs_trust::Role;
use std::sync::{
    Arc, Mutex,
    atomic::{AtomicU64, Ordering},
};

pub(super) const ROOT_USER: Caller = Caller {
    uid: 0,
    gid: 0,
    umask: 0,
};

pub(super) fn name(text: &str) -> Name {
    Name::new(text.as_bytes()).unwrap()
}

pub(super) fn below(directory: InodeId) -> Rights {
    Rights {
        below: Some(directory),
        ..Rights::default()
    }
}

pub(super) async fn mkdir(dfs: &Dfs, parent: InodeId, text: &str) -> InodeId {
    let name = name(text);
    let made = dfs.make(parent, &name, Make::Directory, 0o755, ROOT_USER);
    made.await.unwrap().inode
}

pub(super) struct Site {
    pub(super) world: World,
    /// An unlimited client.
    pub(super) all: Dfs,
    pub(super) home: InodeId,
    pub(super) ann: InodeId,
    pub(super) bob: InodeId,
}

impl Site {
    pub(super) async fn start() -> Site {
        let world = World::secured(1).await;
        let all = world.mount(&world.member(Role::Client).await).await;
        let home = mkdir(&all, InodeId::ROOT, "home").await;
        let (ann, bob) = (
            mkdir(&all, home, "ann").await,
            mkdir(&all, home, "bob").await,
        );
        Site {
            world,
            all,
            home,
            ann,
            bob,
        }
    }

    pub(super) async fn rename(&self, from: InodeId, text: &str, to: InodeId) {
        let name = name(text);
        let moved = self.all.rename(from, &name, to, &name, RenameMode::Replace);
        moved.await.unwrap();
    }

    /// Opens a session that acknowledges every event, so that it delays no other client.
    pub(super) async fn raw(&self, member: &Member) -> Raw {
        let (master, session) = self.world.session(member).await;
        let (poller, events) = (master.clone(), Arc::<Mutex<Vec<Event>>>::default());
        let seen = events.clone();
        tokio::spawn(async move {
            let mut after = 0;
            while let Ok(Ok(batch)) = poller.events(soon(), session, after, 0, None).await {
                seen.lock().unwrap().extend(batch.events);
                after = batch.last;
            }
        });
        Raw {
            master,
            session,
            events,
            sequence: AtomicU64::new(1),
        }
    }
}

/// A session without a client's own checks and caches.
pub(super) struct Raw {
    pub(super) master: MasterClient,
    pub(super) session: SessionId,
    pub(super) events: Arc<Mutex<Vec<Event>>>,
    sequence: AtomicU64,
}

impl Raw {
    pub(super) fn ticket(&self) -> Ticket {
        let sequence = self.sequence.fetch_add(1, Ordering::Relaxed);
        Ticket {
            session: self.session,
            sequence,
            all_below: 1,
        }
    }

    pub(super) async fn change(&self, change: Change) -> Result<Changed, FsError> {
        self.send(self.sequence.fetch_add(1, Ordering::Relaxed), change)
            .await
    }

    pub(super) async fn send(&self, sequence: u64, change: Change) -> Result<Changed, FsError> {
        let ticket = Ticket {
            session: self.session,
            sequence,
            all_below: 1,
        };
        let reply = self.master.change(soon(), ticket, change).await;
        reply.unwrap().map(|logged| logged.answer)
    }
}

pub(super) fn open(inode: InodeId) -> Change {
    Change::Open {
        inode,
        truncate: false,
        kill_privileges: false,
    }
}
