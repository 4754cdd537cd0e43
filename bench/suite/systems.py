"""The systems of the comparison, and the installation of their programs."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

from .harness import execute

BENCH = Path(__file__).resolve().parent.parent
PROJECT = BENCH.parent

# Each key names a script in bench/peers.
BASELINE, DFS = "local", "dfs3"
OWN = {DFS: "dfs, 3 masters", "dfs": "dfs, 1 master"}
PEERS = {"moosefs": "MooseFS", "gluster": "GlusterFS", "cephfs": "CephFS", "seaweedfs": "SeaweedFS"}
SYSTEMS = [BASELINE, *OWN, *PEERS]

CEPH_DAEMONS = "ceph-mon", "ceph-mgr", "ceph-osd", "ceph-mds", "ceph-fuse"

# The programs of each system, with their Debian packages. g++ brings the headers that the trees consist of.
COMMON = {
    "fio": "fio",
    "git": "git",
    "rsync": "rsync",
    "ip": "iproute2",
    "ping": "iputils-ping",
    "fusermount3": "fuse3",
    "g++": "g++",
}
PROGRAMS = {
    "moosefs": {"mfsmaster": "moosefs-master", "mfschunkserver": "moosefs-chunkserver", "mfsmount": "moosefs-client"},
    "gluster": {"glusterd": "glusterfs-server", "glusterfs": "glusterfs-client"},
    "cephfs": {"ceph": "ceph-common", **{name: name for name in CEPH_DAEMONS}},
    "seaweedfs": {"curl": "curl"},
}
SEAWEEDFS_VERSION = "4.18"


def install(systems: list[str]) -> None:
    """Puts the programs of `systems` on this process's PATH, or exits with the names of the missing ones."""
    weed = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "dfs-tools/seaweedfs")
    os.environ["PATH"] += f":/usr/sbin:/sbin:{weed}/bin"
    needs_weed = "seaweedfs" in systems and not shutil.which("weed")
    if needs_weed and not shutil.which("micromamba"):
        sys.exit("bench: Debian has no SeaweedFS. Put its program `weed` on the PATH, or micromamba to fetch it")
    programs = COMMON | {name: package for system in systems for name, package in PROGRAMS.get(system, {}).items()}
    if packages := [package for name, package in programs.items() if not shutil.which(name)]:
        if not shutil.which("apt-get"):
            sys.exit(f"bench: install the equivalents of these Debian packages: {' '.join(packages)}")
        print(f"installing {' '.join(packages)}", flush=True)
        apt = ["env", "DEBIAN_FRONTEND=noninteractive", "apt-get", "-q"]
        subprocess.run([*apt, "update"], check=False)
        subprocess.run([*apt, "install", "-y", "--no-install-recommends", *packages], check=True)
    if needs_weed:
        print(f"installing SeaweedFS into {weed}", flush=True)
        source = ["--override-channels", "-c", "conda-forge", f"seaweedfs={SEAWEEDFS_VERSION}"]
        subprocess.run(["micromamba", "create", "--quiet", "--yes", "--prefix", str(weed), *source], check=True)


def target_folder() -> Path:
    return Path(os.environ.get("CARGO_TARGET_DIR") or PROJECT / "target").resolve()


def provide_dfs() -> None:
    """Builds dfs as its packages do, unless DFS_BIN is set. Afterwards DFS_BIN names the program's folder."""
    if not os.environ.get("DFS_BIN"):
        os.environ["DFS_BIN"] = subprocess.check_output([PROJECT / "scripts/build", "--dist"], text=True).strip()
    os.environ["DFS_BIN"] = os.path.abspath(os.environ["DFS_BIN"])
    if not os.access(f"{os.environ['DFS_BIN']}/dfs", os.X_OK):
        sys.exit(f"bench: {os.environ['DFS_BIN']} has no program dfs")


def version(system: str) -> str:
    return subprocess.check_output([BENCH / "peers" / system, "version"], text=True).strip()


def options(system: str) -> str:
    return subprocess.check_output([BENCH / "peers" / system, "options"], text=True).strip()


def file_system(folder: Path) -> str:
    return execute("findmnt", "-nro", "FSTYPE", "-T", str(folder), capture=True).split()[-1]


def machine(folder: Path) -> str:
    """Describes this machine, with the disk that holds `folder`."""
    lines = (Path("/proc/cpuinfo").read_text() + Path("/proc/meminfo").read_text()).splitlines()
    facts = {name.strip(): value.strip() for name, _, value in (line.partition(":") for line in lines)}
    kind = "virtual machine" if "hypervisor" in facts.get("flags", "") else "machine"
    memory_gib = int(facts["MemTotal"].split()[0]) >> 20
    return (
        f"one {kind} with {len(os.sched_getaffinity(0))} cores ({facts.get('model name', os.uname().machine)}), "
        f"{memory_gib} GiB of memory, {file_system(folder)} and Linux {version(BASELINE)}"
    )
