//! Counts the log commands that work costs a group of masters.

use crate::daemons::up::{ROOT, on_a_machine};
use dfs_tests::process::binary;

/// `cost(work, metric)` is the growth of a counter, summed over all masters, for each of 200 calls.
const COUNTERS: &str = r#"
import glob, mmap, os, re, subprocess, sys, threading, urllib.request
def total(metric):
    pages = (urllib.request.build_opener(urllib.request.ProxyHandler({})).open("http://" + open(path).read().split("/")[2] + "/metrics").read().decode()
             for path in glob.glob(sys.argv[1] + "/master*/http"))
    return sum(float(value) for page in pages for value in re.findall("^" + metric + r" (\S+)$", page, re.M))
def cost(work, metric="dfs_master_log_commands_total"):
    before = total(metric); [work(i) for i in range(200)]
    return (total(metric) - before) / 200
def synced(name, size):
    fd = os.open(name, os.O_RDWR | os.O_CREAT); os.write(fd, bytes(size)); os.fsync(fd)
    return fd
os.chdir("dfs"); os.mkdir("own"); os.chdir("own"); os.close(synced("first", 8192))
"#;

fn in_a_group(python: &str) {
    let script = format!(
        r#"dfs up --masters 3 --metrics | grep ^healthy
        timeout 60 bash -c "until dfs master list | grep '3 of 3 answer'; do sleep 0.05; done"
        python3 -c '{COUNTERS}{python}' "$DATA""#
    );
    on_a_machine(&binary("dfs"), ROOT, &script);
}

mod alone_as_root {
    use super::*;

    /// A batch leaves after 10 ms, so a program that pauses for longer causes another one.
    #[test]
    fn an_fsync_costs_one_command_or_none() {
        in_a_group(
            r#"
folder, table = os.open(".", os.O_RDONLY), synced("table", 1 << 20)
assert 1 <= (new := cost(lambda i: os.close(synced(f"{i}.new", 8192)))) < 1.5, new
assert 1 <= (moved := cost(lambda i: (os.rename(f"{i}.new", f"{i}"), os.fsync(folder)))) < 1.5, moved
assert (idle := cost(lambda i: os.fsync(folder))) < 0.5, idle
assert 1 <= (large := cost(lambda i: (os.pwrite(table, bytes(1 << 20), 0), os.fsync(table)))) < 1.5, large"#,
        );
    }

    /// A batch leaves every 100 ms, so the bound allows for a machine that needs 40 ms for each sync.
    #[test]
    fn frequent_small_syncs_share_their_log_entries() {
        in_a_group(
            r#"
table = synced("table", 1 << 20)
def commit(i):
    os.pwrite(table, b"%4096d" % i, i << 13); os.fsync(table)
assert (small := cost(commit)) < 0.5, small
assert os.fstat(table).st_blocks * 512 == (1 << 20) + 72 * 4096
subprocess.run(["dfs", "snapshot", "create", "then"], check=True)
assert os.pread(os.open("../.snapshot/then/own/table", os.O_RDONLY), 4096, 199 << 13) == b"%4096d" % 199"#,
        );
    }

    #[test]
    fn a_growing_image_needs_no_command_for_an_allocation() {
        in_a_group(
            r#"
import ctypes
image, size = synced("image", 1 << 16), lambda i: ctypes.c_long(i << 16)
def grow(i, mode):
    # The second range is a hole by then, as when the threads of qemu overtake each other.
    for cluster in 2 * i + 2, 2 * i + 1:
        assert ctypes.CDLL(None).fallocate(image, mode, size(cluster), size(1)) == 0
    os.pwrite(image, b"data", (2 * i + 1) << 16); os.fsync(image)
assert (zeroed := cost(lambda i: grow(i, 16))) < 1.5, zeroed
assert open("image", "rb").read() == bytes(1 << 16) + b"data".ljust(2 << 16, bytes(1)) * 200
assert (extended := cost(lambda i: os.posix_fallocate(image, (401 + i) << 16, 1 << 16))) < 0.5, extended
assert os.path.getsize("image") == 601 << 16"#,
        );
    }

    #[test]
    fn a_lock_that_mounts_take_in_turns_is_seldom_refused() {
        in_a_group(
            r#"
import fcntl
os.mkdir("../../second"); subprocess.run(["dfs", "mount", "../../second", "--master", ",".join(open(path).readline().strip() for path in glob.glob(sys.argv[1] + "/master*/address"))], check=True)
open("lock", "w").close(); open("counter", "w").write("0")
def count(folder):
    for _ in range(50):
        with open(folder + "/lock", "r+") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            with open(folder + "/counter", "r+") as file:
                value = int(file.read()); file.seek(0); file.write(str(value + 1))
threads = [threading.Thread(target=count, args=(folder,)) for folder in (".", "../../second/own") * 2]
calls = re.escape("dfs_master_operation_duration_seconds_count{operation=\"lock\"}")
[one.start() for one in threads]; [one.join() for one in threads]
assert open("counter").read() == "200"
assert 0 < total(calls) < 300, total(calls)"#,
        );
    }

    #[test]
    fn direct_synced_writers_of_one_file_share_their_commits() {
        in_a_group(
            r#"
os.close(synced("image", 16 << 12)); fd = os.open("image", os.O_RDWR | os.O_DIRECT | os.O_DSYNC)
def write(k):
    page = mmap.mmap(-1, 4096); page.write(bytes([k]) * 4096); os.pwrite(fd, page, k << 12)
def together(_):
    threads = [threading.Thread(target=write, args=(k,)) for k in range(16)]
    [one.start() for one in threads]; [one.join() for one in threads]
assert (commands := cost(together)) < 12, commands
assert open("image", "rb").read() == b"".join(bytes([k]) * 4096 for k in range(16))"#,
        );
    }
}
