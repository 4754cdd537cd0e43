#!/usr/bin/env python3
"""Times the jobs of a research group on two mounts of bench/distant. It needs root, 4 GB of disk, the programs of
DFS_BIN, and the packages numpy, pandas, pyarrow, duckdb, h5py, zarr and safetensors.

One mount writes the data and leaves. Each job gets two fresh mounts, unless its name ends in `_again`.

  s        elapsed seconds of the job, which are meaningless on a busy machine
  fetched  bytes that the mounts received, for each byte that the job needs

The other columns are the costs of one operation:

  fuse     requests of the kernel; needs tracepoints   master  calls, without long polls; for MooseFS, packets
  logged   commands in the log                         minion  calls
  ms       processor time of all daemons, including the mounts

The figures include the cluster's idle work, so a busy machine inflates `ms`. It also lets more acquired files expire
unused. The exit code is 1 if a job fails, and 2 if the setup fails.
"""

import argparse
import contextlib
import fcntl
import json
import os
import re
import shlex
import signal
import struct
import sys
import time
from collections import defaultdict
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any, NoReturn

from cost import short
from suite.cost_cluster import IS_DFS, LIBC, MOUNTS, ROOT, SYSTEM, daemon_roles, prepare
from suite.cost_meter import PERF_EVENT_OPEN, Reading, calls, network, usage
from suite.distant_meter import SETTLE_SECONDS, distant
from suite.harness import execute
from suite.lab_work import IMPORT_PROBLEM, JOBS, NEAR, Lab, Work, at_once, get
from suite.results import WrongResult
from suite.systems import BENCH

COLUMNS = ["s", "fetched", "fuse", "master", *(["logged", "minion"] if IS_DFS else []), "ms"]
CLIENTS = "near", "far"
LIMIT_SECONDS = 300
PERF_EVENT_IOC_SET_FILTER = 0x40082406


def open_fuse_counters(cleanup: contextlib.ExitStack) -> Iterator[int]:
    """Opens a counter on each processor. Counters on processes would miss the requests of the kernel's own threads."""
    with contextlib.suppress(OSError):
        event_id = int((ROOT / "tracing/events/fuse/fuse_request_send/id").read_text())
        ours = " || ".join(f"connection == {os.minor(MOUNTS[name].stat().st_dev)}" for name in CLIENTS)
        for cpu in range(os.cpu_count() or 1):
            # The fields of perf_event_attr are PERF_TYPE_TRACEPOINT, the size and the event.
            if (fd := LIBC.syscall(PERF_EVENT_OPEN, struct.pack("IIQ48x", 2, 64, event_id), -1, cpu, -1, 0)) >= 0:
                cleanup.callback(os.close, fd)
                fcntl.ioctl(fd, PERF_EVENT_IOC_SET_FILTER, ours.encode() + b"\0")
                yield fd


def readings(roles: dict[int, str], counters: list[int]) -> Iterator[Reading]:
    for (kind, part, source), value in usage(roles, [("fuse", "", fd) for fd in counters]):
        if kind in COLUMNS and part != "program":
            yield (kind, part, source), value
    for name in CLIENTS:
        yield ("bytes", "", name), int(network(name)["InOctets"])
        if not IS_DFS:
            packets = re.findall(rb"master.packets_sent: *(\d+)", get(f"{MOUNTS[name]}/.stats"))
            yield ("master", "", name), int(packets[0])
    yield from calls(mounts=())


def measure(figure: dict[str, Any], operations: int, work: Work, dirs: list[str]) -> None:
    """Runs `work` in each of `dirs`, and stores its time and its costs in `figure`."""
    with contextlib.ExitStack() as cleanup:
        roles, counters = daemon_roles(), list(open_fuse_counters(cleanup))
        before = dict(readings(roles, counters))
        seconds, needed = at_once(work, dirs)
        time.sleep(0.1)  # A mount sends its closes after 50 ms.
        after = dict(readings(roles, counters))
    parts: dict[str, dict[str, float]] = defaultdict(lambda: defaultdict(float))
    for (kind, part, source), value in after.items():
        if (cost := value - before.get((kind, part, source), 0)) > 0:
            parts[kind][part] += cost / operations
    figure.update({kind: sum(costs.values()) for kind, costs in parts.items()})
    figure.update(s=seconds, operations=operations, needed=needed, parts=parts)
    if needed:
        figure["fetched"] = figure.get("bytes", 0) * operations / needed


def remount(machine: str, options: str, owner: str) -> None:
    words = [word.replace("{}", f"{ROOT}/{owner}.own") for word in shlex.split(options)]
    distant("fresh", machine, *words, *(["--metrics", "off"] if IS_DFS else []))


def expire(*_: object) -> NoReturn:
    raise TimeoutError("the time limit has passed")


def run_jobs(options: argparse.Namespace, names: list[str]) -> int:
    prepare(not options.links, False, [])
    execute("umount", str(MOUNTS["third"]))
    remount("near", options.mount, "writer")
    signal.signal(signal.SIGALRM, expire)
    limit, start = round(LIMIT_SECONDS * max(1, options.times)), time.monotonic()
    for write in dict.fromkeys(write for name in names if (write := JOBS[name][2])):
        signal.alarm(limit)
        at_once(partial(lambda write, _: write(options.times), write), [NEAR])
    print(f"data written in {time.monotonic() - start:.0f} s".ljust(26) + "".join(f"{kind:>9}" for kind in COLUMNS))
    figures: dict[str, dict[str, Any]] = {}
    errors = {}
    for name in names:
        job, unit, _ = JOBS[name]
        figure: dict[str, Any] = {}
        signal.alarm(limit)
        try:
            if not (name.endswith("_again") and name.removesuffix("_again") in figures):
                for machine in CLIENTS:
                    remount(machine, options.mount, machine)
            time.sleep(SETTLE_SECONDS)
            job(Lab(options.times, partial(measure, figure)))
        except (OSError, RuntimeError, WrongResult) as error:
            errors[name] = repr(error)
            print(f"{name:26}FAILED: {error!r}", flush=True)
            continue
        figures[name] = figure
        row = "".join(f"{short(figure[kind]) if kind in figure else '':>9}" for kind in COLUMNS)
        commonest = sorted(figure["parts"]["master"].items(), key=lambda item: -item[1])[:4]
        text = ", ".join(f"{short(count)} {call}" for call, count in commonest if call and count >= 0.03)
        print(f"{name + ', ' + unit:26}{row}   {text}", flush=True)
    signal.alarm(0)
    if options.json:
        options.json.write_text(json.dumps({"figures": figures, "errors": errors}, indent=1))
    return int(bool(errors))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("system", choices=["dfs3", "dfs", "moosefs"], help="dfs3 has three masters and dfs one; both use TLS")
    add("--only", metavar="J,J", default=",".join(JOBS), help=f"run these of {', '.join(JOBS)}")
    add("--json", metavar="FILE", type=Path, help="save the result")
    add("--times", type=float, default=1, help="multiply the numbers of small files")
    add("--links", metavar="PROFILE", help="use the emulated links of this profile, such as lan, not plain ones")
    add("--mount", metavar="OPTIONS", default="", help="for the mount program; {} stands for a folder of that mount")
    options = parser.parse_args()
    if set(names := options.only.split(",")) - set(JOBS):
        parser.error(f"the jobs are {', '.join(JOBS)}")
    if IMPORT_PROBLEM:
        parser.exit(2, f"setup failed: {IMPORT_PROBLEM}\n")
    if not SYSTEM:
        os.execv(BENCH / "distant", ["distant", options.system, options.links or "lan", sys.executable, *sys.argv])
    try:
        return run_jobs(options, names)
    except (RuntimeError, TimeoutError) as error:
        parser.exit(2, f"setup failed: {error}\n")


if __name__ == "__main__":
    sys.exit(main())
