"""Measures how one step of large.py disturbs the masters and other mounts."""

import contextlib
import http.client
import os
import random
import re
import threading
import time
from collections.abc import Iterator
from pathlib import Path

from suite.large_cluster import MASTERS, MIB, Cluster, run, until

MEMORY_MAX = 512 * MIB

# The targets that this run has missed.
missed: list[str] = []


def report(name: str, text: str, targets: dict[str, bool] | None = None) -> None:
    misses = [target for target, is_met in (targets or {}).items() if not is_met]
    missed.extend(f"{name}: {target}" for target in misses)
    print(f"{name}: {text}" + "".join(f"; MISSED: {target}" for target in misses), flush=True)


class Writer(threading.Thread):
    """Writes, syncs, renames and reads small files in a new directory of a mount."""

    def __init__(self, mount: Path, interval: float) -> None:
        super().__init__(daemon=True)
        self.folder, self.interval = mount / f"writer-{os.urandom(6).hex()}", interval
        self.over = threading.Event()
        self.errors: list[str] = []
        self.rounds, self.pause = 0, 0.0
        run("mkdir", self.folder)
        self.start()

    def run(self) -> None:
        while not self.over.wait(self.interval * random.uniform(0.5, 1.5)):
            # Every other file is too large to be inline.
            began, data = time.monotonic(), os.urandom(1000 if self.rounds % 2 else 6000)
            try:
                with (self.folder / "new").open("wb", buffering=0) as file:
                    file.write(data)
                    os.fsync(file.fileno())
                if (self.folder / "new").rename(self.folder / str(self.rounds % 100)).read_bytes() != data:
                    self.errors.append("wrong content")
            except OSError as error:
                self.errors.append(str(error))
            self.pause = max(self.pause, time.monotonic() - began)
            self.rounds += 1


def advance(writers: list[Writer], rounds: int) -> None:
    goals = [(writer, writer.rounds + rounds) for writer in writers]
    until("progress of the writers", 120, lambda: all(writer.rounds >= goal for writer, goal in goals))


@contextlib.contextmanager
def writing(mounts: list[Path], interval: float) -> Iterator[list[Writer]]:
    writers: list[Writer] = []
    try:
        writers.extend(Writer(mount, interval) for mount in mounts)
        advance(writers, 2)
        for writer in writers:
            writer.pause = 0
        yield writers
        advance(writers, 1)
    finally:
        for writer in writers:
            writer.over.set()


def number(text: str, name: str) -> int:
    """The number that follows `name` in a file of /proc or in metrics; 0 without such a line."""
    found = re.search(rf"^{name}\S*\s+(\d+)", text, re.MULTILINE)
    return int(found[1]) if found else 0


def leaderships(cluster: Cluster) -> dict[int, int]:
    """The times that each running process has begun to lead."""
    counts = {}
    for master in filter(cluster.runs, MASTERS):
        address = (cluster.data / master / "http").read_text().split("/")[2].strip()
        with contextlib.closing(http.client.HTTPConnection(address, timeout=60)) as link:
            link.request("GET", "/metrics")
            counts[cluster.pid(master)] = number(link.getresponse().read().decode(), "dfs_master_leaderships_total")
    return counts


class Meter(threading.Thread):
    """Samples the masters' processes."""

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(daemon=True)
        self.cluster, self.over = cluster, threading.Event()
        self.seconds, self.memory = 0.0, 0
        # For each process: the major faults of its main thread, and the bytes that it has read from disk.
        self.first: dict[int, tuple[int, int]] = {}
        self.last: dict[int, tuple[int, int]] = {}
        self.sample()
        self.start()

    def sample(self) -> None:
        for master in MASTERS:
            # A step may stop or start this master.
            with contextlib.suppress(OSError, IndexError):
                pid = self.cluster.pid(master)
                self.memory = max(self.memory, number(Path(f"/proc/{pid}/status").read_text(), "RssAnon") << 10)
                faults = int(Path(f"/proc/{pid}/task/{pid}/stat").read_text().rpartition(")")[2].split()[9])
                self.last[pid] = faults, number(Path(f"/proc/{pid}/io").read_text(), "read_bytes")
                self.first.setdefault(pid, self.last[pid])

    def run(self) -> None:
        while not self.over.wait(0.1):
            self.sample()


@contextlib.contextmanager
def measured(
    name: str, cluster: Cluster, mounts: list[Path], pause_max: float = 1, kills_leader: bool = False
) -> Iterator[Meter]:
    """Reports on the enclosed work, even if it fails. Meanwhile `mounts` together write ten files a second."""
    with writing(mounts, 0.1 * len(mounts)) as writers:
        before, meter, began = leaderships(cluster), Meter(cluster), time.monotonic()
        try:
            yield meter
        finally:
            meter.seconds = time.monotonic() - began
            try:
                advance(writers, max(2, 10 // len(writers)))
            finally:
                meter.over.set()
            elections = sum(count - before.get(pid, 0) for pid, count in leaderships(cluster).items())
            leader = cluster.pid(cluster.leader())
            faults, read = (last - first for first, last in zip(meter.first[leader], meter.last[leader], strict=True))
            pause, errors = max(one.pause for one in writers), [error for one in writers for error in one.errors]
            report(
                name,
                f"{meter.seconds:.2f} s; {elections} elections; longest pause {pause:.2f} s; {len(errors)} errors; "
                f"leader read {read // MIB} MiB, with {faults} major faults on its main thread; "
                f"peak memory {meter.memory // MIB} MiB",
                {
                    "no election": kills_leader or elections == 0,
                    "no crash": sum(map(cluster.runs, MASTERS)) == len(MASTERS) - kills_leader,
                    f"a pause below {pause_max} s": pause < pause_max,
                    f"no error, but {errors[:1]}": not errors,
                    f"memory within {MEMORY_MAX // MIB} MiB": meter.memory <= MEMORY_MAX,
                },
            )
