//! The simulated client workload: runs random file operations and records their results in the
//! oracles.

mod finish;
mod old;
mod registers;
pub(crate) mod trees;

use crate::{
    book::{Expecting, Promise, STRIPE, below},
    world::{Place, World},
};
use bytes::Bytes;
use dfs_client::{Dfs, Error, OpenFile, OpenHow};
use dfs_proto::{
    change::{Caller, Make, RenameMode},
    error::FsError,
    id::InodeId,
    name::Name,
    view::Cookie,
};
pub(crate) use finish::finish;
use std::{collections::BTreeSet, ops::Range, rc::Rc, sync::Arc, time::Duration};

/// The user of all calls.
pub(crate) const CALLER: Caller = Caller {
    uid: 0,
    gid: 0,
    umask: 0,
};
/// The approximate number of files that a client has open.
const FILES: usize = 6;
/// The range of start offsets in a file, in stripes.
const STRIPES: usize = 400;
/// The maximum length of a read or write, in stripes.
const STRIPES_AT_ONCE: usize = 130;
/// That length for one in five transfers of a run with slow links: 3 MiB, or 13 s at the lowest rate.
const STRIPES_AT_MOST: usize = 6144;
/// A machine that has had no fault for this long still has its session and its writes.
const CALM: Duration = Duration::from_secs(60);

/// The value of `Client::cuts` until the client has verified the surviving state.
const UNVERIFIED: u64 = u64::MAX;

struct Open {
    inode: InodeId,
    file: Arc<OpenFile>,
}

/// A running client.
pub(crate) struct Client {
    world: Rc<World>,
    number: usize,
    dfs: Dfs,
    home: InodeId,
    order: InodeId,
    open: Vec<Open>,
    /// Shared files to which this client has unflushed writes.
    unsent: BTreeSet<InodeId>,
    cuts: u64,
}

/// Converts a short text.
pub(crate) fn name(text: &str) -> Name {
    Name::new(text.as_bytes()).expect("short")
}

impl Client {
    /// The client machine's main task. Runs operations until the world ends the workload.
    pub(crate) async fn live(world: Rc<World>, number: usize) -> turmoil::Result {
        // A restart has lost all in-memory state.
        world.names(number).doubt();
        let files = world.names(number).files();
        for (_, inode) in files {
            world.book().failed(inode);
        }
        let mut client = Client::settle(world, number).await;
        while !client.world.is_over() {
            let cuts = client.world.book().cuts;
            if client.cuts == cuts {
                client.act().await;
                client.dfs.check_open_files();
            } else {
                client = client.start_over().await;
                client.verify_names(cuts).await;
                client.read_old(number).await;
            }
            // A run with outages or slow links lasts longer, and should cost no more.
            let is_long = client.world.has_outages || client.world.is_slow;
            let pause_ms = if is_long { 400 } else { 60 };
            let pause = Duration::from_millis(below(pause_ms) as u64);
            tokio::time::sleep(pause).await;
        }
        client.rest().await;
        Ok(())
    }

    async fn settle(world: Rc<World>, number: usize) -> Client {
        let dfs = world.connect(number).await;
        let known = world.names(number).home;
        let (home, order) = match known {
            Some(known) => known,
            None => loop {
                match make_home(&dfs, number).await {
                    Ok(made) => break made,
                    Err(error) => tracing::info!(target: "sim", %error, number, "mkdir failed"),
                }
                tokio::time::sleep(Duration::from_secs(1)).await;
            },
        };
        world.names(number).home = Some((home, order));
        Client {
            world,
            number,
            dfs,
            home,
            order,
            open: Vec::new(),
            unsent: BTreeSet::new(),
            cuts: UNVERIFIED,
        }
    }

    /// Drops all open files and starts a fresh session.
    async fn start_over(mut self) -> Client {
        for open in self.open.drain(..) {
            self.world.book().failed(open.inode);
            open.file.release();
        }
        let Client {
            world, number, dfs, ..
        } = self;
        // A shutdown that fails saves the unsent changes for the next session.
        let _ = dfs.shutdown(Duration::from_secs(3)).await;
        drop(dfs);
        world.journals.borrow_mut().remove(&number);
        Client::settle(world, number).await
    }

    async fn act(&mut self) {
        let files = self.open.len();
        match below(100) {
            _ if self.world.is_slow && files > 0 && below(7) == 0 => self.write().await,
            _ if self.world.is_slow && below(8) == 0 => self.sync().await,
            _ if self.world.is_slow && below(5) == 0 => self.read_others().await,
            _ if self.world.has_outages && below(3) == 0 => self.read_tree().await,
            _ if self.world.has_outages && below(6) == 0 => self.deferring(Client::fill_tree).await,
            _ if below(100) == 0 => self.hand_over().await,
            _ if below(5) == 0 => self.use_register().await,
            _ if below(12) == 0 => self.deferring(Client::fill_tree).await,
            _ if below(8) == 0 => self.read_tree().await,
            _ if below(16) == 0 => self.deferring(Client::replace_old).await,
            _ if below(100) == 0 => self.read_old(1 + below(self.world.clients())).await,
            _ if files == 0 => self.create().await,
            0..=7 if files < FILES => self.create().await,
            0..=7 => self.remove().await,
            8..=11 => self.rename().await,
            12..=19 => self.make_ordered().await,
            20..=23 => self.sync_names().await,
            24..=29 => self.close().await,
            30..=33 => self.reopen().await,
            34..=44 => self.sync().await,
            45..=62 => self.read_own().await,
            63..=74 => self.read_others().await,
            _ => self.write().await,
        }
    }

    /// Passes the session to a new client, unless a fault prevents it.
    async fn hand_over(&mut self) {
        let handover = self.dfs.prepare_handover().await;
        let synced = tokio::time::timeout(finish::patience(&self.world), handover.sync()).await;
        if synced == Ok(Ok(())) && self.unsent.is_empty() && handover.finish().await.is_ok() {
            // The successor closes these files, whose flushes may have failed.
            for open in self.open.drain(..) {
                self.world.book().failed(open.inode);
            }
            self.dfs = self.world.connect(self.number).await;
        }
    }

    /// Runs `work` with write-behind. The oracles of the other work allow no loss with a killed client.
    async fn deferring(&mut self, work: impl AsyncFnOnce(&mut Client)) {
        self.dfs.enable_write_behind();
        work(self).await;
        self.dfs.disable_write_behind();
    }

    async fn finish<T>(
        &self,
        what: &str,
        operation: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        finish(&self.world, self.number, what, operation).await
    }

    fn pick(&self) -> Option<(InodeId, Arc<OpenFile>)> {
        let open = self.open.get(below(self.open.len().max(1)))?;
        Some((open.inode, Arc::clone(&open.file)))
    }

    fn draw_stripes(&self) -> Range<usize> {
        let (first, is_large) = (below(STRIPES), self.world.is_slow && below(5) == 0);
        first..first + 1 + below([STRIPES_AT_ONCE, STRIPES_AT_MOST][usize::from(is_large)])
    }

    async fn create(&mut self) {
        let text = {
            let mut names = self.world.names(self.number);
            names.next += 1;
            format!("f{}", names.next)
        };
        let cuts = self.world.book().cuts;
        self.world.names(self.number).begin(&[(&text, None)], cuts);
        let name = name(&text);
        let made = self.dfs.create(self.home, &name, 0o644, CALLER);
        match self.finish("create", made).await {
            Ok((attr, file)) => {
                let inode = attr.inode;
                self.world.book().made(inode);
                let made = [(text.as_str(), Some(inode))];
                self.world.names(self.number).done(&made, cuts);
                self.open.push(Open { inode, file });
            }
            Err(error) => self.unmade("create", &error),
        }
    }

    /// Handles a change that failed or has an unknown outcome.
    ///
    /// Only this client uses the name, so `Exists` or `NotFound` means that the change was applied
    /// twice.
    fn unmade(&self, what: &str, error: &Error) {
        let twice = matches!(error, Error::Refused(FsError::Exists | FsError::NotFound));
        if twice && self.cuts == self.world.book().cuts {
            let client_name = Place::Client(self.number).name();
            let wrong = format!("{client_name}: {what} was refused as if already applied: {error}");
            self.world.book().violated(wrong);
        }
        self.world.names(self.number).doubt();
    }

    async fn remove(&mut self) {
        let Some((text, inode)) = self.named() else {
            return;
        };
        let cuts = self.world.book().cuts;
        let gone = [(text.as_str(), None)];
        self.world.names(self.number).begin(&gone, cuts);
        let name = name(&text);
        let remover = dfs_proto::change::Remover {
            command: inode.0,
            began: self.dfs.master_time(),
            uid: 0,
            kind: dfs_proto::change::RemoverKind::Tool,
            program: "rm".to_owned(),
        };
        let removed = self.dfs.unlink_by(self.home, &name, Some(remover));
        match self.finish(&format!("unlink of {inode}"), removed).await {
            Ok(_) => self.world.names(self.number).done(&gone, cuts),
            Err(error) => self.unmade("unlink", &error),
        }
        if let Some(at) = self.open.iter().position(|open| open.inode == inode) {
            let open = self.open.swap_remove(at);
            self.world.book().failed(inode);
            open.file.release();
        }
    }

    fn named(&self) -> Option<(String, InodeId)> {
        let mut files = self.world.names(self.number).files();
        (!files.is_empty()).then(|| files.swap_remove(below(files.len())))
    }

    async fn rename(&mut self) {
        let Some((from, inode)) = self.named() else {
            return;
        };
        let to = {
            let mut names = self.world.names(self.number);
            names.next += 1;
            format!("r{}", names.next)
        };
        let cuts = self.world.book().cuts;
        let moved = [(from.as_str(), None), (to.as_str(), Some(inode))];
        self.world.names(self.number).begin(&moved, cuts);
        let (from, to) = (name(&from), name(&to));
        let renamed = self
            .dfs
            .rename(self.home, &from, self.home, &to, RenameMode::NoReplace);
        match self.finish("rename", renamed).await {
            Ok(_) => self.world.names(self.number).done(&moved, cuts),
            Err(error) => self.unmade("rename", &error),
        }
    }

    async fn make_ordered(&mut self) {
        let cuts = self.world.book().cuts;
        let number = self.world.names(self.number).order.begin();
        let name = name(&number.to_string());
        let made = self
            .dfs
            .make(self.order, &name, Make::Directory, 0o755, CALLER);
        match self.finish("mkdir", made).await {
            Ok(_) => {
                let cut = cuts != self.world.book().cuts;
                self.world.names(self.number).order.done(cut);
            }
            Err(error) => self.unmade("mkdir", &error),
        }
    }

    async fn sync_names(&mut self) {
        let cuts = self.world.book().cuts;
        let next = self.world.names(self.number).order.next;
        let synced = self.finish("fsync of a directory", self.dfs.sync_names());
        if synced.await.is_ok() && cuts == self.cuts && cuts == self.world.book().cuts {
            let mut names = self.world.names(self.number);
            names.synced(cuts);
            names.tidy();
            names.order.synced = next;
            drop(names);
            self.world.promise();
        }
    }

    async fn write(&mut self) {
        let Some((inode, file)) = self.pick() else {
            return;
        };
        let stripes = self.draw_stripes();
        let (bytes, promise) = self.world.book().write(inode, stripes.clone());
        let at = (stripes.start * STRIPE) as u64;
        let write = async {
            match file.try_write(Some(at), &bytes, false) {
                Some(done) => done.map(drop),
                None => file.write(Some(at), &bytes, false).await.map(drop),
            }
        };
        match self
            .finish(&format!("write of {stripes:?} of {inode}"), write)
            .await
        {
            Ok(()) => self.world.book().written(&promise),
            Err(_) => self.close_after_error(inode),
        }
    }

    async fn promised(
        &mut self,
        what: &str,
        keep: impl Fn(&World, &Promise),
        operation: impl AsyncFn(&OpenFile) -> Result<(), Error>,
    ) {
        let Some((inode, file)) = self.pick() else {
            return;
        };
        let promise = self.world.book().promise(inode);
        match self
            .finish(&format!("{what} of {inode}"), operation(&file))
            .await
        {
            Ok(()) => keep(&self.world, &promise),
            Err(_) => self.close_after_error(inode),
        }
    }

    async fn sync(&mut self) {
        let keep = |world: &World, promise: &Promise| {
            world.book().synced(promise);
            world.promise();
        };
        self.promised("fsync", keep, async |file| file.fsync().await)
            .await;
    }

    async fn close(&mut self) {
        let keep = |world: &World, promise: &Promise| world.book().closed(promise);
        self.promised("close", keep, async |file| file.flush().await)
            .await;
    }

    /// Closes a file after an error, as an application would. It may be reopened later.
    fn close_after_error(&mut self, inode: InodeId) {
        self.world.book().failed(inode);
        if let Some(at) = self.open.iter().position(|open| open.inode == inode) {
            self.open.swap_remove(at).file.release();
        }
    }

    async fn reopen(&mut self) {
        let Some((text, inode)) = self.named() else {
            return;
        };
        if self.open.iter().any(|open| open.inode == inode) || !self.world.book().knows(inode) {
            return;
        }
        let name = name(&text);
        let opened = async {
            let found = self.dfs.lookup(self.home, &name).await?;
            let opened = self.dfs.open(found.inode, OpenHow::default()).await?;
            Ok((found.inode, opened.file))
        };
        if let Ok((found, file)) = self.finish(&format!("open of {inode}"), opened).await {
            self.saw(&text, Some(found));
            if self.world.book().knows(found) {
                self.world.book().opened(found);
                self.open.push(Open { inode: found, file });
            }
        }
    }

    fn saw(&self, text: &str, seen: Option<InodeId>) {
        if self.cuts == self.world.book().cuts {
            let checked = self.world.names(self.number).check(text, seen, self.cuts);
            if let Err(wrong) = checked {
                let client_name = Place::Client(self.number).name();
                self.world
                    .book()
                    .violated(format!("{client_name}: {wrong}"));
            }
        }
    }

    async fn read_own(&mut self) {
        let Some((inode, file)) = self.pick() else {
            return;
        };
        self.read(inode, &file, Expecting::Written).await;
    }

    async fn read(&self, inode: InodeId, file: &OpenFile, how: Expecting) {
        let stripes = self.draw_stripes();
        let first = stripes.start;
        let least = self.world.book().expect(inode, stripes.clone(), how);
        let cuts = self.world.book().cuts;
        let read = read(file, first * STRIPE, stripes.len() * STRIPE);
        let what = format!("read of {stripes:?} of {inode}");
        let Ok(bytes) = self.finish(&what, read).await else {
            return;
        };
        // A power cut during the read may have voided the expectation.
        if cuts == self.world.book().cuts {
            let client_name = Place::Client(self.number).name();
            self.world
                .book()
                .check(&client_name, inode, first, &least, &bytes);
        }
    }

    async fn read_others(&mut self) {
        let others = self.world.clients();
        let other = 1 + below(others);
        let files = self.world.names(other).files();
        let (Some((text, inode)), Some((home, _))) = (
            files.get(below(files.len().max(1))).cloned(),
            self.world.names(other).home,
        ) else {
            return;
        };
        let name = name(&text);
        let opened = async {
            let found = self.dfs.lookup(home, &name).await?;
            let opened = self.dfs.open_to_read(found.inode).await?;
            Ok((found.inode, opened.file))
        };
        let Ok((found, file)) = self.finish("open of another's", opened).await else {
            return;
        };
        if found == inode && self.world.book().knows(inode) {
            let mut calm = self.world.masters.places();
            calm.extend([Place::Client(other), Place::Client(self.number)]);
            let is_calm = calm.iter().all(|place| self.world.calm(*place) > CALM);
            let how = match is_calm || self.world.is_slow {
                true => Expecting::Written,
                false => Expecting::Promised,
            };
            self.read(inode, &file, how).await;
        }
        file.release();
    }

    /// Verifies the surviving names after a power cut. The client resumes only after that, and
    /// retries if a lookup fails or another cut happens.
    async fn verify_names(&mut self, cuts: u64) {
        let all = self.world.names(self.number).all();
        let mut seen = Vec::new();
        for text in all {
            let name = name(&text);
            let found = self.finish("lookup", self.dfs.lookup(self.home, &name));
            match found.await {
                Ok(attr) => seen.push((text, Some(attr.inode))),
                Err(Error::Refused(FsError::NotFound)) => seen.push((text, None)),
                Err(_) => return,
            }
        }
        let Ok(numbers) = self.finish("readdir", numbers(&self.dfs, self.order)).await else {
            return;
        };
        if cuts != self.world.book().cuts {
            return;
        }
        self.cuts = cuts;
        for (text, seen) in seen {
            self.saw(&text, seen);
        }
        let checked = self.world.names(self.number).order.check(&numbers, true);
        if let Err(wrong) = checked {
            let client_name = Place::Client(self.number).name();
            self.world
                .book()
                .violated(format!("{client_name}: {wrong}"));
        }
    }

    /// Ends the workload by syncing and closing all files.
    async fn rest(mut self) {
        for open in std::mem::take(&mut self.open) {
            let promise = self.world.book().promise(open.inode);
            if self.finish("last fsync", open.file.fsync()).await.is_ok() {
                self.world.book().synced(&promise);
            }
            open.file.release();
        }
        let Client { world, dfs, .. } = self;
        // A session that cannot be closed is no longer renewed, and expires.
        let _ = dfs.shutdown(Duration::from_secs(100)).await;
        drop(dfs);
        world.client_is_done();
        std::future::pending::<()>().await;
    }
}

async fn make_home(dfs: &Dfs, number: usize) -> Result<(InodeId, InodeId), Error> {
    let make = async |parent, text: &str| {
        let name = name(text);
        match dfs
            .make(parent, &name, Make::Directory, 0o755, CALLER)
            .await
        {
            Err(Error::Refused(FsError::Exists)) => Ok(dfs.lookup(parent, &name).await?.inode),
            made => Ok::<_, Error>(made?.inode),
        }
    };
    let home = make(InodeId::ROOT, &Place::Client(number).name()).await?;
    let order = make(home, "order").await?;
    dfs.sync_names().await?;
    Ok((home, order))
}

/// Returns the numeric names in a directory.
pub(crate) async fn numbers(dfs: &Dfs, directory: InodeId) -> Result<BTreeSet<u64>, Error> {
    let mut seen = BTreeSet::new();
    let mut after = Cookie::default();
    loop {
        let listing = dfs.readdir(directory, after, 1000, false).await?;
        for entry in &listing.entries {
            let text = String::from_utf8_lossy(entry.name.as_bytes()).into_owned();
            seen.extend(text.parse::<u64>().ok());
        }
        match listing.entries.last() {
            Some(last) if !listing.complete => after = last.cookie,
            _ => return Ok(seen),
        }
    }
}

/// Reads up to `len` bytes from offset `at`.
pub(crate) async fn read(file: &OpenFile, at: usize, len: usize) -> Result<Bytes, Error> {
    let mut all = Vec::with_capacity(len);
    while all.len() < len {
        let at = (at + all.len()) as u64;
        let left = u32::try_from((len - all.len()).min(128 << 10)).expect("not much");
        let part = match file.try_read(at, left) {
            Some(read) => read?,
            None => file.read(at, left).await?,
        };
        if part.is_empty() {
            break;
        }
        all.extend_from_slice(&part);
    }
    Ok(all.into())
}
