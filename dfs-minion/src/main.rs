//! Entry point of the separate executable `dfs-minion`. `dfs` contains the same program.

use dfs_host::version;
use std::process::ExitCode;
use tikv_jemallocator::Jemalloc;

/// Unlike glibc's allocator, jemalloc releases memory within seconds of a burst.
#[global_allocator]
static ALLOCATOR: Jemalloc = Jemalloc;

fn main() -> ExitCode {
    version::set(version::describe!());
    dfs_minion::program::main()
}
