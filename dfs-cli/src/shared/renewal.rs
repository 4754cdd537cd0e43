//! Describes a renewal of the authority, for `dfs authority renew` and `dfs revoke`.

use super::text::printable;
use dfs_proto::service::{IdentityState, IdentityStatus, Renewal, Unrenewed};
use dfs_trust::Role;
use serde_json::{Value, json};

/// Names the valid keys that share a disk with a `revoked` master. A renewal certifies them
/// again, also for a thief. Only the administrator knows whether the disk or an export was stolen.
pub(crate) fn warn_of_neighbours(all: &[IdentityStatus], revoked: &[&IdentityStatus]) {
    let exposed = all.iter().filter(|one| {
        let beside = revoked
            .iter()
            .any(|other| is_master(other) && other.machine == one.machine);
        // A later machine of the same name has joined with a master of its own.
        let is_successor = all.iter().any(|other| {
            is_master(other) && other.joined == one.joined && !revoked.contains(&other)
        });
        let is_valid = one.state != IdentityState::Revoked && !revoked.contains(one);
        beside && !is_master(one) && is_valid && !is_successor
    });
    let numbers: Vec<_> = exposed.map(|one| one.principal.id.to_string()).collect();
    if !numbers.is_empty() {
        eprintln!(
            "The other keys on the master's machine are STILL VALID. If its disk was stolen or \
             copied, run:\n  sudo dfs revoke {}\nThen `sudo dfs init` makes new keys, and \
             `dfs audit` shows any machine that a thief has admitted.",
            numbers.join(" ")
        );
    }
}

pub(crate) fn is_master(one: &IdentityStatus) -> bool {
    one.principal.role == Role::Master
}

pub(crate) fn as_text(renewal: &Renewal) -> String {
    let state = match (renewal.previous_counts, renewal.unrenewed.is_empty()) {
        (true, _) => "the previous one counts until these identities have changed over:",
        (false, false) => "the previous one has ended, and these identities are locked out:",
        (false, true) => "no other authority counts",
    };
    let new = if renewal.begun { "new " } else { "" };
    let mut lines = vec![format!("{new}authority {}; {state}", renewal.authority)];
    for one in &renewal.unrenewed {
        let remedy = match (one.external, renewal.previous_counts) {
            (true, _) => "needs a certificate from a new `dfs authority issuer`",
            _ if ["dfs-node", "dfs-provisioner"].contains(&&*one.machine) => {
                "needs the output of `dfs kubernetes` applied again, or a `helm upgrade`"
            }
            (false, true) => "changes when it next connects, if its folder is writable",
            (false, false) if one.principal.role == Role::Master => {
                "must join again (`dfs invite all`)"
            }
            (false, false) => "must join again (`dfs invite`); revoke this identity",
        };
        let machine = printable(one.machine.as_bytes());
        lines.push(format!("  {} on {machine} {remedy}", one.principal));
    }
    if renewal.previous_counts {
        lines.push(
            "Progress: dfs authority status. Stop waiting: dfs authority renew --finish".to_owned(),
        );
    }
    if renewal.begun {
        lines.push("Earlier exports are obsolete: sudo dfs authority export FILE".to_owned());
    }
    lines.join("\n")
}

pub(crate) fn as_json(renewal: &Renewal) -> Value {
    let identity = |one: &Unrenewed| {
        json!({
            "identity": one.principal.id.to_string(),
            "role": one.principal.role.as_str(),
            "machine": one.machine,
            "external": one.external,
        })
    };
    json!({
        "authority": renewal.authority.to_string(),
        "previous_counts": renewal.previous_counts,
        "unrenewed": renewal.unrenewed.iter().map(identity).collect::<Value>(),
    })
}
