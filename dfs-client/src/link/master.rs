//! The connection to the master: sessions, and requests that retry across reconnects until the
//! operation timeout.

mod calls;
mod change;
mod clock;
mod distance;
mod drain;
mod group;
mod removals;
mod renewal;
mod succession;

pub(crate) use clock::MasterClock;

use super::{
    lease::{Lease, Reply, Source},
    session::{ActivitySource, Session},
    tickets::Tickets,
    waits::{Wait, Waits},
};
use crate::{
    error::Error,
    outbox::{Backlog, Losses, Window},
    settings::Settings,
};
use dfs_host::{
    clock::Clock,
    journal::{Journal, Recorded},
};
use dfs_proto::{
    change::Logged,
    error::FsError,
    extent::FileRange,
    id::{FilesystemId, InodeId, SessionId},
    service::MasterClient,
    session::{LockWish, SessionGrant, SessionHello},
    time::Timestamp,
    view::View,
    wire::{
        DialError, Keyring, Masters, Pool, PoolSettings, Renewer, Revised, unless_silent, within,
    },
};
use parking_lot::{Mutex, RwLock};
use std::{
    collections::BTreeSet,
    future::Future,
    pin::pin,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};
use tarpc::{client::RpcError, context::Context};
use tokio::{sync::watch, time::Instant};
use tokio_util::sync::CancellationToken;

/// `ask!(master, "attributes", getattr(inode))` is [`Master::ask`] for a call about the inode in its
/// first argument. Each attempt clones the arguments.
macro_rules! ask {
    ($master:expr, $what:literal, $call:ident($inode:ident $(, $argument:ident)*)) => {
        $master.ask($what, $inode, |client, context, session| {
            $(let $argument = $argument.clone();)*
            async move { client.$call(context, session, $inode $(, $argument)*).await }
        })
    };
}
pub(crate) use ask;

/// The silence of its link after which a request is resent.
const SILENCE_MAX: Duration = Duration::from_secs(15);

/// The time after which it is resent over a busy link.
const ATTEMPT_MAX: Duration = Duration::from_secs(120);

/// How long a brief client waits for its first session. The usual cause is a wrong address.
const FIRST_ANSWER_MAX: Duration = Duration::from_secs(10);

/// Timeout of a best-effort report to the master.
const REPORT_MAX: Duration = Duration::from_secs(5);

/// The first and the maximum pause between attempts.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(200));

/// A link to a master.
type MasterLink = Revised<MasterClient>;

/// The connection to the current master.
pub(crate) struct Master {
    pub(crate) lease: Arc<Lease>,
    pub(crate) activity: Mutex<Option<Weak<dyn ActivitySource>>>,
    pool: Pool<MasterLink>,
    masters: Masters,
    distance: distance::Distance,
    settings: Arc<Settings>,
    clock: Arc<dyn Clock>,
    /// Current waits, for diagnostics.
    waits: Waits,
    filesystem: Arc<OnceLock<FilesystemId>>,
    session: RwLock<Option<Arc<Session>>>,
    opening: tokio::sync::Mutex<()>,
    pub(crate) time: Arc<MasterClock>,
    seen_index: AtomicU64,
    /// The same without the batches of redo commits, which a replay can repeat.
    pub(crate) relied_index: AtomicU64,
    /// A renewal that takes effect once all events up to this number are processed.
    withheld: Mutex<Option<(Duration, u64)>>,
    synced_index: AtomicU64,
    /// The last processed event.
    heard: AtomicU64,
    /// Counts requests that had to dial, and those whose link broke.
    losses: watch::Sender<u64>,
    grant: Mutex<Option<SessionGrant>>,
    /// Whether the last call reached the master.
    is_linked: AtomicBool,
    restore: renewal::Restore,
    /// Whether new sessions are brief, if the master knows such sessions.
    pub(crate) is_brief: AtomicBool,
    /// Whether the master denies this client a new session, so that the backlog cannot be delivered.
    pub(crate) is_denied: watch::Sender<bool>,
    /// Acknowledged changes that no lease covers.
    pub(crate) backlog: Backlog,
    /// Acknowledged changes that are or may be lost.
    pub(crate) lost: Losses,
    pub(crate) removals: removals::Removals,
    /// Cancelled when the client stops, which ends its background work.
    pub(crate) stopped: CancellationToken,
    /// Cancelled once a successor's cache holder takes invalidations.
    pub(crate) attached: OnceLock<CancellationToken>,
    /// The mounted directory, and its path unless it is the root.
    pub(crate) top: Mutex<(InodeId, String)>,
    /// The volumes that this client has last found to be its own.
    pub(crate) owned: Mutex<BTreeSet<InodeId>>,
    pub(crate) journal: Journal,
    /// The session in the journal.
    recorded: Mutex<Option<(crate::record::SessionRecord, Recorded)>>,
}

/// The outcome of one attempt.
enum Verdict<T> {
    Answer(T),
    Refused(FsError),
    Again(String),
}

/// The two links to a master. A long poll must not queue behind large replies.
#[derive(Clone, Copy)]
enum Lane {
    Requests,
    Events,
}

impl Master {
    pub(crate) fn new(
        settings: Arc<Settings>,
        clock: Arc<dyn Clock>,
        waits: Waits,
        keyring: Keyring,
        journal: Journal,
    ) -> Result<Master, Error> {
        let parse = |text: &String| {
            let address = dfs_proto::mount::with_ports(text).parse();
            address.map_err(|_| Error::NotAnAddress(text.to_owned()))
        };
        let addresses = settings
            .master
            .iter()
            .map(parse)
            .collect::<Result<_, _>>()?;
        let filesystem: Arc<OnceLock<FilesystemId>> = Arc::default();
        let known = filesystem.clone();
        let pool = Pool::new(PoolSettings {
            bulk_links: 1,
            backoff_min: Duration::from_millis(20),
            backoff_max: Duration::from_millis(200),
            filesystem: Arc::new(move || known.get().copied()),
            keyring,
            ..PoolSettings::default()
        });
        Ok(Master {
            lease: Arc::default(),
            activity: Mutex::default(),
            distance: distance::Distance::default(),
            masters: group::follow(pool.settings(), addresses),
            pool,
            settings,
            clock,
            waits,
            filesystem,
            session: RwLock::new(None),
            opening: tokio::sync::Mutex::new(()),
            time: Arc::default(),
            seen_index: AtomicU64::new(0),
            relied_index: AtomicU64::new(0),
            withheld: Mutex::default(),
            synced_index: AtomicU64::new(0),
            heard: AtomicU64::new(0),
            losses: watch::Sender::new(0),
            grant: Mutex::new(None),
            is_linked: AtomicBool::new(true),
            restore: renewal::Restore::default(),
            is_brief: AtomicBool::new(false),
            is_denied: watch::Sender::new(false),
            backlog: Backlog::new(journal.clone()),
            lost: Losses::new(journal.clone()),
            removals: removals::Removals::new(),
            journal,
            recorded: Mutex::default(),
            stopped: CancellationToken::new(),
            attached: OnceLock::new(),
            top: Mutex::new((InodeId::ROOT, String::new())),
            owned: Mutex::default(),
        })
    }

    pub(crate) fn keyring(&self) -> &Keyring {
        self.pool.keyring()
    }

    pub(crate) fn renewer(&self) -> Renewer {
        Renewer::following(self.pool.settings().clone(), self.masters.clone())
    }

    /// The file system, as soon as it is known.
    pub(crate) fn filesystem(&self) -> Arc<OnceLock<FilesystemId>> {
        self.filesystem.clone()
    }

    /// Returns the current session, opening one if necessary.
    pub(crate) async fn session(&self) -> Result<Arc<Session>, Error> {
        if let Some(session) = self.live_session() {
            return Ok(session);
        }
        let after = self.settings.operation_timeout;
        let until = self.clock.monotonic() + after;
        let Ok(_opening) = tokio::time::timeout(after, self.opening.lock()).await else {
            return Err(self.timed_out("a new session", after, "another attempt is pending"));
        };
        if let Some(session) = self.live_session() {
            return Ok(session);
        }
        let session = self.open_session().await?;
        // The caller has already seen a timeout, so its operation must not proceed.
        match self.clock.monotonic() < until {
            true => Ok(session),
            false => Err(self.timed_out("a new session", after, "it took too long")),
        }
    }

    /// Returns the current session, unless it has ended.
    pub(crate) fn live_session(&self) -> Option<Arc<Session>> {
        let session = self.session.read();
        session.clone().filter(|s| !s.ended.is_cancelled())
    }

    /// Returns the newest session, even if it has ended.
    pub(crate) fn last_session(&self) -> Option<Arc<Session>> {
        self.session.read().clone()
    }

    async fn open_session(&self) -> Result<Arc<Session>, Error> {
        let hello = SessionHello {
            host: self.settings.host.clone(),
            purpose: self.settings.purpose.clone(),
        };
        let sent = self.clock.monotonic();
        let open = |link: MasterLink, context| {
            let hello = hello.clone();
            async move { link.open_session(context, hello).await }
        };
        let grant = self.until_answered("a new session", None, open).await?;
        let ours = *self.filesystem.get_or_init(|| grant.filesystem);
        if ours != grant.filesystem {
            let theirs = grant.filesystem;
            return Err(Error::OtherFilesystem { ours, theirs });
        }
        self.time.sample(grant.now, sent, self.clock.monotonic());
        let session = Arc::new(Session {
            id: grant.session,
            read_only: grant.read_only,
            squash: grant.squash,
            timing: grant.timing(),
            squashes_root: AtomicBool::new(false),
            ended: CancellationToken::new(),
            window: Window::after(self.lease.abandoned(), self.journal.clone()),
            tickets: Tickets::new(grant.session, 1),
            synced: AtomicU64::new(0),
            has_outbox: AtomicBool::new(false),
            has_short_leases: AtomicBool::new(false),
            is_brief: self.is_brief.load(Ordering::Relaxed),
            confirmed_epoch: AtomicU64::new(0),
        });
        Box::pin(self.learn_squash(&session)).await?;
        tracing::info!(session = %session.id, "opened a session");
        // Leases do not carry over from an earlier session.
        self.lease.forget_all();
        self.is_denied.send_replace(false);
        self.lease.note_heard(u64::MAX);
        self.heard.store(0, Ordering::Release);
        *self.withheld.lock() = None;
        let unsynced = self.lost.begin(session.id, self.clock.monotonic());
        self.seen_index.store(unsynced, Ordering::Release);
        self.relied_index.store(0, Ordering::Release);
        self.renew_lease(&session, sent);
        tokio::select! {
            biased;
            () = Box::pin(self.open_outbox(&session)) => {}
            () = Box::pin(self.introduce(&session)) => {}
        }
        *self.grant.lock() = Some(grant);
        *self.session.write() = Some(session.clone());
        Ok(session)
    }

    /// Takes the latest session's grant, whose roster is the starting point for events.
    pub(crate) fn take_grant(&self) -> Option<SessionGrant> {
        self.grant.lock().take()
    }

    /// Reports that all writes before event `number` are committed. If the report is lost, the
    /// later acknowledgement of the event implies it.
    pub(crate) async fn committed(&self, session: &Session, number: u64) -> bool {
        let Ok((target, client)) = self.dial(Lane::Requests).await else {
            return false;
        };
        let reply = client.committed(within(REPORT_MAX), session.id, number);
        if let Err(error) = target.call(reply).await {
            tracing::debug!("could not report the completed flush to the master: {error}");
            return false;
        }
        true
    }

    /// Sends a read-only request, after the deferred changes of the inode that it is `about`.
    pub(crate) async fn ask<T, F, Answer>(
        &self,
        what: &'static str,
        about: impl Into<Option<InodeId>>,
        ask: F,
    ) -> Result<Reply<T>, Error>
    where
        F: Fn(MasterClient, Context, SessionId) -> Answer,
        Answer: Future<Output = Result<Result<Logged<T>, FsError>, RpcError>>,
    {
        let after = self.settings.operation_timeout;
        let answer = tokio::time::timeout(after, self.ask_on(what, about.into(), ask)).await;
        answer.unwrap_or_else(|_| Err(self.timed_out(what, after, "sessions keep ending")))
    }

    async fn ask_on<T, F, Answer>(
        &self,
        what: &'static str,
        about: Option<InodeId>,
        ask: F,
    ) -> Result<Reply<T>, Error>
    where
        F: Fn(MasterClient, Context, SessionId) -> Answer,
        Answer: Future<Output = Result<Result<Logged<T>, FsError>, RpcError>>,
    {
        loop {
            // Take the stamp first, so that a change of session invalidates it.
            let stamp = self.lease.stamp();
            let session = self.session().await?;
            if about.is_some() {
                match self.drain(&session, about).await {
                    Err(Error::SessionLost) => continue,
                    drained => drained?,
                }
                self.follow_for(what, about.as_slice()).await?;
            }
            let (id, round) = (session.id, self.backlog.fenced());
            let send = |link: MasterLink, context| {
                let query = ask(MasterClient::clone(&link), context, id);
                self.checked(&session, (link, context), query)
            };
            let deliveries = self.backlog.deliveries();
            match self.until_answered(what, None, send).await {
                // The reply may lack changes that the backlog no longer adds to it.
                Ok(_) if about.is_some() && deliveries != self.backlog.deliveries() => {}
                Err(Error::Refused(FsError::SessionEnded(_))) => self.end(&session),
                Err(Error::Refused(FsError::Lapsed)) => self.outwait_lapse(&session, round).await?,
                Ok(answer) => return Ok(self.reply(answer, stamp)),
                Err(error) => return Err(error),
            }
        }
    }

    /// Fetches a file's attributes and the layout of `part`.
    pub(crate) async fn view(&self, inode: InodeId, part: FileRange) -> Result<Reply<View>, Error> {
        let view = |client: MasterClient, context, session: SessionId| {
            let heard = self.heard.load(Ordering::Acquire);
            async move { client.view(context, session, inode, part, heard).await }
        };
        self.ask(drain::VIEW, inode, view).await
    }

    /// Changes whenever a request must dial, or its link breaks.
    pub(crate) fn losses(&self) -> watch::Receiver<u64> {
        self.losses.subscribe()
    }

    fn note_link_lost(&self) {
        self.losses.send_modify(|losses| *losses += 1);
    }

    fn reply<T>(&self, logged: Logged<T>, stamp: u64) -> Reply<T> {
        self.relied_index.fetch_max(logged.index, Ordering::AcqRel);
        self.repeatable_reply(logged, stamp)
    }

    fn repeatable_reply<T>(&self, logged: Logged<T>, stamp: u64) -> Reply<T> {
        let Logged {
            index,
            leased,
            writes,
            quota,
            answer,
        } = logged;
        self.seen_index.fetch_max(index, Ordering::AcqRel);
        let stamp = leased.then_some(stamp);
        let source = Source {
            index,
            stamp,
            quota,
            deferred: 0,
        };
        Reply {
            source,
            writes,
            answer,
        }
    }

    /// Long-polls the master until a lock would be granted; `false` means poll again. Cancel-safe.
    pub(crate) async fn await_lock(
        &self,
        session: &Session,
        inode: InodeId,
        wish: LockWish,
    ) -> Result<bool, Error> {
        let id = session.id;
        let wait = |client: MasterLink, context| async move {
            client.await_lock(context, id, inode, wish).await
        };
        let waited = self.until_answered("a lock", Some(session), wait).await;
        if let Err(Error::Refused(FsError::SessionEnded(_))) = waited {
            self.end(session);
            return Err(Error::SessionLost);
        }
        waited
    }

    /// Marks the session as ended, and moves its deferred changes to the backlog.
    pub(crate) fn end(&self, session: &Session) {
        if !session.ended.is_cancelled() {
            // A request of another thread may arrive after the client's own goodbye.
            if !self.stopped.is_cancelled() {
                tracing::warn!(session = %session.id, "the session ended");
            }
            let synced = self.synced_index.load(Ordering::Acquire);
            session.synced.store(synced, Ordering::Release);
            self.interrupt_with(session, || session.ended.cancel());
            self.record(session, |record| record.has_ended = true);
        }
    }

    /// Everything acknowledged up to this log index is in the master's synced log.
    pub(crate) fn synced_index(&self) -> u64 {
        self.synced_index.load(Ordering::Acquire)
    }

    /// Notes that everything up to this index is in the synced log.
    pub(crate) fn note_log_synced(&self, index: u64) {
        self.synced_index.fetch_max(index, Ordering::AcqRel);
        self.lost.note_synced(index);
    }

    /// The time for a change, by the estimate of the master's clock.
    pub(crate) fn now(&self) -> Timestamp {
        self.time.issue(self.clock.monotonic())
    }

    async fn until_answered<T, F, Answer>(
        &self,
        what: &'static str,
        session: Option<&Session>,
        send: F,
    ) -> Result<T, Error>
    where
        F: Fn(MasterLink, Context) -> Answer,
        Answer: Future<Output = Result<Result<T, FsError>, RpcError>>,
    {
        let mut timeout = self.settings.operation_timeout;
        if self.filesystem.get().is_none() && self.is_brief.load(Ordering::Relaxed) {
            timeout = timeout.min(FIRST_ANSWER_MAX);
        }
        let until = Instant::now() + timeout;
        let mut backoff = BACKOFF.0;
        let row = self.waits.write(Wait::Master { what, why: None });
        loop {
            if session.is_some_and(|s| s.ended.is_cancelled()) {
                return Err(Error::SessionLost);
            }
            let left = until.saturating_duration_since(Instant::now());
            let why = match self.attempt(left.min(ATTEMPT_MAX), &send).await {
                Verdict::Answer(answer) => return Ok(answer),
                Verdict::Refused(error) => return Err(error.into()),
                Verdict::Again(why) => why,
            };
            if Instant::now() + backoff >= until {
                return Err(self.timed_out(what, timeout, &why));
            }
            row.change(|wait| {
                *wait = Wait::Master {
                    what,
                    why: Some(why),
                };
            });
            self.masters.pause(backoff).await;
            backoff = (backoff * 2).min(BACKOFF.1);
        }
    }

    async fn attempt<T, F, Answer>(&self, left: Duration, send: &F) -> Verdict<T>
    where
        F: Fn(MasterLink, Context) -> Answer,
        Answer: Future<Output = Result<Result<T, FsError>, RpcError>>,
    {
        let (target, client) = match self.dial(Lane::Requests).await {
            Ok(dialed) => dialed,
            Err(error) => {
                self.is_linked.store(false, Ordering::Relaxed);
                self.note_link_lost();
                return self.unreachable(&error);
            }
        };
        let progress = || self.pool.progress(&target.addresses, false);
        let sent = pin!(send(client, within(left)));
        let reply = unless_silent(SILENCE_MAX, progress, target.call(sent)).await;
        let reply = reply.unwrap_or(Err(RpcError::DeadlineExceeded));
        self.is_linked.store(reply.is_ok(), Ordering::Relaxed);
        match reply {
            Ok(Ok(answer)) => Verdict::Answer(answer),
            Ok(Err(FsError::Unavailable(why))) => Verdict::Again(why),
            Ok(Err(error @ FsError::NotLeader { .. })) => Verdict::Again(error.to_string()),
            Ok(Err(error)) => Verdict::Refused(error),
            Err(error) => {
                self.pool.drop_link(&target.addresses);
                self.note_link_lost();
                Verdict::Again(error.to_string())
            }
        }
    }

    /// Judges a failed dial. A refusal is final for a new client and for a revoked identity.
    /// Otherwise the mount waits, because its machine may be joining at this moment.
    fn unreachable<T>(&self, error: &DialError) -> Verdict<T> {
        match error {
            DialError::BackingOff { last, .. } => return self.unreachable(last),
            // An earlier attempt of a change may have applied, so the caches are void.
            DialError::Denied { .. } => self.live_session().iter().for_each(|live| self.end(live)),
            _ if error.is_refusal() && self.filesystem.get().is_none() => {}
            _ => return Verdict::Again(error.to_string()),
        }
        Verdict::Refused(FsError::Denied(error.to_string()))
    }

    fn timed_out(&self, what: &str, after: Duration, why: &str) -> Error {
        Error::TimedOut {
            waited_for: format!("{what} from the master: {why}"),
            after,
        }
    }
}
