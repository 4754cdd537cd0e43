#!/usr/bin/env python3
"""Times everyday work across a network. Run it under bench/distant. It needs git, rsync, cc and python3-venv.

Each job gets a fresh far mount. Its line has the time, that time in round trips, the bytes on the link, and the commonest
calls to the masters of dfs. `fsbench.py compare` reads the result. The exit code is 1 if a job fails.
"""

import argparse
import os
import sqlite3
import sys
from pathlib import Path

from suite.distant_meter import Folders
from suite.distant_work import JOBS, prepare
from suite.results import Result, WrongResult


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--json", metavar="FILE", type=Path, help="save the result")
    parser.add_argument("--only", metavar="J,J", default=",".join(JOBS), help=f"run these of {', '.join(JOBS)}")
    parser.add_argument("mount_options", metavar="OPTION", nargs="*", help="after --: options of the far mount")
    options = parser.parse_args()
    chosen = list(dict.fromkeys(options.only.split(",")))
    if unknown := [name for name in chosen if name not in JOBS]:
        parser.error(f"there is no job {', '.join(unknown)}; --help lists them")
    if "DISTANT_MS" not in os.environ:
        parser.error("run it as: bench/distant dfs3 vpn bench/distant_jobs.py")

    result = Result(os.environ["DISTANT_SYSTEM"])
    folders = Folders(result, options.mount_options)
    prepare(folders, {JOBS[name][1] for name in chosen})
    for name in chosen:
        earlier = dict(result.figures)
        try:
            folders.remount()
            JOBS[name][0](folders)
        except (OSError, RuntimeError, WrongResult, sqlite3.Error) as error:
            result.figures = earlier
            result.errors[f"distant_{name}"] = f"{type(error).__name__}: {error}"
            print(f"{name:18}FAILED: {error}", flush=True)
    if options.json:
        result.save(options.json)
    return int(bool(result.errors))


if __name__ == "__main__":
    sys.exit(main())
