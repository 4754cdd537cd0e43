#!/usr/bin/env python3
"""Times each method of the Python package beside fsspec's local file system on a mount, with bench/distant:

  scripts/python-env --dist
  sudo bench/distant dfs3 lan target/python/env/bin/python bench/library_calls.py

Each run has a new process and a fresh mount, and another machine has prepared its input. The time omits the
connection and the mount's start. The mount syncs nothing, except in the jobs whose names end with `synced`, whereas
the library returns only when its files are durable. The table has the medians of passes in turns, and omits polls
and heartbeats from the calls.
"""

import argparse
import collections
import importlib
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

ROOT = Path("/run/bench")
FILES, FILE_BYTES, LARGE_BYTES, SINGLE = 1000, 10_000, 128 << 20, 200
BACKGROUND = ("events", "heartbeat", "renew", "raft", "append", "vote", "standby", "peer")
# The time for a mount's deferred changes and closes to reach the master.
SETTLE_SECONDS = 0.3


def sample(number: int) -> bytes:
    return number.to_bytes(4) * (FILE_BYTES // 4)


def fill(top: Path) -> None:
    for number in range(FILES):
        for path in (top / f"flat/{number}", top / f"tree/{number // 10}/{number}"):
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(sample(number))
    (top / "large").write_bytes(os.urandom(1 << 20) * (LARGE_BYTES >> 20))
    (top / "lines").write_bytes(b"a line of some forty bytes, as in a log\n" * 200_000)


class Work:
    """The jobs. `top` has the input of `fill`, and so has `local`, which is in memory."""

    def __init__(self, fs: Any, top: str, local: str) -> None:
        self.fs, self.top, self.local = fs, top, local
        self.names = [f"{top}/flat/{number}" for number in range(FILES)]
        self.few = self.names[:SINGLE]

    def synced(self, paths: list[str], data: bytes) -> None:
        for path in paths:
            with self.fs.open(path, "wb") as file:
                file.write(data)
                if self.fs.protocol != "dfs":
                    file.flush()
                    os.fsync(file.fileno())

    def append(self) -> None:
        with self.fs.open(f"{self.top}/log", "ab") as file:
            for _ in range(SINGLE):
                file.write(b"a record\n")
                file.flush()

    def read(self, size: int, step: int, count: int) -> None:
        with self.fs.open(f"{self.top}/large") as file:
            for number in range(count):
                file.seek(number * step % LARGE_BYTES)
                file.read(size)

    def write(self, size: int, count: int) -> None:
        with self.fs.open(f"{self.top}/new", "wb") as file:
            data = bytes(size)
            for _ in range(count):
                file.write(data)

    def lines(self) -> None:
        with self.fs.open(f"{self.top}/lines") as file:
            collections.deque(file, 0)


JOBS: dict[str, Callable[[Work], Any]] = {
    "pipe": lambda w: w.fs.pipe({f"{w.top}/new/{n}": sample(n) for n in range(FILES)}),
    "pipe_over": lambda w: w.fs.pipe({name: sample(1) for name in w.names}),
    "put": lambda w: w.fs.put(f"{w.local}/flat", f"{w.top}/new", recursive=True),
    "put_tree": lambda w: w.fs.put(f"{w.local}/tree", f"{w.top}/new", recursive=True),
    "get": lambda w: w.fs.get(f"{w.top}/flat", f"{w.local}/new", recursive=True),
    "get_tree": lambda w: w.fs.get(f"{w.top}/tree", f"{w.local}/new", recursive=True),
    "cat": lambda w: w.fs.cat(w.names),
    "cat_ranges": lambda w: w.fs.cat_ranges(w.names, 100, 200),
    "copy": lambda w: w.fs.copy(f"{w.top}/flat", f"{w.top}/new", recursive=True),
    "copy_tree": lambda w: w.fs.copy(f"{w.top}/tree", f"{w.top}/new", recursive=True),
    "rm": lambda w: w.fs.rm(f"{w.top}/flat", recursive=True),
    "rm_tree": lambda w: w.fs.rm(f"{w.top}/tree", recursive=True),
    "rm_list": lambda w: w.fs.rm(w.names),
    "ls": lambda w: w.fs.ls(f"{w.top}/flat", detail=True),
    "find": lambda w: w.fs.find(f"{w.top}/tree"),
    "glob": lambda w: w.fs.glob(f"{w.top}/tree/*/1*"),
    "du": lambda w: w.fs.du(f"{w.top}/tree"),
    "info": lambda w: [w.fs.info(name) for name in w.names * 5],
    "exists_not": lambda w: [w.fs.exists(f"{name}.no") for name in w.names],
    "cat_file": lambda w: [w.fs.cat_file(name) for name in w.names],
    "pipe_file": lambda w: [w.fs.pipe_file(f"{name}.new", sample(1)) for name in w.few],
    "small_synced": lambda w: w.synced([f"{name}.new" for name in w.few], sample(1)),
    "cp_file": lambda w: [w.fs.cp_file(name, f"{name}.new") for name in w.few],
    "mkdir": lambda w: [w.fs.mkdir(f"{name}.new") for name in w.few],
    "mv": lambda w: [w.fs.mv(name, f"{name}.new") for name in w.few],
    "chmod": lambda w: [w.fs.chmod(name, 0o600) for name in w.few],
    "symlink": lambda w: [w.fs.symlink(name, f"{name}.new") for name in w.few],
    "rm_file": lambda w: [w.fs.rm_file(name) for name in w.few],
    "append": Work.append,
    "lines": Work.lines,
    "tiny_reads": lambda w: w.read(100, 100, 100_000),
    "random_reads": lambda w: w.read(4096, 37 << 20 | 4096, 500),
    "tiny_writes": lambda w: w.write(100, 100_000),
    "read_large": lambda w: w.read(1 << 20, 1 << 20, LARGE_BYTES >> 20),
    "cat_large": lambda w: w.fs.cat(f"{w.top}/large"),
    "get_large": lambda w: w.fs.get(f"{w.top}/large", f"{w.local}/new"),
    "put_large": lambda w: w.fs.put(f"{w.local}/large", f"{w.top}/new"),
    "large_synced": lambda w: w.synced([f"{w.top}/new"], bytes(LARGE_BYTES)),
    "copy_large": lambda w: w.fs.copy(f"{w.top}/large", f"{w.top}/new"),
}


def measure(job: str, way: str, local: str, work: str) -> None:
    """Prints a line when it is ready, and the job's seconds after the answer."""
    if way == "library":
        fs, top = importlib.import_module("dfs").FileSystem((ROOT / "masters").read_text().strip()), f"/{work}"
    else:
        fs, top = importlib.import_module("fsspec").filesystem("file", auto_mkdir=True), f"{ROOT}/mount/{work}"
    fs.info(top)
    input("ready\n")
    began = time.monotonic()
    JOBS[job](Work(fs, top, local))
    input(f"{time.monotonic() - began}\n")


def master_calls() -> collections.Counter[str]:
    lines = subprocess.run(["distant", "calls"], check=True, stdout=subprocess.PIPE, text=True).stdout.splitlines()
    counts = {call: int(count) for call, count in map(str.split, lines)}
    return collections.Counter({call: n for call, n in counts.items() if not any(word in call for word in BACKGROUND)})


def run(job: str, way: str, local: str) -> tuple[float, collections.Counter[str]]:
    near, work = ROOT / "mount2", f"work-{time.time_ns()}"
    clone = ["distant", "on", "near", "dfs", "clone", f"{near}/input", f"{near}/{work}"]
    subprocess.run(clone, check=True, capture_output=True)
    subprocess.run(["distant", "fresh", "far"], check=True)
    command = ["distant", "on", "far", sys.executable, __file__, "--measure", job, way, local, work]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdin and process.stdout
        process.stdout.readline()
        before = master_calls()
        print(file=process.stdin, flush=True)
        seconds = float(process.stdout.readline())
        time.sleep(SETTLE_SECONDS)
        calls = master_calls() - before
        process.communicate("\n")
    subprocess.run(["rm", "-rf", f"{local}/new"], check=True)
    return seconds, calls


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--passes", type=int, default=3)
    parser.add_argument("--only", nargs="+", choices=JOBS, default=list(JOBS))
    parser.add_argument("--measure", nargs=4, help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if arguments.measure:
        measure(*arguments.measure)
        return
    with tempfile.TemporaryDirectory(dir="/dev/shm") as local:
        fill(Path(local))
        fill(ROOT / "mount2/input")
        print(f"{'job':13}{'library, s':>11}{'mount, s':>9}{'ratio':>6}{'library, calls':>15}{'mount, calls':>13}")
        for job in arguments.only:
            passes = [[run(job, way, local) for way in ("library", "mount")] for _ in range(arguments.passes)]
            ways = list(zip(*passes, strict=True))
            own, other = (statistics.median(seconds for seconds, _ in runs) for runs in ways)
            counts = [statistics.median(calls.total() for _, calls in runs) for runs in ways]
            commonest = ", ".join(f"{count} {call}" for call, count in passes[0][0][1].most_common(4))
            times = f"{own:11.3f}{other:9.3f}{own / other:6.2f}"
            print(f"{job:13}{times}{counts[0]:15.0f}{counts[1]:13.0f}  {commonest}", flush=True)


if __name__ == "__main__":
    main()
