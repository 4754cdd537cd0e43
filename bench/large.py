#!/usr/bin/env python3
"""Builds a cluster whose tables exceed its masters' memory, and measures its recovery and long jobs.

Run it as root. It works in private namespaces. The exit code is 1 if a step fails or misses its target.
"""

import argparse
import contextlib
import json
import math
import os
import random
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

from suite.harness import require
from suite.large_cluster import MASTERS, MIB, Cluster, cgroup, make_cgroups, run, until
from suite.large_meter import Meter, measured, missed, report, writing

LARGE_STEPS = ("failover", "diff", "du", "check", "backup", "rejoin", "quota", "remove")
SMALL_STEPS = ("crowd", "cost")
# A tenth of them has an extent, and a full block has about 10,000 small files.
FILES_PER_BLOCK = 100_000
MEMORY_MIN = 256 * MIB


def generate(options: argparse.Namespace, live: Path) -> None:
    """Leaves a stopped cluster with large tables in `live`."""
    began, cluster = time.monotonic(), Cluster(live)
    run("mkdir", cluster.a / "tree", cluster.a / "blocks")
    cluster.dfs("snapshot", "create", "older")
    for number in range(max(4, options.files // FILES_PER_BLOCK)):
        # Each session writes a block of its own.
        mount = cluster.mount(f"seed-{number}")
        run("dd", "if=/dev/urandom", f"of={mount}/blocks/{number}", "bs=6000", "count=1", "conv=fsync")
        cluster.unmount(mount)
    cluster.dfs("snapshot", "create", "newer")
    cluster.dfs("umount", "--lazy", cluster.a)
    cluster.complete()
    source = cluster.tables(cluster.stop_masters()).parent
    cluster.down()
    report("seed", f"{time.monotonic() - began:.0f} s")
    began, sizes = time.monotonic(), (options.files, options.subtree, options.scatter)
    rows = run(options.generator, source, live / "generated", *sizes, limit=86400).strip()
    for master in MASTERS:
        run("cp", "--reflink=always", live / "generated/tables.mdb", cluster.tables(master))
    shutil.rmtree(live / "generated")
    report("generate", f"{time.monotonic() - began:.0f} s; {rows}")


class Large:
    """The large cluster, with one method for each step."""

    def __init__(self, options: argparse.Namespace, disk: Path) -> None:
        self.options, self.limit = options, options.step_timeout
        live, saved = disk / "large", disk / f"saved-{options.files}-{options.subtree}-{options.scatter}"
        if not saved.exists():
            generate(options, live)
            run("find", live / "data/run", "-name", "*.pid", "-delete")
            live.rename(saved)
        run("cp", "-a", "--reflink=always", saved, live)
        self.cluster = cluster = Cluster(live)
        size = cluster.tables("master").stat().st_size
        memory = options.memory * MIB or max(size // 10, MEMORY_MIN)
        cluster.groups = {one: make_cgroups(f"{options.inside}-{one}", memory, disk, options.reads) for one in MASTERS}
        self.reboot()
        self.other = cluster.mount("b")
        self.parts = sorted((cluster.a / "tree").iterdir())
        report(
            "tables",
            f"{options.files:,} files in {size // MIB:,} MiB, {size // options.files} bytes each; "
            f"a master has {memory // MIB} MiB and {options.reads or 'unlimited'} reads a second",
        )

    def reboot(self) -> None:
        self.cluster.stop_masters()
        self.cluster.complete(self.limit)

    def measured(self, name: str) -> contextlib.AbstractContextManager[Meter]:
        return measured(name, self.cluster, [self.other])

    def dfs(self, *words: object) -> str:
        return self.cluster.dfs(*words, limit=self.limit)

    def failover(self) -> None:
        with measured("failover", self.cluster, [self.other], pause_max=3, kills_leader=True):
            self.cluster.stop(self.cluster.leader(), signal.SIGKILL)
            self.cluster.leader()

    def diff(self) -> None:
        name, changed = f"before-{os.urandom(4).hex()}", self.parts[0] / "directory-0000001/some-file-0000050"
        self.dfs("snapshot", "create", name)
        changed.write_text(name)
        with self.measured("dfs diff") as meter:
            lines = self.dfs("diff", self.cluster.a / "tree", "--from", name, "--null").split("\0")[:-1]
        is_right = len(lines) == 1 and lines[0].endswith(changed.name)
        report("dfs diff", str(lines[:3]), {"the one change": is_right, "within 2 s": meter.seconds < 2})

    def du(self) -> None:
        """Both programs begin with cold masters. A mount of its own keeps du's leases out of later steps."""
        self.reboot()
        with self.measured("dfs du") as ours:
            sums = json.loads(self.dfs("du", self.parts[0], "--json"))
        self.reboot()
        mount = self.cluster.mount("c")
        try:
            with self.measured("du") as theirs:
                inodes = int(
                    run("du", "-s", "--inodes", mount / "tree" / self.parts[0].name, limit=self.limit).split()[0]
                )
        finally:
            self.cluster.unmount(mount)
        ratio = theirs.seconds / ours.seconds
        targets = {"ten times": ratio >= 10, "equal counts": inodes == sums["files"] + sums["directories"]}
        report("dfs du", f"{ratio:.1f} times as fast as du, for {sums['files']:,} files", targets)

    def du_all(self) -> None:
        with self.measured("dfs du of all files"):
            sums = json.loads(self.dfs("du", self.cluster.a / "tree", "--json"))
        report("dfs du of all files", f"{sums['files']:,} files")

    def check(self) -> None:
        with self.measured("dfs check"):
            self.dfs("check")

    def backup(self) -> None:
        file = self.cluster.folder / "backup"
        with self.measured("dfs backup"):
            self.dfs("backup", file)
        report("dfs backup", f"{file.stat().st_size // MIB:,} MiB")
        file.unlink()

    def rejoin(self) -> None:
        cluster, leader = self.cluster, self.cluster.leader()
        # The first master's command has no --join.
        master = next(one for one in MASTERS[1:] if one != leader)
        member, images = until("voter", self.limit, lambda: cluster.voters().get(master)), cluster.images()
        cluster.stop(master)
        shutil.rmtree(cluster.data / master)
        with writing([cluster.a], 0.01) as (writer,), self.measured("rejoin") as meter:
            rounds = writer.rounds
            cluster.start(master)
            until(
                "new voter",
                self.limit,
                lambda: not cluster.runs(master) or cluster.voters().get(master, member) != member,
            )
            rounds = writer.rounds - rounds
        images = cluster.images() - images
        text = f"{images} images beside {rounds / meter.seconds:.0f} synced files a second"
        report("rejoin", text, {"one image": images == 1, "no failed write": not writer.errors})
        require(cluster.tables(master).stat().st_size > 100 * self.options.files, "the new master lacks the tree")

    def quota(self) -> None:
        part = self.parts[len(self.parts) // 3]
        with self.measured("dfs quota set"):
            self.dfs("quota", "set", part, "--bytes", "100TiB")
        quota = json.loads(self.dfs("quota", "show", part, "--json"))[0]
        is_counted = quota["state"] == "ok" and quota["inodes"] > self.options.subtree
        report("dfs quota set", f"{quota['inodes']:,} inodes", {"a complete count": is_counted})

    def remove(self) -> None:
        with self.measured(f"rm -r of {self.options.subtree:,} files"):
            run("rm", "-r", self.parts.pop(len(self.parts) * 2 // 3), limit=self.limit)
            self.dfs("sync", self.cluster.a)


def crowd(options: argparse.Namespace, folder: Path) -> None:
    cluster = Cluster(folder, options.machines)
    try:
        mounts = [cluster.mount(f"mount-{number}") for number in range(options.machines)]
        name = f"killed leader with {options.machines} minions and mounts"
        with measured(name, cluster, mounts, pause_max=math.inf, kills_leader=True):
            cluster.stop(cluster.leader(), signal.SIGKILL)
            cluster.leader()
        cluster.dfs("check")
    finally:
        cluster.down()


def cost(options: argparse.Namespace, folder: Path) -> None:
    """Writes files through a mount. As in Debian's /usr, 48 % have less than 2 KB, and 17 % up to 4 KiB."""
    cluster, dice = Cluster(folder, 1), random.Random(0)
    try:
        sizes = dice.choices([(1, 1900), (2000, 4096), (4097, 8192)], [48, 17, 35], k=options.typical)
        for number, (least, most) in enumerate(sizes):
            directory = cluster.a / f"directory-{number // 20}"
            if number % 20 == 0:
                directory.mkdir()
            (directory / f"some-file-{number:07}").write_bytes(dice.randbytes(dice.randint(least, most)))
        cluster.dfs("backup", folder / "backup")
    finally:
        cluster.down()
    tables, backup = (file.stat().st_size // options.typical for file in (cluster.tables("master"), folder / "backup"))
    report("typical file", f"{tables:,} bytes in each master's tables, and {backup:,} in a backup")


@contextlib.contextmanager
def attempt(name: str, folder: Path, logs: Path) -> Iterator[None]:
    """Reports a failure instead of raising it, and saves the logs of the cluster in `folder`."""
    try:
        yield
    except Exception as error:  # noqa: BLE001
        report(name, f"{type(error).__name__}: {error}", {"completion": False})
    with contextlib.suppress(OSError):
        shutil.copytree(folder / "data/log", logs / folder.name, dirs_exist_ok=True)


def mount_disk(folder: Path) -> Path:
    image, disk = folder / "disk.xfs", folder / "disk"
    if not image.exists():
        run("truncate", "-s", "1T", image)
        run("mkfs.xfs", "-q", "-m", "reflink=1", "-s", "size=4096", "-l", "size=128m", image)
    disk.mkdir(exist_ok=True)
    run("mount", "-o", "loop,discard", image, disk)
    # Otherwise the image's own page cache would hold all tables.
    run("losetup", "--direct-io=on", run("findmnt", "-no", "SOURCE", disk).strip())
    # By default, one changed page of a reflink allocates 128 KiB.
    run("xfs_io", "-c", "cowextsize 4096", disk)
    for name in ("large", "home", *SMALL_STEPS):
        shutil.rmtree(disk / name, ignore_errors=True)
    return disk


def run_steps(options: argparse.Namespace) -> None:
    run("ip", "link", "set", "lo", "up")
    disk, logs = mount_disk(options.folder), options.folder / "logs"
    (disk / "home").mkdir()
    os.environ.update(dict.fromkeys(("HOME", "XDG_STATE_HOME", "XDG_CONFIG_HOME", "DFS_ROOT"), str(disk / "home")))
    os.environ.update(PATH=f"{options.bin}:{os.environ['PATH']}", DFS_TIMEOUT="60s")
    for small in (crowd, cost):
        if small.__name__ in options.steps:
            with attempt(small.__name__, disk / small.__name__, logs):
                small(options, disk / small.__name__)
    if steps := [step for step in options.steps if step not in SMALL_STEPS]:
        with attempt("setup", disk / "large", logs):
            large = Large(options, disk)
            for step in steps:
                with attempt(step, disk / "large", logs):
                    large.cluster.complete(options.step_timeout)
                    getattr(large, step)()
    print(f"{len(missed)} targets missed", *missed, sep="\n  ", flush=True)


def isolate(options: argparse.Namespace) -> int:
    """Runs this program again in namespaces, with which all daemons, mounts and the loop device end."""
    name = f"dfs-large-{os.getpid()}"
    options.folder.mkdir(parents=True, exist_ok=True)
    namespaces = ["env", "DFS_FUSE_SUPERVISED=true", "unshare", "--net", "--mount", "--pid", "--mount-proc", "--kill-child"]
    reaper = ["bash", "-c", '"$@"; exit', "bash"]
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        return subprocess.call([*namespaces, *reaper, sys.executable, "-B", *sys.argv, "--inside", name])
    finally:
        groups = {cgroup(controller, f"{name}-{one}") for controller in ("memory", "blkio") for one in MASTERS}
        groups = set(filter(Path.exists, groups))
        until("end of the masters", 60, lambda: not any((one / "cgroup.procs").read_text() for one in groups))
        if not options.keep:
            (options.folder / "disk.xfs").unlink(missing_ok=True)
        for group in groups:
            group.rmdir()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    add = parser.add_argument
    add("folder", type=Path, help="a short path for the disk image and the logs")
    add("--files", type=int, default=30_000_000, help="files of the cluster")
    add("--subtree", type=int, default=1_000_000, help="files for du, quota and remove; at most a third of all")
    add("--scatter", type=int, default=4_000_000, help="inode numbers among which a directory's files lie")
    add("--steps", default=",".join(LARGE_STEPS), help="steps in their order; there are also du_all, crowd and cost")
    add("--step-timeout", type=float, default=3600, help="seconds after which a step's command fails")
    add("--reads", type=int, default=20_000, help="disk reads a second for each master; 0 for no limit")
    add("--memory", type=int, default=0, help="MiB for each master, with its page cache; 0 for a tenth of the tables")
    add("--machines", type=int, default=50, help="minions and mounts of the step crowd")
    add("--typical", type=int, default=30_000, help="files of the step cost")
    add("--keep", action="store_true", help="retain the generated tables for a run with the same folder and sizes")
    add("--bin", type=Path, default=os.environ.get("DFS_BIN", "target/dist"), help="folder of dfs, or DFS_BIN")
    add("--generator", type=Path, help="the program large_tables, unless it is in BIN/examples")
    add("--inside", help=argparse.SUPPRESS)
    options = parser.parse_args()
    options.folder, options.bin = options.folder.resolve(), options.bin.resolve()
    options.generator = (options.generator or options.bin / "examples/large_tables").resolve()
    options.steps = options.steps.split(",")
    options.subtree = min(options.subtree, options.files // 3) // 100 * 100
    if unknown := set(options.steps) - {*LARGE_STEPS, *SMALL_STEPS, "du_all"}:
        parser.error(f"there is no step {unknown.pop()}")
    if options.subtree <= 0 or options.scatter <= 0:
        parser.error("the least sizes are --files 300, --subtree 100 and --scatter 1")
    options.files = math.ceil(options.files / options.subtree) * options.subtree
    for program in [options.bin / "dfs"] + [options.generator] * bool(set(options.steps) - set(SMALL_STEPS)):
        if not program.exists():
            parser.error(f"{program} is missing; bench/README.md has the command that builds it")
    if not options.inside:
        return isolate(options)
    run_steps(options)
    return int(bool(missed))


if __name__ == "__main__":
    sys.exit(main())
