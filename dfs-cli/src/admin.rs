//! Client of the master's admin service: connects with a deadline, sends requests, resolves paths.

mod facts;
pub(crate) mod leader;
mod paths;
pub(crate) mod patience;
pub(crate) mod retry;
mod squash;

pub(crate) use dfs_client::tree::this_user;

use crate::{
    args,
    failure::{Cause, Failure, NO_REPLY},
    keyring::{catch_up, keyring, keyring_for, recertified, renewer},
    mounts::relay::{self, Root, relay},
    place::{self, Masters, Place},
    text::printable,
};
use dfs_proto::{
    attr::{Attr, FileKind},
    error::FsError,
    id::{InodeId, MinionId},
    service::Status,
    service::{AdminClient, Condition, Fleet, GroupStatus, Hindrances, LastCopies, MachineStatus},
    service::{POLICIES_PER_ANSWER_MAX, PolicyStatus, QUOTAS_PER_ANSWER_MAX, QuotaStatus},
    wire::{Address, Client, GROUP_REVISION, Keyring, Revised, within},
    wire::{MACHINES_REVISION, SIZE_REVISION, UPKEEP_REVISION},
};
use futures::future::OptionFuture;
use nix::{
    errno::Errno,
    unistd::{AccessFlags, access, geteuid},
};
use std::{path::Path, time::Duration};
use tarpc::client::RpcError;
use tokio::time::Instant;

/// Timeout for one page of a listing, once the master has responded.
pub(crate) const PAGE_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for a scan of all blocks.
pub(crate) const SCAN_TIMEOUT: Duration = Duration::from_secs(600);

/// Maximum number of symbolic links followed in one path.
const LINKS_MAX: u32 = 40;

/// `ask!(admin, "quotas", quotas_of(inode))` sends one request through [`Admin::call`]. A last
/// argument replaces [`PAGE_TIMEOUT`].
macro_rules! ask {
    ($admin:expr, $what:expr, $call:ident($($argument:expr),*)) => {
        ask!($admin, $what, $call($($argument),*), $crate::admin::PAGE_TIMEOUT)
    };
    ($admin:expr, $what:expr, $call:ident($($argument:expr),*), $timeout:expr) => {
        $admin.call($what, $admin.client.$call(dfs_proto::wire::within($timeout), $($argument),*))
    };
}
pub(crate) use ask;
pub(crate) use patience::ask_patiently;

/// Returns `None` for a call that this identity may not make, or that an earlier build lacks.
pub(crate) fn if_offered<T>(answer: Result<T, Failure>) -> Result<Option<T>, Failure> {
    match answer {
        Err(
            Failure::Untrusted(_)
            | Failure::Declined(_)
            | Failure::Refused {
                source: FsError::Denied(_) | FsError::Invalid(_),
                ..
            },
        ) => Ok(None),
        answer => answer.map(Some),
    }
}

/// A connection to a master.
pub(crate) struct Admin {
    pub(crate) client: AdminClient,
    /// The protocol revision of the master. A relay states none, and counts as 0 or 1: see [`Admin::try_since`].
    revision: u8,
    pub(crate) masters: Masters,
    /// Address of the connected master.
    pub(crate) address: Address,
    /// Deadline for the first reply.
    first: Instant,
    /// Set if a mount relays the requests: the explanation for those that it rejects.
    pub(crate) relayed: Option<String>,
}

impl Admin {
    /// Connects to a master selected by the arguments or their defaults.
    pub(crate) async fn of(named: &args::Master) -> Result<Admin, Failure> {
        Admin::reach(place::masters(named)?, named.timeout).await
    }

    /// Connects, and asks questions that change nothing. They are repeated on a new link if the
    /// first one closes early, as it does at an election.
    pub(crate) async fn inquire<T>(
        named: &args::Master,
        questions: impl AsyncFn(&Admin) -> Result<T, Failure>,
    ) -> Result<(Admin, T), Failure> {
        let mut asked = None;
        let attempt = async |_| {
            asked = None;
            questions(asked.insert(Admin::of(named).await?)).await
        };
        let mut answers = retry::Retry::FAILOVERS
            .within(named.timeout)
            .run(attempt)
            .await;
        let Some(admin) = asked else {
            return Err(answers.err().expect("only a failed dial leaves no link"));
        };
        // A link that drops large packets opens, but carries no answer. A nearer master may know that.
        if let (Err(Failure::Unreachable { why, .. }), [nearest, ..], None) =
            (&mut answers, &admin.masters.addresses[..], &admin.relayed)
            && *nearest != admin.address
        {
            *why += &leader::alarms(keyring(), nearest).await;
        }
        Ok((admin, answers?))
    }

    /// Connects to the master that serves `path`, and locates the path in its file system.
    pub(crate) async fn of_path(
        named: &args::Master,
        path: &Path,
    ) -> Result<(Admin, Place), Failure> {
        let place = place::place(named, path)?;
        let admin = Admin::of_place(&place, named.timeout).await?;
        Ok((admin, place))
    }

    /// Like [`Admin::of_path`], and resolves the path through all symbolic links.
    pub(crate) async fn of_file(
        master: &args::Master,
        path: &Path,
    ) -> Result<(Admin, Place, Attr), Failure> {
        let (admin, place) = Admin::of_path(master, path).await?;
        let attr = admin.find_present(&place, true).await?;
        Ok((admin, place, attr))
    }

    /// Like [`Admin::find`] for a typed path, whose error says so if it leads into a snapshot.
    pub(crate) async fn find_present(&self, place: &Place, follow: bool) -> Result<Attr, Failure> {
        let found = self.find(place, follow).await;
        found.map_err(|failure| paths::explain_past(place, failure))
    }

    /// Connects so that `place` has the meaning that it has on its mount. A mount of another
    /// identity may have another root; it then resolves the path itself.
    pub(crate) async fn of_place(place: &Place, timeout: Duration) -> Result<Admin, Failure> {
        let mut admin = Admin::reach(place.masters.clone(), timeout).await?;
        let (Some(point), None) = (&place.mounted, &admin.relayed) else {
            return admin.check_top(place, timeout).await.map(|()| admin);
        };
        let remedy = |why| format!("{} {why}: use --master and the whole path", point.display());
        match relay::root(point, timeout).await {
            Root::Found(mount, root, _) if root.btime != admin.find_exact(b"/").await?.btime => {
                (admin.client, admin.revision) = (mount.client, mount.revision);
                admin.relayed = Some(remedy("has the root of another identity"));
            }
            Root::Found(mount, _, true) if !is_administrator() => {
                (admin.client, admin.revision) = (mount.client, mount.revision);
                admin.relayed = Some(remedy("maps ids or squashes root"));
            }
            // The path could name another file below this identity's root.
            Root::Unanswered => {
                let why = remedy("does not answer (see `dfs mounts`), so its root is unknown");
                return Err(Failure::SilentMount(why));
            }
            _ => {}
        }
        admin.check_top(place, timeout).await.map(|()| admin)
    }

    /// Refuses a place in a mounted subdirectory that has moved, because its path names other files.
    pub(crate) async fn check_top(&self, place: &Place, timeout: Duration) -> Result<(), Failure> {
        let Some(mount) = place.mount().filter(|mount| mount.subdir().is_some()) else {
            return Ok(());
        };
        let top = mount.top().into_os_string().into_encoded_bytes();
        paths::compare_top(&mount, self.find_exact(&top).await, timeout).await
    }

    /// Connects to the first master that responds within `timeout`.
    pub(crate) async fn reach(masters: Masters, timeout: Duration) -> Result<Admin, Failure> {
        let first = Instant::now() + timeout;
        // A dial without a key would be logged as refused at the master.
        if let (Some(point), [address, ..]) = (&masters.mount, &masters.addresses[..])
            && lacks_key(address)
            && let Some(Revised { client, revision }) = relay(point).await
        {
            let why = "this request needs an identity: run it with sudo on a master's machine, or name one with --identity. `df .` shows your quota without one";
            let (address, relayed) = (address.clone(), Some(why.to_owned()));
            return Ok(Admin {
                client,
                revision,
                masters,
                address,
                first,
                relayed,
            });
        }
        let keyring = masters.addresses.first().map_or_else(keyring, keyring_for);
        let (address, link, delay) = 'dialed: {
            // A dial with outdated certificates would be logged as refused.
            if let Some(renewed) = recertified() {
                match leader::dial(&masters, &Keyring::of(renewed.clone()), timeout).await {
                    Ok(dialed) => break 'dialed keyring.replace(renewed).map(|()| dialed)?,
                    Err(Failure::Untrusted(_)) => {}
                    Err(failure) => return Err(failure),
                }
            }
            leader::dial(&masters, keyring, timeout).await?
        };
        let first = first + delay;
        catch_up(&renewer(&address), first.duration_since(Instant::now()) / 2).await;
        let Revised { client, revision } = Revised::over(link);
        Ok(Admin {
            client,
            revision,
            address,
            masters,
            first,
            relayed: None,
        })
    }

    /// The masters, unless the leader's build predates groups. Such a relay closes the link.
    pub(crate) async fn group(&self) -> Result<Option<GroupStatus>, Failure> {
        if self.relayed.is_none() && self.revision < GROUP_REVISION {
            return Ok(None);
        }
        let mut group = match ask!(self, "the masters", masters()).await {
            Err(Failure::Untrusted(_)) if self.relayed.is_some() => return Ok(None),
            listed => listed?,
        };
        if group.masters.len() > 1 {
            let call = async |link: AdminClient| link.masters_behind(within(PAGE_TIMEOUT)).await;
            for (member, why) in self
                .try_since(SIZE_REVISION, call)
                .await?
                .unwrap_or_default()
            {
                if let Some(one) = group.masters.iter_mut().find(|one| one.member == member) {
                    one.behind = Some(why);
                }
            }
        }
        Ok(Some(group))
    }

    /// Makes a call about the status, if the leader has its `revision` and any relay offers it.
    pub(crate) async fn try_since<T>(
        &self,
        revision: u8,
        call: impl AsyncFnOnce(AdminClient) -> Result<Result<T, FsError>, RpcError>,
    ) -> Result<Option<T>, Failure> {
        if self.relayed.is_none() && self.revision < revision {
            return Ok(None);
        }
        if_offered(self.call("status", call(self.own_link().await)).await)
    }

    /// Rejects the calls of revision 4 for an earlier master, which would close the link.
    pub(crate) fn require_machines(&self) -> Result<(), Failure> {
        let why = "the leading master runs an earlier build; upgrade it first";
        (self.revision >= MACHINES_REVISION || self.relayed.is_some())
            .then_some(())
            .ok_or_else(|| Failure::Declined(why.to_owned()))
    }

    /// The machines.
    pub(crate) async fn fleet(&self) -> Result<Fleet, Failure> {
        self.require_machines()?;
        let client = self.own_link().await;
        self.call("the machines", client.fleet(within(PAGE_TIMEOUT)))
            .await
    }

    /// A relay of an earlier build closes the link on a later call, so such a call gets its own.
    pub(crate) async fn own_link(&self) -> AdminClient {
        let point = self.relayed.as_ref().and(self.masters.mount.as_deref());
        let own = OptionFuture::from(point.map(relay)).await.flatten();
        own.map_or_else(|| self.client.clone(), |own| own.client)
    }

    /// Whether the leader has the calls of revision 8.
    pub(crate) fn has_upkeep(&self) -> bool {
        self.revision >= UPKEEP_REVISION
    }

    /// Whether to try the calls that name users. An earlier relay closes the link on them.
    pub(crate) fn may_name_users(&self) -> bool {
        self.relayed.is_some() || self.revision >= dfs_proto::wire::USERS_REVISION
    }

    /// Whether the leader has the calls of revision 10.
    pub(crate) fn has_long_jobs(&self) -> bool {
        self.revision >= SIZE_REVISION
    }

    /// Rejects the calls of revision 8 for an earlier master, which would close the link.
    pub(crate) fn require_upkeep(&self) -> Result<(), Failure> {
        let earlier = || "the leading master runs an earlier build; upgrade it first".to_owned();
        let why = || Failure::Declined(self.relayed.clone().unwrap_or_else(earlier));
        self.has_upkeep().then_some(()).ok_or_else(why)
    }

    /// Whether the leader and any relay have the calls about the past. A relay states no revision.
    pub(crate) async fn has_past(&self) -> Result<bool, Failure> {
        if self.relayed.is_none() {
            return Ok(self.has_upkeep());
        }
        let client = self.own_link().await;
        let asked = self.call("status", client.condition(within(PAGE_TIMEOUT), true));
        Ok(if_offered(asked.await)?.is_some())
    }

    /// Whether the leader and any relay have `diff` and `poll_erase`.
    pub(crate) async fn has_diff(&self) -> Result<bool, Failure> {
        if self.relayed.is_none() {
            return Ok(self.has_long_jobs());
        }
        let (client, asker) = (
            self.own_link().await,
            dfs_proto::service::Asker::privileged(),
        );
        let asked = client.diff(within(PAGE_TIMEOUT), asker, Default::default());
        Ok(if_offered(self.call("status", asked).await)?.is_some())
    }

    /// Rejects the calls about the past for an earlier master or relay.
    pub(crate) async fn require_past(&self) -> Result<(), Failure> {
        let why = "a master or this mount runs an earlier release; upgrade all masters first, then run `dfs reload`";
        let has_past = self.has_past().await?.then_some(());
        has_past.ok_or_else(|| Failure::Declined(why.to_owned()))
    }

    /// The cluster's health. With an earlier master or relay, it has no labels, mounts and drains.
    pub(crate) async fn condition(&self, is_first: bool) -> Result<Condition, Failure> {
        let left = match is_first {
            true => self.first.duration_since(Instant::now()),
            false => PAGE_TIMEOUT,
        };
        if self.has_upkeep() || self.relayed.is_some() {
            let client = self.own_link().await;
            match self
                .call("status", client.condition(within(left), true))
                .await
            {
                Err(Failure::Untrusted(_) | Failure::Refused { .. }) if self.relayed.is_some() => {}
                answer => return answer,
            }
        }
        Ok(Condition {
            status: ask!(self, "status", status(), left).await?,
            fleet: if_offered(self.fleet().await)?.unwrap_or_default(),
            mounts: Vec::new(),
            drains: Vec::new(),
            named: Default::default(),
            offsite: None,
            cold: None,
        })
    }

    /// The data that only these minions have, if there is any and the master can tell.
    pub(crate) async fn last_copies(
        &self,
        minions: &[MinionId],
        leave: bool,
    ) -> Result<Option<LastCopies>, Failure> {
        if minions.is_empty() || !self.has_upkeep() {
            return Ok(None);
        }
        let last = ask!(
            self,
            "the last copies",
            last_copies(minions.to_vec(), leave),
            SCAN_TIMEOUT
        );
        Ok(Some(last.await?).filter(|last| last.blocks > 0))
    }

    /// Names the files that --lose-blocks is about to give up.
    pub(crate) async fn announce_loss(
        &self,
        minions: &[MinionId],
        leave: bool,
    ) -> Result<(), Failure> {
        if let Some(last) = self.last_copies(minions, leave).await? {
            eprintln!(
                "dfs: giving up {}",
                dfs_host::report::last_copies_lines(&last)
            );
        }
        Ok(())
    }

    /// The reasons against stopping a machine now.
    pub(crate) async fn hindrances(&self, name: &str) -> Result<Hindrances, Failure> {
        ask!(
            self,
            "the machine",
            hindrances(name.to_owned()),
            SCAN_TIMEOUT
        )
        .await
    }

    /// The machine with this name. Case and a domain matter only where they distinguish two.
    pub(crate) async fn machine(&self, name: &str) -> Result<MachineStatus, Failure> {
        let mut all = self.fleet().await?.machines;
        let names: Vec<_> = all.iter().map(|one| one.name.as_str()).collect();
        match crate::network::named(&names, name)[..] {
            [at] => Ok(all.swap_remove(at)),
            _ => Err(Failure::Declined(format!(
                "no one machine is named {name:?}; there are: {}",
                printable(names.join(", ").as_bytes())
            ))),
        }
    }

    /// Rejects the calls of revision 1 for an earlier master, which would close the link.
    pub(crate) fn require_recent(&self, what: &str) -> Result<(), Failure> {
        let why = "the master runs an earlier build; upgrade and restart it";
        match self.revision {
            0 => self.answer(what, Ok(Err(FsError::Invalid(why.to_owned())))),
            _ => Ok(()),
        }
    }

    /// The client for calls that depend on the revision.
    pub(crate) fn revised(&self) -> Revised<AdminClient> {
        let (client, revision) = (self.client.clone(), self.revision);
        Revised { client, revision }
    }

    /// The state of the cluster.
    pub(crate) async fn status(&self) -> Result<Status, Failure> {
        let left = self.first.duration_since(Instant::now());
        ask!(self, "status", status(), left).await
    }

    /// The state of the cluster, at any time after the first request.
    pub(crate) async fn status_again(&self) -> Result<Status, Failure> {
        ask!(self, "status", status()).await
    }

    /// Returns all quotas, sorted by path.
    pub(crate) async fn quotas(&self) -> Result<Vec<QuotaStatus>, Failure> {
        let mut quotas = Vec::new();
        let mut after = InodeId(0);
        loop {
            let page = ask_patiently!(self, "quotas", quotas(after, QUOTAS_PER_ANSWER_MAX)).await?;
            let Some(last) = page.last() else { break };
            after = last.directory;
            quotas.extend(page);
        }
        quotas.sort_by(|a, b| a.path.cmp(&b.path));
        Ok(quotas)
    }

    /// Returns all policies, sorted by path.
    pub(crate) async fn policies(&self) -> Result<Vec<PolicyStatus>, Failure> {
        let mut policies: Vec<PolicyStatus> = Vec::new();
        loop {
            let after = policies.last().map_or(InodeId(0), |last| last.directory);
            let page =
                ask_patiently!(self, "policies", policies(after, POLICIES_PER_ANSWER_MAX)).await?;
            if page.is_empty() {
                policies.sort_by(|a, b| a.path.cmp(&b.path));
                return Ok(policies);
            }
            policies.extend(page);
        }
    }

    /// Resolves a path through symbolic links. A final link is followed only if `follow` is set.
    pub(crate) async fn find(&self, place: &Place, follow: bool) -> Result<Attr, Failure> {
        self.resolve(&mut place.clone(), follow).await
    }

    /// Like [`Admin::find`], and replaces the links in the path, also if its end is missing.
    pub(crate) async fn resolve(&self, place: &mut Place, follow: bool) -> Result<Attr, Failure> {
        let shown = printable(&place.path);
        for _ in 0..=LINKS_MAX {
            let (path, end) = (&place.path, place.path.len());
            Box::pin(self.check_searchable(path)).await?;
            let (at, found) = match self.find_exact(path).await {
                Ok(attr) if attr.kind == FileKind::Symlink && follow => (end, attr),
                Ok(attr) => return Ok(attr),
                // An intermediate component may be a symbolic link.
                Err(refused) => match self.first_link(path).await? {
                    Some(link) => link,
                    None => return Err(refused),
                },
            };
            let target = ask!(self, "the link", target(found.inode)).await?;
            place.path = paths::joined(place, at, &target)?;
        }
        Err(Failure::Loop(shown))
    }

    async fn find_exact(&self, path: &[u8]) -> Result<Attr, Failure> {
        let left = self.first.duration_since(Instant::now());
        let (what, left) = (printable(path), left.max(PAGE_TIMEOUT));
        ask!(self, &what, find(path.to_vec().into()), left).await
    }

    /// Returns the first symbolic link in a path, with the length of the prefix that names it.
    async fn first_link(&self, path: &[u8]) -> Result<Option<(usize, Attr)>, Failure> {
        let slashes = path.iter().enumerate().filter(|(_, b)| **b == b'/');
        for (end, _) in slashes.skip(1) {
            match self.find_exact(&path[..end]).await {
                Ok(attr) if attr.kind == FileKind::Symlink => return Ok(Some((end, attr))),
                Ok(_) => {}
                Err(Failure::Refused { .. }) => return Ok(None),
                Err(other) => return Err(other),
            }
        }
        Ok(None)
    }

    /// Awaits a call; `what` names it in an error.
    pub(crate) async fn call<T>(
        &self,
        what: &str,
        call: impl Future<Output = Result<Result<T, FsError>, RpcError>>,
    ) -> Result<T, Failure> {
        self.answer(what, call.await)
    }

    /// Maps a reply to its value or a failure; `what` names the request.
    pub(crate) fn answer<T>(
        &self,
        what: &str,
        answer: Result<Result<T, FsError>, RpcError>,
    ) -> Result<T, Failure> {
        match (&self.relayed, &answer) {
            (None, _) | (_, Err(RpcError::DeadlineExceeded)) => {}
            (Some(_), Ok(Err(FsError::Unavailable(why)))) => {
                let (why, asked) = (format!("{why}{NO_REPLY}"), self.masters.because.clone());
                return Err(Failure::Unreachable {
                    why,
                    asked,
                    cause: Cause::Failover,
                });
            }
            // The relay has rejected the request or the user.
            (Some(why), Err(_)) => return Err(Failure::Untrusted(why.clone())),
            (Some(_), Ok(_)) => {}
        }
        match answer {
            Ok(Ok(value)) => Ok(value),
            Ok(Err(source)) => Err(Failure::Refused {
                what: what.to_owned(),
                source,
            }),
            Err(error) => Err(Failure::Unreachable {
                cause: match error {
                    RpcError::DeadlineExceeded => Cause::Silence,
                    _ => Cause::Failover,
                },
                why: match error {
                    RpcError::DeadlineExceeded => {
                        format!("{} did not answer in time", self.address)
                    }
                    other => format!("{}: {other}{NO_REPLY}", self.address),
                },
                asked: self.masters.because.clone(),
            }),
        }
    }
}

/// Whether this is root with more than a client's key.
pub(crate) fn is_administrator() -> bool {
    let role = keyring().principal().map(|one| one.role);
    geteuid().is_root() && role != Some(dfs_trust::Role::Client)
}

/// Whether this user has no key for a master's port, or no permission for its socket.
fn lacks_key(address: &Address) -> bool {
    match address {
        Address::Unix(socket) => access(socket, AccessFlags::W_OK) == Err(Errno::EACCES),
        _ => keyring().principal().is_none(),
    }
}
