//! The table of the fullest quotas.
//!
//! The page has no login, so a directory appears as its inode number. The work grows with the number
//! of quotas, and not with their files.

use super::parts::{badge, bar};
use crate::space::quotas::{Quotas, fullest, percent_used};
use dfs_host::{
    report::{Health, count, thousands},
    settings::show_bytes,
};
use dfs_meta::reader::QuotaRow;
use dfs_proto::{error::FsError, id::InodeId};
use maud::{Markup, html};

/// `dfs quota list` shows the others.
const QUOTAS_SHOWN: usize = 10;

/// The content of the section. `read` returns up to so many quotas that follow a directory.
pub(super) fn quotas(read: impl Fn(InodeId, usize) -> Result<Quotas, FsError>) -> Markup {
    match fullest(read) {
        Ok(all) if all.is_empty() => html! {
            p.card.note { "No directory has a quota. " code { "dfs quota set" } " adds one." }
        },
        Ok(all) => table(&all[..all.len().min(QUOTAS_SHOWN)], all.len() as u64),
        Err(error) => {
            html! { p.card.note { "The master cannot read the quotas: " (error.to_string()) "." } }
        }
    }
}

fn table(shown: &[(InodeId, QuotaRow)], total: u64) -> Markup {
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
                            @if percent_used(row) >= 100 { (badge(Health::Failing, "full")) }
                            @else if row.counted.uncounted > 0 { (badge(Health::Weakened, "counting")) }
                            @else { (percent_used(row)) " % used" }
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
            @if shown.iter().any(|(_, row)| percent_used(row) >= 100) {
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
        let order = fullest(read)
            .unwrap()
            .into_iter()
            .take(10)
            .map(|(one, _)| one.0);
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
