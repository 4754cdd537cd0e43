//! The simulated workload on shared register files: a read, or a whole write followed by close or
//! sync.

use super::{CALLER, Client, name, read};
use crate::{
    book::{STRIPE, below, read_stamp, stamp},
    world::Place,
};
use dfs_client::{Error, OpenFile, OpenHow};
use dfs_proto::{attr::SetAttr, change::Make, error::FsError, id::InodeId};
use dfs_tests::registers::Deed;
use std::time::Duration;

/// The register sizes: the first is stored inline on the master, the second on minions.
const SIZES: [usize; 2] = [STRIPE, 1 << 20];

impl Client {
    /// Writes or reads a random register, unless a recent power cut leaves its state uncertain.
    pub(super) async fn use_register(&mut self) {
        let now = self.world.elapsed();
        if !self.world.registers().are_settled(now) {
            return;
        }
        let Ok(inode) = self.register(below(SIZES.len())).await else {
            return;
        };
        let opened = self.dfs.open(inode, OpenHow::default());
        let Ok(opened) = self
            .finish(&format!("open of register {inode}"), opened)
            .await
        else {
            return;
        };
        // An unflushed write is visible only on this client, so it is flushed first.
        if self.unsent.contains(&inode) {
            let sent = self.finish("flush of a register", opened.file.flush());
            if sent.await.is_err() {
                return;
            }
            self.unsent.remove(&inode);
        }
        match below(2) {
            0 => self.write_register(inode, &opened.file).await,
            _ => self.read_register(inode, &opened.file).await,
        }
    }

    /// Looks up a register, creating it if needed.
    async fn register(&self, which: usize) -> Result<InodeId, Error> {
        let (parent, name) = (InodeId::ROOT, name(&format!("register-{which}")));
        let find = self.dfs.lookup(parent, &name);
        match self.finish("lookup of a register", find).await {
            Err(Error::Refused(FsError::NotFound)) => {}
            found => return found.map(|attr| attr.inode),
        }
        let make = async {
            let file = Make::File { open: false };
            let made = self.dfs.make(parent, &name, file, 0o644, CALLER).await?;
            let size = SetAttr {
                size: Some(SIZES[which] as u64),
                ..SetAttr::default()
            };
            self.dfs.setattr(made.inode, size).await?;
            self.dfs.sync_names().await?;
            Ok(made.inode)
        };
        self.finish("a new register", make).await
    }

    async fn write_register(&mut self, inode: InodeId, file: &OpenFile) {
        let (value, synced) = (self.world.book().next_version(), below(2) == 0);
        let mut bytes = Vec::new();
        stamp(inode, 0, value, &mut bytes);
        let client_name = Place::Client(self.number).name();
        let (deed, now) = (Deed::Write(value), turmoil_now());
        let begun = self.world.registers().begin(inode, deed, &client_name, now);
        let write = async {
            match file.try_write(Some(0), &bytes, false) {
                Some(done) => done.map(drop)?,
                None => file.write(Some(0), &bytes, false).await.map(drop)?,
            }
            match synced {
                true => file.fsync().await,
                false => file.flush().await,
            }
        };
        let what = format!("write of {value} to register {inode}");
        self.world.names(self.number).contested_writes += 1;
        match self.finish(&what, write).await {
            Ok(()) => {
                self.world.names(self.number).contested_writes -= 1;
                let mut registers = self.world.registers();
                registers.end(begun, deed, synced, turmoil_now());
            }
            Err(_) => {
                self.unsent.insert(inode);
            }
        }
    }

    async fn read_register(&self, inode: InodeId, file: &OpenFile) {
        let client_name = Place::Client(self.number).name();
        let (deed, now) = (Deed::Read(0), turmoil_now());
        let begun = self.world.registers().begin(inode, deed, &client_name, now);
        let what = format!("read of register {inode}");
        let Ok(bytes) = self.finish(&what, read(file, 0, STRIPE)).await else {
            return;
        };
        match read_stamp(inode, 0, &bytes) {
            Ok(value) => {
                tracing::debug!(target: "sim", client_name, %inode, value, "register read");
                let mut registers = self.world.registers();
                registers.end(begun, Deed::Read(value), false, turmoil_now());
            }
            Err(why) => {
                let wrong = format!("{client_name}: register {inode}: {why}");
                self.world.book().violated(wrong);
            }
        }
    }
}

fn turmoil_now() -> Duration {
    turmoil::sim_elapsed().unwrap_or_default()
}
