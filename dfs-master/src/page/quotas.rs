//! The table of the fullest quotas.
//!
//! The page has no login, so a directory appears as its inode number. The work grows with the number
//! of quotas, and not with their files.

use super::parts::{badge, bar};
use dfs_host::{
    report::{Health, count, thousands},
    settings::show_bytes,
};
use dfs_meta::reader::QuotaRow;
use dfs_proto::{error::FsError, id::InodeId, view::Limits};
use maud::{Markup, html};

/// `dfs quota list` shows the others.
const QUOTAS_SHOWN: usize = 10;
/// The rows that one view of the tables reads.
const ROWS_PER_READ: usize = 1000;

type Quotas = Vec<(InodeId, QuotaRow)>;

/// The content of the section. `read` returns up to so many quotas that follow a directory.
pub(super) fn quotas(read: impl Fn(InodeId, usize) -> Result<Quotas, FsError>) -> Markup {
    match fullest(read) {
        Ok((_, 0)) => html! {
            p.card.note { "No directory has a quota. " code { "dfs quota set" } " adds one." }
        },
        Ok((shown, total)) => table(&shown, total),
        Err(error) => {
            html! { p.card.note { "The master cannot read the quotas: " (error.to_string()) "." } }
        }
    }
}

/// Returns the fullest quotas, and the number of all quotas that have a limit.
fn fullest(
    read: impl Fn(InodeId, usize) -> Result<Quotas, FsError>,
) -> Result<(Quotas, u64), FsError> {
    let (mut shown, mut total, mut after) = (Quotas::new(), 0, InodeId(0));
    loop {
        let mut rows = read(after, ROWS_PER_READ)?;
        let Some((last, _)) = rows.last() else {
            return Ok((shown, total));
        };
        after = *last;
        // A row without limits only marks the subtree of a client.
        rows.retain(|(_, row)| row.limits != Limits::default());
        total += rows.len() as u64;
        shown.extend(rows);
        shown.sort_by(|a, b| fill(&b.1).total_cmp(&fill(&a.1)));
        shown.truncate(QUOTAS_SHOWN);
    }
}

/// The used share of the tighter limit. A quota is full from 1 upwards.
fn fill(row: &QuotaRow) -> f64 {
    let share = |used: u64, limit: Option<u64>| match limit {
        None => 0.0,
        Some(0) => used.max(1) as f64,
        Some(limit) => used as f64 / limit as f64,
    };
    share(row.counted.bytes, row.limits.bytes).max(share(row.counted.inodes, row.limits.inodes))
}

fn table(shown: &Quotas, total: u64) -> Markup {
    html! {
        table.card {
            thead { tr {
                @for heading in ["Directory", "State", "Bytes", "Files and directories"] { th scope="col" { (heading) } }
            } }
            tbody {
                @for (directory, row) in shown {
                    tr {
                        th scope="row" { "inode " (directory.0) }
                        td.state {
                            @if fill(row) >= 1.0 { (badge(Health::Failing, "full")) }
                            @else if row.counted.uncounted > 0 { (badge(Health::Weakened, "counting")) }
                            @else { ((100.0 * fill(row)).floor()) " % used" }
                        }
                        (usage("Bytes", row.counted.bytes, row.limits.bytes, show_bytes))
                        (usage("Files and directories", row.counted.inodes, row.limits.inodes, thousands))
                    }
                }
            }
        }
        p.legend { span {
            @if total > shown.len() as u64 { "These are the fullest " (shown.len()) " of " (count(total, "quota")) ". " }
            code { "dfs quota list" } " shows all quotas with their paths."
            @if shown.iter().any(|(_, row)| fill(row) >= 1.0) {
                " A full quota rejects writes: delete files, or raise it with " code { "dfs quota set" } "."
            }
        } }
    }
}

fn usage(label: &str, used: u64, limit: Option<u64>, show: fn(u64) -> String) -> Markup {
    html! {
        td.wide data-label=(label) {
            (show(used))
            @if let Some(limit) = limit {
                " of " (show(limit)) (bar(used, limit.saturating_sub(used), limit))
            } @else {
                span.note { ", no limit" }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fullest_of_thousands_of_quotas_come_first_by_either_limit() {
        let quota = |number: u64| {
            let mut row = QuotaRow::default();
            (row.counted.bytes, row.counted.inodes) = (number, 5);
            (row.limits.bytes, row.limits.inodes) = match number {
                7 => (Some(0), None),
                1500 => (Some(10_000), Some(5)),
                2500 => (None, None),
                _ => (Some(10_000), None),
            };
            (InodeId(number), row)
        };
        let read = |after: InodeId, limit: usize| -> Result<Quotas, FsError> {
            Ok((after.0 + 1..=2500).take(limit).map(quota).collect())
        };
        let order = fullest(read).unwrap().0.into_iter().map(|(one, _)| one.0);
        let expected = [7, 1500].into_iter().chain((2492..2500).rev());
        assert_eq!(Vec::from_iter(order), Vec::from_iter(expected));
        let section = quotas(read).into_string();
        assert_eq!(section.matches(">full<").count(), 2, "{section}");
        for part in [
            "fullest 10 of 2,499 quotas",
            ">5 of 5<",
            ">24 % used<",
            "dfs quota set",
        ] {
            assert!(section.contains(part), "{part} in {section}");
        }
    }
}
