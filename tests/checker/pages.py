"""In shared pages: programs on several mounts change disjoint bytes of the same pages of one mapped file.

Each program must always find its own bytes, on another mount too once its msync has returned. All mounts must have
everyone's afterwards. The seed selects the file's first content, and a mishap that occurs while pages are dirty.
"""

import mmap
import os
import time
from functools import partial
from random import Random

import system
from cluster import Cluster
from system import PAGE, Mapping, announce, get, join, put, require, spawn, until

# The size and the stored bytes of a file that is inline, a hole, in a block, and in more extents than one reply has.
FILES = [(3000, 3000), (2 * PAGE + 100, 0), (2 * PAGE + 100, 2 * PAGE + 100), (3 * PAGE, -1)]
MISHAPS = ["none", "reload", "none", "none", "failover"]
STEPS = 40


class Array:
    """A file whose cells belong to the programs in turn. The programs share the model and the step counts."""

    def __init__(self, size: int, width: int, programs: int) -> None:
        self.size, self.width, self.programs = size, width, programs
        self.model, self.steps, self.is_over = mmap.mmap(-1, size), mmap.mmap(-1, programs), mmap.mmap(-1, 1)

    def make(self, path: str, stored: int, random: Random) -> None:
        put(path, b"")
        os.truncate(path, self.size)
        with open(path, "r+b", 0) as file:
            for at, length in [(0, stored)] if stored >= 0 else [(at, 8) for at in range(0, self.size, 16)]:
                self.model[at : at + length] = random.randbytes(length)
                os.pwrite(file.fileno(), self.model[at : at + length], at)

    def cells(self, rank: int) -> list[slice]:
        starts = range(rank * self.width, self.size, self.programs * self.width)
        return [slice(at, min(at + self.width, self.size)) for at in starts]

    def compare(self, found: bytes, rank: int, where: str) -> None:
        require(len(found) == self.size, f"{where} has {len(found)} of {self.size} bytes")
        wrong = [cell.start for cell in self.cells(rank) if found[cell] != self.model[cell]]
        require(not wrong, f"{where} lacks the bytes of program {rank} at {wrong[:5]}")

    def play(self, path: str, elsewhere: str, rank: int, random: Random) -> None:
        fd, cells = os.open(path, os.O_RDWR), self.cells(rank)
        mapping, writes = Mapping(fd), random.choice([0, 0, 0.1, 0.5])
        witness = Mapping(os.open(elsewhere, os.O_RDONLY), writable=False)
        while not self.is_over[0]:
            # Few values make it likely that a store restores an earlier one.
            cell = random.choice(cells[: random.choice([2, len(cells)])])
            self.model[cell] = bytes(random.choices([0, 1, random.randrange(256)], k=cell.stop - cell.start))
            if random.random() < writes:
                os.pwrite(fd, self.model[cell], cell.start)
            else:
                mapping.store(cell.start, self.model[cell])
            time.sleep(random.choice([0, 0, 0.002, 0.01]))
            if (then := random.random()) < 0.25:
                mapping.sync()
                if then < 0.15:
                    self.compare(witness.load(0, self.size), rank, "after an msync, another mount")
            elif then < 0.3:
                mapping.close()
                mapping = Mapping(fd)
            elif then < 0.5:
                self.compare(mapping.load(0, self.size), rank, "its own mapping")
            self.steps[rank] = min(self.steps[rank] + 1, STEPS)
            system.progress()
        # Otherwise the exit writes the pages back.
        if random.random() < 0.5:
            mapping.sync()

    def await_steps(self, step: str, children: list[int]) -> None:
        self.steps[:] = bytes(self.programs)
        ended = os.WEXITED | os.WNOHANG | os.WNOWAIT
        until(step, lambda: min(self.steps[:]) == STEPS or any(os.waitid(os.P_PID, pid, ended) for pid in children))


def run(cluster: Cluster, roots: list[str], seed: int) -> int:
    random = Random(seed)
    (size, stored), mishap = FILES[seed % len(FILES)], MISHAPS[seed % len(MISHAPS) * cluster.is_own]
    # An earlier release writes whole pages.
    new = [mount for mount in range(len(roots)) if not cluster.is_old(mount)]
    mounts = (random.sample(new, len(new)) * 6)[: random.randint(2, 6)]
    array = Array(size, random.choice([1, 8, 300]), len(mounts))
    step = f"pages {seed}: {size} bytes in cells of {array.width}, mounts {mounts}, mishap: {mishap}"
    announce(step)
    array.make(f"{random.choice(roots)}/file", stored, random)
    paths = [f"{roots[mount]}/file" for mount in mounts]
    plays = [partial(array.play, path, paths[n - 1], n, Random(seed + n)) for n, path in enumerate(paths)]
    children = [spawn(play) for play in plays]
    array.await_steps(step, children)
    if mishap == "reload":
        cluster.dfs("reload", cluster.mounts[mounts[0]], check=False)  # A busy mount may refuse.
    elif mishap == "failover":
        cluster.restart_leader()
    array.await_steps(step, children)
    array.is_over[0] = 1
    if code := max(map(join, children)):
        return code
    for root in roots:
        with open(f"{root}/file", "rb") as file:
            os.fsync(file)
    for mount, root in enumerate(roots):
        found = get(f"{root}/file")
        for rank in range(len(mounts)):
            array.compare(found, rank, f"afterwards, mount {mount}")
    return 0
