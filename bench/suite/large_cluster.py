"""The clusters of large.py: three masters that can be restarted under limits of memory and disk reads."""

import contextlib
import json
import os
import signal
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

from suite.harness import require

MASTERS = ("master", "master-2", "master-3")
MIB = 1 << 20
CGROUPS = Path("/sys/fs/cgroup")
# The entries that a master may lack and still count as caught up, beside steady writes.
LAG_MAX = 100

T = TypeVar("T")


def run(*command: object, limit: float = 300) -> str:
    """Returns a program's output. Raises if the program fails or exceeds `limit` seconds."""
    words = [str(word) for word in command]
    done = subprocess.run(words, capture_output=True, errors="replace", timeout=limit, check=False)
    said = (done.stdout[-600:] + done.stderr[-600:]).strip()
    require(done.returncode == 0, f"{' '.join(words[:3])}: exit {done.returncode}: {said}")
    return done.stdout


def until(what: str, limit: float, test: Callable[[], T | None]) -> T:
    end = time.monotonic() + limit
    while not (result := test()):
        require(time.monotonic() < end, f"no {what} within {limit:.0f} s")
        time.sleep(0.25)
    return result


def cgroup(controller: str, name: str) -> Path:
    """A group of version 1 is below this process's own. Version 2 allows that only in the root."""
    for line in Path("/proc/self/cgroup").read_text().splitlines():
        _, controllers, own = line.split(":", 2)
        if controller in controllers.split(","):
            return CGROUPS / controller / own.lstrip("/") / name
    return CGROUPS / name


def make_cgroups(name: str, memory: int, disk: Path, reads: int) -> list[Path]:
    groups = [cgroup("memory", name), cgroup("blkio", name)]
    device = f"{os.major(disk.stat().st_dev)}:{os.minor(disk.stat().st_dev)}"
    for group in groups:
        group.mkdir(exist_ok=True)
    if groups[0] == groups[1]:
        (CGROUPS / "cgroup.subtree_control").write_text("+memory +io")
        (groups[0] / "memory.max").write_text(str(memory))
        (groups[1] / "io.max").write_text(f"{device} riops={reads or 'max'}")
    else:
        (groups[0] / "memory.limit_in_bytes").write_text(str(memory))
        (groups[1] / "blkio.throttle.read_iops_device").write_text(f"{device} {reads}")
    return groups


class Cluster:
    """A running cluster of `dfs up`, with the mount `a`."""

    def __init__(self, folder: Path, minions: int = 3) -> None:
        self.folder, self.data, self.a = folder, folder / "data", folder / "a"
        self.addresses = ",".join(f"unix:{self.data / master}/socket" for master in MASTERS)
        self.mounts: list[Path] = []
        self.groups: dict[str, list[Path]] = {}
        self.children: dict[str, subprocess.Popen[bytes]] = {}
        folder.mkdir(exist_ok=True)
        run("dfs", "up", self.a, "--data", self.data, "--masters", 3, "--minions", minions, "--metrics")
        self.commands = {one: Path(f"/proc/{self.pid(one)}/cmdline").read_text().split("\0")[:-1] for one in MASTERS}

    def dfs(self, *words: object, limit: float = 300) -> str:
        return run("env", f"DFS_MASTER={self.addresses}", "dfs", *words, limit=limit)

    def mount(self, name: str) -> Path:
        point = self.folder / name
        point.mkdir(exist_ok=True)
        self.dfs("mount", point, "--master", self.addresses, "--", "--unsent", f"{point}.unsent")
        self.mounts.append(point)
        return point

    def unmount(self, point: Path) -> None:
        self.mounts.remove(point)
        self.dfs("umount", "--lazy", point)

    def down(self) -> None:
        for point in list(self.mounts):
            self.unmount(point)
        run("dfs", "down", self.a, "--data", self.data)

    def tables(self, master: str) -> Path:
        return self.data / master / "tables/tables.mdb"

    def pid(self, master: str) -> int:
        return int((self.data / f"run/{master}.pid").read_text().split()[0])

    def runs(self, master: str) -> bool:
        child = self.children.get(master)
        return child.poll() is None if child else Path(f"/proc/{self.pid(master)}").exists()

    def stop(self, master: str, how: signal.Signals = signal.SIGTERM) -> None:
        if self.runs(master):
            os.kill(self.pid(master), how)
        until(f"end of {master}", 120, lambda: not self.runs(master))

    def stop_masters(self) -> str:
        """Stops the leader last, which avoids elections. Returns the first, whose entries all masters have."""
        leader = self.leader()
        order = sorted(MASTERS, key=lambda master: master == leader)
        for master in order:
            self.stop(master)
        return order[0]

    def start(self, master: str) -> None:
        """Starts a master in its cgroups, with none of its tables in memory."""
        with contextlib.suppress(FileNotFoundError), self.tables(master).open("rb") as tables:
            os.posix_fadvise(tables.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        enter = "".join(f"echo 0 > '{group}/cgroup.procs'; " for group in self.groups.get(master, []))
        with (self.data / f"log/{master}.log").open("a") as log:
            command = ["sh", "-ec", enter + 'exec "$@"', "sh", *self.commands[master]]
            self.children[master] = subprocess.Popen(command, stdout=log, stderr=log, start_new_session=True)
        (self.data / f"run/{master}.pid").write_text(f"{self.children[master].pid}\n")

    def members(self) -> list[dict[str, Any]]:
        try:
            return list(json.loads(self.dfs("master", "list", "--json")))
        except RuntimeError:
            return []

    def leader(self) -> str:
        return str(until("leader", 120, lambda: [one for one in self.members() if one["role"] == "leader"])[0]["name"])

    def voters(self) -> dict[str, int]:
        """The member numbers of the voters that keep up."""
        voters = [one for one in self.members() if one["role"] in ("leader", "follower") and one["silent_ms"] is None]
        return {one["name"]: one["member"] for one in voters if one["lag"] < LAG_MAX}

    def complete(self, limit: float = 300) -> None:
        """Starts the masters that do not run, and waits until all keep up."""
        for master in MASTERS:
            if not self.runs(master):
                self.start(master)
        until("three voters", limit, lambda: len(self.voters()) == len(MASTERS))

    def images(self) -> int:
        logs = "".join((self.data / f"log/{master}.log").read_text(errors="replace") for master in MASTERS)
        return sum("sending an image" in line and "standby" not in line for line in logs.splitlines())
