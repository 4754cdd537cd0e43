#!/usr/bin/env python3
"""Measures cold data beside copies, on a temporary cluster with three masters and six minions.

Run it as root, with dfs in PATH. With a directory, it measures only the reads there, for another system.
"""

import argparse
import mmap
import os
import random
import re
import statistics
import time
from collections.abc import Callable
from pathlib import Path

from suite.harness import ENVIRONMENT, execute
from suite.temporary import temporary_cluster

MEBIBYTES = 1024
PASSES = 3
RANDOM_SECONDS = 3
FSBENCH = str(Path(__file__).with_name("fsbench.py").resolve())


def sequential(path: Path) -> float:
    """MiB per second."""
    started = time.monotonic()
    execute("dd", f"if={path}", "of=/dev/null", "bs=1M", "status=none")
    return MEBIBYTES / (time.monotonic() - started)


def scattered(path: Path) -> float:
    """Reads of 4 KiB per second."""
    file, page, reads = os.open(path, os.O_RDONLY | os.O_DIRECT), mmap.mmap(-1, 4096), 0
    until = time.monotonic() + RANDOM_SECONDS
    while time.monotonic() < until:
        os.preadv(file, [page], random.randrange(MEBIBYTES * 256) * 4096)
        reads += 1
    os.close(file)
    return reads / RANDOM_SECONDS


def compare(paths: list[Path], label: str, prepare: Callable[[], None]) -> None:
    """Prints the medians of passes in turns, with empty caches."""
    for work in [sequential, scattered]:
        rates: list[list[float]] = [[] for _ in paths]
        for _ in range(PASSES):
            for path, own in zip(paths, rates, strict=True):
                prepare()
                os.sync()
                Path("/proc/sys/vm/drop_caches").write_text("3")
                own.append(work(path))
        medians = [statistics.median(own) for own in rates]
        shown = ", ".join(f"{path} {median:.0f}" for path, median in zip(paths, medians, strict=True))
        print(f"{work.__name__}, {label}: {shown}; last / first {medians[-1] / medians[0]:.2f}", flush=True)


def write(path: Path) -> Path:
    path.parent.mkdir(exist_ok=True)
    execute("dd", "if=/dev/urandom", f"of={path}", "bs=1M", f"count={MEBIBYTES}", "conv=fsync", "status=none")
    return path


def remount() -> None:
    execute("dfs", "umount", "mnt")
    execute("dfs", "mount", "mnt")


def minions() -> list[int]:
    return [int(file.read_text()) for file in sorted(Path("data/run").glob("minion*.pid"))]


def peak_mebibytes(pid: int) -> int:
    return int(re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[0]) // 1024


def beside_conversion() -> None:
    """Runs fsbench alone, and while one directory is converted back and forth."""
    execute(FSBENCH, "mnt", "--no-checks", "--json", "alone.json", capture=True)
    turn = "dfs policy set mnt/cold --cold $rule; dfs cold show --wait"
    bench = f"{FSBENCH} mnt --no-checks --json beside.json > /dev/null; touch ended"
    loop = f"until test -e ended; do for rule in never now; do {turn}; done; done > /dev/null 2>&1"
    execute("bash", "-ec", f"({bench}) & {loop}; wait")
    print("fsbench beside a conversion:", execute(FSBENCH, "mean", "alone.json", "beside.json", capture=True), flush=True)


def measure(has_fsbench: bool) -> None:
    # Without these sockets the mount borrows no block files, as if all minions were remote.
    for socket in Path("data").glob("minion*/socket.loans"):
        socket.unlink()
    copies = write(Path("mnt/hot/file"))
    remount()
    cold = write(Path("mnt/cold/file"))
    remount()
    started = time.monotonic()
    execute("dfs", "policy", "set", "mnt/cold", "--cold", "now")
    execute("dfs", "cold", "show", "--wait")
    print(f"conversion: {time.monotonic() - started:.0f} s; peak of a minion {max(map(peak_mebibytes, minions()))} MiB")
    compare([copies, cold], "all alive", remount)
    if has_fsbench:
        beside_conversion()
    os.kill(minions()[0], 9)
    compare([copies, cold], "one minion dead", remount)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", nargs="?", type=Path)
    parser.add_argument("--fsbench", action="store_true", help="also run fsbench beside a conversion")
    arguments = parser.parse_args()
    if arguments.directory:
        path = arguments.directory / "file"
        compare([path if path.exists() else write(path)], "as it is", lambda: None)
        return
    ENVIRONMENT["DFS_MASTER_REPAIR_AFTER"] = "1h"
    with temporary_cluster("--minions", "6"):
        measure(arguments.fsbench)


if __name__ == "__main__":
    main()
