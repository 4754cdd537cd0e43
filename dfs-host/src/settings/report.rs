//! Reports on loaded settings: findings that concern several keys, warnings, and `--check-config`.

use super::{error::Origin, units::show_bytes};
use clap::{Arg, ArgAction, ArgMatches};
use std::{collections::BTreeMap, path::PathBuf, time::Duration};
use toml::Value;

/// The origin of each key that is not at its default.
pub(super) type Origins = BTreeMap<String, Origin>;

/// A problem that a program finds in its settings after all values were parsed.
#[derive(Debug)]
pub struct Finding {
    keys: Vec<String>,
    problem: String,
    pub(super) fatal: bool,
}

impl Finding {
    /// The program cannot start. `problem` states the cause and the remedy.
    pub fn error(keys: &[&str], problem: impl ToString) -> Finding {
        Finding {
            keys: keys.iter().map(|key| (*key).to_owned()).collect(),
            problem: problem.to_string(),
            fatal: true,
        }
    }

    /// The program starts, but probably not as intended.
    pub fn warning(keys: &[&str], problem: impl ToString) -> Finding {
        Finding {
            fatal: false,
            ..Finding::error(keys, problem)
        }
    }

    /// A warning if a size is below `least`, which usually means that its unit is missing.
    pub fn small(key: &str, bytes: u64, least: u64) -> Option<Finding> {
        (bytes < least).then(|| {
            let (bytes, least) = (show_bytes(bytes), show_bytes(least));
            let problem = format!(
                "{bytes} is too small to take effect; write at least {least}, with the unit"
            );
            Finding::warning(&[key], problem)
        })
    }

    /// Names the part of a list that the finding concerns.
    pub fn of(self, part: &str) -> Finding {
        let problem = format!("{part}: {}", self.problem);
        Finding { problem, ..self }
    }

    /// The message, preceded by the origin of each key involved.
    pub(super) fn message(&self, origins: &Origins) -> String {
        let place = |key: &String| Some(format!("{}: {key}: ", origins.get(key)?));
        self.keys.iter().filter_map(place).collect::<String>() + &self.problem
    }
}

/// Warnings about the settings, held until logging is set up.
#[derive(Debug)]
#[must_use]
pub struct Warnings(pub(super) Vec<String>);

impl Warnings {
    /// Logs each warning.
    pub fn log(self) {
        for warning in self.0 {
            tracing::warn!("{warning}");
        }
    }
}

/// The effective value of a setting as TOML, or `None` if the setting has no value.
pub(super) fn value(arg: &Arg, matches: &ArgMatches) -> Option<Value> {
    let id = arg.get_id().as_str();
    let raw = || {
        let values = matches
            .get_raw(id)?
            .map(|raw| raw.to_string_lossy().into_owned());
        Some(
            values
                .map(|text| text.parse().map_or(Value::String(text), Value::Integer))
                .collect(),
        )
    };
    let values = typed(matches, id, |text: &String| text.as_str().into())
        .or_else(|| {
            typed(matches, id, |path: &PathBuf| {
                path.display().to_string().into()
            })
        })
        .or_else(|| {
            typed(matches, id, |time: &Duration| {
                format!("{}s", time.as_secs_f64()).into()
            })
        })
        .or_else(|| typed(matches, id, |on: &bool| (*on).into()))
        .or_else(raw);
    match arg.get_action() {
        ArgAction::Append => Some(Value::Array(values.unwrap_or_default())),
        _ => values?.pop(),
    }
}

fn typed<T: Clone + Send + Sync + 'static>(
    matches: &ArgMatches,
    id: &str,
    show: fn(&T) -> Value,
) -> Option<Vec<Value>> {
    Some(matches.try_get_many(id).ok()??.map(show).collect())
}
