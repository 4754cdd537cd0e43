"""Beside a locked directory: one mount changes a name that another has cached, and that one must see it at once.

The kernel cannot expire a name while a lookup or a change holds its directory. A frozen third mount prolongs such a call.
The seed selects the call, the pause, the change and the roles of the mounts.
"""

import itertools
import os
import signal
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from random import Random

from cluster import Cluster
from system import announce, get, put, require, spawn

# A pause must stay below the short lease, or the frozen mount's write becomes late.
PAUSES = [0.2, 1.3]
HOLDERS: dict[str, Callable[[str], object]] = {"lookup": os.stat, "removal": os.unlink}
# Each change, and the test that a mount shows it.
CHANGES: dict[str, tuple[Callable[[str], object], Callable[[str], bool]]] = {
    "create": (lambda at: put(f"{at}/done", b""), lambda at: os.path.exists(f"{at}/done")),
    "replace": (lambda at: os.rename(f"{at}/next", f"{at}/model"), lambda at: get(f"{at}/model") == b"new"),
    "remove": (lambda at: os.unlink(f"{at}/model"), lambda at: not is_readable(f"{at}/model")),
}
CASES = list(itertools.product(CHANGES, PAUSES, HOLDERS))


def is_readable(path: str) -> bool:
    with suppress(FileNotFoundError):
        return get(path) == b"old"
    return False


def work_elsewhere(path: str) -> None:
    """No pipe is deferred, so these calls keep a directory locked."""
    while True:
        os.mkfifo(path)
        os.unlink(path)


def run(cluster: Cluster, roots: list[str], seed: int) -> int:
    # A mount that has met a locked directory caches no names for a while, so the mounts take turns as the reader.
    changer, reader, frozen = ((seed + role) % 3 for role in range(3))
    (kind, pause, holder), is_busy = CASES[seed * 5 % len(CASES)], Random(seed).random() < 0.5
    change, is_shown = CHANGES[kind]
    here, there = f"{roots[changer]}/shared", f"{roots[reader]}/shared"
    step = f"names {seed}: {kind} beside a {holder} of {pause} s on mount {reader}, other work: {is_busy}"
    announce(step)
    for name in "shared", "elsewhere":
        os.mkdir(f"{roots[changer]}/{name}")
    put(f"{here}/model", b"old")
    put(f"{here}/next", b"new")
    put(f"{roots[changer]}/part", b"")
    workers = [spawn(partial(work_elsewhere, f"{roots[reader]}/elsewhere/pipe")) for _ in range(is_busy)]
    # The frozen mount has a lease on this file, and none on the directory.
    with open(f"{roots[frozen]}/part", "wb", 0) as part:
        os.link(f"{roots[changer]}/part", f"{here}/part")
        cluster.dfs("sync", roots[changer])
        announce(step)
        part.write(b"x" * 100)
        if holder == "removal":
            os.stat(f"{there}/part")
        with open(f"{there}/model", "rb"):
            require(not is_shown(there), "the change is shown before its call")
            cluster.signal_mount(frozen, signal.SIGSTOP)
            thaw = threading.Timer(pause, cluster.signal_mount, (frozen, signal.SIGCONT))
            holding = threading.Thread(target=HOLDERS[holder], args=(f"{there}/part",))
            for thread in thaw, holding:
                thread.start()
            # This only makes the overlap likely.
            time.sleep(0.03)
            try:
                change(here)
                is_current = is_shown(there)
            finally:
                for thread in thaw, holding:
                    thread.join()
    for worker in workers:
        os.kill(worker, signal.SIGKILL)
        os.waitpid(worker, 0)
    require(is_current, "the change was invisible after its call had returned")
    return 0
