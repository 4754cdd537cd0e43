"""Beside a stall: a minion dies, and hundreds of programs wait for files that need it.

All other files must go on working. Most waiting programs are killed, and the rest must succeed once the minion returns.
"""

import fcntl
import json
import os
import signal
from collections.abc import Callable
from functools import partial
from random import Random

from cluster import Cluster, kill, state
from system import Mapping, announce, copy, get, join, put, require, send, spawn, until

PROGRAMS, SIZE = 210, 1 << 16
DATA = Random(0).randbytes(SIZE)
READS: list[Callable[[str], bytes]] = [
    get,
    get,
    lambda path: os.read(os.open(path, os.O_DIRECT), SIZE),
    lambda path: send(os.open(path, os.O_RDONLY), 0, SIZE),
    lambda path: Mapping(os.open(path, os.O_RDONLY), writable=False).load(0, SIZE),
]


def output(rank: int) -> bytes:
    """Every third program writes, and a few write more than a mount buffers at first."""
    return b"" if rank % 3 else DATA * (1 if rank % 35 else 64)


def wait_for_file(root: str, rank: int, started: int) -> None:
    path = f"{root}/{'unwritable' if output(rank) else 'unreadable'}/{rank}"
    os.close(started)
    if output(rank):
        put(path, output(rank), "ab" if rank % 2 else "r+b", sync=True)
    else:
        require(READS[rank % len(READS)](path) == DATA, f"{path} has wrong bytes")


def work_beside(roots: list[str], seed: int, phase: str) -> None:
    for mount, root in enumerate(roots):
        step, name = f"stall {seed}: mount {mount} beside {phase} programs", f"{phase}-{mount}"
        announce(f"{step}: a read of another file")
        require(get(f"{root}/{phase}") == DATA, "wrong bytes")
        for data in DATA[:100], DATA * 48:
            announce(f"{step}: a write of {len(data)} bytes to another file")
            put(f"{root}/new", data, sync=True)
            os.rename(f"{root}/new", f"{root}/{name}")
            require(get(f"{roots[mount - 1]}/{name}") == data, "wrong bytes")
        announce(f"{step}: a lock, a mapping and a removal of another file")
        with open(f"{root}/{phase}", "r+b") as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            mapping = Mapping(file.fileno())
            mapping.store(0, DATA)
            mapping.sync()
            mapping.close()
        os.unlink(f"{root}/{name}")


def prepare(cluster: Cluster, root: str) -> str:
    """Makes the files, and names the minion that they need."""
    for name, copies in ("unreadable", 1), ("unwritable", 3):
        os.mkdir(f"{root}/{name}")
        cluster.dfs("policy", "set", f"{root}/{name}", f"--copies={copies}", f"--copies-min={copies}")
    for name in "waiting", "killed", "unreadable/source":
        put(f"{root}/{name}", DATA, sync=True)
    # Clones share their block, so all of them depend on one minion.
    with open(f"{root}/unreadable/source", "rb") as source:
        for rank in range(PROGRAMS):
            announce(f"the creation of file {rank}")
            with open(f"{root}/{'unwritable' if output(rank) else 'unreadable'}/{rank}", "wb") as file:
                copy(source.fileno(), file.fileno(), 0, 0, 0 if output(rank) else SIZE)
    cluster.dfs("sync", root)
    layout = json.loads(cluster.dfs("locate", "--json", f"{root}/unreadable/source"))
    block = int(layout["extents"][0]["block"])
    (replica,) = cluster.folder.glob(f"data/minion-*/blocks/{block:016x}")
    return replica.parents[1].name


def run(cluster: Cluster, roots: list[str], seed: int) -> int:
    kill(cluster.daemon(prepare(cluster, roots[2])))
    (gate, started), children = os.pipe(), []
    for rank in Random(seed).sample(range(PROGRAMS), PROGRAMS):
        announce(f"stall {seed}: the start of program {rank}")
        children.append((rank, spawn(partial(wait_for_file, roots[seed % 2], rank, started))))
    os.close(started)
    os.read(gate, 1)
    until(f"stall {seed}: the programs fall asleep", lambda: all(state(pid) != "R" for _, pid in children))
    work_beside(roots, seed, "waiting")
    ended = [rank for rank, pid in children if state(pid) == "Z"]
    require(not ended, f"programs {ended} did not wait for the minion")
    spared, killed = children[::7], [child for n, child in enumerate(children) if n % 7]
    for _, pid in killed:
        os.kill(pid, signal.SIGKILL)
    for rank, pid in killed:
        announce(f"stall {seed}: the end of killed program {rank}")
        os.waitpid(pid, 0)
    work_beside(roots, seed, "killed")
    cluster.up()
    for rank, pid in spared:
        announce(f"stall {seed}: program {rank} after the minion's return")
        require(not join(pid), "it has failed")
    for rank, pid in children:
        if wanted := output(rank):
            announce(f"stall {seed}: the file of program {rank}")
            found = get(f"{roots[2]}/unwritable/{rank}")
            require(found == wanted if (rank, pid) in spared else wanted.startswith(found), "wrong bytes")
    return 0
