#!/usr/bin/env python3
"""Times databases and virtual disks on a mount of bench/distant, and counts the costs of one transaction.

Each program has its default durability. After a job it is killed, and its mount is replaced. The files must then have
each acknowledged transaction. That is no power cut: MooseFS passes, although it syncs nothing.

  value   the rate or the time; longest is the slowest transaction in ms. Both are meaningless on a busy machine.
  The other columns are those of cost.py. The first line has the limit: a commit on three bare servers.

The program needs root, 4 GB, the programs of DFS_BIN, and Debian's postgresql, mariadb-server, sysbench, redis-server
and qemu-utils. `fsbench.py compare` reads the result. The exit code is 1 if a job fails, and 2 if the setup fails.
"""

import argparse
import glob
import os
import resource
import shlex
import sqlite3
import sys
from pathlib import Path

from suite.cost_cluster import IS_DFS, SYSTEM
from suite.harness import ENVIRONMENT
from suite.results import Result, WrongResult, rounded
from suite.service_meter import Site, bare_commit_ms
from suite.service_work import JOBS
from suite.systems import BENCH

COLUMNS = ["longest", "ms", *(["fuse", "master", "logged", "minion"] if IS_DFS else []), "syncs", "tcp", "wakes"]
PARTS = "ms", "fuse", "master", "minion"


def run_jobs(options: argparse.Namespace) -> int:
    ENVIRONMENT["PATH"] = ":".join([*sorted(glob.glob("/usr/lib/postgresql/*/bin"))[-1:], ENVIRONMENT["PATH"]])
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    site = Site(options.on, shlex.split(options.mount), options.seconds)
    result = Result(SYSTEM, setup={"bare_commit_ms": rounded(bare_commit_ms(options.on))})
    print(f"a bare commit takes {result.setup['bare_commit_ms']} ms")
    print(f"{'':16}{'value':>9} {'':8}" + "".join(f"{kind:>9}" for kind in COLUMNS), flush=True)
    for name in options.only.split(","):
        try:
            JOBS[name](site)
        except (OSError, RuntimeError, WrongResult, sqlite3.Error) as error:
            result.errors[name] = f"{type(error).__name__}: {error}"
            print(f"{name:16}FAILED: {error}", flush=True)
            site.remount()
            continue
        figure = result.figures[name] = site.figure
        totals = (f"{rounded(sum(site.costs[kind].values())) if kind in site.costs else '':>9}" for kind in COLUMNS)
        print(f"{name:16}{rounded(figure.value):>9} {figure.unit:8}" + "".join(totals), flush=True)
        for kind in [kind for kind in PARTS if options.parts and kind in COLUMNS]:
            largest = sorted(site.costs.get(kind, {}).items(), key=lambda item: -item[1])[:8]
            print(f"    {kind:8}", ", ".join(f"{cost:.2f} {part}" for part, cost in largest if cost >= 0.02), flush=True)
    if options.json:
        result.save(options.json)
    return int(bool(result.errors))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("system", choices=["dfs3", "dfs", "moosefs", "gluster"], help="dfs3 has three masters and dfs one; both use TLS")
    add("--only", metavar="J,J", default=",".join(JOBS), help=f"run these of {', '.join(JOBS)}")
    add("--json", metavar="FILE", type=lambda text: Path(text).absolute(), help="save the result")
    add("--links", metavar="PROFILE", default="lan", help="the links, as for bench/distant (lan)")
    add("--on", choices=["a", "b", "far"], default="b", help="the machine of the mount: a leads, b follows, far is a client (b)")
    add("--seconds", type=float, default=4, help="the duration of a job with a rate (4)")
    add("--mount", metavar="OPTIONS", default="", help="for the mount program")
    add("--parts", action="store_true", help="print the largest parts of the counts")
    options = parser.parse_args()
    if set(options.only.split(",")) - set(JOBS):
        parser.error(f"the jobs are {', '.join(JOBS)}")
    if not SYSTEM:
        os.execv(BENCH / "distant", ["distant", options.system, options.links, sys.executable, *sys.argv])
    try:
        return run_jobs(options)
    except RuntimeError as error:
        parser.exit(2, f"setup failed: {error}\n")


if __name__ == "__main__":
    sys.exit(main())
