"""The workloads of `together`. Each takes one empty directory as three mounts see it, and returns a rate."""

import fcntl
import multiprocessing
import os
import random
import sqlite3
import time
from collections.abc import Callable
from dataclasses import dataclass

from .harness import MIB
from .results import WrongResult

# Some peers cache names and attributes for 1 s.
SETTLE_SECONDS = 1.2
START_SECONDS = 30
FORK = multiprocessing.get_context("fork")

# A job takes its number, works in the current directory, and returns a count.
Job = Callable[[int], int]


@dataclass(frozen=True)
class Run:
    dirs: list[str]
    seconds: float

    def repeat(self, step: Callable[[int], object], limit: int = 10**9) -> int:
        """Calls `step(0)`, `step(1)` and so on, until the time has passed. Returns the number of calls."""
        end = time.monotonic() + self.seconds
        for index in range(limit):
            if time.monotonic() > end:
                return index
            step(index)
        return limit


def check(condition: bool, problem: str) -> None:
    if not condition:
        raise WrongResult(problem)


def put(path: str, data: bytes, sync: bool = False) -> None:
    with open(path, "wb", 0) as file:
        file.write(data)
        if sync:
            os.fsync(file.fileno())


def get(path: str) -> bytes:
    with open(path, "rb", 0) as file:
        return file.read()


def body(index: int, size: int = 4096) -> bytes:
    return (b"%015d\n" % index) * (size // 16)


def settle() -> None:
    time.sleep(SETTLE_SECONDS)


def tree(top: str, files: int, size: int = 4096) -> list[str]:
    names = [f"d{index // 50}/f{index}" for index in range(files)]
    for index, name in enumerate(names):
        if index % 50 == 0:
            os.mkdir(f"{top}/d{index // 50}")
        put(f"{top}/{name}", body(index, size))
    settle()
    return names


def at_once(dirs: list[str], *jobs: Job) -> tuple[list[int], list[float]]:
    """Runs a process in each directory, with its own job or the only one. Returns their counts and their rates."""
    jobs = jobs * len(dirs) if len(jobs) == 1 else jobs
    barrier, outcomes = FORK.Barrier(len(jobs)), FORK.SimpleQueue()

    def work(number: int) -> None:
        try:
            os.chdir(dirs[number])
            barrier.wait(START_SECONDS)
            began = time.monotonic()
            outcomes.put((number, jobs[number](number), time.monotonic() - began))
        except Exception as error:  # noqa: BLE001 - the parent raises it again
            outcomes.put((number, error, 0))

    for number in range(len(jobs)):
        FORK.Process(target=work, args=(number,)).start()
    done = sorted(outcomes.get() for _ in jobs)
    for _, count, _ in done:
        if isinstance(count, Exception):
            raise count
    settle()
    return [count for _, count, _ in done], [count / seconds for _, count, seconds in done]


def own_trees(run: Run) -> float:
    """Each machine writes small files into its own tree."""

    def job(number: int) -> int:
        def write(index: int) -> None:
            if index % 100 == 0:
                os.mkdir(f"{number}/{index // 100}")
            put(f"{number}/{index // 100}/{index}", body(index))

        os.mkdir(f"{number}")
        return run.repeat(write, 10_000)

    counts, rates = at_once(run.dirs, job)
    last = counts[1] - 1
    check(get(f"{run.dirs[0]}/1/{last // 100}/{last}") == body(last), "wrong content")
    return sum(rates)


def one_directory(run: Run) -> float:
    """All machines write their results into one directory."""
    counts, rates = at_once(run.dirs, lambda number: run.repeat(lambda index: put(f"{number}-{index}", body(index))))
    check(len(os.listdir(run.dirs[0])) == sum(counts), "files are missing")
    return sum(rates)


def maildir(run: Run) -> float:
    """All machines deliver mail: write, fsync, rename."""

    def job(number: int) -> int:
        def deliver(index: int) -> None:
            put(f"tmp/{number}-{index}", body(index), sync=True)
            os.rename(f"tmp/{number}-{index}", f"new/{number}-{index}")

        return run.repeat(deliver)

    top = run.dirs[0]
    os.mkdir(f"{top}/tmp")
    os.mkdir(f"{top}/new")
    settle()
    counts, rates = at_once(run.dirs, job)
    check(len(os.listdir(f"{top}/new")) == sum(counts), "mails are missing")
    return sum(rates)


def job_queue(run: Run) -> float:
    """All machines claim jobs by rename, read them and remove them."""

    def job(number: int) -> int:
        names, done = os.listdir("todo"), 0
        random.Random(number).shuffle(names)
        names.sort(key=lambda name: (int(name) - number) % 3)

        def claim(index: int) -> None:
            nonlocal done
            taken = f"taken/{number}-{index}"
            try:
                os.rename(f"todo/{names[index]}", taken)
            except FileNotFoundError:
                return
            check(get(taken) == body(int(names[index]), 256), "wrong content")
            os.unlink(taken)
            done += 1

        run.repeat(claim, min(len(names), 600))
        return done

    top, queued = run.dirs[0], 1500
    os.mkdir(f"{top}/todo")
    os.mkdir(f"{top}/taken")
    for index in range(queued):
        put(f"{top}/todo/{index}", body(index, 256))
    settle()
    counts, rates = at_once(run.dirs, job)
    check(sum(counts) + len(os.listdir(f"{top}/todo")) == queued, "a job ran twice or was lost")
    return sum(rates)


def appender(run: Run) -> Job:
    def job(_: int) -> int:
        with open("log", "ab", 0) as log:
            return run.repeat(lambda index: log.write(body(index, 128)))

    return job


def poll(run: Run, pause_seconds: float, look: Callable[[], int]) -> int:
    """Returns the sum of `look()`, which follows each pause."""
    seen = []

    def step(_: int) -> None:
        time.sleep(pause_seconds)
        seen.append(look())

    run.repeat(step)
    return sum(seen)


def one_log(run: Run) -> float:
    """All machines append to one log."""
    put(f"{run.dirs[0]}/log", b"")
    settle()
    counts, rates = at_once(run.dirs, appender(run))
    log = get(f"{run.dirs[0]}/log")
    check(len(log) == 128 * sum(counts) and b"\0" not in log, "lines are lost")
    return sum(rates)


def followed_log(run: Run) -> float:
    """One machine appends to a log, and two follow it."""

    def follow(_: int) -> int:
        with open("log", "rb", 0) as log:
            return poll(run, 0.05, lambda: len(log.read(4 * MIB)))

    put(f"{run.dirs[0]}/log", b"")
    settle()
    counts, rates = at_once(run.dirs, appender(run), follow, follow)
    check(min(counts) > 0, "a follower saw nothing")
    return rates[0]


def locked_counter(run: Run) -> float:
    """All machines increment a counter under a lock file."""

    def increment(_: int) -> None:
        with open("lock", "r+b") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            with open("counter", "r+b", 0) as counter:
                os.pwrite(counter.fileno(), body(int(counter.read(16)) + 1, 16), 0)

    top = run.dirs[0]
    put(f"{top}/lock", b"")
    put(f"{top}/counter", body(0, 16))
    settle()
    counts, rates = at_once(run.dirs, lambda _: run.repeat(increment))
    check(int(get(f"{top}/counter")) == sum(counts), "updates are lost")
    return sum(rates)


def web_servers(run: Run) -> float:
    """Each page checks 20 source files, reads 3, and rewrites one of 200 sessions under its lock."""

    def job(number: int) -> int:
        def serve(index: int) -> None:
            for name in dice.sample(names, 20):
                os.stat(name)
            for name in dice.sample(names, 3):
                get(name)
            with open(f"sessions/{dice.randrange(200)}", "r+b", 0) as session:
                fcntl.flock(session, fcntl.LOCK_EX)
                check(len(session.read()) == 512, "short session")
                os.pwrite(session.fileno(), body(index, 512), 0)

        dice = random.Random(number)
        return run.repeat(serve)

    top = run.dirs[0]
    os.mkdir(f"{top}/sessions")
    for index in range(200):
        put(f"{top}/sessions/{index}", body(0, 512))
    names = tree(top, 200)
    return sum(at_once(run.dirs, job)[1])


def parts(run: Run, size: int) -> float:
    def job(number: int) -> int:
        with open("file", "r+b", 0) as file:
            count = run.repeat(
                lambda index: os.pwrite(file.fileno(), data[number], (3 * index + number) * size), 128 * MIB // size
            )
            os.fsync(file.fileno())
        return count

    put(f"{run.dirs[0]}/file", b"")
    settle()
    data = [os.urandom(size) for _ in run.dirs]
    counts, rates = at_once(run.dirs, job)
    with open(f"{run.dirs[0]}/file", "rb") as file:
        for _ in range(min(*counts, 20)):
            check([file.read(size) for _ in run.dirs] == data, "a part is wrong")
    seconds = max(count / rate for count, rate in zip(counts, rates, strict=True))
    return sum(counts) / seconds * size / MIB


def large_parts(run: Run) -> float:
    """All machines write one checkpoint, in interleaved parts of 4 MiB."""
    return parts(run, 4 * MIB)


def small_parts(run: Run) -> float:
    """All machines write one checkpoint in parts of 47,008 bytes, the size of IO500's hard case."""
    return parts(run, 47_008)


def watched_copy(run: Run) -> float:
    """One machine copies files in, while two list the newest directory five times a second."""

    def copy(index: int) -> None:
        if index % 200 == 0 and index:
            os.mkdir(f"{index // 200}")
        put(f"{index // 200}/{index}", body(index))

    def watch(_: int) -> int:
        return poll(run, 0.2, lambda: len([entry.stat() for entry in os.scandir(max(os.listdir(), key=int))]))

    os.mkdir(f"{run.dirs[0]}/0")
    settle()
    counts, rates = at_once(run.dirs, lambda _: run.repeat(copy), watch, watch)
    check(min(counts) > 0, "a watcher saw nothing")
    return rates[0]


def reader(run: Run, names: list[str], size: int = 4096, shuffle: bool = False) -> Job:
    def job(number: int) -> int:
        def read(turn: int) -> None:
            index, name = order[turn]
            check(get(name) == body(index, size), "wrong content")

        order = list(enumerate(names))
        if shuffle:
            random.Random(number).shuffle(order)
        return run.repeat(read, len(order))

    return job


def read_what_another_wrote(run: Run) -> float:
    """Two machines read a tree that the third has just written."""
    return sum(at_once(run.dirs[1:], reader(run, tree(run.dirs[0], 1500)))[1])


def edit_what_others_read(run: Run) -> float:
    """A deployment replaces files that two other machines have cached."""

    def deploy(index: int) -> None:
        put(f"{names[index]}.new", body(index + 1))
        os.rename(f"{names[index]}.new", names[index])

    names = tree(run.dirs[0], 800)
    at_once(run.dirs[1:], reader(run, names))
    _, rates = at_once(run.dirs[:1], lambda _: run.repeat(deploy, len(names)))
    check(get(f"{run.dirs[1]}/{names[0]}") == body(1), "stale content")
    return rates[0]


def shuffled_data_set(run: Run) -> float:
    """Two machines read files of 110 KiB in random order, as training does."""
    size = 110 << 10
    return sum(at_once(run.dirs[1:], reader(run, tree(run.dirs[0], 1000, size), size, shuffle=True))[1])


def one_sqlite(run: Run) -> float:
    """All machines insert into one SQLite database, with its default journal."""

    def connect(top: str) -> sqlite3.Connection:
        return sqlite3.connect(f"{top}/db", timeout=30, isolation_level=None)

    def job(number: int) -> int:
        own = connect(".")
        return run.repeat(lambda index: own.execute("insert into t values (?, ?)", (number, index)))

    database = connect(run.dirs[0])
    database.execute("create table t (k, i)")
    database.close()
    settle()
    counts, rates = at_once(run.dirs, job)
    check(connect(run.dirs[0]).execute("select count(*) from t").fetchone()[0] == sum(counts), "rows are lost")
    return sum(rates)


# Each name has its workload and unit.
WORKLOADS: dict[str, tuple[Callable[[Run], float], str]] = {
    workload.__name__: (workload, unit)
    for workload, unit in (
        (own_trees, "files/s"),
        (one_directory, "files/s"),
        (maildir, "mails/s"),
        (job_queue, "jobs/s"),
        (one_log, "lines/s"),
        (followed_log, "lines/s"),
        (locked_counter, "updates/s"),
        (web_servers, "pages/s"),
        (large_parts, "MiB/s"),
        (small_parts, "MiB/s"),
        (watched_copy, "files/s"),
        (read_what_another_wrote, "files/s"),
        (edit_what_others_read, "files/s"),
        (shuffled_data_set, "files/s"),
        (one_sqlite, "txn/s"),
    )
}
