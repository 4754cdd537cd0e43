//! Entry point of the separate executable `dfs-master`. `dfs` contains the same program.

use dfs_host::version;
use std::process::ExitCode;
use tikv_jemallocator::Jemalloc;

/// jemalloc releases memory a few seconds after a burst, while glibc's allocator retains it.
#[global_allocator]
static ALLOCATOR: Jemalloc = Jemalloc;

fn main() -> ExitCode {
    version::set(version::describe!());
    dfs_master::program::main()
}
