//! Revokes identities (T6): closes their links, ends their sessions, removes their minions, and
//! waits for the other minions to confirm. Repeating a revocation completes an interrupted one.
//!
//! A revoked master has held the authority, which is therefore replaced.

use crate::{leader::Leader, members, repair::retire, trust::renewal};
use dfs_meta::identity::TrustChange;
use dfs_proto::{
    error::FsError,
    id::MinionId,
    service::{Actor, RenewalStep, Revocation},
};
use dfs_trust::IdentityId;
use std::{collections::BTreeMap, time::Duration};
use tokio::time::{Instant, timeout};

/// The maximum wait for confirmations.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(8);
/// The interval at which the wait notices that a minion has fallen silent.
const LIVENESS_INTERVAL: Duration = Duration::from_millis(250);

/// The manner of a revocation.
#[derive(Clone, Copy, Default)]
pub(super) struct Terms {
    /// The last copies of blocks may leave with a minion.
    pub(super) lose_blocks: bool,
    /// A master's copy of the authority must stop counting.
    pub(super) is_suspected: bool,
}

pub(super) async fn revoke(
    leader: &Leader,
    actor: Actor,
    identities: &[IdentityId],
    terms: Terms,
) -> Result<Revocation, FsError> {
    let began = leader.now();
    let changing = leader.trust.changing.lock().await;
    // A short-lived administrator, such as that of the Helm chart, may retire its own identity.
    let resigns =
        !terms.is_suspected && matches!(actor, Actor::Identity(own) if identities == [own]);
    if !resigns {
        check(leader, &actor, identities).map_err(|why| FsError::Invalid(why.to_owned()))?;
    }
    let has_master = terms.is_suspected
        && identities
            .iter()
            .any(|id| renewal::is_master(&leader.trust, *id));
    let terms = Terms {
        is_suspected: has_master,
        ..terms
    };
    let sessions = cut_off(leader, &actor, identities, terms).await?;
    drop(changing);
    let renewal = match has_master {
        true => Some(renewal::advance(&leader.trust, actor, RenewalStep::Force).await?),
        false => None,
    };
    // A master recovered from a standby copy must know of the revocation.
    leader.standby.wait_for_standby().await;
    let (confirmed, unconfirmed) = confirmations(leader).await;
    let took = leader.now().saturating_sub(began);
    Ok(Revocation {
        renewal,
        sessions,
        confirmed: confirmed.into_keys().collect(),
        unconfirmed: unconfirmed.into_iter().collect(),
        took_ms: u64::try_from(took.as_millis()).unwrap_or(u64::MAX),
    })
}

/// Removes the daemons of these identities, and returns the number of ended sessions. The caller holds
/// the lock for changes of trust.
pub(super) async fn cut_off(
    leader: &Leader,
    actor: &Actor,
    identities: &[IdentityId],
    terms: Terms,
) -> Result<u32, FsError> {
    let mut leaving: Vec<_> = identities
        .iter()
        .flat_map(|id| leader.trust.owners.minions_of(*id))
        .collect();
    leaving.retain(|minion| leader.minions.roster.lock().get(*minion).is_some());
    if !terms.lose_blocks && !leaving.is_empty() {
        retire::refuse_loss(&leader.repair, &leaving).await?;
    }
    let no_admission = members::expel(leader, identities).await?;
    if terms.is_suspected && leader.host.group.is_shared() {
        renewal::distrust(&leader.trust, actor.clone()).await?;
    }
    leader
        .trust
        .change_trust(actor.clone(), TrustChange::Revoke(identities.to_vec()))
        .await?;
    drop(no_admission);
    let mut sessions = 0;
    for &identity in identities {
        leader.trust.tokens.lock().void(&Actor::Identity(identity));
        for session in leader.trust.owners.sessions_of(identity) {
            leader.sessions.end_session(session).await?;
            sessions += 1;
        }
    }
    for minion in leaving {
        retire::forget(&leader.repair, minion).await?;
    }
    Ok(sessions)
}

fn check(leader: &Leader, actor: &Actor, identities: &[IdentityId]) -> Result<(), &'static str> {
    let own = leader.trust.secrets.keyring.principal();
    let is_own = own.is_some_and(|own| identities.contains(&own.id));
    if identities.is_empty() {
        Err("no identity is named")
    } else if is_own && leader.host.group.has_several_voters() {
        Err("the leader cannot be revoked: first choose another with `dfs master lead`")
    } else if is_own {
        Err(
            "the running master cannot be revoked: name the machine's other identities by number, \
             and replace its keys with `dfs authority renew --now`",
        )
    } else if matches!(actor, Actor::Identity(caller) if identities.contains(caller)) {
        Err("an administrator cannot revoke itself: use `sudo dfs` on the master's machine")
    } else {
        Ok(())
    }
}

/// Minions with their hosts.
type Hosts = BTreeMap<MinionId, String>;

/// Waits for the live minions. Returns those that enforce all revocations, and the rest.
async fn confirmations(leader: &Leader) -> (Hosts, Hosts) {
    let (serial, _) = leader.trust.revocations();
    let mut enforced = leader.trust.enforced.subscribe();
    let deadline = Instant::now() + CONFIRMATION_TIMEOUT;
    loop {
        {
            let serials = enforced.borrow_and_update().clone();
            let roster = leader.minions.roster.lock();
            let hosts = roster
                .iter()
                .map(|(minion, member)| (minion, member.registration.host.clone()));
            let (confirmed, rest): (Hosts, Hosts) =
                hosts.partition(|(minion, _)| serials.get(minion) >= Some(&serial));
            if Instant::now() >= deadline || !rest.keys().any(|minion| roster.is_alive(*minion)) {
                return (confirmed, rest);
            }
        }
        timeout(LIVENESS_INTERVAL, enforced.changed()).await.ok();
    }
}
