//! [`Scene`]: all that one view is drawn from. Only `dfs console` provides the parts that name files and
//! users.

use crate::{
    location::{Location, period_name},
    parts::remark,
};
use dfs_host::report::{count, moment};
use dfs_proto::{
    activity::{Period, Point, Series},
    name::Name,
    service::{Condition, Facts, RemovedName, RemovedNames, Usage},
    time::Timestamp,
};
use maud::{Markup, html};
use std::collections::BTreeSet;

/// The input of a view.
pub(crate) struct Scene<'a> {
    pub(crate) location: &'a Location,
    pub(crate) facts: &'a Facts,
    pub(crate) condition: &'a Condition,
    /// `None` on a master's page.
    pub(crate) private: Option<&'a Private<'a>>,
    pub(crate) now: Timestamp,
}

impl Scene<'_> {
    /// Explains a fact that the reply lacks.
    pub(crate) fn withheld(&self, what: &str) -> Markup {
        remark(&match self.private {
            Some(_) => format!(
                "Only an administrator sees {what}. Run `sudo dfs console` on a master's machine."
            ),
            None => format!(
                "This page has no login, so it omits {what}. Run `sudo dfs console` to see everything."
            ),
        })
    }

    /// The age of a moment, with the moment itself as a tooltip.
    pub(crate) fn ago(&self, at: Timestamp) -> Markup {
        let age = match self.now.millis_since(at) / 60_000 {
            0 => "less than a minute".to_owned(),
            minutes @ ..120 => count(minutes, "minute"),
            minutes @ ..2880 => count(minutes / 60, "hour"),
            minutes => count(minutes / 1440, "day"),
        };
        html! { span title={ (moment(at)) " UTC" } { (age) " ago" } }
    }

    /// The points of a series, oldest first, each with the start of its step.
    pub(crate) fn points(&self, series: Series, period: Period) -> Vec<(i64, Point)> {
        let frames = self.facts.charts.iter().flatten();
        let own = frames.filter(|((own, start), _)| *own == period && *start <= self.now.seconds);
        own.filter_map(|((_, start), points)| {
            Some((*start, points.iter().find(|(own, _)| *own == series)?.1))
        })
        .collect()
    }

    /// The links that choose the period of the charts.
    pub(crate) fn periods(&self) -> Markup {
        html! {
            nav.periods aria-label="Period of the charts" {
                @for period in Period::ALL {
                    a href=(Location { period, ..self.location.clone() }.href())
                        aria-current=[(period == self.location.period).then_some("true")] { "Last " (period_name(period)) }
                }
            }
        }
    }

    /// The links from the root to the view's directory.
    pub(crate) fn trail(&self) -> Markup {
        let names = &self.location.names;
        html! {
            nav.trail aria-label="Directory" {
                @for depth in 0..=names.len() {
                    a href=(self.location.above(depth).href()) aria-current=[(depth == names.len()).then_some("location")] {
                        @if let Some(name) = names[..depth].last() { (crate::parts::text(name)) } @else { "All files" }
                    }
                }
            }
        }
    }
}

/// The knowledge of the caller's own machine and identity.
pub struct Private<'a> {
    /// The name of a user on this machine.
    pub user_name: fn(u64) -> String,
    /// Spells the `dfs undo` of a path from the root.
    pub undo: &'a dyn Fn(&[u8]) -> String,
    /// The command that starts the stopped daemons, in a cluster of `dfs up`.
    pub up: Option<&'a str>,
    /// The directory of Space, or the reason why it cannot be counted.
    pub tree: Option<Result<Tree, String>>,
    /// The directory of History, or the reason why it cannot be read.
    pub removed: Option<Result<Removed, String>>,
}

/// The sums of a directory, as far as they are counted.
#[derive(Clone, Debug, Default)]
pub struct Tree {
    /// Distinguishes this count from later ones.
    pub number: u64,
    /// The start of the count.
    pub began: Timestamp,
    /// The subdirectories. The entry without a name has the directory's own files.
    pub directories: Vec<(Option<Name>, Usage)>,
    /// The sums by user id. They are counted after the directories.
    pub owners: Vec<(u64, Usage)>,
    /// Whether the directories have their final sums.
    pub has_directories: bool,
    /// Whether the owners have their final sums.
    pub has_owners: bool,
    /// The number of subtrees that the caller may not read.
    pub unreadable: u64,
}

/// The past of a path.
#[derive(Clone, Debug, Default)]
pub struct Removed {
    /// Whether a file or directory has the path now.
    pub exists: bool,
    /// The time of the first snapshot that has it there.
    pub first_snapshot: Option<Timestamp>,
    /// A snapshot for each state of the earlier files of this path, such as one that an editor has replaced.
    pub earlier_snapshots: Vec<Timestamp>,
    /// The removals of the path itself, or of the nearest missing directory above it.
    pub own: Vec<RemovedName>,
    /// The number of names in the path that those have had.
    pub own_depth: usize,
    /// The removals in a present directory. They have a next page if the search has stopped early.
    pub inside: Option<RemovedNames>,
    /// The first present names in it.
    pub names: BTreeSet<Name>,
    /// The first present subdirectories.
    pub subdirectories: Vec<Name>,
    /// Whether there may be further ones.
    pub has_more_subdirectories: bool,
}
