#!/usr/bin/env python3
"""Times the same jobs through the Python package and through a mount, on one machine of bench/distant:

  scripts/python-env --dist
  sudo bench/distant dfs3 lan target/python/env/bin/python bench/library.py

Each run has a new process and a fresh mount. Its time includes the library's connection, but not the mount's start.
The table has the medians of passes in turns, and the peak memory of the job's process, without the mount's.
"""

import argparse
import hashlib
import importlib
import json
import os
import random
import statistics
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

ROOT = Path("/run/bench")
FILES, FILE_BYTES, LARGE_MIB, ROWS = 3000, 30_000, 1024, 4_000_000
MIB = 1 << 20


def sample(number: int) -> bytes:
    return number.to_bytes(4) * (FILE_BYTES // 4)


def shuffled() -> list[int]:
    return random.Random(1).sample(range(FILES), FILES)


def prepare(top: Path) -> None:
    numpy, pandas = importlib.import_module("numpy"), importlib.import_module("pandas")
    for number in range(FILES):
        (top / f"set/{number % 30}").mkdir(parents=True, exist_ok=True)
        (top / f"set/{number % 30}/{number}").write_bytes(sample(number))
    columns = {f"c{n}": numpy.random.default_rng(n).random(ROWS) for n in range(8)}
    pandas.DataFrame(columns).to_parquet(top / "table.parquet", row_group_size=ROWS // 16)


def epoch(top: str, fs: Any) -> None:
    for number in shuffled():
        with (fs.open if fs else open)(f"{top}/set/{number % 30}/{number}", "rb") as file:
            assert file.read() == sample(number)


def query(top: str, fs: Any) -> None:
    table = sys.modules["pyarrow.parquet"].read_table(f"{top}/table.parquet", columns=["c1", "c6"], filesystem=fs)
    assert table.num_rows == ROWS


def part(number: int) -> bytes:
    return hashlib.sha256(number.to_bytes(4)).digest() * (MIB // 32)


def write_large(top: str, fs: Any) -> None:
    with (fs.open if fs else open)(f"{top}/large", "wb") as file:
        for number in range(LARGE_MIB):
            file.write(part(number))
        if not fs:
            os.fsync(file.fileno())


def read_large(top: str, fs: Any) -> None:
    with (fs.open if fs else open)(f"{top}/large", "rb") as file:
        assert all(file.read(MIB) == part(number) for number in range(LARGE_MIB))


JOBS: dict[str, Callable[[str, Any], None]] = {job.__name__: job for job in (epoch, query, write_large, read_large)}


def peak_mib() -> float:
    """getrusage would include the peak of the process that has started this one."""
    return int(Path("/proc/self/status").read_text().partition("VmHWM:")[2].split()[0]) / 1024


def measure(job: str, way: str) -> None:
    """Prints the seconds of a job and the process's peak in MiB."""
    for module in ("pyarrow.dataset", "pyarrow.parquet") if job == "query" else ():
        importlib.import_module(module)
    fs = importlib.import_module("dfs").FileSystem((ROOT / "masters").read_text().strip()) if way == "library" else None
    began = time.monotonic()
    JOBS[job]("" if fs else str(ROOT / "mount"), fs)
    print(json.dumps([time.monotonic() - began, peak_mib()]))


def run(job: str, way: str) -> list[float]:
    if job == "write_large":
        (ROOT / "mount/large").unlink(missing_ok=True)
    subprocess.run(["distant", "fresh", "far"], check=True)
    command = ["distant", "on", "far", sys.executable, __file__, "--measure", job, way]
    return list(json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--passes", type=int, default=3)
    parser.add_argument("--only", nargs="+", choices=JOBS, default=list(JOBS), help="read_large needs write_large")
    parser.add_argument("--measure", nargs=2, help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if arguments.measure:
        measure(*arguments.measure)
        return
    prepare(ROOT / "mount")
    print(f"{'job':12} {'library, s':>11} {'mount, s':>9} {'library, MiB':>13} {'mount, MiB':>11}")
    for job in arguments.only:
        library, mount = zip(*[(run(job, "library"), run(job, "mount")) for _ in range(arguments.passes)], strict=True)
        seconds = [statistics.median(one[0] for one in runs) for runs in (library, mount)]
        peaks = [max(one[1] for one in runs) for runs in (library, mount)]
        print(f"{job:12} {seconds[0]:11.2f} {seconds[1]:9.2f} {peaks[0]:13.0f} {peaks[1]:11.0f}", flush=True)


if __name__ == "__main__":
    main()
