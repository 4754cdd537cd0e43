#!/usr/bin/env python3
"""Ages a PostgreSQL database and an image, and compares their cold reads with those of new copies.

The disks allow 150 requests and 150 MB a second during those reads. Run it as root, with PostgreSQL, cc and 30 GB in
FOLDER. It installs MooseFS with apt-get, and works in private namespaces. The exit code is 1 if a check fails or dfs
misses a target.
"""

import argparse
import contextlib
import os
import random
import re
import shutil
import struct
import subprocess
import sys
import time
import zlib
from collections.abc import Callable, Iterator
from dataclasses import astuple, dataclass
from pathlib import Path

from disks import isolate, prepare
from suite import systems
from suite.disk_cluster import NUMBERS, Cluster, stopped_cluster
from suite.harness import require
from suite.large_cluster import MIB, cgroup, run, until
from suite.large_meter import MEMORY_MAX, missed, number, report

RATIO_MAX = 1.5
BYTES_PER_S = 150_000_000
PAGE_BYTES, WRITES_PER_SYNC = 4096, 256
DAY_S, REST_DAYS = 24 * 3600, 2
# A new leader begins to gather after 10 s. The log does not show the end of a failed compaction.
QUIET_S, ABANDONED_S = 15, 90
SUBJECTS = ("database", "image")
POSTGRES = max(Path("/usr/lib/postgresql").glob("*/bin"), default=None)
# bench/peers/common.sh defines this folder and this address.
PEER_ROOT, PEER_ADDRESS = Path("/run/bench"), "10.77.77.1"
Mounts = Callable[[], contextlib.AbstractContextManager[Path]]


@dataclass(frozen=True)
class Sizes:
    days: int
    image_mib: int
    writes_per_day: int
    pgbench_scale: int
    transactions_per_day: int


FULL, QUICK = Sizes(2, 1024, 16_384, 16, 10_000), Sizes(2, 32, 1000, 1, 500)


def files_of(top: Path) -> list[Path]:
    return sorted(path for path in top.rglob("*") if path.is_file())


def checksum(top: Path) -> int:
    """Reads all files in order. A CRC adds little to the time of a read."""
    crc = 0
    for path in files_of(top):
        crc = zlib.crc32(bytes(path.relative_to(top)), crc)
        with path.open("rb", buffering=0) as file:
            while data := file.read(MIB):
                crc = zlib.crc32(data, crc)
    return crc


def copy(source: Path, target: Path, prefix: str = "") -> None:
    """Copies both subjects through a pipe, so the copies share no block with them."""
    script = 'tar -C "$1" -c "${@:4}" | tar -C "$2" -x --transform "s,^,$3,"'
    run("bash", "-o", "pipefail", "-c", script, "copy", source, target, prefix, *SUBJECTS, limit=900)


def postgres(program: str, *words: object) -> None:
    user = "setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups"
    run("env", "-C", "/", "PGHOST=127.0.0.1", "LC_ALL=C", *user, f"{POSTGRES}/{program}", *words, limit=900)


@contextlib.contextmanager
def serving(mount: Path) -> Iterator[None]:
    control = "pg_ctl", "--pgdata", mount / "database", "--timeout", 600
    settings = "-c unix_socket_directories= -c synchronous_commit=off"
    postgres(*control, "--log", mount / "database/log", "--options", settings, "start")
    try:
        yield
    finally:
        postgres(*control, "stop")


def create(seed: Path, sizes: Sizes) -> None:
    """Creates both subjects on the local disk. Each system starts with a copy of them."""
    for subject in SUBJECTS:
        (seed / subject).mkdir(parents=True)
    run("dd", "if=/dev/urandom", "bs=1M", f"count={sizes.image_mib}", "iflag=fullblock", f"of={seed}/image/disk")
    shutil.chown(seed / "database", "postgres", "postgres")
    postgres("initdb", "--data-checksums", "--no-sync", seed / "database")
    with serving(seed):
        postgres("pgbench", "--initialize", "--scale", sizes.pgbench_scale)
        # The templates' 600 small files never change, and would dilute the ratio.
        for name in ("template0", "template1"):
            postgres("psql", "-c", f"alter database {name} is_template false", "-c", f"drop database {name}")


def age(mount: Path, sizes: Sizes, day: int) -> dict[str, int]:
    """Does the work of one day, and returns the checksums."""
    dice = random.Random(day)
    with (mount / "image/disk").open("r+b", buffering=0) as file:
        for count in range(1, sizes.writes_per_day + 1):
            page = dice.randrange(sizes.image_mib * MIB // PAGE_BYTES)
            os.pwrite(file.fileno(), dice.randbytes(PAGE_BYTES), page * PAGE_BYTES)
            if count % WRITES_PER_SYNC == 0 or count == sizes.writes_per_day:
                os.fsync(file)
    with serving(mount):
        postgres("pgbench", "--no-vacuum", "--random-seed", day, "--transactions", sizes.transactions_per_day)
    return {subject: checksum(mount / subject) for subject in SUBJECTS}


def compare(system: str, cluster: Cluster, cold_mount: Mounts, checksums: dict[str, int]) -> None:
    """Copies each subject, and times a cold read of both. Only dfs has a target."""
    disks = cluster.all_disks()
    with cold_mount() as mount:
        copy(mount, mount, "new-")
    for subject in SUBJECTS:
        times = []
        for state, name in (("aged", subject), ("new", f"new-{subject}")):
            with cold_mount() as mount:
                cluster.limit(True, BYTES_PER_S)
                before = [(disk.stat(0), disk.read_bytes()) for disk in disks]
                began, found = time.monotonic(), checksum(mount / name)
                times.append(time.monotonic() - began)
                requests = sum(disk.stat(0) for disk in disks) - sum(count for count, _ in before)
                read = sum(disk.read_bytes() for disk in disks) - sum(count for _, count in before)
                cluster.limit(False)
                size = sum(path.stat().st_size for path in files_of(mount / name))
                figure = f"{size // MIB} MiB in {times[-1]:.1f} s, {requests} disk requests for {read // MIB} MiB"
                figure += f", {runs_per_mib(mount / name):.2f} runs/MiB" if system == "dfs" else ""
                report(f"{system}, {state} {subject}", figure, {"same checksum": found == checksums[subject]})
        ratio = times[0] / times[1]
        target = {f"at most {RATIO_MAX}": ratio <= RATIO_MAX or system != "dfs"}
        report(f"{system}, {subject}, aged against new", f"{ratio:.2f} times", target)


def runs_per_mib(top: Path) -> float:
    """Counts the series of extents that are contiguous in their block, in files of at least 1 MiB."""
    runs, large = 0, [path for path in files_of(top) if path.stat().st_size >= MIB]
    for path in large:
        end, layout = None, run("dfs", "locate", path)
        for length, block, offset in re.findall(r"^ *\d+ +(\d+) +(\S+) +(\d+)", layout, re.MULTILINE):
            runs += (block, int(offset)) != end
            end = block, int(offset) + int(length)
    return runs * MIB / sum(path.stat().st_size for path in large)


class Dfs:
    """A running cluster. All programs that start afterwards share its clock."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.clock, self.days = cluster, cluster.folder / "clock", 0
        self.peaks = {"master": 0, "minion": 0}
        library = cluster.folder / "clock.so"
        run("cc", "-shared", "-fPIC", "-o", library, systems.BENCH / "suite/clock.c", "-ldl")
        self.clock.write_bytes(struct.pack("q", 0))
        os.environ.update(LD_PRELOAD=str(library), DFS_BENCH_CLOCK=str(self.clock))
        os.environ["DFS_MASTER_LOG"] = "info,dfs_master::repair::compaction=debug"
        cluster.start_masters()
        cluster.start_minions()

    @contextlib.contextmanager
    def mount(self) -> Iterator[Path]:
        until("healthy cluster", 300, self.cluster.is_healthy)
        yield self.cluster.mount()
        self.cluster.unmount()

    def cold_mount(self) -> contextlib.AbstractContextManager[Path]:
        self.note_memory()
        for n in NUMBERS:
            self.cluster.stop_minion(n)
            self.cluster.disks[n][0].empty_cache()
            self.cluster.start_minion(n)
        return self.mount()

    def note_memory(self) -> None:
        for name, daemon in self.cluster.daemons.items():
            require(daemon.poll() is None, f"{name} has ended")
            kind, peak = name.split("-")[0], number(Path(f"/proc/{daemon.pid}/status").read_text(), "VmHWM") << 10
            self.peaks[kind] = max(self.peaks[kind], peak)

    def compactions(self, event: str) -> set[str]:
        """The new blocks of the log's lines that match `event`."""
        log = "".join(path.read_text() for path in self.cluster.folder.glob("master-*.log"))
        return set(re.findall(rf"compaction (?={event}).* block=(\S+)", log))

    def pass_day(self) -> None:
        """Moves the clocks, and waits until no compaction has begun or ended for a while."""
        earlier, self.days = self.compactions("started"), self.days + 1
        with self.clock.open("r+b") as file:
            file.write(struct.pack("q", self.days * DAY_S))
        until("healthy cluster", 300, self.cluster.is_healthy)
        began = changed = time.monotonic()
        started, finished = earlier, self.compactions("finished")
        while time.monotonic() < changed + (ABANDONED_S if started - finished - earlier else QUIET_S):
            require(time.monotonic() < began + 1800, "the compactions do not end")
            time.sleep(1)
            if (now := (self.compactions("started"), self.compactions("finished"))) != (started, finished):
                (started, finished), changed = now, time.monotonic()
        gathers = len(finished & self.compactions("started.* stretches=[1-9]"))
        counts = f"{gathers} gathers, {len(finished) - gathers} other compactions, {len(started - finished)} unfinished"
        report(f"dfs, night {self.days}", f"busy for {changed - began:.0f} s; in total {counts}")

    def describe(self, moment: str, mount: Path) -> None:
        minions = until("leader", 60, self.cluster.status)["minions"]
        stored = sum(disk["bytes_used"] for minion in minions for disk in minion["disks"])
        runs = ", ".join(f"{subject} {runs_per_mib(mount / subject):.2f} runs/MiB" for subject in SUBJECTS)
        report(f"dfs, {moment}", f"minions store {stored // MIB} MiB; {runs}")


def measure_dfs(cluster: Cluster, seed: Path, sizes: Sizes) -> None:
    dfs, snapshots = Dfs(cluster), {}
    with dfs.mount() as mount:
        copy(seed, mount)
        dfs.describe("before aging", mount)
    for day in range(1, sizes.days + 1):
        with dfs.mount() as mount:
            snapshots[f"day-{day}"] = checksums = age(mount, sizes, day)
            run("dfs", "snapshot", "create", f"day-{day}")
            dfs.describe(f"day {day}", mount)
        for _ in range(REST_DAYS if day == sizes.days else 1):
            dfs.pass_day()
    with dfs.mount() as mount:
        dfs.describe("at rest", mount)
    compare("dfs", cluster, dfs.cold_mount, checksums)
    with dfs.mount() as mount:
        for name, old in snapshots.items():
            same = {f"old checksum of the {one}": checksum(mount / ".snapshot" / name / one) == old[one] for one in old}
            report(f"dfs, snapshot {name}", f"{sum(same.values())} of {len(same)} checksums match", same)
        with serving(mount):
            postgres("pg_amcheck", "--all", "--install-missing", "--heapallindexed", "--parent-check")
        report("dfs, pg_amcheck", "passed")
    dfs.note_memory()
    for kind, peak in dfs.peaks.items():
        target = {f"at most {MEMORY_MAX // MIB} MiB": peak <= MEMORY_MAX}
        report(f"dfs, largest {kind}", f"{peak // MIB} MiB resident at its peak", target)


def measure_moosefs(cluster: Cluster, seed: Path, sizes: Sizes) -> None:
    """MooseFS overwrites in place, and needs no rest. Its daemons end with the namespaces."""
    os.environ.pop("LD_PRELOAD", None)
    mount, folders = PEER_ROOT / "mount", {n: PEER_ROOT / f"chunkserver{n}" for n in NUMBERS}
    limited = "sh", "-ec", 'echo 0 > "$0"; exec "$@" > "$LOG" 2>&1', cluster.group / "cgroup.procs"
    start = "env", "-C", PEER_ROOT, f"LOG={cluster.folder}/start.log", *limited
    run("ip", "address", "add", f"{PEER_ADDRESS}/32", "dev", "lo")
    run("mount", "-t", "tmpfs", "-o", "mode=755", "none", PEER_ROOT.parent)
    mount.mkdir(parents=True)
    for n, folder in folders.items():
        folder.mkdir()
        (folder / "disk").symlink_to(cluster.disks[n][0].data)
        shutil.chown(cluster.disks[n][0].data, "mfs", "mfs")
    run(*start, systems.BENCH / "peers/moosefs", "up")

    def has_all_copies() -> bool:
        listing = run("mfsfileinfo", mount / "image/disk", mount / "database/global/pg_control")
        return listing.count("copy ") == len(NUMBERS) * listing.count("chunk ")

    @contextlib.contextmanager
    def cold_mount() -> Iterator[Path]:
        run("umount", mount)
        for n, folder in folders.items():
            run("mfschunkserver", "-c", folder / "chunkserver.cfg", "stop")
            cluster.disks[n][0].empty_cache()
            run(*start, "mfschunkserver", "-c", folder / "chunkserver.cfg", "start")
        run(*start, "mfsmount", "-H", PEER_ADDRESS, "-o", f"mfsnice={os.nice(0) or -19}", mount)
        until("three copies in MooseFS", 120, has_all_copies)
        yield mount

    copy(seed, mount)
    checksums = [age(mount, sizes, day) for day in range(1, sizes.days + 1)][-1]
    compare("MooseFS", cluster, cold_mount, checksums)


SYSTEMS = {"dfs": measure_dfs, "moosefs": measure_moosefs}


def measure(options: argparse.Namespace) -> None:
    folder: Path = options.inside
    prepare(options)
    # The users of PostgreSQL and MooseFS must reach their files.
    os.umask(0o022)
    folder.chmod(0o755)
    days, *amounts = astuple(QUICK if options.quick else FULL)
    seed, sizes = folder / "seed", Sizes(days, *(max(amount // options.divisor, 1) for amount in amounts))
    create(seed, sizes)
    for system in [one for one in SYSTEMS if one in options.only]:
        try:
            with stopped_cluster(folder / system, cgroup("blkio", folder.name), 1) as cluster:
                SYSTEMS[system](cluster, seed, sizes)
        except (RuntimeError, OSError, subprocess.TimeoutExpired) as error:
            report(system, str(error), {"no failure": False})
    shutil.rmtree(seed)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    add = parser.add_argument
    add("--only", nargs="+", choices=SYSTEMS, default=list(SYSTEMS), help="the systems to measure")
    add("--quick", action="store_true", help="use tiny sizes, to test the setup")
    add("--divisor", type=int, choices=(1, 2, 4, 8), default=1, help="divide sizes and writes, on a busy machine")
    add("--folder", type=Path, default="/var/tmp", help="a short path for the disk images and the logs")
    add("--bin", type=Path, default=os.environ.get("DFS_BIN", "target/dist"), help="folder of dfs, or DFS_BIN")
    add("--inside", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()
    options.bin = options.bin.resolve()
    if not (options.bin / "dfs").exists():
        parser.error(f"{options.bin / 'dfs'} is missing; bench/README.md has the command that builds it")
    if not POSTGRES:
        parser.error("/usr/lib/postgresql has no programs; install the package postgresql")
    if os.geteuid() != 0:
        parser.error("loop devices and cgroups need root")
    if not options.inside:
        systems.install(options.only)
        return isolate(options)
    measure(options)
    return int(bool(missed))


if __name__ == "__main__":
    sys.exit(main())
