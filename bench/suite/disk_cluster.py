"""The clusters of disks.py and years.py: three masters in memory, and three minions on limited loop disks."""

import contextlib
import http.client
import json
import os
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from suite.large_cluster import CGROUPS, MIB, run, until
from suite.large_meter import number

REQUESTS_PER_S = 150
BYTES_PER_S = 10 * MIB
NUMBERS = (1, 2, 3)
MASTERS = ",".join(f"127.0.0.1:{7400 + n}" for n in NUMBERS)
HARD_DISK_BYTES = 16 << 30


class Disk:
    """An ext4 file system on a loop device, which ends with its mount and this process."""

    def __init__(self, point: Path, size: int, is_hard: bool) -> None:
        self.point, self.data, self.is_hard = point, point / "dfs", is_hard
        image = point.with_suffix(".img")
        run("truncate", "-s", size, image)
        run("mkfs.ext4", "-q", "-m", 0, "-b", 4096, "-E", "lazy_itable_init=1,lazy_journal_init=1", image)
        self.device = Path(run("losetup", "--find", "--show", "--direct-io=on", image).strip())
        # The kernel postpones the detachment while the device is open.
        self.held = self.device.open("rb")
        run("losetup", "--detach", self.device)
        image.unlink()
        self.sys = Path("/sys/block") / self.device.name
        (self.sys / "queue/rotational").write_text(str(int(is_hard)))
        self.mount()
        self.data.mkdir()

    def mount(self) -> None:
        run("mount", "-o", "noinit_itable,X-mount.mkdir", self.device, self.point)

    def empty_cache(self) -> None:
        run("umount", self.point)
        run("blockdev", "--flushbufs", self.device)
        self.mount()

    def stat(self, *fields: int) -> int:
        counts = (self.sys / "stat").read_text().split()
        return sum(int(counts[field]) for field in fields)

    def requests(self) -> int:
        """Reads, writes and flushes so far."""
        return self.stat(0, 4, 15)

    def read_bytes(self) -> int:
        return self.stat(2) * 512

    def written_bytes(self) -> int:
        return self.stat(6) * 512

    def fullness(self) -> float:
        space = os.statvfs(self.point)
        return 1 - space.f_bavail / space.f_blocks


class Cluster:
    """`disks` has the disks of each minion, by its number. The minions run in the cgroup `group`."""

    def __init__(self, folder: Path, group: Path) -> None:
        self.folder, self.group, self.memory = folder, group, folder / "memory"
        self.disks: dict[int, list[Disk]] = {n: [] for n in NUMBERS}
        self.daemons: dict[str, subprocess.Popen[bytes]] = {}
        self.mounts: list[Path] = []
        run("mount", "-t", "tmpfs", "-o", "X-mount.mkdir", "none", self.memory)

    def all_disks(self) -> list[Disk]:
        return [disk for disks in self.disks.values() for disk in disks]

    def limit(self, is_on: bool, bytes_per_s: int = BYTES_PER_S) -> None:
        """Sets or lifts the limits of the hard disks."""
        for device in [(disk.sys / "dev").read_text().strip() for disk in self.all_disks() if disk.is_hard]:
            for way in ("read", "write"):
                for unit, most in (("iops", REQUESTS_PER_S), ("bps", bytes_per_s)):
                    if self.group.parent == CGROUPS:
                        (self.group / "io.max").write_text(f"{device} {way[0]}{unit}={most if is_on else 'max'}")
                    else:
                        (self.group / f"blkio.throttle.{way}_{unit}_device").write_text(f"{device} {most * is_on}")

    def spawn(self, name: str, *command: object) -> None:
        with (self.folder / f"{name}.log").open("a") as log:
            self.daemons[name] = subprocess.Popen([str(word) for word in command], stdout=log, stderr=log)

    def stop(self, name: str, how: signal.Signals = signal.SIGTERM) -> None:
        self.daemons[name].send_signal(how)
        self.daemons[name].wait(120)
        del self.daemons[name]

    def start_masters(self, count: int = 3) -> None:
        for n in NUMBERS[:count]:
            name, join = f"master-{n}", ["--join", "127.0.0.1:7401"] * (n > 1)
            ports = "--listen", f"127.0.0.1:{7400 + n}", "--metrics", f"127.0.0.1:{7480 + n}"
            self.spawn(name, "dfs-master", "--data", self.memory / name, "--insecure", *ports, *join)
            until(f"answer of {name}", 120, self.status)
        roles = ("leader", "follower")
        until("voters", 120, lambda: sum(one["role"] in roles for one in self.status().get("masters", [])) == count)

    def start_minion(self, n: int, *options: str) -> None:
        enter = "sh", "-ec", 'echo 0 > "$0"; exec "$@"', self.group / "cgroup.procs"
        data = [word for disk in self.disks[n] for word in ("--data", disk.data)]
        place = "--master", MASTERS, "--listen", f"127.0.0.1:{7500 + n}", "--host", f"m{n}", "--socket", "none"
        plain = "--identity", "none", "--metrics", "off"
        self.spawn(f"minion-{n}", *enter, "dfs-minion", *data, *place, *plain, *options)

    def stop_minion(self, n: int, how: signal.Signals = signal.SIGTERM) -> None:
        """Waits until the master notices, so that a later status describes the next process."""
        self.stop(f"minion-{n}", how)
        until(f"suspicion of minion {n}", 30, lambda: not self.is_alive(n))

    def start_minions(self) -> None:
        """Starts one after the other, because the master numbers new minions in the order of their arrival."""
        for n in NUMBERS:
            self.start_minion(n)
            until(f"marker of minion {n}", 60, (self.disks[n][-1].data / "marker").exists)

    def mount(self) -> Path:
        """A new mount, on a host without a minion."""
        point = self.folder / f"mount-{len(self.mounts)}"
        point.mkdir(exist_ok=True)
        options = "--host", point.name, "--unsent", self.memory / f"{point.name}.unsent", "--metrics", "off"
        run("dfs", "mount", point, "--master", MASTERS, "--", *options)
        self.mounts.append(point)
        return point

    def unmount(self) -> None:
        while self.mounts:
            run("dfs", "umount", self.mounts.pop())

    def status(self) -> dict[str, Any]:
        """Empty without a leader. The exit code is ignored, because it is the verdict."""
        command = ["dfs", "status", "--json", "--master", MASTERS]
        return dict(json.loads(subprocess.run(command, capture_output=True, timeout=60, check=False).stdout or "{}"))

    def repairs(self) -> dict[str, int]:
        return dict(until("leader", 60, self.status)["healing"])

    def is_alive(self, n: int) -> bool:
        minions = until("leader", 60, self.status)["minions"]
        return any(one["minion"] == n and one["state"] == "alive" for one in minions)

    def is_healthy(self, replicas_min: int = 0) -> bool:
        status = self.status()
        counts = [minion["replicas"] for minion in status.get("minions", [])]
        return len(counts) == len(NUMBERS) and min(counts) >= replicas_min and status["health"] == "healthy"

    def settle(self, replicas_min: int = 0) -> None:
        """Lets the cluster become healthy at full speed, and then limits the disks."""
        self.limit(False)
        until("healthy cluster", 300, lambda: self.is_healthy(replicas_min))
        run("sync", "--file-system", *(disk.point for disk in self.all_disks()))
        self.limit(True)

    def metric(self, name: str) -> int:
        """The sum over the masters. It costs far less than `status`."""
        count = 0
        for n in NUMBERS:
            with contextlib.closing(http.client.HTTPConnection("127.0.0.1", 7480 + n, timeout=60)) as link:
                link.request("GET", "/metrics")
                count += number(link.getresponse().read().decode(), f"dfs_master_{name}")
        return count

    def close(self) -> None:
        self.limit(False)
        (self.folder / "status.json").write_text(json.dumps(self.status(), indent=2))
        with contextlib.suppress(RuntimeError, subprocess.TimeoutExpired):
            self.unmount()
        for name in list(self.daemons):
            self.stop(name, signal.SIGKILL)
        run("umount", "--lazy", self.memory, *(disk.point for disk in self.all_disks()))
        for disk in self.all_disks():
            disk.held.close()


@contextlib.contextmanager
def stopped_cluster(folder: Path, group: Path, hard_disks: int, ssd_bytes: int = 0) -> Iterator[Cluster]:
    """A cluster with empty disks. An SSD is the first disk of its minion."""
    with contextlib.closing(Cluster(folder, group)) as cluster:
        for n, disks in cluster.disks.items():
            if ssd_bytes:
                disks.append(Disk(folder / f"ssd-{n}", ssd_bytes, False))
            disks.extend(Disk(folder / f"disk-{n}-{one}", HARD_DISK_BYTES, True) for one in range(hard_disks))
        yield cluster
