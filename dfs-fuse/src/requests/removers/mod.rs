//! Names the command that a removal belongs to, so that `dfs undo` can take back one command.

mod procfs;
mod runs;

pub(crate) use procfs::Procfs;
pub(crate) use runs::Removers;
