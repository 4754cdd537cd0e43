#!/usr/bin/env python3
"""Measures 44 rows of data and metadata work in any directory, and checks its behaviour.

  fsbench.py DIR [OPTIONS]                 measure
  fsbench.py compare BASE.json OTHER.json  print figures, speeds relative to BASE, and their geometric mean
  fsbench.py mean BASE.json OTHER.json     print only that mean: 0.5 says that OTHER is half as fast
  fsbench.py list                          print the names for --only

A workload runs up to three times, while its runs have taken less than 5 s. Each figure is the median.
The exit code is 1 if a workload failed. A failed check is only reported.
"""

import sys
import time
from pathlib import Path

from suite.checks import CHECKS
from suite.harness import Bench, common_options, session
from suite.results import Result, mean_speed, print_comparison, shared_rows
from suite.workloads import WORKLOADS

REPEAT_WITHIN_SECONDS = 5
CHECK_SECONDS = 20
NAMES = [*WORKLOADS, "checks"]


def run_workload(bench: Bench, name: str) -> None:
    # No workload pays for the dirty pages of the previous one.
    bench.sync()
    deadline = time.monotonic() + REPEAT_WITHIN_SECONDS
    with bench.attempt(name):
        for _ in range(bench.sizes.runs):
            WORKLOADS[name](bench)
            if time.monotonic() > deadline:
                break


def run_checks(bench: Bench) -> None:
    for name, check in CHECKS.items():
        with bench.attempt(name, CHECK_SECONDS):
            check(bench, Path(bench.directory, f"check_{name}"))
    print(f"  {len(CHECKS.keys() - bench.result.errors)} of {len(CHECKS)} checks passed")


def measure() -> int:
    parser = common_options(__doc__)
    parser.add_argument("--only", metavar="W,W", default="", help="run the workloads whose names begin so")
    parser.add_argument("--no-checks", action="store_true", help="skip the checks of behaviour")
    options = parser.parse_args()
    prefixes = tuple(options.only.split(","))
    for prefix in prefixes:
        if not any(name.startswith(prefix) for name in NAMES):
            parser.error(f"no workload begins with {prefix}; `fsbench.py list` names them")
    with session(options, ["fio", "git", "rsync", "tar"]) as bench:
        for name in WORKLOADS:
            if name.startswith(prefixes):
                run_workload(bench, name)
        if "checks".startswith(prefixes) and not options.no_checks:
            run_checks(bench)
    return int(any(name in WORKLOADS for name in bench.result.errors))


def compare(command: str, paths: list[str]) -> None:
    if len(paths) < 2 or (command == "mean" and len(paths) > 2):
        raise ValueError(f"usage: fsbench.py {command} BASE.json OTHER.json")
    results = [Result.load(Path(path)) for path in paths]
    rows = shared_rows(results)
    if not rows:
        raise ValueError("the results have no row in common")
    if len({one.setup["sizes"] for one in results if "sizes" in one.setup}) > 1:
        print("fsbench: the results come from workloads of different sizes", file=sys.stderr)
    if command == "compare":
        print_comparison(results)
        return
    if skipped := {name for one in results for name in one.figures}.difference(rows):
        print(f"fsbench: only one result has {', '.join(sorted(skipped))}", file=sys.stderr)
    print(f"{mean_speed(results[1], results[0], rows):.3f}")


def main() -> int:
    match sys.argv[1:]:
        case ["compare" | "mean" as command, *paths]:
            try:
                compare(command, paths)
            except (OSError, ValueError) as error:
                sys.exit(f"fsbench: {error}")
        case ["list"]:
            print(*NAMES, sep="\n")
        case _:
            return measure()
    return 0


if __name__ == "__main__":
    sys.exit(main())
