"""In turns: each random call runs in a local folder and on one mount, and must give the same result.

Descriptors, mappings and working directories stay open across the changes of other mounts, and across one mishap.
"""

import os
import signal
import stat
import struct
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from random import Random
from shutil import rmtree
from subprocess import PIPE, Popen

from cluster import Cluster, kill
from system import LINUX, PUNCH_HOLE, Mapping, announce, copy, error_name, get, libc, put, require, send, until

STEPS, USER = 600, 2000
HERE, KEEP_SIZE, ZERO_RANGE = -100, 1, 16
# Times up to this one come from utimens, and must be equal. Later ones come from different clocks.
SET_NS_MAX = 10**9
MISHAPS = ["pause", "reload", "remount", "failover", "crash", "freeze"]
OPENS = [os.O_RDONLY, os.O_RDWR, os.O_RDWR, os.O_RDWR, os.O_RDWR | os.O_APPEND, os.O_RDWR | os.O_DIRECT]


class Program:
    """The open files of a program on one mount, or of its twin in the local folder."""

    def __init__(self, root: str, inodes: dict[int, int], is_local: bool) -> None:
        self.root, self.inodes, self.is_local = root, inodes, is_local
        self.home = os.open(root, os.O_DIRECTORY)
        self.files: dict[int, int] = {}
        self.flags: dict[int, int] = {}
        self.mappings: dict[int, Mapping] = {}
        # A mount follows only real working directories, and this process has just one.
        self.shell = Popen(["sh"], stdin=PIPE, stdout=PIPE, bufsize=0, cwd=root)

    def where(self) -> str:
        return os.readlink(f"/proc/{self.shell.pid}/cwd").removeprefix(self.root)

    def enter(self, path: str) -> None:
        left, self.home = self.home, os.open(path, os.O_DIRECTORY)
        os.close(left)
        assert self.shell.stdin and self.shell.stdout
        self.shell.stdin.write(f"cd /proc/{os.getpid()}/fd/{self.home}; echo $?\n".encode())
        require(self.shell.stdout.readline() == b"0\n", "a shell cannot enter the directory")

    def open(self, slot: int, path: str, flags: int) -> None:
        self.close(slot)
        self.files[slot] = os.open(path, os.O_CREAT | flags & ~(os.O_DIRECT * self.is_local), 0o666)
        self.flags[slot] = flags

    def close(self, slot: int) -> None:
        if slot in self.mappings:
            self.mappings.pop(slot).close()
        if slot in self.files:
            os.close(self.files.pop(slot))

    def end(self) -> None:
        for slot in list(self.files):
            self.close(slot)
        os.close(self.home)
        self.shell.communicate()

    def mapping(self, slot: int) -> Mapping:
        if slot not in self.mappings:
            self.mappings[slot] = Mapping(self.files[slot], self.flags[slot] != os.O_RDONLY)
        return self.mappings[slot]

    def store(self, slot: int, at: int, data: bytes) -> None:
        self.mapping(slot).store(at, data)
        self.mapping(slot).sync()

    def allocate(self, slot: int, mode: int, at: int, length: int) -> None:
        # tmpfs cannot zero a range, nor can FUSE on older kernels.
        for step in [PUNCH_HOLE, 0] if mode == ZERO_RANGE and (self.is_local or LINUX < [5, 14]) else [mode]:
            libc("fallocate", self.files[slot], step, at, length)

    def describe(self, found: os.stat_result) -> object:
        """Inodes are numbered in the order of their appearance."""
        inode = self.inodes.setdefault(found.st_ino, len(self.inodes))
        size, modified = stat.S_ISDIR(found.st_mode) or found.st_size, min(found.st_mtime_ns, SET_NS_MAX)
        return inode, stat.filemode(found.st_mode), found.st_nlink, found.st_uid, found.st_gid, size, modified

    def contents(self) -> list[bytes]:
        return [os.pread(fd, os.fstat(fd).st_size + 1, 0) for fd in self.files.values()]


Call = Callable[[Program], object]


def listing(path: str | int) -> object:
    return sorted((entry.name, entry.is_symlink(), entry.is_dir(follow_symlinks=False)) for entry in os.scandir(path))


def attributes(path: str) -> object:
    return sorted((key, os.getxattr(path, key)) for key in os.listxattr(path) if not key.startswith("security."))


def tree(top: str) -> list[str]:
    return sorted(f"{at}/{name}"[len(top) + 1 :] for at, folders, files in os.walk(top) for name in folders + files)


def acl(rights: int) -> bytes:
    entries = [(1, 7, -1), (2, rights, USER), (4, 5, -1), (16, 7, -1), (32, 5, -1)]
    return struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in entries)


def brief(value: object) -> str:
    return f"{len(value)} bytes with {value.count(0)} zeros" if isinstance(value, bytes) else str(value)


class Round:
    def __init__(self, cluster: Cluster, roots: list[str], seed: int) -> None:
        self.cluster, self.roots, self.seed, self.random = cluster, roots, seed, Random(seed)
        self.local, self.mount, self.trace = f"{cluster.folder}/local/{seed}", 0, deque[str](maxlen=12)
        os.mkdir(self.local)
        self.inodes, self.moves = (dict[int, int](), dict[int, int]()), deque[str](maxlen=12)
        self.pairs = [self.start(root) for root in roots]
        # For each mount, the local inodes of the directories that another one has moved.
        self.moved = [set[int]() for _ in roots]
        # The extended attributes of tmpfs depend on the kernel.
        self.keys = []
        for key in "user.a", "user.b", "trusted.a", "system.posix_acl_access", "system.posix_acl_default":
            with suppress(OSError):
                os.setxattr(self.local, key, acl(7))
                os.removexattr(self.local, key)
                self.keys.append(key)
        self.both("chmod", lambda _: os.chmod(".", 0o777))

    def start(self, root: str) -> tuple[Program, Program]:
        return Program(self.local, self.inodes[0], True), Program(root, self.inodes[1], False)

    def both(self, text: str, call: Call, at_home: bool = False, user: int = 0) -> None:
        text = f"mount {self.mount}, user {user}, in {self.pairs[self.mount][0].where() * at_home}/: {text}"
        announce(f"turns {self.seed}: {text}")
        results = []
        for program in self.pairs[self.mount]:
            os.chdir(program.home if at_home else program.root)
            os.setegid(user)
            os.seteuid(user)
            try:
                results.append(call(program))
            except OSError as error:
                results.append(error_name(error))
            os.seteuid(0)
            os.setegid(0)
            os.chdir("/")
        wanted, found = map(brief, results)
        require(results[0] == results[1], "\n    ".join([f"{found} instead of {wanted}, after", *self.trace]))
        self.trace.append(f"{text}: {wanted[:80]}")
        if ("rename" in text or "chdir" in text) and not results[0]:
            self.moves.append(text)

    def follow(self) -> None:
        """The kernel learns the new place of a working directory shortly after its move."""
        twin, program = self.pairs[self.mount]
        if not os.fstat(twin.home).st_nlink:
            self.both("stat in a removed directory", lambda p: os.stat("a", dir_fd=p.home))
            self.both("chdir", lambda p: p.enter("."))
        if self.cluster.is_old(self.mount):
            os.stat(program.root + twin.where())
        step = f"turns {self.seed}: mount {self.mount}: getcwd gives {program.where()} instead of {twin.where()}"
        until("\n    ".join([f"{step}, after", *self.moves]), lambda: program.where() == twin.where())

    def pick(self, base: str, kind: str) -> str:
        """Most paths lead to the wanted kind of name."""
        paths, name = tree(base), self.random.choice("abcde")
        folders = [path for path in paths if os.path.isdir(f"{base}/{path}")]
        fitting = {"any": paths, "folder": folders, "file": sorted({*paths} - {*folders}), "new": []}[kind]
        if base != self.local and self.random.random() < 0.15:
            return f"../{name}"
        if fitting and self.random.random() < 0.9:
            return self.random.choice(fitting)
        return os.path.join(self.random.choice(["", *folders]), name)

    def data(self) -> bytes:
        return self.random.randbytes(self.random.randrange(1, self.random.choice([100, 5000, 9000, 70000, 300000])))

    def prepare_rename(self, base: str, paths: list[str], at_home: bool) -> None:
        """The kernel repeats a call only once, which finds the new place of only one moved directory."""
        ends = [Path(base, path) for path in paths]
        passed = {part.stat().st_ino for end in ends for part in [end, *end.parents] if os.path.isdir(part)}
        if not (is_old := self.cluster.is_old(self.mount)):
            paths = [os.path.dirname(paths[0]), paths[1]]
        if len(passed & self.moved[self.mount]) > 1 or is_old:
            self.both(f"look up {paths}", lambda _: [os.path.lexists(path) for path in paths], at_home)
        for moved in self.moved[: self.mount] + self.moved[self.mount + 1 :]:
            moved.update(end.stat().st_ino for end in ends if os.path.isdir(end))

    def by_name(self) -> None:
        choice, data, time_ns = self.random.choice, self.data(), self.random.randrange(SET_NS_MAX)
        if at_home := choice([False, False, True]):
            self.follow()
        base = self.local + self.pairs[self.mount][0].where() * at_home
        other, flag, key = self.pick(base, choice(["new", "any"])), choice([0, 0, 1, 2]), choice(self.keys or [""])
        mode, owner = choice([0o777, 0o755, 0o700, 0o644, 0o1777, 0o2777]), choice([0, USER])
        slot, flags, value, free = choice(range(4)), choice(OPENS), acl(choice([0, 5, 7])), self.pick(base, "new")
        calls: dict[str, tuple[int, str, Call]] = {
            "lstat": (6, "any", lambda p: p.describe(os.lstat(path))),
            "stat": (3, "new", lambda p: p.describe(os.stat(path))),
            "cat": (5, "file", lambda _: get(path)),
            "list": (4, "folder", lambda _: listing(path)),
            "rewinddir": (2, "any", lambda p: listing(p.home)),
            "readlink": (1, "file", lambda _: os.readlink(path)),
            "getxattr": (2, "any", lambda _: attributes(path)),
            "access": (2, "any", lambda _: [os.access(path, bit, effective_ids=True) for bit in (1, 2, 4)]),
            "chdir": (2, "folder", lambda p: p.enter(path)),
            f"open {flags:#o} as {slot}": (6, "file", lambda p: p.open(slot, path, flags)),
            "create": (3, "new", lambda _: put(path, data)),
            "rewrite": (2, "file", lambda _: put(path, data)),
            "mkdir": (4, "new", lambda _: os.mkdir(path)),
            "rmdir": (1, "folder", lambda _: os.rmdir(path)),
            "unlink": (2, "file", lambda _: os.unlink(path)),
            "symlink": (1, "new", lambda _: os.symlink(other[-1], path)),
            f"link to {other}": (2, "file", lambda _: libc("linkat", HERE, path, HERE, other, 0)),
            f"rename {flag} to {other}": (6, "any", lambda _: libc("renameat2", HERE, path, HERE, other, flag)),
            f"rename to {free}": (8, "folder", lambda _: os.rename(path, free)),
            f"chmod {mode:o}": (2, "any", lambda _: os.chmod(path, mode)),
            f"chown {owner}": (1, "any", lambda _: os.chown(path, owner, owner)),
            "utimens": (1, "any", lambda _: os.utime(path, ns=(time_ns, time_ns))),
            f"setxattr {key} {flag}": (4, "any", lambda _: os.setxattr(path, key, value, flag)),
            f"removexattr {key}": (1, "any", lambda _: os.removexattr(path, key)),
        }
        (name,) = self.random.choices(list(calls), [row[0] for row in calls.values()])
        path = self.pick(base, calls[name][1])
        if name.startswith("rename"):
            self.prepare_rename(base, [path, name.split()[-1]], at_home)
        self.both(f"{path}: {name}", calls[name][2], at_home, choice([0, 0, 0, USER]))

    def by_descriptor(self) -> None:
        twin, choice, data = self.pairs[self.mount][0], self.random.choice, self.data()
        slot, other = self.random.choices(list(twin.files), k=2)
        mode = choice([0, KEEP_SIZE, PUNCH_HOLE, ZERO_RANGE])
        before, length, origin = os.fstat(twin.files[slot]), len(data), choice(range(9000))
        at = choice(range(min(before.st_size, 600000) + choice([1, 1, 9000])))
        inside = min(length, before.st_size - at)
        calls: dict[str, tuple[int, Call]] = {
            "read": (8, lambda p: os.pread(p.files[slot], length, at)),
            "write": (7, lambda p: os.pwrite(p.files[slot], data, at)),
            "fstat": (2, lambda p: p.describe(os.fstat(p.files[slot]))),
            "seek": (1, lambda p: os.lseek(p.files[slot], 0, os.SEEK_END)),
            "fsync": (1, lambda p: os.fsync(p.files[slot])),
            "close": (1, lambda p: p.close(slot)),
            "truncate": (2, lambda p: os.ftruncate(p.files[slot], at)),
            "allocate": (3, lambda p: p.allocate(slot, mode, at, length)),
            "sendfile": (2, lambda p: send(p.files[slot], at, length)),
        }
        if not os.path.sameopenfile(twin.files[slot], twin.files[other]):
            calls["copy"] = 3, lambda p: copy(p.files[other], p.files[slot], origin, at, length)
        # Before Linux 6.6, other descriptors have no shared mappings.
        if inside > 0 and twin.flags[slot] in (os.O_RDONLY, os.O_RDWR):
            calls["load"] = 6, lambda p: p.mapping(slot).load(at, inside)
            calls["store"] = 4, lambda p: p.store(slot, at, data[:inside])
        (name,) = self.random.choices(list(calls), [row[0] for row in calls.values()])
        # The kernel does not ask for the size in these calls.
        if name in ("sendfile", "copy", "load", "store"):
            self.both("fstat", lambda p: os.fstat(p.files[other if name == "copy" else slot]).st_size)
        # Local file systems disagree on whether these calls always change the time.
        if name in ("truncate", "allocate", "copy", "store") and before.st_mtime_ns < SET_NS_MAX:
            self.both("touch", lambda p: os.utime(p.files[slot]))
        file = f"inode {before.st_ino} of {before.st_size} bytes, flags {twin.flags[slot]:#o}"
        self.both(f"{file}: {name} {length} at {at}, mode {mode}", calls[name][1])

    def steps(self, count: int, mounts: list[int]) -> None:
        # Only a mount that works alone for a while defers its changes.
        stay = self.random.choice([0, 0.7, 0.97])
        for _ in range(count):
            if self.mount not in mounts or self.random.random() >= stay:
                self.mount = self.random.choice(mounts)
            (self.by_descriptor if self.pairs[self.mount][0].files and self.random.random() < 0.45 else self.by_name)()

    def audit(self, path: str) -> None:
        self.both(f"{path}: lstat", lambda p: (p.describe(os.lstat(path)), attributes(path)))
        self.both(f"{path}: content", lambda _: listing(path) if os.path.isdir(path) else get(path))

    def suffer(self, mishap: str, victim: int) -> None:
        cluster, (twin, program) = self.cluster, self.pairs[victim]
        self.trace.append(f"{mishap} of mount {victim}")
        if mishap == "pause":
            time.sleep(2.2)  # Contended inodes get leases again.
        elif mishap == "reload":
            cluster.dfs("reload", cluster.mounts[victim], check=False)  # A busy mount may refuse.
        elif mishap == "remount":
            twin.end()
            program.end()
            cluster.remount(victim)
            self.pairs[victim] = self.start(program.root)
        elif mishap == "failover":
            cluster.restart_leader()
        elif mishap == "crash":
            kill(cluster.processes(victim)[1])
            until(f"turns {self.seed}: the return of mount {victim}", lambda: os.path.exists(program.root))
        else:
            # Unsent changes would be late, and the local folder has no such thing.
            for fd in [*program.files.values(), program.home]:
                os.fsync(fd)
            cluster.signal_mount(victim, signal.SIGSTOP)
            try:
                self.steps(STEPS // 6, [mount for mount in range(3) if mount != victim])
            finally:
                cluster.signal_mount(victim, signal.SIGCONT)
            # Pages may be stale until the mount has reached the master again.
            until(f"turns {self.seed}: fresh pages on mount {victim}", lambda: program.contents() == twin.contents())


def run(cluster: Cluster, roots: list[str], seed: int) -> int:
    os.umask(0)
    os.setgroups([])
    played, mounts = Round(cluster, roots, seed), list(range(len(roots)))
    libc("inotify_add_watch", libc("inotify_init1", os.O_CLOEXEC), roots[-1], 2)  # IN_MODIFY
    played.steps(STEPS // 2, mounts)
    played.suffer(MISHAPS[seed % len(MISHAPS) * cluster.is_own], seed // len(MISHAPS) % len(roots))
    played.steps(STEPS // 2, mounts)
    for mount in mounts:
        played.mount = mount
        played.follow()
        for path in [".", *tree(played.local)]:
            played.audit(path)
        played.both("close all", Program.end)
    rmtree(played.local)
    return 0
