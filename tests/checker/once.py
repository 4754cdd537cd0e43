"""At once: programs on several mounts repeat one call each, on one file or directory.

Seeds go through each pair of calls with each state of pages, and every fourth one takes a random group. A call declares
its effects on a local disk. The errors, holes and lost writes that a group may see follow from these alone.
"""

import fcntl
import itertools
import mmap
import os
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import cached_property, partial
from random import Random

import system
from cluster import Cluster
from system import PAGE, PUNCH_HOLE, Mapping, announce, copy, error_name, get, join, libc, put, require, send, spawn

# Each program has three pages of its own below COMMON. The file begins with SIZE bytes.
COMMON, HOLE, CUT, SIZE, END = 18 * PAGE, 30 * PAGE, 40 * PAGE, 72 * PAGE, 96 * PAGE
PAGES, RECORD = ["clean", "dirty", "mapped"], b"\xff" * 300
# A byte's upper five bits depend on its offset, and the lower three name its writer. Writer 0 has made the file.
PLACES = Random(0).randbytes(END).translate(bytes((1 + byte % 30) << 3 for byte in range(256)))
WRITTEN = [PLACES.translate(bytes(byte | writer for byte in range(256))) for writer in range(7)]
PLACE_OF = bytes(byte & ~7 for byte in range(256))
CHOSEN: list[str] = []


@dataclass
class Call:
    run: Callable[["Program"], object]
    cuts: int = END  # It may shorten the file to this size.
    reaches: int = 0  # It leaves a hole up to here in a shorter file.
    punches: bool = False
    appends: bool = False
    owns: int | None = None  # It writes this one of its program's pages.
    unlinks: bool = False
    replaces: bool = False
    moves: bool = False  # It moves or removes the subdirectory.
    enters: bool = False  # Its path includes the subdirectory.
    errors: str = ""  # It may give these without any other call.


class Rules:
    """The results that a local disk could give to a group of calls."""

    def __init__(self, calls: list[Call]) -> None:
        self.calls, self.began = calls, time.monotonic()
        # The programs share one flag for each mount that has shortened the file.
        self.cutters = mmap.mmap(-1, PAGE)
        self.shortest = min(SIZE, *(call.cuts for call in calls))
        self.holes = [range(HOLE, HOLE + 5000) for call in calls if call.punches]
        self.holes += [range(min(SIZE, one.cuts), other.reaches) for one, other in itertools.permutations(calls, 2)]

    def check_error(self, call: Call, error: OSError) -> None:
        allowed = call.errors.split() + ["EFAULT"] * (self.shortest < SIZE)
        allowed += ["ENOENT"] * any(other.unlinks or other.replaces and call.errors for other in self.calls)
        # The kernel repeats a call only once, and a directory may move again meanwhile.
        allowed += ["ENOENT", "ESTALE"] * (call.enters and any(other.moves for other in self.calls))
        require(error_name(error) in allowed, f"no local disk gives {error}")

    def check_bytes(self, at: int, data: bytes, is_padded: bool = False) -> None:
        """`is_padded` allows the zeros with which the kernel fills cached pages beyond a new end."""
        holes = self.holes + [range(self.shortest, 2 * END)] * (is_padded and any(c.cuts < END for c in self.calls))
        appends = any(call.appends for call in self.calls)
        for start in range(at, at + len(data), 512):
            piece = data[start - at : start - at + 512]
            if piece.translate(PLACE_OF) == PLACES[start : start + len(piece)]:
                continue
            if not piece.strip(b"\0") and any(start in hole and start + 511 in hole for hole in holes):
                continue
            for place, byte in enumerate(piece, start):
                is_written = place < END and PLACE_OF[byte] == PLACES[place]
                is_appended = byte == RECORD[0] and appends and place >= self.shortest
                if not (is_written or is_appended):
                    require(not byte and any(place in hole for hole in holes), f"no call wrote byte {byte} at {place}")


class Program:
    def __init__(self, mount: int, rank: int, name: str, pages: str, rules: Rules, is_old: bool) -> None:
        self.mount, self.rank, self.call, self.rules, self.is_old = mount, rank, CALLS[name], rules, is_old
        self.pages = "dirty" if is_old and pages == "mapped" else pages
        self.own, self.data, self.spare, self.fd = 3 * rank * PAGE, WRITTEN[rank + 1], f"spare-{rank}", -1

    @cached_property
    def mapping(self) -> Mapping:
        return Mapping(self.fd)

    def write(self, at: int, length: int = PAGE, flags: int = 0) -> None:
        fd = os.open("file", os.O_WRONLY | flags) if flags else self.fd
        require(os.pwrite(fd, self.data[at : at + length], at) == length, "a write was short")
        if flags:
            os.close(fd)

    def store(self, at: int, sync: bool = False) -> None:
        self.mapping.store(at, self.data[at : at + PAGE])
        if sync or self.is_old:
            self.mapping.sync()

    def scan(self, read: Callable[[int], bytes], is_padded: bool) -> None:
        at = 0
        while piece := read(at):
            self.rules.check_bytes(at, piece, is_padded or self.is_old)
            at += len(piece)
            time.sleep(0.001)
        require(at >= self.rules.shortest, f"the file ended at {at}")

    def cat(self, flags: int = 0) -> None:
        """Only an open that soon follows another mount's truncation is sure to bypass the page cache."""
        was_cut = sum(self.rules.cutters[:]) > self.rules.cutters[self.mount]
        was_cut &= not any(call.unlinks or call.replaces for call in self.rules.calls)
        fd = os.open("file", flags)
        is_direct = flags or was_cut and system.LINUX >= [6, 6] and time.monotonic() < self.rules.began + 5
        self.scan(lambda _: os.read(fd, 2 * PAGE), is_padded=not is_direct)
        os.close(fd)

    def rewrite(self) -> None:
        with open("file", "wb") as file:
            time.sleep(0.005)
            file.write(self.data[:SIZE])

    def replace(self) -> None:
        put(self.spare, self.data[:SIZE])
        os.rename(self.spare, "file")

    def lock(self) -> None:
        fcntl.flock(self.fd, fcntl.LOCK_EX)
        self.write(self.own + PAGE)
        fcntl.flock(self.fd, fcntl.LOCK_UN)

    def play(self, root: str, random: Random, ready: int, gate: int, running: mmap.mmap) -> None:
        os.chdir(root)
        self.fd = os.open("file", os.O_RDWR)
        self.rules.check_bytes(0, os.pread(self.fd, random.choice([PAGE, SIZE]), 0))
        if self.pages != "clean":
            (self.write if self.pages == "dirty" else self.store)(self.own)
        os.close(ready)
        os.read(gate, 1)
        # The races with a truncation are the narrowest.
        repeats = 16 if self.rules.shortest == 0 else 4
        for repeat in range(3 * repeats):
            # A quick call goes on for a while, so that it overlaps the slow ones.
            running[self.rank] = repeat < repeats
            if not any(running[:]):
                break
            system.progress()
            time.sleep(random.choice([0, 0, 0.002, 0.01, 0.04]))
            try:
                # A recall cleans the page.
                if self.pages != "clean" and self.rules.shortest >= COMMON:
                    (self.write if self.pages == "dirty" else self.store)(self.own)
                self.call.run(self)
                if self.call.cuts < SIZE:
                    self.rules.cutters[self.mount] = 1
            except OSError as error:
                self.rules.check_error(self.call, error)
        if "mapping" in vars(self):
            self.mapping.sync()
            self.mapping.close()
        os.close(self.fd)


def shuttle(one: str, other: str) -> None:
    os.rename(one, other)
    os.rename(other, one)


ON_FILE = {
    "cat": Call(Program.cat),
    "direct-read": Call(lambda p: p.cat(os.O_DIRECT)),
    "read": Call(lambda p: p.scan(lambda at: os.pread(p.fd, 4 * PAGE, at), is_padded=True)),
    "sendfile": Call(lambda p: p.rules.check_bytes(0, send(p.fd, 0, SIZE), is_padded=True)),
    "load": Call(lambda p: p.rules.check_bytes(0, p.mapping.load(0, SIZE), is_padded=True)),
    "write": Call(lambda p: p.write(COMMON + 100, 9000), reaches=COMMON + 100 + 9000),
    "direct-write": Call(lambda p: p.write(p.own + PAGE, flags=os.O_DIRECT), reaches=COMMON, owns=1),
    "extend": Call(lambda p: p.write(END - PAGE), reaches=END - PAGE),
    "append": Call(lambda _: os.write(os.open("file", os.O_WRONLY | os.O_APPEND), RECORD), appends=True),
    "store": Call(lambda p: p.store(p.own + 2 * PAGE), reaches=COMMON, owns=2),
    "msync": Call(lambda p: p.store(p.own + 2 * PAGE, sync=True), reaches=COMMON, owns=2),
    "rewrite": Call(Program.rewrite, cuts=0, reaches=SIZE),
    "shrink": Call(lambda p: os.truncate("file", CUT), cuts=CUT, reaches=CUT),
    "resize": Call(lambda p: os.ftruncate(p.fd, END - PAGE), cuts=END - PAGE, reaches=END - PAGE),
    "allocate": Call(lambda p: libc("fallocate", p.fd, 0, 0, END), reaches=END),
    "punch": Call(lambda p: libc("fallocate", p.fd, PUNCH_HOLE, HOLE, 5000), punches=True),
    "copy-in": Call(lambda p: copy(os.open("source", os.O_RDONLY), p.fd, COMMON, COMMON, 4 * PAGE), reaches=HOLE),
    "copy-out": Call(lambda p: copy(p.fd, os.open(p.spare, os.O_WRONLY | os.O_CREAT), 0, 0, SIZE)),
    "fsync": Call(lambda p: os.fsync(p.fd)),
    "lock": Call(Program.lock, reaches=COMMON, owns=1),
    "chmod": Call(lambda p: os.fchmod(p.fd, 0o640)),
    "setxattr": Call(lambda p: os.setxattr(p.fd, "user.a", b"value")),
}
ON_BOTH = {
    "stat": Call(lambda p: require(os.stat("file").st_size >= p.rules.shortest, "the size is too small")),
    "link": Call(lambda p: os.link("file", p.spare), errors="EEXIST"),
    "unlink": Call(lambda _: os.unlink("file"), unlinks=True),
    "rename": Call(lambda _: shuttle("file", "other/file"), unlinks=True),
    "replace": Call(Program.replace, replaces=True),
}
ON_DIRECTORY = {
    "list": Call(lambda _: require(os.listdir().count("source") == 1, "an unchanged name is not listed once")),
    "fsync-directory": Call(lambda _: os.fsync(os.open(".", os.O_DIRECTORY))),
    "symlink": Call(lambda _: os.symlink("source", "link"), errors="EEXIST"),
    "create": Call(lambda _: put("sub/new", b"", "xb"), enters=True, errors="EEXIST"),
    "remove": Call(lambda _: os.unlink("sub/new"), enters=True, errors="ENOENT"),
    "mkdir": Call(lambda _: os.mkdir("sub"), enters=True, errors="EEXIST"),
    "rmdir": Call(lambda _: os.rmdir("sub"), enters=True, moves=True, errors="ENOTEMPTY"),
    "move": Call(lambda _: shuttle("sub", "other/sub"), enters=True, moves=True, errors="ENOTEMPTY"),
}
CALLS: dict[str, Call] = ON_FILE | ON_BOTH | ON_DIRECTORY
PAIRS = list(itertools.product(itertools.combinations_with_replacement(ON_FILE | ON_BOTH, 2), PAGES))
PAIRS += itertools.product(itertools.combinations_with_replacement(ON_BOTH | ON_DIRECTORY, 2), ["dirty"])
Random(0).shuffle(PAIRS)


def choose(seed: int, random: Random) -> list[tuple[str, str]]:
    if CHOSEN:
        return [(name, PAGES[seed % 3]) for name in CHOSEN]
    if seed % 4 == 3:
        return [(name, random.choice(PAGES)) for name in random.choices(list(CALLS), k=random.randint(3, 6))]
    names, pages = PAIRS[(seed - seed // 4) % len(PAIRS)]
    return [(name, pages) for name in names]


def audit(roots: list[str], programs: list[Program], rules: Rules) -> None:
    """All mounts agree afterwards, and have each write that no other call could remove."""
    trees = [sorted((at[len(root) :], sorted(files)) for at, _, files in os.walk(root)) for root in roots]
    require(trees.count(trees[0]) == len(roots), f"the mounts list different names: {trees}")
    if any(call.unlinks for call in rules.calls) and not os.path.exists(f"{roots[0]}/file"):
        return
    contents = [get(f"{root}/file") for root in roots]
    sizes = [(len(content), content.count(0)) for content in contents]
    require(len(set(contents)) == 1, f"the mounts read different bytes afterwards; sizes and zeros: {sizes}")
    rules.check_bytes(0, contents[0])
    if rules.shortest >= COMMON and not any(call.unlinks or call.replaces for call in rules.calls):
        for program in programs:
            for page in None if program.pages == "clean" else 0, program.call.owns:
                at = program.own + (page or 0) * PAGE
                is_there = contents[0][at : at + PAGE] == program.data[at : at + PAGE]
                require(page is None or is_there, f"the write at {at} is lost")


def run(cluster: Cluster, roots: list[str], seed: int) -> int:
    random = Random(seed)
    group, maker = choose(seed, random), random.choice(roots)
    mounts = random.sample(range(len(roots)), len(roots)) * 6
    announce(f"once {seed}: " + ", ".join(f"{name} ({pages}, mount {n})" for n, (name, pages) in zip(mounts, group)))
    put(f"{maker}/file", WRITTEN[0][:SIZE])
    put(f"{maker}/source", WRITTEN[0][: HOLE if "copy-in" in dict(group) else 0])
    os.mkdir(f"{maker}/sub")
    os.mkdir(f"{maker}/other")
    rules = Rules([CALLS[name] for name, _ in group])
    programs = [Program(mounts[n], n, *group[n], rules, cluster.is_old(mounts[n])) for n in range(len(group))]
    # The gate opens once each process has closed its end, or has died.
    (gate, ready), running = os.pipe(), mmap.mmap(-1, len(group))
    children = [spawn(partial(p.play, roots[p.mount], Random(seed + p.rank), ready, gate, running)) for p in programs]
    os.close(ready)
    code = max(map(join, children))
    audit(roots, programs, rules)
    return code
