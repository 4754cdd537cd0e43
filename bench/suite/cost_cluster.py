"""Adapts the machines of bench/distant for cost.py and services.py, and finds their daemons and metrics."""

import contextlib
import ctypes
import os
import re
import socket
from pathlib import Path

from .distant_meter import distant, shell
from .harness import require

ROOT, NET = Path("/run/bench"), "10.77.77"
SYSTEM = os.environ.get("DISTANT_SYSTEM", "")
IS_DFS = SYSTEM not in ("moosefs", "gluster")
MACHINES = "a", "b", "c", "near", "far", "third"  # This is the order of their addresses.
MASTERS, MINIONS = MACHINES[: 3 if SYSTEM == "dfs3" else 1], MACHINES[:3]
MOUNTS = {"far": ROOT / "mount", "near": ROOT / "mount2", "third": ROOT / "mount3"}
MASTER_PORT, MINION_PORT, MOUNT_PORT = 7480, 7481, 7491
ROLES = {"dfs-fuse": "mounts", "dfs-minion": "minions", "dfs-master": "leader",
         "mfsmount": "mounts", "mfschunkserver": "minions", "mfsmaster": "leader",
         "glusterfs": "mounts", "glusterfsd": "minions", "glusterd": "leader"}
LIBC = ctypes.CDLL(None)


def holder(machine: str) -> Path:
    """Returns the folder in /proc of the process that holds the machine's namespaces."""
    return Path("/proc", (ROOT / machine / "holder").read_text().strip())


def prepare(plain_links: bool, strict: bool, mount_options: list[str]) -> None:
    for number, name in enumerate(MACHINES, 1):
        if plain_links and f"v-{name}:" not in Path("/proc/net/dev").read_text():
            shell(f"""ip link add v-{name} up type veth peer name plain netns {holder(name).name}
                ip address add {NET}.254/32 dev v-{name}
                distant on {name} sh -ec 'ip link set plain up
                    ip route replace {NET}.0/24 via {NET}.254 dev plain onlink src {NET}.{number} congctl cubic'
                ip route replace {NET}.{number} dev v-{name}""", ROOT)
        if strict and name in MINIONS:
            script = "echo HDD_FSYNC_BEFORE_CLOSE = 1 >> /etc/mfs/mfschunkserver.cfg; mfschunkserver reload"
            distant("on", name, "sh", "-ec", script)
    shell("mkdir -p tracing; mount -t tracefs none tracing || :", ROOT)
    uncached = ",".join(f"mfs{cache}cacheto=0" for cache in ("attr", "xattr", "entry", "direntry", "negentry"))
    extra = ["--metrics", str(MOUNT_PORT)] if IS_DFS else ["-o", uncached] if strict else []
    for name in MOUNTS:
        distant("fresh", name, *mount_options, *extra)


def socket_on(machine: str) -> socket.socket:
    with open(holder(machine) / "ns/net") as there, open("/proc/self/ns/net") as here:
        require(LIBC.setns(there.fileno(), 0) == 0, f"cannot enter the network of {machine}")
        link = socket.socket()
        LIBC.setns(here.fileno(), 0)
    link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return link


def metrics(machine: str, port: int) -> str:
    """Fetches a daemon's metrics without a child process, whose time would count as the job's."""
    with socket_on(machine) as link:
        link.connect(("127.0.0.1", port))
        link.sendall(b"GET /metrics HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close\r\n\r\n")
        return link.makefile().read()


def daemon_roles() -> dict[int, str]:
    leader = next((name for name in MASTERS if IS_DFS and "dfs_master_leader 1" in metrics(name, MASTER_PORT)), "a")
    roles = {}
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError, KeyError):
            role = ROLES[os.path.basename(re.split("[\0 ]", (process / "cmdline").read_text())[0])]
            follows = role == "leader" and not (process / "ns/net").samefile(holder(leader) / "ns/net")
            roles[int(process.name)] = "followers" if follows else role
    return roles
