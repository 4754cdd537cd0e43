//! The workloads in the order of their execution, each with its normal rate.

use super::scratch::{Sample, Scratch};
use std::io;

/// One measurement. It may use the files of earlier ones.
pub(super) struct Workload {
    /// The name in `--json`.
    pub(super) key: &'static str,
    pub(super) label: &'static str,
    pub(super) unit: &'static str,
    /// The rate on the machine of docs/benchmarks.md, which names the origin of each figure.
    pub(super) normal: u32,
    pub(super) run: fn(&mut Scratch) -> io::Result<Sample>,
}

pub(super) const WORKLOADS: [Workload; 8] = [
    Workload {
        key: "write_large",
        label: "write a large file",
        unit: "MiB/s",
        normal: 250,
        run: Scratch::write_large,
    },
    Workload {
        key: "read_large",
        label: "read the large file",
        unit: "MiB/s",
        normal: 850,
        run: Scratch::read_large,
    },
    Workload {
        key: "fsync",
        label: "write 4 KiB and fsync",
        unit: "writes/s",
        normal: 1100,
        run: Scratch::fsync,
    },
    Workload {
        key: "write_small",
        label: "write small files",
        unit: "files/s",
        normal: 1300,
        run: Scratch::write_small,
    },
    Workload {
        key: "read_small",
        label: "read the small files",
        unit: "files/s",
        normal: 3900,
        run: Scratch::read_small,
    },
    Workload {
        key: "create",
        label: "create empty files",
        unit: "files/s",
        normal: 4800,
        run: Scratch::create,
    },
    Workload {
        key: "rename",
        label: "rename files",
        unit: "files/s",
        normal: 5600,
        run: Scratch::rename,
    },
    Workload {
        key: "delete",
        label: "delete files",
        unit: "files/s",
        normal: 5900,
        run: Scratch::delete,
    },
];
