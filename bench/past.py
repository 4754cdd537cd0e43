#!/usr/bin/env python3
"""Measures `.snapshot`, `dfs diff`, `dfs clone` and `dfs offsite` on a temporary cluster with three masters.

Run it as root, with dfs and restic in PATH. The exit code is 1 if a command reads content that it does not need.
"""

import argparse
import contextlib
import json
import os
import re
import statistics
import threading
import time
from pathlib import Path

from suite.harness import ENVIRONMENT, execute, require
from suite.temporary import temporary_cluster

FILE_BYTES = 8192
CHANGES = 100
PASSES = 3


def seconds(script: str) -> float:
    """Runs a script with empty kernel caches."""
    os.sync()
    Path("/proc/sys/vm/drop_caches").write_text("3")
    started = time.monotonic()
    execute("bash", "-ec", script)
    return time.monotonic() - started


def watch_memory(peaks: dict[str, int]) -> None:
    """Notes the largest peak of each kind of this cluster's processes, in KiB."""
    own = f"DFS_ROOT={ENVIRONMENT['DFS_ROOT']}".encode()
    while True:
        for process in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError, IndexError):
                name = (process / "comm").read_text().strip()
                if name.startswith("dfs") and own in (process / "environ").read_bytes():
                    peak = int(re.findall(r"VmHWM:\s*(\d+)", (process / "status").read_text())[0])
                    peaks[name] = max(peaks.get(name, 0), peak)
        time.sleep(1)


def fill(files: int) -> None:
    for number in range(files):
        folder = Path(f"mnt/tree/{number // 10_000}/{number // 100}")
        if number % 100 == 0:
            folder.mkdir(parents=True)
        (folder / str(number)).write_bytes(os.urandom(FILE_BYTES))
    execute("bash", "-ec", "head -c 1G /dev/urandom > mnt/large; dfs snapshot create first")


def compare_reads() -> None:
    for name, script in [("large read", "cat {}/large > /dev/null"), ("cp -a", "cp -a {}/tree/0 copy")]:
        times: dict[str, list[float]] = {"mnt": [], "mnt/.snapshot/first": []}
        for _ in range(PASSES):
            for place, taken in times.items():
                execute("dfs", "umount", "mnt")
                execute("dfs", "mount", "mnt")
                taken.append(seconds(script.format(place)))
                execute("rm", "-rf", "copy")
        present, past = (statistics.median(taken) for taken in times.values())
        print(f"{name}: {present:.2f} s, of the past {past:.2f} s; speed {present / past:.2f}", flush=True)


def measure_commands(files: int) -> None:
    execute("dfs", "offsite", "init", os.path.abspath("repository"), "--key", "key", "--no-timer")
    print(f"first backup: {seconds('dfs offsite run'):.1f} s", flush=True)
    for number in range(0, files, files // CHANGES):
        Path(f"mnt/tree/{number // 10_000}/{number // 100}/{number}").write_bytes(os.urandom(FILE_BYTES))
    took = seconds("dfs offsite run")
    listed = execute("bash", "-ec", "set -a; . ./key; restic --no-cache snapshots --json", capture=True)
    summary = json.loads(listed)[-1]["summary"]
    read = summary["files_new"] + summary["files_changed"]
    print(f"second backup, after {CHANGES} changes: {took:.1f} s; {read} files read", flush=True)
    # The further file has the settings.
    require(read == CHANGES + 1, "the second backup reads unchanged files")
    # Without minions, a read of content would fail.
    execute("bash", "-ec", "dfs sync mnt; kill $(cat data/run/minion*.pid)")
    print(f"diff: {seconds(f'test $(dfs diff mnt/tree --from first | wc -l) = {CHANGES}'):.1f} s", flush=True)
    print(f"clone: {seconds('dfs clone mnt/tree mnt/clone'):.1f} s", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--files", type=int, default=100_000, help="a multiple of 10,000")
    files = parser.parse_args().files
    with temporary_cluster():
        peaks: dict[str, int] = {}
        threading.Thread(target=watch_memory, args=(peaks,), daemon=True).start()
        fill(files)
        compare_reads()
        measure_commands(files)
        print("peak memory:", ", ".join(f"{name} {peak // 1024} MiB" for name, peak in sorted(peaks.items())))


if __name__ == "__main__":
    main()
