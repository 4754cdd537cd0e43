//! Accepts links, admits their callers and connects each link to its service.
//!
//! Every master offers `Consensus`, `Locator` and `Relay`. Without a leadership it refuses the other
//! services, and decides nothing from its tables (M14).

use crate::{
    access::{
        Confirmed, ConsensusService, Guard, Guards, JoinService, Proof, TrustService, admit_master,
        of_client,
    },
    leader::Leader,
    members::Member,
    service::{AdminService, ControlService, LocatorService, MasterService},
};
use dfs_host::task;
use dfs_proto::wire::{self, Link};
use dfs_proto::{
    service::{Consensus, Locator},
    wire::{Accepted, Address, Caller, Listener, ServiceKind, Welcome, answer, channel, serve},
};
use futures::FutureExt;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tarpc::server::{Channel, Serve};
use tokio::sync::{Notify, mpsc};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// The interval at which a relay checks that its leader still leads.
const RELAY_CHECK: Duration = Duration::from_millis(250);
/// The pause between attempts to create a socket on a full disk.
const BIND_PAUSE: Duration = Duration::from_secs(1);
const OFFERED: [ServiceKind; 8] = [
    ServiceKind::Master,
    ServiceKind::Control,
    ServiceKind::Admin,
    ServiceKind::Trust,
    ServiceKind::Join,
    ServiceKind::Consensus,
    ServiceKind::Locator,
    ServiceKind::Relay,
];

/// The services of one leadership.
#[derive(Clone)]
struct Serving {
    leader: Arc<Leader>,
    control: ControlService,
    guards: Arc<Guards>,
}

/// The state that all listeners of a master share.
pub struct Services {
    /// The master.
    pub member: Arc<Member>,
    /// Notified when `dfs init` adds a listener.
    pub(super) port_opened: Notify,
    /// Whether a leader asks silent minions for their standby copies. A simulated one does not.
    pub(super) inquires: bool,
    serving: Mutex<Option<Serving>>,
    welcome: Welcome,
    opened: mpsc::Sender<Listener>,
    later: Mutex<Option<mpsc::Receiver<Listener>>>,
    closing: CancellationToken,
    accepting: TaskTracker,
}

impl Services {
    /// Prepares to serve on these listeners until `closing`.
    pub(super) fn new(
        member: &Arc<Member>,
        listeners: &[Listener],
        inquires: bool,
        closing: CancellationToken,
    ) -> Arc<Services> {
        let mut socket = None;
        for listener in listeners {
            match listener.address() {
                Address::Unix(path) if socket.is_none() => {
                    socket = path.to_str().map(str::to_owned)
                }
                Address::Tcp(port) => member.secrets.ports.lock().push(port),
                Address::Unix(_) | Address::Memory(_) | Address::Relayed(_) => {}
            }
        }
        let (opened, later) = mpsc::channel(1);
        Arc::new(Services {
            member: Arc::clone(member),
            port_opened: Notify::new(),
            inquires,
            serving: Mutex::default(),
            welcome: Welcome {
                filesystem: Some(member.host.filesystem),
                minion: None,
                build: member.host.build.clone(),
                socket,
            },
            opened,
            later: Mutex::new(Some(later)),
            closing,
            accepting: TaskTracker::new(),
        })
    }

    /// The leader's state, while this master serves.
    pub fn leader(&self) -> Option<Arc<Leader>> {
        Some(Arc::clone(&self.serving.lock().as_ref()?.leader))
    }

    /// Offers a leadership's services, and announces it.
    pub(super) fn publish(&self, leader: &Arc<Leader>) {
        *self.serving.lock() = Some(Serving {
            leader: Arc::clone(leader),
            control: ControlService::of(Arc::clone(leader)),
            guards: Arc::default(),
        });
        self.member
            .host
            .metrics
            .leaderships
            .fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        self.member
            .trust
            .send_replace(Some(Arc::clone(&leader.trust)));
    }

    /// Ends the offer of [`Services::publish`].
    pub(super) fn withdraw(&self) {
        self.member.trust.send_replace(None);
        if let Some(serving) = self.serving.lock().take() {
            serving.leader.checks.stop();
        }
    }

    /// Accepts on these listeners, on those that `dfs init` adds, and on the `postponed` sockets once they
    /// can be created. The returned tracker completes when all their addresses are free again.
    pub(super) fn listen(
        self: &Arc<Self>,
        listeners: Vec<Listener>,
        postponed: Vec<Address>,
    ) -> TaskTracker {
        for address in postponed {
            let services = Arc::clone(self);
            let binding = async move {
                loop {
                    tokio::time::sleep(BIND_PAUSE).await;
                    if let Ok(listener) = Listener::bind(&address).await {
                        return services.accept_on(listener);
                    }
                }
            };
            self.accepting
                .spawn(self.closing.clone().run_until_cancelled_owned(binding));
        }
        for listener in listeners {
            self.accept_on(listener);
        }
        let (services, mut later) = (
            Arc::clone(self),
            self.later.lock().take().expect("called once"),
        );
        self.accepting
            .spawn(self.closing.clone().run_until_cancelled_owned(async move {
                while let Some(listener) = later.recv().await {
                    services.accept_on(listener);
                    services.port_opened.notify_one();
                }
            }));
        self.accepting.close();
        self.accepting.clone()
    }

    fn accept_on(self: &Arc<Self>, listener: Listener) {
        let [redirecting, admitting, refusing, services] = [(); 4].map(|()| Arc::clone(self));
        let secrets = Arc::clone(&self.member.secrets);
        let listener = listener
            .offering(&OFFERED)
            .posting(move || secrets.notices.all(secrets.authority().as_deref()))
            .secured(&self.member.secrets.keyring)
            .joining(ServiceKind::Join)
            .redirecting(move |kind| {
                let is_absent = match kind {
                    ServiceKind::Relay => redirecting.member.onward().is_none(),
                    _ => !kind.is_of_group() && redirecting.leader().is_none(),
                };
                is_absent.then(|| redirecting.member.redirection())
            })
            .admitting(move |caller, kind| admitting.admit(*caller, kind))
            .on_refusal(move |from, why| {
                refusing
                    .leader()
                    .inspect(|leader| leader.trust.refused_link(from, why));
            });
        let welcome = self.welcome.clone();
        self.accepting.spawn(serve(
            listener,
            Arc::new(move || welcome.clone()),
            Arc::new(move |accepted| services.connect(accepted)),
            self.closing.clone(),
        ));
    }

    fn admit(&self, caller: Caller, kind: ServiceKind) -> Result<(), String> {
        match (kind, self.leader()) {
            (ServiceKind::Consensus, _) => admit_master(&self.member, caller),
            (ServiceKind::Locator | ServiceKind::Relay, _) | (_, None) => Ok(()),
            (_, Some(leader)) => leader.trust.admit(caller, kind, "", None).map(drop),
        }
    }

    fn connect(&self, accepted: Accepted) {
        let (member, closing) = (Arc::clone(&self.member), self.closing.clone());
        match accepted.service {
            ServiceKind::Consensus => {
                let (caller, from) = (accepted.caller, accepted.from.into());
                let service = ConsensusService {
                    member,
                    caller,
                    from,
                    staged: Arc::default(),
                };
                task::spawn(answer(
                    channel(accepted.link).execute(Consensus::serve(service)),
                    closing,
                ));
            }
            ServiceKind::Relay => {
                task::spawn(closing.run_until_cancelled_owned(relay(member, accepted.link)));
            }
            ServiceKind::Locator => {
                let service = LocatorService::of(member, &accepted);
                task::spawn(answer(
                    channel(accepted.link).execute(Locator::serve(service)),
                    closing,
                ));
            }
            _ => {
                let serving = self.serving.lock().clone();
                if let Some(serving) = serving {
                    serving.connect(accepted, &self.opened);
                }
            }
        }
    }
}

/// Connects a link with the leader, until another master leads (M18).
async fn relay(member: Arc<Member>, link: Link) -> Option<()> {
    let leader = member.onward()?;
    let (address, replaced) = (leader.parse().ok()?, async {
        while member.onward().as_ref() == Some(&leader) {
            tokio::time::sleep(RELAY_CHECK).await;
        }
    });
    tokio::select! {
        relayed = wire::relay(link, &address) => relayed.ok(),
        () = replaced => None,
    }
}

impl Serving {
    fn confirmed<S: Serve>(&self, service: S) -> Confirmed<S> {
        Confirmed {
            leader: Arc::clone(&self.leader),
            service,
            proof: |_, _| Proof::AfterReply(|_| false),
        }
    }

    /// Serves one link until it or the leadership ends, or its identity is revoked.
    fn connect(&self, accepted: Accepted, opened: &mpsc::Sender<Listener>) {
        let Accepted {
            service,
            link,
            from,
            caller,
        } = accepted;
        let (leader, ending) = (Arc::clone(&self.leader), self.leader.term.ended.clone());
        // The identity may have been revoked since the handshake admitted it.
        let Ok(access) = leader.trust.admit(caller, service, &from, link.uid()) else {
            return;
        };
        if let Some(ip) = link
            .local_ip()
            .map(|ip| ip.to_canonical())
            .filter(|ip| !ip.is_loopback())
        {
            *leader.own_ip.lock() = Some(ip);
        }
        let held = access.clone();
        let guard = Guard {
            leader: Arc::clone(&leader),
            access: access.clone(),
            shared: Arc::clone(&self.guards),
        };
        let serving = match service {
            ServiceKind::Master => {
                let mut service = self.confirmed(guard.around(MasterService { leader }));
                service.proof = of_client;
                answer(channel(link).execute(service), ending).boxed()
            }
            ServiceKind::Control => {
                let service = self.confirmed(guard.around(self.control.for_link(&from)));
                answer(channel(link).execute(service), ending).boxed()
            }
            ServiceKind::Admin => {
                let service = self.confirmed(guard.around(AdminService { leader }));
                answer(channel(link).execute(service), ending).boxed()
            }
            ServiceKind::Trust => {
                let opened = opened.clone();
                let service = self.confirmed(guard.around(TrustService {
                    leader,
                    access,
                    opened,
                }));
                answer(channel(link).execute(service), ending).boxed()
            }
            ServiceKind::Join => {
                let service = self.confirmed(guard.around(JoinService { leader, access }));
                answer(channel(link).execute(service), ending).boxed()
            }
            // The handshake or the caller has taken care of these.
            ServiceKind::Minion
            | ServiceKind::Consensus
            | ServiceKind::Locator
            | ServiceKind::Relay => return,
        };
        task::spawn(async move { held.closed().run_until_cancelled(serving).await });
    }
}
