//! The workloads in the order of their execution, each with its normal rate.

use super::{
    normal,
    scratch::{Sample, Scratch},
};
use std::io;

/// One measurement. It may use the files of earlier ones.
pub(super) struct Workload {
    /// The name in `--json`.
    pub(super) key: &'static str,
    pub(super) label: &'static str,
    pub(super) unit: &'static str,
    /// The rate of dfs in the closest row of bench/results.md.
    pub(super) normal: u32,
    pub(super) run: fn(&mut Scratch) -> io::Result<Sample>,
}

pub(super) const WORKLOADS: [Workload; 8] = [
    Workload {
        key: "write_large",
        label: "write a large file",
        unit: "MiB/s",
        normal: normal::SEQWRITE,
        run: Scratch::write_large,
    },
    Workload {
        key: "read_large",
        label: "read the large file",
        unit: "MiB/s",
        normal: normal::SEQREAD_COLD,
        run: Scratch::read_large,
    },
    Workload {
        key: "fsync",
        label: "write 4 KiB and fsync",
        unit: "writes/s",
        normal: normal::RANDWRITE_FSYNC_1,
        run: Scratch::fsync,
    },
    Workload {
        key: "write_small",
        label: "write small files",
        unit: "files/s",
        normal: normal::SMALL_WRITE,
        run: Scratch::write_small,
    },
    Workload {
        key: "read_small",
        label: "read the small files",
        unit: "files/s",
        normal: normal::SMALL_READ_COLD,
        run: Scratch::read_small,
    },
    Workload {
        key: "create",
        label: "create empty files",
        unit: "files/s",
        normal: normal::META1_CREATE,
        run: Scratch::create,
    },
    Workload {
        key: "rename",
        label: "rename files",
        unit: "files/s",
        normal: normal::META1_RENAME,
        run: Scratch::rename,
    },
    Workload {
        key: "delete",
        label: "delete files",
        unit: "files/s",
        normal: normal::META1_UNLINK,
        run: Scratch::delete,
    },
];

#[cfg(test)]
mod tests {
    use std::process::Command;

    #[test]
    fn the_writer_of_the_table_and_the_normal_figures_passes_its_tests() {
        let tests = concat!(env!("CARGO_MANIFEST_DIR"), "/../bench/test_report.py");
        let status = Command::new("python3").arg(tests).status();
        assert!(status.expect("python3 is installed").success());
    }
}
