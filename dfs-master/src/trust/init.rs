//! Secures a running master, and resumes a secured one at its start.
//!
//! The authority is saved before the tables depend on it. A crash between any two steps leaves a
//! state that the next start or `dfs init` completes.

use super::{
    secrets::{KeyError, current},
    state::TrustState,
};
use dfs_meta::identity::{Newcomer, TrustChange};
use dfs_proto::{
    error::FsError,
    id::SessionId,
    service::{Actor, IdentityState, Rights, Security},
    wire::{Address, Listener},
};
use dfs_trust::{Authority, Credentials, FileProblem, IdentityId, Principal, Role};
use std::{collections::BTreeSet, time::Duration};
use tokio::sync::mpsc;

/// The longest heartbeat interval with which a revocation reaches all minions in time (T6).
pub const HEARTBEAT_MAX: Duration = Duration::from_secs(5);

/// Secures the file system. New listeners go to `opened`.
pub(crate) async fn init(
    trust: &TrustState,
    actor: Actor,
    machine: &str,
    listen: &[String],
    opened: &mpsc::Sender<Listener>,
) -> Result<Security, FsError> {
    let trust = &trust;
    let _changing = trust.changing.lock().await;
    check_settings(trust)?;
    let has_port = !trust.secrets.ports.lock().is_empty();
    let (awaited, listeners) = match has_port {
        true => (known_machines(trust)?, Vec::new()),
        false => (Vec::new(), bind(listen).await?),
    };
    let ports: Vec<_> = listeners
        .iter()
        .map(|one| one.address().to_string())
        .collect();
    let missing = match trust.authority() {
        Some(_) => None,
        None => Some(find_or_create(trust, &actor).await?),
    };
    if !trust.is_secured() || !ports.is_empty() {
        let listen = ports.clone();
        trust
            .change_trust(actor, TrustChange::Secure { awaited, listen })
            .await?;
    }
    if let Some(authority) = missing {
        adopt(trust, authority, machine).await?;
    }
    trust.secrets.ports.lock().extend(ports);
    for listener in listeners {
        let stopping = |_| FsError::Unavailable("the master is stopping".to_owned());
        opened.send(listener).await.map_err(stopping)?;
    }
    Ok(trust.security())
}

/// Loads the secrets of a secured master. Without the authority it serves only its socket (T1).
pub async fn resume(trust: &TrustState) -> Result<(), FsError> {
    let trust = &trust;
    if trust.secrets.settings.insecure {
        tracing::warn!("`insecure` is ignored: a secured file system stays secured");
    }
    if trust.host.group.is_replicated() {
        trust.secrets.follow(&trust.host).await?;
        let named = trust
            .authority()
            .and_then(|own| trust.admitting_since(&own));
        let why = "this master's authority is not the one that the tables name";
        return named
            .map(drop)
            .ok_or_else(|| FsError::Invalid(why.to_owned()));
    }
    match trust.secrets.settings.folders.load(trust.host.filesystem)? {
        Some(authority) => adopt(trust, authority, &trust.host.name).await,
        None => {
            trust.secrets.keyring.allow_plain(false);
            if let Some(alarm) = trust.lost_authority() {
                tracing::error!("{} {}", alarm.what, alarm.remedy);
            }
            Ok(())
        }
    }
}

fn check_settings(trust: &TrustState) -> Result<(), FsError> {
    if trust.host.group.is_replicated() && !trust.is_secured() {
        let why = "an open file system with several masters cannot be secured: first remove all \
                   but one with `dfs master remove`";
        return Err(FsError::Invalid(why.to_owned()));
    }
    let why = if trust.secrets.settings.insecure && !trust.is_secured() {
        "the master has `insecure = true`: remove that setting"
    } else if trust.host.settings.beat_every > HEARTBEAT_MAX {
        "revocations need `beat-every` of at most 5s: lower that setting"
    } else {
        return Ok(());
    };
    Err(FsError::Invalid(format!("{why} and restart the master")))
}

/// The hosts of all minions and live sessions.
fn known_machines(trust: &TrustState) -> Result<Vec<String>, FsError> {
    let sessions = trust.reader.sessions(SessionId(0), usize::MAX)?;
    let live = sessions
        .into_iter()
        .filter(|(_, row)| !row.ended && !row.dormant);
    let mut hosts: BTreeSet<_> = live.map(|(_, row)| row.host).collect();
    let minions = trust.reader.minions()?.into_iter();
    hosts.extend(minions.map(|(_, row)| row.registration.host));
    // A library client may have no name. Its plain link still delays the close.
    hosts.remove("");
    Ok(hosts.into_iter().collect())
}

async fn bind(listen: &[String]) -> Result<Vec<Listener>, FsError> {
    let mut listeners = Vec::new();
    for text in listen {
        let Ok(address @ Address::Tcp(_)) = text.parse() else {
            return Err(FsError::Invalid(format!("{text:?} is not HOST:PORT")));
        };
        let bound = Listener::bind(&address).await;
        listeners.push(bound.map_err(|error| FsError::Invalid(error.to_string()))?);
    }
    Ok(listeners)
}

async fn find_or_create(trust: &TrustState, actor: &Actor) -> Result<Authority, FsError> {
    let (folders, filesystem) = (&trust.secrets.settings.folders, trust.host.filesystem);
    if let Some(authority) = folders.load(filesystem)? {
        return Ok(authority);
    }
    if trust.is_secured() {
        trust
            .change_trust(actor.clone(), TrustChange::RevokeAll)
            .await?;
    }
    let authority = Authority::generate(filesystem.0);
    authority.save(&folders.authority).map_err(KeyError::from)?;
    Ok(authority)
}

/// Records a saved authority in the tables, unless they already name it.
pub(super) async fn record_authority(
    trust: &TrustState,
    authority: &Authority,
) -> Result<(), FsError> {
    if trust.admitting_since(authority).is_some() {
        return Ok(());
    }
    let change = TrustChange::Authority(authority.key_hash(), trust.ids.identity());
    trust.change_trust(Actor::Master, change).await
}

/// Starts to use an authority, with the master's saved identity if that is valid, or a new one.
async fn adopt(trust: &TrustState, authority: Authority, machine: &str) -> Result<(), FsError> {
    let trust = &trust;
    record_authority(trust, &authority).await?;
    let saved = match Credentials::load(&trust.secrets.settings.folders.identity) {
        // A crash between the files of a new key leaves them mismatched.
        Err(error) if matches!(error.problem, FileProblem::Invalid(_)) => {
            tracing::warn!("the master replaces its identity: {error}");
            None
        }
        loaded => loaded.map_err(KeyError::from)?,
    };
    let known = saved.and_then(|saved| {
        let row = trust.identity(saved.principal().id)?;
        let is_ours = row.role == Role::Master && row.key == Some(saved.public_key().hash());
        is_ours.then_some((row.state, saved))
    });
    let credentials = match known {
        None | Some((IdentityState::Revoked, _)) => {
            enrol(trust, &authority, machine, Vec::new()).await?
        }
        Some((state, saved)) => {
            if state == IdentityState::Unconfirmed {
                let confirm = TrustChange::Confirm(vec![saved.principal().id]);
                trust.change_trust(Actor::Master, confirm).await?;
            }
            current(saved, &authority)?
        }
    };
    Ok(trust.secrets.install(authority, credentials)?)
}

/// Gives this master a new key and identity, and revokes the `replaced` ones.
pub(super) async fn enrol(
    trust: &TrustState,
    authority: &Authority,
    machine: &str,
    replaced: Vec<IdentityId>,
) -> Result<Credentials, FsError> {
    let principal = Principal {
        id: trust.ids.identity(),
        role: Role::Master,
    };
    let credentials = authority.credentials(principal);
    let key = Some(credentials.public_key().hash());
    let admit = TrustChange::Admit {
        machine: machine.to_owned(),
        newcomers: vec![Newcomer {
            principal,
            key,
            rights: Rights::default(),
        }],
        replaced,
        awaited_as: Vec::new(),
    };
    trust.change_trust(Actor::Master, admit).await?;
    Ok(credentials)
}
