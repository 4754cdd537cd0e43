"""The jobs of cost.py. Each takes a size, prepares its files, measures once, and checks the result."""

import contextlib
import fcntl
import mmap
import os
import sqlite3
import time
from collections.abc import Callable
from functools import partial

from .cost_meter import Meter
from .harness import MIB
from .shared_work import body, check, get, put
from .workloads import BLOCKS, write_file


def job_queue(at: Meter, count: int, user: int = 0) -> None:
    def work(number: int) -> None:
        os.setuid(user)
        os.listdir("todo")
        for index in range(number, 3 * count, 3):
            os.rename(f"todo/{index}", f"taken/{index}")
            check(get(f"taken/{index}") == body(index, 256), "wrong content")
            os.unlink(f"taken/{index}")
    os.mkdir(f"{at.far}/todo")
    os.mkdir(f"{at.far}/taken")
    for index in range(3 * count):
        put(f"{at.far}/todo/{index}", body(index, 256))
    at.measure(3 * count, work, at.dirs)
    check(not os.listdir(f"{at.far}/todo") + os.listdir(f"{at.far}/taken"), "jobs remain")


def one_directory(at: Meter, count: int) -> None:
    def work(number: int) -> None:
        for index in range(count):
            put(f"{number}-{index}", body(index))
    at.measure(3 * count, work, at.dirs)
    check(len(os.listdir(at.far)) == 3 * count, "files are missing")


def maildir(at: Meter, count: int) -> None:
    def work(number: int) -> None:
        for index in range(count):
            put(f"tmp/{number}-{index}", body(index), sync=True)
            os.rename(f"tmp/{number}-{index}", f"new/{number}-{index}")
    os.mkdir(f"{at.far}/tmp")
    os.mkdir(f"{at.far}/new")
    at.measure(3 * count, work, at.dirs)
    check(len(os.listdir(f"{at.far}/new")) == 3 * count, "mails are missing")


def locked_counter(at: Meter, count: int) -> None:
    def work(_: int) -> None:
        for _ in range(count):
            with open("lock", "r+b") as lock:
                fcntl.flock(lock, fcntl.LOCK_EX)
                with open("counter", "r+b", 0) as file:
                    os.pwrite(file.fileno(), body(int(file.read(16)) + 1, 16), 0)
    put(f"{at.far}/lock", b"")
    put(f"{at.far}/counter", body(0, 16))
    at.measure(3 * count, work, at.dirs)
    check(int(get(f"{at.far}/counter")) == 3 * count, "updates are lost")


def stat_shared(at: Meter, count: int) -> None:
    """Two mounts stat a file below a directory that the third keeps changing."""
    def stat(number: int) -> None:
        for _ in range(count):
            os.stat("busy/quiet/file")
            time.sleep(0.001)
        put(f"done{number}", b"")
    def change() -> None:
        while not (os.path.exists("done1") and os.path.exists("done2")):
            os.symlink("x", "busy/new")
            time.sleep(0.01)
            os.unlink("busy/new")
            time.sleep(0.01)
    os.makedirs(f"{at.far}/busy/quiet")
    put(f"{at.far}/busy/quiet/file", b"")
    at.measure(2 * count, lambda number: stat(number) if number else change(), at.dirs)


def many_queries(at: Meter, count: int) -> None:
    """This job and the next two show the leader's cost under load."""
    put(f"{at.far}/file", b"")
    os.setxattr(f"{at.far}/file", "user.a", b"b")
    for top in at.dirs[1:]:
        os.stat(f"{top}/file")
    at.measure(24 * count, lambda _: [os.getxattr("file", "user.a") for _ in range(count)], at.dirs * 8)


def many_changes(at: Meter, count: int) -> None:
    def work(number: int) -> None:
        for index in range(count):
            os.setxattr(f"{number}", "user.a", body(index, 16))
    for number, top in enumerate(at.dirs * 8):
        put(f"{top}/{number}", b"")
    at.measure(24 * count, work, at.dirs * 8)


def own_trees(at: Meter, count: int) -> None:
    def work(number: int) -> None:
        os.mkdir(f"{number}")
        for index in range(count):
            put(f"{number}/{index}", body(index))
    at.measure(3 * count, work, at.dirs)


def fsync(at: Meter, count: int, writers: int = 1, files: int = 1, flags: int = 0) -> None:
    def offset(number: int, index: int) -> int:
        return (index * writers + number) * 37 % (2048 // files) * 4096
    def work(number: int) -> None:
        fd, aligned = os.open(f"{number % files}", os.O_RDWR | flags), mmap.mmap(-1, 4096)
        for index in range(count):
            aligned[:] = body(offset(number, index))
            os.pwrite(fd, aligned, offset(number, index))
            if not flags:
                os.fsync(fd)
    for number in range(files):
        put(f"{at.far}/{number}", bytes(8 * MIB // files), sync=True)
    at.measure(writers * count, work, [at.far] * writers)
    last = offset(0, count - 1)
    check(get(f"{at.near}/0").startswith(body(last), last), "the last write is lost")


def sqlite(at: Meter, count: int) -> None:
    def run(top: str, *statements: str) -> list[object]:
        with contextlib.closing(sqlite3.connect(f"{top}/db", isolation_level=None)) as database:
            return [database.execute(statement).fetchone() for statement in statements]
    run(at.far, "create table t(n)")
    at.measure(count, lambda _: run(".", *["insert into t values(1)"] * count), [at.far])
    check(run(at.near, "select sum(n) from t") == [(count,)], "commits are lost")


def saves(at: Meter, count: int) -> None:
    def work(_: int) -> None:
        for index in range(count):
            put("draft", body(index, 19200), sync=True)
            os.rename("draft", "text")
    at.measure(count, work, [at.far])
    check(get(f"{at.near}/text") == body(count - 1, 19200), "the last save is lost")


def seeks(at: Meter, count: int) -> None:
    """Each seek reads 524 kB."""
    def work(_: int) -> None:
        fd = os.open("video", os.O_RDONLY)
        for mib in (index * 7 % count * 4 for index in range(count)):
            for start in range(100_000, 100_000 + MIB // 2, 32768):
                check(os.pread(fd, 32768, mib * MIB + start) == BLOCKS[mib % 8][start : start + 32768], "wrong content")
    write_file(f"{at.near}/video", 4 * count)
    at.measure(count, work, [at.far])


def verify(path: str, mib: int) -> None:
    buffer = bytearray(MIB)
    with open(path, "rb", 0) as file:
        check(all(file.readinto(buffer) == MIB and buffer == BLOCKS[index % 8] for index in range(mib)), "wrong content")


def large_write(at: Meter, mib: int) -> None:
    at.measure(mib / 1024, lambda _: write_file("large", mib), [at.far])
    verify(f"{at.near}/large", min(mib, 8))
    check(os.path.getsize(f"{at.near}/large") == mib * MIB, "wrong size")


def large_read(at: Meter, mib: int) -> None:
    write_file(f"{at.near}/large", mib)
    at.measure(mib / 1024, lambda _: verify("large", mib), [at.far])


# Each job has its function, the name of one operation, and its size.
JOBS: dict[str, tuple[Callable[[Meter, int], None], str, int]] = {
    "idle": (lambda at, seconds: at.measure(seconds, lambda _: time.sleep(seconds), [at.far]), "second", 2),
    "job_queue": (job_queue, "job", 150),
    "queue_not_owner": (partial(job_queue, user=1000), "job", 100),
    "one_directory": (one_directory, "file", 200),
    "maildir": (maildir, "mail", 100),
    "locked_counter": (locked_counter, "update", 70),
    "stat_shared": (stat_shared, "stat", 1000),
    "many_queries": (many_queries, "query", 200),
    "many_changes": (many_changes, "change", 60),
    "own_trees": (own_trees, "file", 1000),
    "fsync": (fsync, "write", 300),
    "fsync_16": (partial(fsync, writers=16), "write", 25),
    "fsync_16_files": (partial(fsync, writers=16, files=16), "write", 50),
    "direct_16": (partial(fsync, writers=16, flags=os.O_DIRECT | os.O_DSYNC), "write", 50),
    "sqlite": (sqlite, "commit", 60),
    "saves": (saves, "save", 100),
    "seeks": (seeks, "seek", 16),
    "large_write": (large_write, "GiB", 256),
    "large_read": (large_read, "GiB", 256),
}
