#!/usr/bin/env python3
"""Measures the cost of one user's jobs to 199 neighbours, on a temporary cluster with three masters and ten mounts.

Run it as root, with dfs in DFS_BIN or PATH. The exit code is 1 after an error, lost history or a missed target.
"""

import argparse
import contextlib
import errno
import fcntl
import http.client
import json
import mmap
import os
import random
import re
import select
import statistics
import sys
import time
from collections.abc import Callable
from functools import partial
from multiprocessing import get_context, synchronize
from pathlib import Path
from typing import Any

from suite.harness import ENVIRONMENT, MIB, execute, fork, in_parallel, require
from suite.large_cluster import until
from suite.temporary import temporary_cluster

CULPRIT, NEIGHBOURS, MOUNTS = 20_000, range(20_001, 20_200), 10
QUOTA = "--bytes", "16MiB", "--inodes", "20000"
ROUND_SECONDS, JOB_SECONDS, LIMIT_SECONDS = 15, 15, 600
# A mount manages only 64 ranges of a file itself, so the masters store all 100,000 locks.
LOCKERS, LOCKED_FILES, RANGES = 50, 1250, 80
READERS, DATA_MIB, TAR_FILES, TAR_PASSES = 500, 256, 1000, 5
NAMING_SECONDS_MAX, TAR_RATIO_MIN = 10, 0.85


def home(uid: int, further: int = 0) -> Path:
    """A home on its user's mount, or on a further one."""
    return Path(f"host{(uid + further) % MOUNTS}/{uid}")


def ask(*words: str) -> Any:
    return json.loads(execute("dfs", *words, "--json", capture=True))


def start(uid: int, work: Callable[[], object]) -> int:
    def as_user() -> None:
        os.setgroups([])
        os.setgid(uid)
        os.setuid(uid)
        work()

    return fork(as_user)


def succeeds(pid: int) -> bool:
    return os.waitpid(pid, 0)[1] == 0


def count_neighbours(work: Callable[[int], object]) -> int:
    """Returns the number of successes. One user of each mount works at a time."""
    groups = (NEIGHBOURS[first : first + MOUNTS] for first in range(0, len(NEIGHBOURS), MOUNTS))
    return sum(sum(map(succeeds, [start(uid, partial(work, uid)) for uid in group])) for group in groups)


def thesis(uid: int) -> bytes:
    """The masters store the files of even users, and the minions the others."""
    return random.Random(uid).randbytes(100_000 if uid % 2 else 3000)


def save_and_read(uid: int) -> float:
    """Saves a file under a lock, and reads it on another mount. Returns the seconds of that round."""
    content, began = os.urandom(random.choice([2000, 20_000])), time.monotonic()
    with (home(uid) / "lock").open("w") as lock, (home(uid) / "draft").open("wb", buffering=0) as file:
        fcntl.lockf(lock, fcntl.LOCK_EX)
        file.write(content)
        os.fsync(file)
        (home(uid) / "draft").rename(home(uid) / "notes")
    require((home(uid, 1) / "notes").read_bytes() == content, "wrong content")
    return time.monotonic() - began


def live(uid: int, log: int, gate: tuple[int, int]) -> None:
    """Logs each round's seconds, or `error`, until the parent closes the gate."""
    os.close(gate[1])
    pause = random.uniform(0, ROUND_SECONDS)
    while not select.select([gate[0]], [], [], pause)[0]:
        pause = ROUND_SECONDS
        try:
            os.write(log, f"{save_and_read(uid)}\n".encode())
        except (OSError, RuntimeError) as error:
            print(f"user {uid}: {error}", file=sys.stderr)
            os.write(log, b"error\n")


def repeat(work: Callable[[], object]) -> None:
    end = time.monotonic() + JOB_SECONDS
    while time.monotonic() < end:
        work()


def fill() -> None:
    def append() -> None:
        try:
            with (home(CULPRIT) / "large").open("ab") as file:
                while True:
                    file.write(bytes(MIB))
        except OSError as error:
            require(error.errno == errno.EDQUOT, str(error))

    repeat(append)
    (home(CULPRIT) / "large").unlink()


def churn() -> None:
    """Continues until the master has evicted this user's history."""
    script = "until test -e evicted; do mkdir $0; head -c 4M /dev/urandom | split -b 4096 - $0/; rm -r $0; done"
    execute("timeout", str(LIMIT_SECONDS), "sh", "-ec", script, str(home(CULPRIT) / "out"))


def note_eviction() -> None:
    if any(one["cause"] == "quota" for one in ask("status")["snapshots"]["evictions"]):
        Path("evicted").touch()


def take_locks(all_held: synchronize.Barrier) -> None:
    def lock(job: int) -> None:
        for name in range(job, LOCKED_FILES, LOCKERS):
            file = os.open(home(CULPRIT) / str(name), os.O_WRONLY | os.O_CREAT)
            for index in range(RANGES):
                fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, 2 * index)
        all_held.wait()

    in_parallel(LOCKERS, lock, contextlib.nullcontext())


def read_data() -> None:
    def read(_: int) -> None:
        file, piece = os.open("host0/data/set", os.O_RDONLY | os.O_DIRECT), mmap.mmap(-1, MIB // 8)
        repeat(lambda: os.preadv(file, [piece], random.randrange(DATA_MIB * 8) * len(piece)))

    in_parallel(READERS, read, contextlib.nullcontext())


def is_fullest() -> bool:
    return [one["path"] for one in ask("quota", "list", "--above", "90")] == [f"/home/{CULPRIT}"]


def is_busiest() -> bool:
    return [one["uid"] for one in ask("top", "-n", "1")["users"][:1]] == [CULPRIT]


def phase(name: str, job: Callable[[], None], is_named: Callable[[], bool] | None) -> bool:
    """Runs a job beside the neighbours. The time until it is named counts from its start."""
    log, gate = os.open(f"{name}.log", os.O_WRONLY | os.O_CREAT | os.O_APPEND), os.pipe()
    neighbours = [start(uid, partial(live, uid, log, gate)) for uid in NEIGHBOURS]
    try:
        until("end of the last job's reports", 60, lambda: not is_busiest() and not is_fullest())
        began, named, pid = time.monotonic(), float("inf"), start(CULPRIT, job)
        ended = os.pidfd_open(pid)
        while not select.select([ended], [], [], 0.5)[0]:
            if named > LIMIT_SECONDS and is_named and is_named():
                named = time.monotonic() - began
            if job is churn:
                note_eviction()
        took = time.monotonic() - began
    finally:
        os.close(gate[1])
    errors = sum(not succeeds(one) for one in neighbours)
    rounds = Path(f"{name}.log").read_text().split()
    errors, waits = errors + rounds.count("error"), [float(one) for one in rounds if one != "error"]
    print(f"{name}: {took:.0f} s; {len(rounds)} rounds of neighbours, {errors} errors", end="; ")
    print(f"median round {statistics.median(waits):.2f} s, longest {max(waits):.2f} s", end="")
    print(f"; named after {named:.1f} s" if is_named else "", flush=True)
    return succeeds(pid) and not errors and (not is_named or named <= NAMING_SECONDS_MAX)


def restore() -> bool:
    def undo(uid: int) -> None:
        execute("dfs", "undo", str(home(uid) / "thesis"))
        require((home(uid, 1) / "thesis").read_bytes() == thesis(uid), "wrong content")

    restored = count_neighbours(undo)
    print(f"undo: {restored} of {len(NEIGHBOURS)} files are right", flush=True)
    return restored == len(NEIGHBOURS)


def readings() -> tuple[float, int, int]:
    """The time, the log entries, and the calls without those of write-behind, whose number depends on timing."""
    text = ""
    for file in Path("data").glob("master*/http"):
        with contextlib.closing(http.client.HTTPConnection(file.read_text().split("/")[2].strip(), timeout=60)) as link:
            link.request("GET", "/metrics")
            text += link.getresponse().read().decode()
    entries = re.findall(r"log_commands_total (\d+)", text)
    calls = re.findall(r'_count{operation="(?!batch"|commit"|close")\w+"} (\d+)', text)
    return time.monotonic(), sum(map(int, entries)), sum(map(int, calls))


def compare_tar() -> bool:
    """Unpacks into new directories with and without a quota, in alternating order."""
    for index in range(TAR_FILES):
        Path(f"tree/{index // 50}").mkdir(parents=True, exist_ok=True)
        Path(f"tree/{index // 50}/{index}").write_bytes(os.urandom(random.Random(index).randrange(12_000)))
    execute("tar", "cf", "tree.tar", "tree")
    passes: dict[str, list[list[float]]] = {"plain": [], "home": []}
    for turn in range(TAR_PASSES):
        for parent in sorted(passes, reverse=turn % 2 == 0):
            execute("install", "-d", "-o", str(CULPRIT), folder := f"mnt/{parent}/tar{turn}")
            unpack = partial(execute, "sh", "-ec", f"tar xf tree.tar -C {folder}; dfs sync {folder}")
            before = readings()
            require(succeeds(start(CULPRIT, unpack)), "tar has failed")
            passes[parent].append([new - old for new, old in zip(readings(), before, strict=True)])
    plain, limited = ([statistics.median(column) for column in zip(*own, strict=True)] for own in passes.values())
    shown = "{:.2f} s, {} log entries, {} other calls".format
    print(f"tar x: {shown(*limited)}; without a quota {shown(*plain)}; speed {plain[0] / limited[0]:.2f}", flush=True)
    return bool(plain[0] / limited[0] >= TAR_RATIO_MIN)


def prepare() -> None:
    execute("mkdir", "mnt/home", "mnt/plain", "mnt/home/data", *(f"host{index}" for index in range(MOUNTS)))
    execute("dfs", "quota", "set", "mnt/home", "--each", *QUOTA)
    # This exception is larger than a mount's cache.
    execute("dfs", "quota", "set", "mnt/home/data", "--bytes", f"{2 * DATA_MIB}MiB")
    execute("dd", "if=/dev/urandom", "of=mnt/home/data/set", "bs=1M", f"count={DATA_MIB}", "conv=fsync")
    for host in (f"host{index}" for index in range(MOUNTS)):
        execute("dfs", "mount", ":/home", host, "--", "--host", host, "--unsent", os.path.abspath(f"{host}.unsent"))
    for uid in CULPRIT, *NEIGHBOURS:
        home(uid).mkdir(0o700)
        os.chown(home(uid), uid, uid)
    written = count_neighbours(lambda uid: (home(uid) / "thesis").write_bytes(thesis(uid)))
    execute("dfs", "snapshot", "create")
    removed = count_neighbours(lambda uid: (home(uid) / "thesis").unlink())
    require(written == removed == len(NEIGHBOURS), "a neighbour cannot write its home")


def main() -> None:
    # Once all locks are held, they stay for one more round of the neighbours.
    all_held = get_context("fork").Barrier(LOCKERS, partial(time.sleep, ROUND_SECONDS), LIMIT_SECONDS)
    parts: dict[str, Callable[[], bool]] = {
        "tar": compare_tar,
        "calm": partial(phase, "calm", partial(time.sleep, JOB_SECONDS), None),
        "quota": partial(phase, "quota", fill, is_fullest),
        "churn": partial(phase, "churn", churn, is_busiest),
        "locks": partial(phase, "locks", partial(take_locks, all_held), is_busiest),
        "reads": partial(phase, "reads", read_data, is_busiest),
    }
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", nargs="+", choices=parts, default=parts, help="the parts to run")
    chosen = parser.parse_args().only
    with temporary_cluster("--metrics", "127.0.0.1:0"):
        # The users cannot read the folders on root's PATH.
        ENVIRONMENT["PATH"] = f"{Path.cwd()}:{os.defpath}"
        prepare()
        passed = [*(run() for name, run in parts.items() if name in chosen), restore()]
    sys.exit(0 if all(passed) else "bench: an error, lost history or a missed target")


if __name__ == "__main__":
    main()
