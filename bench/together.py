#!/usr/bin/env python3
"""Measures fifteen jobs that several machines do in one file system, and checks their results.

The three DIRs are mounts of the same directory. Each row runs up to one process on each mount. A wrong result or a hang
gives no figure. `fsbench.py compare` reads the result. The exit code is 1 if a row has no figure.
"""

import argparse
import contextlib
import os
import shutil
import signal
import sys
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

from suite.harness import SIZES, add_sizes, fork, require
from suite.results import Figure, Result, rounded
from suite.shared_work import FORK, WORKLOADS, Run

# A row has this long for its preparation and its check.
SPARE_SECONDS = 50
CLEANUP_SECONDS = 300


def within(seconds: float, work: Callable[[], float]) -> float | str:
    """Returns the figure of `work`, or the reason why it has none. A hung mount blocks only a child process."""
    ours, theirs = FORK.Pipe()

    def answer() -> None:
        os.setpgrp()
        try:
            theirs.send(work())
        except Exception as error:  # noqa: BLE001 - any failure of a file system is a result
            theirs.send(f"{type(error).__name__}: {error}")

    pid = fork(answer)
    try:
        outcome: float | str = ours.recv() if ours.poll(seconds) else f"TimeoutError: no answer in {seconds:.0f} s"
        return outcome
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(pid, signal.SIGKILL)


def measure(name: str, run: Run) -> float:
    os.mkdir(run.dirs[0])
    time.sleep(0.3)
    rate = WORKLOADS[name][0](run)
    require(rate > 0, f"{name} completed no operation")
    return rate


def remove(folders: list[str]) -> float:
    for folder in folders:
        shutil.rmtree(folder, ignore_errors=True)
    return 0


def parse_options() -> argparse.Namespace:
    rows = "\n".join(f"  {name:<24} {workload.__doc__}" for name, (workload, _) in WORKLOADS.items())
    parser = argparse.ArgumentParser(
        description=__doc__, epilog=f"rows:\n{rows}", formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("mounts", metavar="DIR", nargs=3, type=os.path.abspath)
    parser.add_argument("--label", help="the result's name (the first DIR)")
    parser.add_argument("--json", metavar="FILE", type=Path, help="save the result")
    parser.add_argument("--only", metavar="R,R", default=",".join(WORKLOADS), help="run these rows")
    parser.add_argument("--seconds", type=float, help="the duration of a row (5, or 3 with --quick)")
    parser.add_argument("--keep", action="store_true", help="do not remove the files at the end")
    parser.add_argument("--until-hang", action="store_true", help="skip the rows after a hang, which may block a mount")
    add_sizes(parser)
    options = parser.parse_args()
    options.only = list(dict.fromkeys(options.only.split(",")))
    if unknown := [name for name in options.only if name not in WORKLOADS]:
        parser.error(f"there is no row {', '.join(unknown)}; --help lists them")
    if options.seconds is None:
        options.seconds = SIZES[options.sizes].together_seconds
    if not options.seconds > 0:
        parser.error("--seconds needs a positive number")
    for directory in *options.mounts, *([options.json.parent] if options.json else []):
        if not os.path.isdir(directory) or not os.access(directory, os.W_OK):
            parser.error(f"{directory} is not a writable directory")
    return options


def main() -> int:
    options = parse_options()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    result = Result(options.label or options.mounts[0], setup={"sizes": options.sizes, "seconds": str(options.seconds)})
    folders = []
    try:
        for name in options.only:
            row, unit, folder = f"together_{name}", WORKLOADS[name][1], f"together-{time.time():.0f}-{name}"
            run = Run([f"{mount}/{folder}" for mount in options.mounts], options.seconds)
            folders.append(run.dirs[0])
            outcome = within(SPARE_SECONDS + 2 * run.seconds, partial(measure, name, run))
            if isinstance(outcome, str):
                result.errors[row] = outcome
                print(f"  {name:<24} FAILED: {outcome}", flush=True)
                if options.until_hang and outcome.startswith(TimeoutError.__name__):
                    break
            else:
                result.figures[row] = Figure(unit, outcome, [outcome])
                print(f"  {name:<24} {rounded(outcome):>10} {unit}", flush=True)
        if options.json:
            result.save(options.json)
    except KeyboardInterrupt:
        return 130
    finally:
        # Deletions between the rows would slow the next one.
        if not options.keep:
            within(CLEANUP_SECONDS, partial(remove, folders))
    return int(bool(result.errors))


if __name__ == "__main__":
    sys.exit(main())
