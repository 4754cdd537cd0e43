//! All tests with real daemons and mounts, above all of docs/reference/semantics.md and
//! docs/reference/failures.md.
//!
//! A module named `alone`, `waiting` or `as_root` tells the runner how to treat its tests; see
//! tests/README.md.

mod client_cluster;
mod cold;
mod crash;
mod daemons;
mod down;
mod fragmented;
mod fstab;
mod history;
mod holes;
mod hostile_peers;
mod in_process;
mod kernel;
mod load;
mod masters;
mod misconfigured;
mod mount_posix;
mod mounts;
mod names;
mod operator;
mod packaging;
mod pauses;
mod posix;
mod programs;
mod publishing;
mod recovery;
mod released;
mod repairs;
mod replay;
mod rights;
mod rot;
mod slow;
mod space;
mod surroundings;
mod tools;
mod transfer;
mod trust;
