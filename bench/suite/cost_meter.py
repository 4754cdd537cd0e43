"""Reads the counters of the kernel and the daemons before and after a job of cost.py."""

import contextlib
import os
import re
import resource
import signal
import struct
import subprocess
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

from . import cost_cluster as cluster
from .harness import in_parallel, require
from .shared_work import settle

# A counter's kind (such as "ms"), its part (such as "leader") and its source, with its value.
Reading = tuple[tuple[str, str, object], float]
# A kind, a role and a file descriptor.
Tracepoint = tuple[str, str, int]
PERF_EVENT_OPEN = {"x86_64": 298, "aarch64": 241}[os.uname().machine]
EVENTS = {"fuse/fuse_request_send": "fuse", "ext4/ext4_sync_file_enter": "syncs", "xfs/xfs_file_fsync": "syncs"}
CALLS = r'(?m)^dfs_(master|minion|mount(?=_operations))_operation(?:s_total|_duration_seconds_count)\{operation="(\w+)"\} (\d+)'
TOTALS = r"(?m)^dfs_master_(log_commands|lease_recalls|leaderships)_total (\d+)"


def calls(mounts: Iterable[str] = cluster.MOUNTS) -> Iterator[Reading]:
    ports = {cluster.MASTER_PORT: cluster.MASTERS, cluster.MINION_PORT: cluster.MINIONS, cluster.MOUNT_PORT: mounts}
    for source in [(name, port) for port, names in ports.items() for name in names if cluster.IS_DFS]:
        page = cluster.metrics(*source)
        for kind, call, count in re.findall(CALLS, page):
            yield (kind, call, source), int(count)
        for kind, count in re.findall(TOTALS, page):
            yield (kind.replace("log_commands", "logged"), "", source), int(count)


def open_tracepoints(roles: dict[int, str], cleanup: contextlib.ExitStack) -> Iterator[Tracepoint]:
    """Opens counters on each thread of these processes. New threads and children inherit them."""
    for event, kind in EVENTS.items():
        for pid, role in roles.items():
            with contextlib.suppress(OSError):
                event_id = int((cluster.ROOT / f"tracing/events/{event}/id").read_text())
                # The fields of perf_event_attr are PERF_TYPE_TRACEPOINT, the size, the event and the flag `inherit`.
                attributes = struct.pack("IIQ24xQ16x", 2, 64, event_id, 2)
                for thread in os.listdir(f"/proc/{pid}/task"):
                    if (fd := cluster.LIBC.syscall(PERF_EVENT_OPEN, attributes, int(thread), -1, -1, 0)) >= 0:
                        cleanup.callback(os.close, fd)
                        yield kind, role, fd


def network(machine: str) -> dict[str, str]:
    lines = (cluster.holder(machine) / "net/netstat").read_text().splitlines()
    return dict(zip(" ".join(lines[::2]).split(), " ".join(lines[1::2]).split(), strict=True))


def usage(roles: dict[int, str], tracepoints: list[Tracepoint]) -> Iterator[Reading]:
    children = resource.getrusage(resource.RUSAGE_CHILDREN)
    yield ("ms", "program", None), (children.ru_utime + children.ru_stime) * 1e3
    yield ("wakes", "program", None), children.ru_nvcsw
    for kind, role, fd in tracepoints:
        yield (kind, role, fd), struct.unpack("Q", os.read(fd, 8))[0]
    for pid, role in roles.items():
        with contextlib.suppress(OSError):
            yield ("ms", role, pid), time.clock_gettime(~pid << 3 | 2) * 1e3  # See clock_getcpuclockid(3).
        for task in Path(f"/proc/{pid}/task").glob("*"):
            with contextlib.suppress(OSError):
                status = (task / "status").read_text().split()
                yield ("wakes", role, task), int(status[status.index("voluntary_ctxt_switches:") + 1])
                yield ("thread", f"{role}/{status[1]}", task), int((task / "schedstat").read_text().split()[0]) / 1e6
    for name in cluster.MACHINES:
        net = network(name)
        yield ("tcp", name, None), int(net["TCPOrigDataSent"])
        if name in cluster.MOUNTS:
            yield ("kB", name, None), (int(net["InOctets"]) + int(net["OutOctets"])) / 1e3


class Meter:
    """`dirs` is one new directory on three mounts. `parts` has the costs of one operation, by kind and part."""

    def __init__(self, job: str, watch: str | None) -> None:
        self.job, self.watch, self.untraced = job, watch, set(EVENTS.values())
        self.parts: dict[str, dict[str, float]] = defaultdict(dict)
        name = f"{job}-{time.time_ns()}"
        self.dirs = [f"{mount}/{name}" for mount in cluster.MOUNTS.values()]
        self.far, self.near, _ = self.dirs
        os.mkdir(self.far)

    def measure(self, operations: float, work: Callable[[int], object], dirs: list[str]) -> None:
        """Runs `work(0)`, `work(1)` and so on at once, each in its own process in one of `dirs`."""
        def enter(number: int) -> None:
            os.chdir(dirs[number])
            work(number)

        roles = cluster.daemon_roles()
        with contextlib.ExitStack() as cleanup:
            if self.watch:
                variables = os.environ | {"JOB": self.job, "PIDS": ",".join(map(str, roles))}
                watcher = cleanup.enter_context(subprocess.Popen(f"exec {self.watch}", shell=True, env=variables))
                cleanup.callback(watcher.send_signal, signal.SIGINT)
            settle()
            tracepoints = list(open_tracepoints(roles | {os.getpid(): "program"}, cleanup))
            before, start = dict([*calls(), *usage(roles, tracepoints)]), time.monotonic()
            in_parallel(len(dirs), enter, contextlib.nullcontext())
            self.parts["wall"][""] = (time.monotonic() - start) * 1e3 / operations
            time.sleep(0 if self.job == "idle" else 0.1)  # A mount sends its closes after 50 ms.
            after = [*usage(roles, tracepoints), *calls()]
        self.untraced -= {kind for kind, _, _ in tracepoints}
        for (kind, part, source), value in after:
            if (cost := (value - before.get((kind, part, source), 0)) / operations) > 0:
                known = self.parts[kind].get(part, 0)
                self.parts[kind][part] = max(known, cost) if kind == "thread" else known + cost
        require("leaderships" not in self.parts, "the leader changed")
        if not cluster.IS_DFS:
            settle()
