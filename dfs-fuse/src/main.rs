//! Entry point of the separate executable `dfs-fuse`. `dfs` contains the same program.

use dfs_host::version;
use std::process::ExitCode;
use tikv_jemallocator::Jemalloc;

/// jemalloc releases memory a few seconds after a burst; glibc's allocator retains it.
#[global_allocator]
static ALLOCATOR: Jemalloc = Jemalloc;

fn main() -> ExitCode {
    version::set(version::describe!());
    dfs_fuse::program::main()
}
