#!/usr/bin/env python3
"""Measures minions whose disks allow 150 requests and 10 MiB a second, for reads and for writes.

Run it as root. It works in private namespaces. The exit code is 1 if a part fails or misses a target.
"""

import argparse
import contextlib
import functools
import itertools
import mmap
import os
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
import threading
import time
import traceback
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from suite.disk_blocks import FILE, evict, plant
from suite.disk_cluster import BYTES_PER_S, MASTERS, NUMBERS, Cluster, Disk, stopped_cluster
from suite.harness import require
from suite.large_cluster import CGROUPS, MIB, cgroup, run, until

BLOCK_BYTES = 8 * MIB
STREAMS, MOUNTS = 16, 4
SYNC_BYTES = 2 * MIB
# The readers cycle through three times the mount's cache.
READ_BLOCKS = 48


@dataclass(frozen=True)
class Sizes:
    blocks: int
    warm_up_s: float
    window_s: float
    ssd_bytes: int
    wait_s: float
    """The longest wait for a start, a removal or room on the SSDs."""


FULL, QUICK = Sizes(100_000, 3, 15, 512 * MIB, 120), Sizes(500, 1, 4, 128 * MIB, 30)
# A name, a figure, a target, and whether the figure meets the target.
Row = tuple[str, str, str, bool]
Clusters = Callable[..., contextlib.AbstractContextManager[Cluster]]
# One round of a program, which returns the bytes that it has moved.
Step = Callable[[], int]


@dataclass
class Progress:
    rounds: int = 0
    bytes: int = 0
    pause_s: float = 0


@contextlib.contextmanager
def repeating(steps: Sequence[Step]) -> Iterator[Progress]:
    """Repeats each step in its own thread, and raises the first failure at the end.

    The enclosed work begins after one round for each step, when the queues are full.
    """
    progress, over, lock = Progress(), threading.Event(), threading.Lock()

    def repeat(step: Step) -> None:
        while not over.is_set():
            began, moved = time.monotonic(), step()
            with lock:
                progress.rounds += 1
                progress.bytes += moved
                progress.pause_s = max(progress.pause_s, time.monotonic() - began)

    with ThreadPoolExecutor(STREAMS) as pool:
        results = pool.map(repeat, steps)
        try:
            until("progress of the programs", 120, lambda: progress.rounds >= len(steps))
            yield progress
        finally:
            over.set()
            list(results)


def append(path: Path, data: bytes) -> int:
    with path.open("ab") as file:
        file.write(data)
        file.flush()
        os.fsync(file)
    return len(data)


def writers(cluster: Cluster) -> list[Step]:
    mounts, data = [cluster.mount() for _ in range(MOUNTS)], os.urandom(SYNC_BYTES)
    return [functools.partial(append, mounts[n % MOUNTS] / f"stream-{n}", data) for n in range(STREAMS)]


def readers(cluster: Cluster) -> list[Step]:
    path, turns = cluster.mount() / FILE, itertools.count()

    def reads() -> Iterator[int]:
        with mmap.mmap(-1, MIB) as buffer, open(os.open(path, os.O_RDONLY | os.O_DIRECT), "rb", 0) as file:
            while True:
                block = next(turns) % READ_BLOCKS
                evict(cluster, block)
                for at in range(block * BLOCK_BYTES, (block + 1) * BLOCK_BYTES, MIB):
                    yield os.preadv(file.fileno(), [buffer], at)

    return [reads().__next__ for _ in range(STREAMS)]


def rates(sizes: Sizes, *counters: Callable[[], int]) -> list[float]:
    """The growth of each counter in MiB/s. A fitted line evens out the steps of whole blocks."""
    time.sleep(sizes.warm_up_s)
    end = time.monotonic() + sizes.window_s
    samples: list[list[float]] = []
    while (now := time.monotonic()) < end or len(samples) < 2:
        samples.append([now, *(counter() / MIB for counter in counters)])
        time.sleep(0.25)
    times, *series = zip(*samples, strict=True)
    return [statistics.linear_regression(times, one).slope for one in series]


def seconds_until(limit: float, test: Callable[[], bool]) -> float:
    """Infinite if the test still fails after `limit` seconds."""
    began = time.monotonic()
    while not test():
        if time.monotonic() > began + limit:
            return float("inf")
        time.sleep(0.5)
    return time.monotonic() - began


def begin_repair(cluster: Cluster, seconds: float, whole_blocks: int = 0) -> None:
    """Starts a cluster whose minion 3 lacks as many blocks as its disks can write in `seconds`."""
    lacking = int(seconds * BYTES_PER_S / BLOCK_BYTES) * len(cluster.disks[3])
    plant(cluster, BLOCK_BYTES, [NUMBERS] * whole_blocks + [(1, 2)] * lacking)
    for disk in cluster.all_disks():
        disk.empty_cache()
    cluster.limit(True)
    cluster.start_minions()
    until("repair", 120, lambda: cluster.metric("repairs_total"))


def repair_beside(cluster: Cluster, sizes: Sizes, steps: Sequence[Step] = ()) -> list[float]:
    """The speeds of the repair and of the programs."""
    with repeating(steps) as progress:
        before = cluster.metric("leaderships_total")
        speeds = rates(sizes, lambda: cluster.metric("repair_bytes_total"), lambda: progress.bytes)
        require(cluster.metric("leaderships_total") == before, "an election has reset the count of repaired bytes")
        require(cluster.repairs()["wanting"] > 0, "the repair has ended before its measurement")
    return speeds


def alone(cluster: Cluster, sizes: Sizes, steps: Sequence[Step]) -> tuple[float, str]:
    """The speed of the programs, and the disks' traffic, which reveals cache hits and missing copies."""
    disks = cluster.all_disks()
    traffic = lambda: sum(disk.read_bytes() for disk in disks), lambda: sum(disk.written_bytes() for disk in disks)
    cluster.settle()
    with repeating(steps) as progress:
        speed, read, written = rates(sizes, lambda: progress.bytes, *traffic)
    return speed, f"{speed:.1f} MiB/s; disks read {read:.1f}, write {written:.1f}"


def many_blocks(cluster: Cluster, sizes: Sizes) -> None:
    """The minions rename the planted files at this start, which has no limits."""
    plant(cluster, 1000, [NUMBERS] * sizes.blocks)
    cluster.start_minions()
    cluster.settle(sizes.blocks)


def start(clusters: Clusters, sizes: Sizes) -> Iterator[Row]:
    with clusters(1) as cluster:
        many_blocks(cluster, sizes)
        disk = cluster.disks[1][0]
        for name, how in (("a stop", signal.SIGTERM), ("kill -9", signal.SIGKILL)):
            cluster.settle(sizes.blocks)
            before = cluster.repairs()["copies"]
            cluster.stop_minion(1, how)
            disk.empty_cache()
            requests = disk.requests()
            cluster.start_minion(1)
            took = seconds_until(sizes.wait_s, lambda: cluster.is_healthy(sizes.blocks))
            figure = f"{took:.1f} s, {disk.requests() - requests} requests"
            yield f"{sizes.blocks:,} blocks serve after {name}", figure, "<= 60 s", took <= 60
            time.sleep(sizes.warm_up_s)
            repairs = cluster.repairs()
            copies = repairs["copies"] + repairs["under_way"] - before
            yield f"copies after {name}", str(copies), "0", copies == 0


def speeds_with(cluster: Cluster, sizes: Sizes) -> Iterator[tuple[str, float, str]]:
    begin_repair(cluster, sizes.warm_up_s + sizes.window_s + 8)
    speed = repair_beside(cluster, sizes)[0]
    yield "repair", speed, f"{speed:.1f} MiB/s"
    yield "writes", *alone(cluster, sizes, writers(cluster))
    cluster.limit(False)
    cluster.unmount()
    # The next heartbeats seal the writers' blocks, which the restart would otherwise read in full.
    time.sleep(3)
    cluster.settle()
    cluster.stop_minion(1)
    for disk in cluster.disks[1]:
        disk.empty_cache()
    # No disk can finish within this period, so the scrub never rests.
    cluster.start_minion(1, "--scrub-period", "2s")
    until("return of minion 1", 120, lambda: cluster.is_alive(1))
    speed = rates(sizes, lambda: sum(disk.read_bytes() for disk in cluster.disks[1]))[0]
    yield "scrub", speed, f"{speed:.1f} MiB/s"


def scale(clusters: Clusters, sizes: Sizes) -> Iterator[Row]:
    speeds: dict[str, list[float]] = {}
    for count, label in ((1, "one disk"), (4, "four disks")):
        with clusters(count) as cluster:
            for name, speed, figure in speeds_with(cluster, sizes):
                require(speed > 0, f"no progress of {name} with {label}")
                speeds.setdefault(name, []).append(speed)
                yield f"{name} with {label}", figure, "", True
    for name, (one, four) in speeds.items():
        yield f"{name}, four disks against one", f"{four / one:.2f} times", ">= 3", four >= 3 * one


def portion(name: str, speed: float, whole: float, least: float) -> Row:
    figure = f"{speed / whole:.0%}: {speed:.1f} of {whole:.1f} MiB/s"
    return name, figure, f">= {least:.0%}", speed >= least * whole


def share(clusters: Clusters, sizes: Sizes) -> Iterator[Row]:
    with clusters(2) as cluster:
        begin_repair(cluster, 3 * (sizes.warm_up_s + sizes.window_s + 8), READ_BLOCKS)
        limit, beside = len(cluster.disks[3]) * BYTES_PER_S / MIB, {}
        yield portion("repair on idle disks", repair_beside(cluster, sizes)[0], limit, 0.7)
        for name, programs in (("readers", readers), ("writers", writers)):
            repair, beside[name] = repair_beside(cluster, sizes, programs(cluster))
            yield portion(f"repair beside {name}", repair, limit, 0.35)
            cluster.unmount()
        for name, programs in (("readers", readers), ("writers", writers)):
            speed, figure = alone(cluster, sizes, programs(cluster))
            yield f"{name} alone", figure, "", True
            yield portion(f"{name} beside repair", beside[name], speed, 0.4)
            cluster.unmount()


def removal(clusters: Clusters, sizes: Sizes) -> Iterator[Row]:
    with clusters(1) as cluster:
        many_blocks(cluster, sizes)
        file, other = cluster.mount() / FILE, cluster.mount()
        run("dfs", "snapshot", "create")

        def change() -> int:
            # The master stores a file of this size inline.
            append(other / "new", b"x")
            (other / "new").rename(other / "old")
            time.sleep(0.02)
            return 1

        def is_empty(disk: Disk) -> bool:
            with os.scandir(disk.data / "blocks") as entries:
                return not any(entries)

        before, began = cluster.metric("leaderships_total"), time.monotonic()
        with repeating([change]) as progress:
            run("rm", file)
            run("dfs", "forget", file)
            seconds_until(2 * sizes.wait_s, lambda: all(map(is_empty, cluster.all_disks())))
        elections = cluster.metric("leaderships_total") - before
        left = sum(len(os.listdir(disk.data / "blocks")) for disk in cluster.all_disks())
        figure = f"{left} after {time.monotonic() - began:.0f} s"
        yield f"files left of {sizes.blocks:,} blocks", figure, "0", left == 0
        yield "elections", str(elections), "0", elections == 0
        yield "longest pause", f"{progress.pause_s:.2f} s in {progress.rounds} rounds", "<= 1 s", progress.pause_s <= 1


def classes(clusters: Clusters, sizes: Sizes) -> Iterator[Row]:
    with clusters(2, sizes.ssd_bytes) as cluster:
        cluster.start_masters()
        cluster.start_minions()
        mount = cluster.mount()
        cluster.settle()
        hard = [disk for disk in cluster.all_disks() if disk.is_hard]

        def requests() -> int:
            run("sync", "--file-system", *(disk.point for disk in hard))
            return sum(disk.requests() for disk in hard)

        time.sleep(sizes.warm_up_s)
        first, second = requests(), requests()
        for _ in range(200):
            append(mount / "log", os.urandom(8192))
        # The difference of the first two counts is the cost of counting.
        cost = requests() - second - (second - first)
        yield "hard disks' requests for 200 synced appends", str(cost), "0", cost <= 0

        def fullness() -> float:
            return max(disk.fullness() for disk in cluster.all_disks() if not disk.is_hard)

        began, amount = time.monotonic(), 3 * sizes.ssd_bytes // MIB
        copy = "dd", "if=/dev/urandom", "bs=1M", f"count={amount // 4}", "iflag=fullblock", "conv=fsync"
        with ThreadPoolExecutor(4) as pool:
            list(pool.map(lambda n: run(*copy, f"of={mount}/{n}"), range(4)))
        yield f"writing {amount} MiB, three times an SSD", f"{time.monotonic() - began:.0f} s", "succeeds", True
        began = time.monotonic()
        seconds_until(sizes.wait_s / 2, lambda: fullness() < 0.8)
        full = fullness()
        yield "fullest SSD", f"{full:.0%} after {time.monotonic() - began:.0f} s", "< 80%", full < 0.8


PARTS = {part.__name__: part for part in (start, scale, share, removal, classes)}


def prepare(options: argparse.Namespace) -> None:
    """Sets up the namespaces of `isolate`, from inside."""
    folder: Path = options.inside
    os.environ.update(PATH=f"{options.bin}:{os.environ['PATH']}", HOME=str(folder), DFS_IDENTITY="none")
    os.environ["DFS_MASTER"] = MASTERS
    run("ip", "link", "set", "lo", "up")
    # This namespace's copies would keep the machine's other mounts alive.
    for source, point, kind, *_ in map(str.split, Path("/proc/mounts").read_text().splitlines()):
        is_needed = any(path.is_relative_to(point) for path in (folder, options.bin, Path(__file__).resolve()))
        if (kind.split(".")[0] == "fuse" or source.startswith("/dev/loop") and kind != "squashfs") and not is_needed:
            subprocess.run(["umount", "-lci", point], capture_output=True, check=False)


def run_parts(options: argparse.Namespace) -> bool:
    """Prints the table, and returns whether all targets are met."""
    folder: Path = options.inside
    prepare(options)

    def clusters(part: str, hard_disks: int, ssd_bytes: int = 0) -> contextlib.AbstractContextManager[Cluster]:
        return stopped_cluster(folder / f"{part}-{hard_disks}", cgroup("blkio", folder.name), hard_disks, ssd_bytes)

    def show(part: str, name: str, figure: str, target: str, is_met: bool) -> bool:
        print(f"{part:8} {name:44} {figure:46} {target:9}{'' if is_met else 'MISSED'}".rstrip(), flush=True)
        return is_met

    verdicts = [show("part", "measurement", "figure", "target", True)]
    for part in options.parts:
        try:
            rows = PARTS[part](functools.partial(clusters, part), QUICK if options.quick else FULL)
            verdicts.extend(show(part, *row) for row in rows)
        except (RuntimeError, OSError, subprocess.TimeoutExpired) as error:
            (folder / f"{part}.traceback").write_text(traceback.format_exc())
            verdicts.append(show(part, "failure", str(error), "none", False))
    return all(verdicts)


def isolate(options: argparse.Namespace) -> int:
    """Runs this program again in namespaces, with which all daemons, mounts and loop devices end."""
    folder = Path(tempfile.mkdtemp(prefix="dfs-disks-", dir=options.folder.resolve()))
    group = cgroup("blkio", folder.name)
    if group.parent == CGROUPS:
        (CGROUPS / "cgroup.subtree_control").write_text("+io")
    group.mkdir()
    namespaces = ["env", "DFS_FUSE_SUPERVISED=true", "unshare", "--net", "--mount", "--pid", "--mount-proc", "--kill-child"]
    reaper, code = ["bash", "-c", '"$@"; exit', "bash"], 1
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        code = subprocess.call([*namespaces, *reaper, sys.executable, "-B", *sys.argv, "--inside", folder])
    finally:
        until("end of the minions", 120, lambda: not (group / "cgroup.procs").read_text())
        group.rmdir()
        if code == 0:
            shutil.rmtree(folder)
        else:
            print(f"The logs are in {folder}.", file=sys.stderr)
    return code


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    add = parser.add_argument
    add("--parts", default=",".join(PARTS), help="parts in their order")
    add("--quick", action="store_true", help="use tiny sizes, to test the setup")
    add("--folder", type=Path, default="/var/tmp", help="a short path for the disk images and the logs")
    add("--bin", type=Path, default=os.environ.get("DFS_BIN", "target/dist"), help="folder of dfs, or DFS_BIN")
    add("--inside", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()
    options.bin, options.parts = options.bin.resolve(), options.parts.split(",")
    if unknown := set(options.parts) - set(PARTS):
        parser.error(f"there is no part {unknown.pop()}")
    if not (options.bin / "dfs").exists():
        parser.error(f"{options.bin / 'dfs'} is missing; bench/README.md has the command that builds it")
    if os.geteuid() != 0:
        parser.error("loop devices and cgroups need root")
    return int(not run_parts(options)) if options.inside else isolate(options)


if __name__ == "__main__":
    sys.exit(main())
