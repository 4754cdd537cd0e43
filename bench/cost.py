#!/usr/bin/env python3
"""Counts the costs of one operation on three mounts of bench/distant. It needs root, and the programs of DFS_BIN.

  ms      processor time of the program and all daemons; below, that of each role and of the busiest threads
  fuse    requests of the kernel      syncs   fsync and fdatasync on ext4 or XFS; both are nan without tracepoints
  master  calls, without long polls   logged  commands in the log           minion  calls, also along the chain
  tcp     segments with data          wakes   voluntary context switches    kB      bytes to and from the mounts
  wall    elapsed ms, which is meaningless on a busy machine

The figures include the cluster's idle work, which the row `idle` shows. Heavy load inflates processor times, closes and
batches, so compare those in turns on one machine. The exit code is 1 if a job fails, and 2 if the setup fails.
"""

import argparse
import json
import math
import os
import resource
import shlex
import signal
import sqlite3
import subprocess
import sys
import tempfile
from pathlib import Path

from suite.cost_cluster import IS_DFS, SYSTEM, prepare
from suite.cost_meter import Meter
from suite.cost_work import JOBS
from suite.harness import execute
from suite.results import WrongResult
from suite.systems import BENCH

COLUMNS = ["ms", "fuse", *(["master", "logged", "minion"] if IS_DFS else []), "syncs", "tcp", "wakes", "kB", "wall"]
# The lines below a row: the kind of cost, its label, and the maximum number of parts.
DETAILS = ("ms", "ms", 5), ("thread", "threads", 4), ("mount", "fuse", 9), ("master", "master", 9)


def run_under_distant(options: argparse.Namespace) -> int:
    with tempfile.TemporaryDirectory(prefix="cores.", dir="/var/tmp") as folder:
        if options.cores:
            os.chmod(folder, 0o755)
            library = f"{folder}/cores.so"
            execute("cc", "-shared", "-fPIC", f"-DCORES={options.cores}", "-o", library, f"{BENCH}/suite/cores.c", "-ldl")
            os.environ["LD_PRELOAD"] = library
        child = subprocess.Popen([BENCH / "distant", options.system, options.links or "lan", sys.executable, *sys.argv])
        for ending in signal.SIGINT, signal.SIGTERM:
            signal.signal(ending, lambda number, _: child.send_signal(number))
        return child.wait()


def short(value: float) -> str:
    return f"{value:.{0 if value >= 100 else 1 if value >= 10 else 2}f}"


def run_jobs(options: argparse.Namespace) -> int:
    prepare(not options.links, options.strict, shlex.split(options.mount))
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    os.umask(0)
    figures, errors = {}, {}
    print(" " * 24 + "".join(f"{kind:>8}" for kind in COLUMNS), flush=True)
    for name in options.only.split(","):
        job, unit, size = JOBS[name]
        try:
            meter = Meter(name, options.watch)
            job(meter, max(1, round(size * options.times)))
        except (OSError, RuntimeError, WrongResult, sqlite3.Error) as error:
            errors[name] = repr(error)
            print(f"{name:24}FAILED: {error!r}", flush=True)
            continue
        totals = {kind: math.nan if kind in meter.untraced else sum(meter.parts[kind].values()) for kind in COLUMNS}
        figures[name] = {**totals, "parts": meter.parts}
        print(f"{name + ', ' + unit:24}" + "".join(f"{short(total):>8}" for total in totals.values()), flush=True)
        for kind, label, limit in DETAILS:
            largest = sorted(meter.parts[kind].items(), key=lambda item: -item[1])[:limit]
            if text := ", ".join(f"{short(cost)} {part}" for part, cost in largest if cost >= 0.03):
                print(f"    {label:8} {text}", flush=True)
    if options.json:
        options.json.write_text(json.dumps({"figures": figures, "errors": errors}, indent=1))
    return int(bool(errors))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("system", choices=["dfs3", "dfs", "moosefs"], help="dfs3 has three masters and dfs one; both use TLS")
    add("--only", metavar="J,J", default=",".join(JOBS), help=f"run these of {', '.join(JOBS)}")
    add("--json", metavar="FILE", type=Path, help="save the result")
    add("--times", type=float, default=1, help="multiply the size of each job")
    add("--links", metavar="PROFILE", help="use emulated links, not plain ones; their processor time is not counted")
    add("--mount", metavar="OPTIONS", default="", help='for the mount program, as in --mount="--read-ahead 128KiB"')
    add("--watch", metavar="COMMAND", help="run this during each job, as in 'perf record -e cpu-clock -g -p $PIDS "
        "-o $JOB.perf'; strace on all daemons can stall the cluster")
    add("--strict", action="store_true", help="MooseFS caches no names or attributes, and has HDD_FSYNC_BEFORE_CLOSE")
    add("--cores", metavar="N", type=int, help="dfs sizes its thread pools for N processors, if the machine has fewer")
    options = parser.parse_args()
    if set(options.only.split(",")) - set(JOBS):
        parser.error(f"the jobs are {', '.join(JOBS)}")
    try:
        return run_jobs(options) if SYSTEM else run_under_distant(options)
    except RuntimeError as error:
        parser.exit(2, f"setup failed: {error}\n")


if __name__ == "__main__":
    sys.exit(main())
