//! A slow disk, made with strace.

use dfs_tests::{cluster::Cluster, kernel, shell, wait};
use std::{fs, time::Duration};

/// Delays a daemon's system calls until dropped.
pub(crate) struct SlowDisk {
    tracer: u32,
    strace: Option<shell::Running>,
}

impl SlowDisk {
    pub(super) fn of(cluster: &Cluster, minion: usize, calls: &str, delay: Duration) -> SlowDisk {
        SlowDisk::of_process(cluster.minions[minion].pid(), calls, delay)
    }

    pub(crate) fn of_process(pid: u32, calls: &str, delay: Duration) -> SlowDisk {
        let delay = delay.as_micros();
        let traced = || {
            let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
            let tracer = status.lines().find_map(|l| l.strip_prefix("TracerPid:"))?;
            tracer.trim().parse().ok().filter(|pid| *pid != 0)
        };
        let strace = shell::start(&format!(
            "exec strace -f -qq -o /dev/null -e trace={calls} \
             -e inject={calls}:delay_enter={delay} -p {pid}"
        ));
        let tracer = wait::poll(Duration::from_secs(20), traced).expect("strace traces");
        SlowDisk {
            tracer,
            strace: Some(strace),
        }
    }
}

impl Drop for SlowDisk {
    fn drop(&mut self) {
        kernel::signal(self.tracer, libc::SIGTERM).expect("it traces");
        if let Some(strace) = self.strace.take() {
            strace.end(Duration::from_secs(20));
        }
    }
}
