//! Starts the master's audit of its tables and polls it to completion.

use super::asker::Asker;
use crate::shared::{admin::ask, failure::Failure};
use dfs_host::progress::{Progress, Unit};
use dfs_proto::service::{TableFault, TablesCheck, TablesCheckRequest};

/// Maximum number of audit runs. A run that fixes rows is followed by another to recheck them.
const RUNS: usize = 5;

/// The result of the table check.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Tables {
    /// Rows checked.
    pub(super) rows: u64,
    /// Faults found.
    pub(super) found: Vec<TableFault>,
    /// Faults that remain.
    pub(super) left: Vec<TableFault>,
    /// Whether the list of faults is truncated.
    pub(super) more: bool,
    /// Why the tables could not be checked.
    pub(super) failure: Option<String>,
}

/// Checks the tables and, with `repair`, applies the possible fixes.
pub(super) async fn check(
    asker: &mut Asker<'_>,
    repair: bool,
    hurry: bool,
) -> Result<Tables, Failure> {
    let first = run(asker, repair, hurry).await?;
    let mut tables = Tables {
        rows: first.rows,
        found: first.faults.clone(),
        left: first.faults,
        more: first.more,
        failure: first.failure,
    };
    let mut fixed = first.fixed;
    for _ in 1..RUNS {
        if fixed == 0 || tables.failure.is_some() {
            break;
        }
        let next = run(asker, repair, hurry).await?;
        fixed = next.fixed;
        (tables.left, tables.failure) = (next.faults, next.failure);
        tables.more |= next.more;
    }
    Ok(tables)
}

async fn run(asker: &mut Asker<'_>, repair: bool, hurry: bool) -> Result<TablesCheck, Failure> {
    let mut wish = TablesCheckRequest {
        run: None,
        repair,
        hurry,
    };
    let mut progress: Option<Progress> = None;
    let mut begun = 1;
    loop {
        let reply = asker
            .ask(async |admin| ask!(admin, "the check of the tables", check_tables(wish)).await)
            .await;
        let reply = match reply {
            // The master restarted, or another client started a run.
            Err(Failure::Refused { .. }) if wish.run.is_some() && begun < RUNS => {
                (wish.run, begun) = (None, begun + 1);
                continue;
            }
            reply => reply?,
        };
        let progress = progress.get_or_insert_with(|| {
            Progress::begin("rows of the tables", Unit::Items, Some(reply.of))
        });
        progress.at(reply.rows);
        if reply.ended {
            return Ok(reply);
        }
        wish.run = Some(reply.run);
    }
}
