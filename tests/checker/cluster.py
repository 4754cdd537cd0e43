"""The daemons and mounts under test. Their process ids are in files, so each process can cause a mishap."""

import os
import signal
import subprocess
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from system import announce, libc, until

MNT_FORCE, MNT_DETACH = 1, 2


def fuse_mounts() -> list[str]:
    rows = [line.split() for line in Path("/proc/self/mounts").read_text().splitlines()]
    return [row[1] for row in rows if row[2] in ("fuse", "fuse.dfs")]


def state(pid: int) -> str:
    """The letter of ps(1), and Z for each process that has ended."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0]
    except OSError:
        return "Z"


def has_ended(pid: int) -> bool:
    try:
        return state(pid) == "Z" and len(os.listdir(f"/proc/{pid}/task")) <= 1
    except OSError:
        return True


def kill(pid: int) -> None:
    os.kill(pid, signal.SIGKILL)
    until(f"the end of process {pid}", lambda: has_ended(pid))


@dataclass
class Cluster:
    folder: Path
    mounts: list[str]
    is_own: bool
    programs: Path
    old_programs: Path | None
    masters: int

    def is_old(self, mount: int) -> bool:
        return self.old_programs is not None and mount == 2

    def dfs(self, *words: str, check: bool = True) -> str:
        announce("dfs " + " ".join(words))
        ended = subprocess.run([self.programs / "dfs", *words], cwd="/", capture_output=True, text=True, check=False)
        if check and ended.returncode:
            raise RuntimeError(f"dfs {words}: {ended.stdout}{ended.stderr}")
        return ended.stdout

    def up(self) -> None:
        """Starts each master and minion that is not running."""
        # Version 0.4.0 always mounts.
        bare = ["--no-mount"] * ("--no-mount" in self.dfs("up", "--help"))
        self.dfs("up", f"{self.folder}/up", *bare, f"--data={self.folder}/data", f"--masters={self.masters}")

    def addresses(self) -> str:
        return "--master=" + ",".join(file.read_text().split()[0] for file in self.folder.glob("data/master*/address"))

    def daemon(self, name: str) -> int:
        return int((self.folder / f"data/run/{name}.pid").read_text())

    def attach(self, mount: int) -> None:
        point = self.mounts[mount]
        os.makedirs(point, exist_ok=True)
        programs = self.old_programs if self.is_old(mount) else self.programs
        options = ["rw", f"cache_dir={point}.cache,cache_size=64MiB", "notify"][mount]
        line = [f"{programs}/dfs-fuse", point, self.addresses(), f"--host=host-{mount}", f"--unsent={point}.unsent"]
        line += ["--metrics=off", "--identity=none", "--task-threads=4", "--wait=100s", "-o", options]
        with open(f"{point}.log", "ab") as log:
            started = subprocess.Popen(line, cwd="/", stdout=log, stderr=log, start_new_session=True)
        Path(f"{point}.pid").write_text(str(started.pid))
        until(f"the start of mount {mount}", lambda: point in fuse_mounts() or started.poll() is not None)
        if started.returncode is not None:
            raise RuntimeError(Path(f"{point}.log").read_text())

    def processes(self, mount: int) -> list[int]:
        """The supervisor of a mount, and then its children."""
        pid = int(Path(f"{self.mounts[mount]}.pid").read_text())
        found = [pid]
        for status in Path("/proc").glob("[0-9]*/status"):
            with suppress(OSError):
                found += [int(status.parent.name)] * (f"PPid:\t{pid}\n" in status.read_text())
        return found

    def signal_mount(self, mount: int, number: int) -> None:
        for pid in self.processes(mount):
            os.kill(pid, number)

    def remount(self, mount: int) -> None:
        supervisor = self.processes(mount)[0]
        os.kill(supervisor, signal.SIGTERM)
        until(f"the end of mount {mount}", lambda: has_ended(supervisor))
        self.attach(mount)

    def restart_leader(self) -> None:
        rows = [line.split() for line in self.dfs("master", "list", self.addresses(), check=False).splitlines()]
        leaders = [row[0] for row in rows if row[1:2] == ["leader"] and self.masters > 1]
        kill(self.daemon([*leaders, "master"][0]))
        self.up()

    def expired_waits(self) -> set[str]:
        """The log lines of the waits for the kernel that have reached their limit."""
        logs = [log.read_text(errors="replace") for log in self.folder.glob("mount-*.log")]
        return {line for log in logs for line in log.splitlines() if "a wait for the kernel has expired" in line}

    def abort(self) -> None:
        """Aborts the connections, because no signal ends the processes of a hung mount."""
        for point in [*self.mounts, f"{self.folder}/up"] * self.is_own:
            with suppress(OSError):
                libc("umount2", point, MNT_FORCE | MNT_DETACH)
