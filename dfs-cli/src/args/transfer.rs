//! Arguments of `dfs put`, `dfs get`, `dfs cat` and `dfs rm`.

use super::master::Master;
use clap::Args;
use std::path::PathBuf;

#[derive(Clone, Copy, Debug, Default, Args)]
pub(crate) struct CopyOptions {
    /// Copy trees, with their modes, times and symbolic links
    #[arg(short, long, short_alias = 'R', overrides_with = "recursive")]
    pub(crate) recursive: bool,

    /// Like -r, and keep owners, hard links, special files and extended attributes, as `cp -a` does
    #[arg(short, long, overrides_with = "archive")]
    pub(crate) archive: bool,

    /// Keep the mode and times of a single file too
    #[arg(short, long)]
    pub(crate) preserve: bool,

    /// Copy to TARGET itself, even if it is a directory
    #[arg(short = 'T', long)]
    pub(crate) no_target_directory: bool,
}

impl CopyOptions {
    pub(crate) fn copies_trees(self) -> bool {
        self.recursive || self.archive
    }
}

#[derive(Debug, Args)]
#[command(override_usage = "dfs put [OPTIONS] <SOURCE>... <TARGET>")]
pub(crate) struct Put {
    #[command(flatten)]
    pub(crate) master: Master,

    #[command(flatten)]
    pub(crate) options: CopyOptions,

    /// Local files or - for standard input, and then the TARGET: the copy or its directory, below a mount
    /// or absolute in the file system
    #[arg(required = true, value_name = "SOURCE")]
    pub(crate) operands: Vec<PathBuf>,
}

#[derive(Debug, Args)]
#[command(override_usage = "dfs get [OPTIONS] <PATH>... [TARGET]")]
pub(crate) struct Get {
    #[command(flatten)]
    pub(crate) master: Master,

    #[command(flatten)]
    pub(crate) options: CopyOptions,

    /// Paths below a mount or absolute in the file system, and then the local TARGET: the copy, its
    /// directory, or - for standard output. One path alone is printed
    #[arg(required = true)]
    pub(crate) path: Vec<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct Cat {
    #[command(flatten)]
    pub(crate) master: Master,

    /// Files below a mount, or absolute in the file system
    #[arg(required = true)]
    pub(crate) path: Vec<PathBuf>,
}

#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct RemoveOptions {
    /// Remove trees
    #[arg(short, long, short_alias = 'R', overrides_with = "recursive")]
    pub(crate) recursive: bool,

    /// Ignore missing paths
    #[arg(short, long, overrides_with = "force")]
    pub(crate) force: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Rm {
    #[command(flatten)]
    pub(crate) master: Master,

    #[command(flatten)]
    pub(crate) options: RemoveOptions,

    /// Paths below a mount, or absolute in the file system
    #[arg(required_unless_present = "force")]
    pub(crate) path: Vec<PathBuf>,
}
