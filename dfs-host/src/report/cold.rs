//! Describes the form of the data, and the settings of cold data.

use super::text::{count, printable, span};
use crate::settings::show_bytes;
use dfs_proto::minion::Liveness;
use dfs_proto::service::{ColdAfter, ColdRule, ColdStatus, ShapeStatus, Status};
use std::collections::BTreeSet;

/// The age, as `dfs cold after` takes it.
pub fn cold_after(after: ColdAfter) -> String {
    let ColdAfter::Age(age) = after else {
        return if after == ColdAfter::Auto {
            "auto"
        } else {
            "never"
        }
        .to_owned();
    };
    let seconds = age.as_secs();
    let units = [(86_400, 'd'), (3600, 'h'), (60, 'm')];
    match units
        .iter()
        .find(|(unit, _)| seconds > 0 && seconds % unit == 0)
    {
        Some((unit, letter)) => format!("{}{letter}", seconds / unit),
        None if age.subsec_millis() > 0 => span(u64::try_from(age.as_millis()).unwrap_or(u64::MAX)),
        None => format!("{seconds}s"),
    }
}

/// The rule, as `--cold` takes it.
pub fn cold_rule(rule: ColdRule) -> &'static str {
    match rule {
        ColdRule::Auto => "auto",
        ColdRule::Now => "now",
        ColdRule::Never => "never",
    }
}

/// One line with the stripes, their saving, the progress and any obstacle.
pub fn cold_line(cold: &ColdStatus, status: &Status) -> String {
    let sum = |bytes: fn(&ShapeStatus) -> u64| cold.shapes.iter().map(bytes).sum::<u64>();
    let mut clauses = Vec::new();
    if let Some(parity) = cold.shapes.iter().map(|one| one.shape.parity).min() {
        let shapes =
            Vec::from_iter(cold.shapes.iter().map(|one| one.shape.to_string())).join(" and ");
        let is_weakened = status.under_replicated.iter().any(|blocks| *blocks > 0)
            || status
                .minions
                .iter()
                .any(|one| one.liveness != Liveness::Alive);
        let survives = match parity {
            _ if is_weakened => "some shards may be out of reach now".to_owned(),
            0 => "some of it survives no loss".to_owned(),
            _ => format!(
                "it survives the loss of any {}",
                count(parity.into(), "minion")
            ),
        };
        clauses.push(format!(
            "{} of files take {} instead of {}, coded {shapes}: {survives}",
            show_bytes(sum(|one| one.file_bytes)),
            show_bytes(sum(|one| one.stored_bytes)),
            show_bytes(sum(|one| one.copied_bytes)),
        ));
    }
    clauses.extend((!cold.is_counted).then(|| "still counting".to_owned()));
    clauses.extend((cold.due_bytes > 0).then(|| format!("{} are due", show_bytes(cold.due_bytes))));
    clauses.extend(
        (cold.under_way > 0).then(|| format!("{} under way", count(cold.under_way, "conversion"))),
    );
    if clauses.is_empty() {
        clauses.push("none".to_owned());
    }
    let hosts = BTreeSet::from_iter(status.minions.iter().map(|one| &one.host)).len() as u64;
    clauses.extend(match (&cold.obstacle, cold.shape) {
        (Some(obstacle), _) => Some(printable(obstacle.as_bytes())),
        (None, Some(shape)) if shape.data == 1 => Some(format!(
            "compressed only: {} on {} allow no parity",
            count(status.minions.len() as u64, "minion"),
            count(hosts, "machine")
        )),
        (None, _) if cold.is_counted && cold.shapes.is_empty() && cold.due_bytes == 0 => Some(
            "each block is open, young or small, saves too little, or has `--cold never`"
                .to_owned(),
        ),
        (None, _) => None,
    });
    clauses.join("; ")
}
