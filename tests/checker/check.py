#!/usr/bin/env python3
"""Checks seeded system calls on three real mounts: in turns, at once, in shared pages, beside a locked
directory, and beside a stall.

Each part starts a cluster from DFS_BIN in its own namespaces, which needs root. DFS_KEEP=1 preserves
the logs of a failed part. The exit code is 1 after a finding, and 2 if the checker itself fails.
"""

import argparse
import fcntl
import io
import itertools
import os
import shutil
import signal
import socket
import struct
import sys
import tempfile
import time
from collections import Counter
from contextlib import suppress
from functools import partial
from pathlib import Path

import names
import once
import pages
import stall
import turns
from cluster import MNT_DETACH, Cluster, fuse_mounts
from system import BROKEN, FOUND, STEP, announce, join, last_step, libc, require, spawn

# Each part's round, the rounds of its short form, and its share of a long run.
PARTS = {
    "turns": (turns.run, 3, 3),
    "once": (once.run, 100, 6),
    "pages": (pages.run, 8, 2),
    "names": (names.run, 12, 2),
    "stall": (stall.run, 1, 1),
}
NEW_MOUNTS, NEW_PIDS, NEW_NETWORK = 0x20000, 0x20000000, 0x40000000


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--parts", nargs="+", choices=PARTS, default=list(PARTS))
    add("--seed", type=int, default=0, help="of the first round; each round takes the next one")
    add("--minutes", type=float, help="for all parts together (default: the short form)")
    add("--rounds", type=int, help="of each part")
    add("--calls", nargs="+", choices=once.CALLS, default=[], metavar="CALL", help="the group of each round at once")
    add("--masters", type=int, choices=(1, 3), default=3)
    add("--old", type=lambda path: Path(path).resolve(), metavar="BIN", help="an earlier build for the third mount")
    add("--mounts", nargs="+", type=os.path.realpath, help="roots of existing mounts; they get no mishap and no stall")
    add("--silence", type=float, default=120, help="seconds without progress that count as a hang")
    add("--findings", type=int, default=1, help="failed rounds that end a part")
    options = parser.parse_args()
    options.parts = [part for part in options.parts if part not in ("names", "stall") or not options.mounts]
    return options


def play_round(cluster: Cluster, part: str, seed: int) -> int:
    announce(f"{part} {seed}")
    name, conflicts = f"{cluster.folder.name}-{seed}", Path(cluster.mounts[0], "dfs-conflicts")
    roots, before = [f"{mount}/{name}" for mount in cluster.mounts], set(conflicts.glob("*"))
    os.mkdir(roots[0])
    began, expired = time.monotonic(), cluster.expired_waits()
    code = PARTS[part][0](cluster, roots, seed)
    if (took := time.monotonic() - began) > 5 and part == "once":
        print(f"slow, {took:.0f} s: {last_step()}")
    require(set(conflicts.glob("*")) == before, "changes were set aside")
    if part == "once":
        require(not (new := cluster.expired_waits() - expired), f"without a mishap: {list(new)}")
    if not code:
        announce(f"{part} {seed}: the removal of its files")
        shutil.rmtree(roots[0])
    return code


def play(cluster: Cluster, part: str, options: argparse.Namespace) -> int:
    os.setpgid(0, 0)
    if cluster.is_own:
        cluster.up()
        for mount in range(3):
            cluster.attach(mount)
    _, short, share = PARTS[part]
    seconds = 60 * (options.minutes or float("inf")) * share / sum(PARTS[name][2] for name in options.parts)
    began, codes = time.monotonic(), list[int]()
    for seed in itertools.islice(itertools.count(options.seed), options.rounds or (None if options.minutes else short)):
        codes.append(join(spawn(partial(play_round, cluster, part, seed))))
        if codes[-1]:
            print(f"  to repeat it: --parts {part} --seed {seed} --rounds 1")
        if sum(map(bool, codes)) >= options.findings or time.monotonic() - began > seconds:
            break
    print(f"{len(codes)} rounds of {part} in {time.monotonic() - began:.0f} s: {sum(map(bool, codes))} failed")
    return max(codes)


def watch(player: int, silence: float) -> int:
    """Reaps children until the player ends or falls silent. Counts ticks, so a paused machine is no hang."""
    step, ticks = b"", 0
    while ticks < silence * 10:
        while (ended := os.waitpid(-1, os.WNOHANG))[0]:
            if ended[0] == player:
                return min(abs(os.waitstatus_to_exitcode(ended[1])), BROKEN)
        time.sleep(0.1)
        step, ticks = STEP[:], ticks + 1 if STEP[:] == step else 0
    print(f"FINDING {last_step()}: no progress for {silence:.0f} s")
    stacks = Counter[str]()
    for file in Path("/proc").glob("[0-9]*/task/*/stack"):
        with suppress(OSError):
            stacks[" ".join(word.split("+")[0] for word in file.read_text().split() if "+" in word)] += 1
    for stack, count in stacks.items():
        if ("fuse" in stack or "filemap" in stack) and "fuse_dev_read" not in stack:
            print(f"  {count} threads in {stack[:220]}")
    return FOUND


def supervise(cluster: Cluster, part: str, options: argparse.Namespace) -> int:
    """Never uses a mount, so it can always clean up. Its end also ends the namespace of the daemons."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    libc("mount", "none", "/", 0, 0x44000, 0)  # MS_REC | MS_PRIVATE
    (cluster.folder / "local").mkdir()
    libc("mount", "local", f"{cluster.folder}/local", "tmpfs", 0, 0)
    if cluster.is_own:
        libc("mount", "proc", "/proc", "proc", 0, 0)
        # This namespace's copies would keep the machine's other mounts busy.
        for point in fuse_mounts():
            with suppress(OSError):
                libc("umount2", point, MNT_DETACH)
        with socket.socket() as link:
            fcntl.ioctl(link, 0x8914, struct.pack("16sH22x", b"lo", 1))  # SIOCSIFFLAGS, IFF_UP
    player = spawn(partial(play, cluster, part, options))
    try:
        code = watch(player, options.silence)
        for log in [*cluster.folder.glob("*.log"), *cluster.folder.glob("data/log/*")]:
            lines = log.read_text(errors="replace").splitlines()
            panics = [line for line in lines if "panicked" in line]
            code = code or FOUND * bool(panics)
            for line in panics + [line for line in lines if code and ("WARN" in line or "ERROR" in line)][-4:]:
                print(f"  {log.name}: {line[:300]}")
        return code
    finally:
        with suppress(ProcessLookupError):
            os.killpg(player, signal.SIGKILL)
        cluster.abort()


def isolate(part: str, options: argparse.Namespace) -> int:
    folder = Path(tempfile.mkdtemp(prefix="checker-")).resolve()
    folder.chmod(0o755)
    programs = Path(os.environ.get("DFS_BIN", Path(__file__).parent / "../../target/release")).resolve()
    mounts = options.mounts or [f"{folder}/mount-{mount}" for mount in range(3)]
    cluster = Cluster(folder, mounts, not options.mounts, programs, options.old, options.masters)
    os.environ.pop("DFS_MASTER", None)
    os.environ.update(XDG_STATE_HOME=f"{folder}/state", DFS_MINION_THREADS="4", DFS_TIMEOUT="100s")
    libc("unshare", NEW_MOUNTS | (NEW_PIDS | NEW_NETWORK) * cluster.is_own)
    supervisor = spawn(partial(supervise, cluster, part, options))
    signal.signal(signal.SIGTERM, lambda *_: os.kill(supervisor, signal.SIGTERM))
    code = join(supervisor)
    with suppress(OSError):
        libc("umount2", f"{folder}/local", MNT_DETACH)
    cluster.abort()
    if code and os.environ.get("DFS_KEEP"):
        print(f"  the logs are in {folder}")
    else:
        shutil.rmtree(folder)
    return code


def main() -> int:
    options = parse()
    if os.geteuid():
        print("the checker needs root", file=sys.stderr)
        return BROKEN
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(line_buffering=True)
    # Ctrl-C takes the same path as SIGTERM, which each child receives when its parent ends.
    first = os.getpid()
    signal.signal(signal.SIGINT, lambda *_: sys.exit(BROKEN) if os.getpid() == first else None)
    once.CHOSEN.extend(options.calls)
    return max((join(spawn(partial(isolate, part, options))) for part in options.parts), default=BROKEN)


if __name__ == "__main__":
    sys.exit(main())
