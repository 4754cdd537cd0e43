"""The three folders of a job under bench/distant, and the meter of the far mount's link."""

import collections
import contextlib
import os
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from .harness import execute
from .results import Figure, Result

MB = 10**6
# Lets the background traffic of a job or of a new mount end.
SETTLE_SECONDS = 0.3


def shell(command: str, folder: Path) -> str:
    return execute("sh", "-ec", command, cwd=str(folder), capture=True)


def distant(*words: str) -> str:
    return execute("distant", *words, capture=True)


def link_bytes() -> list[int]:
    return [int(count) for count in distant("bytes", "far").split()]


def master_calls() -> collections.Counter[str]:
    return collections.Counter({call: int(count) for call, count in map(str.split, distant("calls").splitlines())})


class Folders:
    """`near` and `far` are one directory on two mounts. `local` has the expected files."""

    def __init__(self, result: Result, mount_options: list[str]) -> None:
        self.result, self.mount_options = result, mount_options
        self.trip_ms, self.down_mbit, self.up_mbit = (float(os.environ[f"DISTANT_{key}"]) for key in ("MS", "DOWN", "UP"))
        self.near = Path(tempfile.mkdtemp(dir="/run/bench/mount2"))
        self.far = Path("/run/bench/mount", self.near.name)
        self.local = Path(tempfile.mkdtemp())

    def remount(self) -> None:
        distant("fresh", "far", *self.mount_options)
        self.far.stat()
        time.sleep(SETTLE_SECONDS)

    def record(self, row: str, seconds: float, remark: str = "") -> None:
        self.result.figures[f"distant_{row}"] = Figure("s", seconds, [seconds])
        print(f"{row:18}{seconds:8.3f} s{seconds * 1000 / self.trip_ms:7.0f} trips{remark}", flush=True)

    @contextlib.contextmanager
    def timed(self, row: str) -> Iterator[None]:
        calls, before, start = master_calls(), link_bytes(), time.monotonic()
        yield
        seconds = time.monotonic() - start
        time.sleep(SETTLE_SECONDS)
        down, up = ((new - old) / MB for new, old in zip(link_bytes(), before, strict=True))
        commonest = ", ".join(f"{count} {call}" for call, count in (master_calls() - calls).most_common(5))
        self.record(row, seconds, f"{down:8.2f} MB down{up:8.2f} up  {commonest}")

    def run(self, row: str, command: str) -> str:
        with self.timed(row):
            return shell(command, self.far)
