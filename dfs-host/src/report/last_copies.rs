//! Lists the files that a command would give up.

use super::text::count;
use dfs_proto::service::LastCopies;

/// Completes "it has ...": the number of blocks, and then a line for each file.
pub fn last_copies_lines(last: &LastCopies) -> String {
    let more = last
        .has_more
        .then_some("and more, which `dfs check --quick` lists once the minion is off");
    let lines = last.files.iter().map(String::as_str).chain(more);
    let files: String = lines.map(|line| format!("\n  {line}")).collect();
    format!(
        "the only copy of {}, with data of:{files}",
        count(last.blocks, "block")
    )
}
