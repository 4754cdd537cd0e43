//! Follows the leading master, with one long poll at every master (M4).
//!
//! A process thus leaves a frozen or unreachable leader as soon as its successor serves.

use super::{leader::Knowledge, peer::PoolSettings, remembered::Remembered};
use crate::{
    log::SignedMark,
    payload::Payload,
    service::{Located, LocatorClient, Question},
    wire::{
        client::Client,
        deadline::within,
        dial::dial_as,
        dial_error::DialError,
        handshake::{Greeting, ServiceKind},
        transport::Address,
    },
};
use bytes::Bytes;
use std::{collections::BTreeMap, pin::pin, sync::Arc, time::Duration};
use tarpc::client::RpcError;
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

/// The deadline of a poll in a group. It bounds the use of a link that leads nowhere.
const GROUP_POLL: Duration = Duration::from_secs(3);
/// The deadline of a poll at a lone master.
const LONE_POLL: Duration = Duration::from_secs(60);
/// The pause before dialing an unreachable master again.
const REDIAL: Duration = Duration::from_millis(200);
/// The pause after a refusal, which the master logs.
const REFUSED_REDIAL: Duration = Duration::from_secs(5);
/// The longest wait for the first answers, or for a first leader.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(1);

/// The shortest time between two saves of the mark.
const MARK_INTERVAL: Duration = Duration::from_secs(5);

/// The masters of one file system. Clones share the polls, which end with the last clone.
#[derive(Clone)]
pub struct Masters {
    knowledge: watch::Sender<Knowledge>,
    _polling: Option<Arc<AbortOnDropHandle<()>>>,
}

/// The place to send requests to, until another master leads.
#[derive(Clone, Debug)]
pub struct Target {
    /// The leader's address, or the configured addresses of a lone master.
    pub addresses: Vec<Address>,
    superseded: CancellationToken,
}

impl Target {
    /// Completes when a later leader is known.
    pub async fn superseded(&self) {
        self.superseded.cancelled().await;
    }

    /// Awaits `work`. Returns `None` once a later leader is known, even if a result has arrived.
    pub async fn until_superseded<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.superseded() => None,
            done = work => Some(done),
        }
    }

    /// Awaits a reply. A later leader makes the call fail like a lost link.
    pub async fn call<T>(
        &self,
        call: impl Future<Output = Result<T, RpcError>>,
    ) -> Result<T, RpcError> {
        let reply = self.until_superseded(pin!(call)).await;
        reply.unwrap_or(Err(RpcError::Shutdown))
    }
}

impl Masters {
    /// These addresses, without polls.
    pub fn fixed(addresses: Vec<Address>) -> Masters {
        Masters {
            knowledge: watch::Sender::new(Knowledge::fixed(addresses)),
            _polling: None,
        }
    }

    /// Starts to poll the `configured` and `remembered` masters, and all that they name.
    pub fn follow(
        settings: PoolSettings,
        configured: Vec<Address>,
        remembered: Option<Remembered>,
    ) -> Masters {
        let knowledge = watch::Sender::new(Knowledge::new(configured, remembered));
        let polling = tokio::spawn(poll_all(settings, knowledge.clone()));
        Masters {
            knowledge,
            _polling: Some(Arc::new(AbortOnDropHandle::new(polling))),
        }
    }

    /// The place to send requests to. Waits up to a second if that is not known yet.
    pub async fn target(&self) -> Result<Target, DialError> {
        if self.knowledge.borrow().target().is_none() {
            let mut changes = self.knowledge.subscribe();
            let known = changes.wait_for(|knowledge| knowledge.target().is_some());
            let _ = Box::pin(timeout(SEARCH_TIMEOUT, known)).await;
        }
        let knowledge = self.knowledge.borrow();
        let lone = knowledge
            .group
            .is_none()
            .then_some(&knowledge.configured[..]);
        let addresses = knowledge.target().or(lone).ok_or(DialError::NoLeader)?;
        Ok(Target {
            addresses: addresses.to_vec(),
            superseded: knowledge.superseded.clone(),
        })
    }

    /// Also polls this address, and follows a master there unless it is outdated. Only a process with an
    /// identity can verify that master.
    pub fn hint(&self, address: &str) {
        self.knowledge.send_if_modified(|knowledge| {
            let is_new =
                |at: &Address| matches!(at, Address::Tcp(_)) && !knowledge.polled().contains(at);
            let new = address.parse().ok().filter(is_new);
            new.map(|new| knowledge.hint = Some(new)).is_some()
        });
    }

    /// Waits between two attempts. Returns early when another leader is announced.
    pub async fn pause(&self, time: Duration) {
        let superseded = self.knowledge.borrow().superseded.clone();
        let _ = Box::pin(timeout(time, superseded.cancelled())).await;
    }

    /// Whether the master at this address serves now, and has all that this process has seen (M16).
    pub async fn is_present(&self, settings: &PoolSettings, address: &Address) -> bool {
        if self.knowledge.borrow().seen().is_none() {
            return true;
        }
        let Ok(link) = dial(settings, address).await else {
            return false;
        };
        let answer = ask(&link, address, &self.knowledge, None, Payload(Bytes::new())).await;
        answer.is_ok_and(|(located, _)| located.epoch.is_some())
    }

    /// The latest membership, if there has ever been a group.
    pub fn remembered(&self) -> Option<Remembered> {
        self.knowledge.borrow().group.clone()
    }

    /// Whether the file system has several masters.
    pub fn are_several(&self) -> bool {
        let knowledge = self.knowledge.borrow();
        knowledge
            .group
            .as_ref()
            .is_some_and(|group| group.masters.len() > 1)
    }

    /// Waits for a membership or mark other than `known`, which the caller should store.
    pub async fn changed(&self, known: Option<&Remembered>) -> Remembered {
        let mut changes = self.knowledge.subscribe();
        let is_urgent = |now: &Knowledge| {
            now.group
                .as_ref()
                .is_some_and(|group| group.is_other_than(known))
        };
        drop(timeout(MARK_INTERVAL, changes.wait_for(is_urgent)).await);
        let is_new = |now: &Knowledge| now.group.is_some() && now.group.as_ref() != known;
        let changed = changes.wait_for(is_new).await;
        let group = changed.expect("the sender is borrowed").group.clone();
        group.expect("checked above")
    }
}

/// Keeps one task for each known address.
async fn poll_all(settings: PoolSettings, knowledge: watch::Sender<Knowledge>) {
    let (mut changes, mut polls) = (knowledge.subscribe(), BTreeMap::new());
    loop {
        let wanted = changes.borrow_and_update().polled();
        polls.retain(|address, _| wanted.contains(address));
        for address in wanted {
            polls.entry(address.clone()).or_insert_with(|| {
                let polling = poll(settings.clone(), address, knowledge.clone());
                AbortOnDropHandle::new(tokio::spawn(polling))
            });
        }
        changes.changed().await.expect("this task holds a sender");
    }
}

async fn dial(settings: &PoolSettings, address: &Address) -> Result<LocatorClient, DialError> {
    let greeting = Greeting {
        service: ServiceKind::Locator,
        filesystem: (settings.filesystem)(),
    };
    let dialed = dial_as(&settings.keyring, address, &greeting, settings.dial_timeout).await?;
    Ok(LocatorClient::over(dialed.link))
}

async fn poll(settings: PoolSettings, address: Address, knowledge: watch::Sender<Knowledge>) {
    loop {
        let mut rekeyed = pin!(settings.keyring.changed());
        let mut dialing = Box::pin(dial(&settings, &address));
        let dialed = match timeout(settings.dial_wait, &mut dialing).await {
            Ok(dialed) => dialed,
            Err(_) => {
                // The master may only be distant, so the dial continues beside the search for a relay.
                knowledge.send_modify(|knowledge| knowledge.miss(&address));
                dialing.await
            }
        };
        let pause = match dialed {
            Ok(client) => {
                tokio::select! {
                    () = listen(client, &address, &knowledge) => REDIAL,
                    // A master knows its watchers by the identities of their links.
                    () = &mut rekeyed => continue,
                }
            }
            Err(DialError::Unreachable { .. } | DialError::TimedOut { .. }) => REDIAL,
            Err(DialError::NotLeader { .. }) => 2 * REDIAL,
            Err(error) => {
                tracing::debug!("cannot ask for the leader: {error}");
                REFUSED_REDIAL
            }
        };
        knowledge.send_modify(|knowledge| knowledge.miss(&address));
        tokio::select! {
            () = sleep(pause) => {}
            () = rekeyed => {}
        }
    }
}

/// Polls once.
async fn ask(
    link: &LocatorClient,
    address: &Address,
    knowledge: &watch::Sender<Knowledge>,
    known: Option<Located>,
    padding: Payload,
) -> Result<(Located, Option<SignedMark>), RpcError> {
    let context = within(match knowledge.borrow().group {
        Some(_) => GROUP_POLL,
        None => LONE_POLL,
    });
    let (seen, is_relayed) = (knowledge.borrow().seen(), address.is_relayed());
    let outlook = link
        .watch(
            context,
            Question {
                known,
                seen,
                is_relayed,
                padding,
            },
        )
        .await?;
    Ok((outlook.located, outlook.mark))
}

/// Records a master's answers until the link fails.
async fn listen(link: LocatorClient, address: &Address, knowledge: &watch::Sender<Knowledge>) {
    let (mut last, mut padding) = (None::<Located>, Padding::default());
    loop {
        let is_follower = last.as_ref().is_some_and(|last| last.epoch.is_none());
        let padding = if is_follower {
            Payload(Bytes::new())
        } else {
            padding.due()
        };
        let Ok((located, mark)) = ask(&link, address, knowledge, last.clone(), padding).await
        else {
            return;
        };
        let mut is_current = true;
        knowledge.send_modify(|knowledge| {
            is_current = knowledge.hear(address, &located);
            if let Some(mark) = mark.filter(|_| is_current) {
                knowledge.witness(mark);
            }
        });
        if !is_current && located.epoch.is_some() && last.as_ref() != Some(&located) {
            tracing::warn!(
                %address,
                "ignoring an outdated master; if it was restored or recovered on purpose, repeat \
                 that while the minions run"
            );
        }
        last = Some(located);
    }
}

/// Fills an Ethernet frame.
const FRAME_BYTES: usize = 1500;
const FRAME_INTERVAL: Duration = Duration::from_millis(1400);
/// Fills a jumbo frame.
static JUMBO: [u8; 9000] = [0; 9000];
const JUMBO_INTERVAL: Duration = Duration::from_secs(60);

/// The times of the next padded calls. The default begins with the largest.
#[derive(Default)]
pub struct Padding {
    frame: Option<Instant>,
    jumbo: Option<Instant>,
}

impl Padding {
    /// The padding of a call that begins now; often empty.
    pub fn due(&mut self) -> Payload {
        let now = Instant::now();
        if Some(now) < self.frame {
            return Payload(Bytes::new());
        }
        self.frame = Some(now + FRAME_INTERVAL);
        if Some(now) < self.jumbo {
            return Payload(Bytes::from_static(&JUMBO[..FRAME_BYTES]));
        }
        self.jumbo = Some(now + JUMBO_INTERVAL);
        Payload(Bytes::from_static(&JUMBO))
    }
}
