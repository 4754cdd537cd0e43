//! [`Location`]: the address of a view. All links are relative, so they keep the secret of `dfs console`.

use dfs_proto::{
    activity::{ChartQuery, Period, Series},
    service::{Fact, Wanted},
};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};

/// The bytes that a value of the query escapes.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'/')
    .remove(b'-')
    .remove(b'.')
    .remove(b'_');

/// A page of the console.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum View {
    /// The verdict, the space and the last backups.
    #[default]
    Overview,
    /// All machines, or one with its charts.
    Machines,
    /// The directories, owners and quotas.
    Space,
    /// The volumes of containers, with their owners.
    Volumes,
    /// The busy users, mounts and directories, and the waits for locks.
    Activity,
    /// The removed files, snapshots and backups.
    History,
    /// The event log.
    Events,
}

impl View {
    pub(crate) const ALL: [View; 7] = [
        View::Overview,
        View::Machines,
        View::Space,
        View::Volumes,
        View::Activity,
        View::History,
        View::Events,
    ];

    /// The file name in its address, and its title.
    pub(crate) fn names(self) -> (&'static str, &'static str) {
        match self {
            View::Overview => ("", "Overview"),
            View::Machines => ("machines", "Machines"),
            View::Space => ("space", "Space"),
            View::Volumes => ("volumes", "Volumes"),
            View::Activity => ("activity", "Activity"),
            View::History => ("history", "History"),
            View::Events => ("events", "Events"),
        }
    }
}

/// A period in an address.
pub(crate) fn period_name(period: Period) -> &'static str {
    match period {
        Period::Hour => "hour",
        Period::Day => "day",
        Period::Week => "week",
    }
}

/// A view with its parameters.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Location {
    /// The page.
    pub view: View,
    /// The names from the root to the directory of Space and History.
    pub names: Vec<Vec<u8>>,
    /// The number of a count of that directory that is to be repeated.
    pub recount: Option<u64>,
    /// Whether the script asks, and not a person.
    pub is_refresh: bool,
    pub(crate) machine: Option<String>,
    pub(crate) period: Period,
    pub(crate) events_before: Option<u64>,
}

impl Location {
    pub(crate) fn of(view: View) -> Location {
        Location {
            view,
            ..Location::default()
        }
    }

    /// Reads a path with its query, and ignores unknown parameters. `None` if it names no view.
    pub fn parse(target: &str) -> Option<Location> {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let is_named = |view: &View| path.strip_prefix('/') == Some(view.names().0);
        let mut location = Location::of(View::ALL.into_iter().find(is_named)?);
        for (key, value) in query.split('&').filter_map(|pair| pair.split_once('=')) {
            let bytes = Vec::from_iter(percent_decode_str(&value.replace('+', " ")));
            match key {
                "path" => location.names = names_in(&bytes),
                "name" => location.machine = Some(String::from_utf8_lossy(&bytes).into_owned()),
                "period" => {
                    location.period = Period::ALL
                        .into_iter()
                        .find(|one| period_name(*one) == value)
                        .unwrap_or_default()
                }
                "before" => location.events_before = value.parse().ok(),
                "recount" => location.recount = value.parse().ok(),
                "refresh" => location.is_refresh = true,
                _ => {}
            }
        }
        Some(location)
    }

    /// A view of a directory.
    pub(crate) fn at(view: View, path: &[u8]) -> Location {
        Location {
            names: names_in(path),
            ..Location::of(view)
        }
    }

    /// The same view of a subdirectory.
    pub(crate) fn below(&self, name: &[u8]) -> Location {
        Location::at(self.view, &[&self.path(), &b"/"[..], name].concat())
    }

    /// The same view of the directory with only the first names.
    pub fn above(&self, depth: usize) -> Location {
        Location {
            names: self.names[..depth].to_vec(),
            ..Location::of(self.view)
        }
    }

    /// The directory's path from the root.
    pub fn path(&self) -> Vec<u8> {
        [b"/", &self.names.join(&b'/')[..]].concat()
    }

    pub(crate) fn href(&self) -> String {
        let encoded = |bytes: &[u8]| percent_encode(bytes, ESCAPED).to_string();
        let parameters = [
            (
                "path",
                (!self.names.is_empty()).then(|| encoded(&self.path())),
            ),
            (
                "name",
                self.machine.as_ref().map(|name| encoded(name.as_bytes())),
            ),
            (
                "period",
                (self.period != Period::Hour).then(|| period_name(self.period).to_owned()),
            ),
            (
                "before",
                self.events_before.map(|number| number.to_string()),
            ),
            ("recount", self.recount.map(|number| number.to_string())),
        ];
        let mut href = format!("./{}", self.view.names().0);
        let present = parameters
            .into_iter()
            .filter_map(|(key, value)| Some((key, value?)));
        for (index, (key, value)) in present.enumerate() {
            href += &format!("{}{key}={value}", if index == 0 { '?' } else { '&' });
        }
        href
    }

    /// The facts that the view shows.
    pub fn wanted(&self) -> Wanted {
        let cluster = Series::CLUSTER.machine;
        let (details, machine, period): (&[Fact], _, _) = match (self.view, &self.machine) {
            (View::Overview, _) => (&[Fact::Snapshots, Fact::Charts], cluster, None),
            (View::Machines, None) => (&[Fact::Activity], cluster, None),
            (View::Machines, Some(name)) => (
                &[Fact::Activity, Fact::Charts],
                Series::minions(name).machine,
                Some(self.period),
            ),
            (View::Space, _) => (&[Fact::Quotas, Fact::Charts], cluster, None),
            (View::Volumes, _) => (&[Fact::Volumes], cluster, None),
            (View::Activity, _) => (
                &[Fact::Activity, Fact::Users, Fact::LockWaits, Fact::Charts],
                cluster,
                Some(self.period),
            ),
            (View::History, _) => (&[Fact::Snapshots], cluster, None),
            (View::Events, _) => (&[Fact::Events], cluster, None),
        };
        Wanted {
            charts: Some(ChartQuery {
                period,
                machine: Some(machine),
                ..ChartQuery::default()
            }),
            events_before: self.events_before,
            ..Wanted::summary_and(details)
        }
    }
}

fn names_in(path: &[u8]) -> Vec<Vec<u8>> {
    let mut names = Vec::new();
    for name in path.split(|byte| *byte == b'/') {
        match name {
            b"" | b"." => {}
            b".." => drop(names.pop()),
            name => names.push(name.to_vec()),
        }
    }
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_name_survives_its_address_and_a_typed_path_is_normalized() {
        let location = Location {
            machine: Some("a&b=c #ü".to_owned()),
            period: Period::Week,
            ..Location::of(View::Space)
                .below(b"1+1 %41?\n\xff")
                .below(b"...")
        };
        assert_eq!(Location::parse(&location.href()[1..]), Some(location));
        let typed = Location::parse("/history?path=..%2Fmy+files//x/../&from=bookmark").unwrap();
        assert_eq!(typed.path(), b"/my files");
        assert_eq!(Location::parse("/space/"), None);
    }
}
