"""The jobs of services.py. Each measures once, and then checks its transactions on a new mount."""

import contextlib
import os
import random
import re
import shutil
import signal
import socket
import sqlite3
import subprocess
import time
from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import partial
from pathlib import Path

from .cost_cluster import ROOT
from .harness import require
from .service_meter import PAGE, Done, Site
from .shared_work import body, check

# Consecutive writes lie so many pages apart. It is a prime, so they visit every page.
STEP = 1237
AS_NOBODY = "setpriv --reuid 65534 --regid 65534 --clear-groups"
PG_SCALE = 4


def number_after(label: str, report: str) -> float:
    found = re.search(rf"{label} *([\d.]+)", report)
    if not found:
        raise RuntimeError(f"a report lacks {label!r}: {report[-300:]}")
    return float(found[1])


def fill(at: Site, path: Path, pages: int) -> None:
    at.shell(f"dd if=/dev/zero of={path} bs=1M count={pages // 256} conv=fsync")


def fsync(at: Site) -> None:
    """Overwrites scattered pages of one file, each with an fdatasync."""
    path, pages = at.top / "plain", 4096

    def connect(_: int) -> Callable[[int], object]:
        def transact(number: int) -> None:
            os.pwrite(file, body(number), number * STEP % pages * PAGE)
            os.fdatasync(file)

        file = os.open(path, os.O_RDWR)
        return transact

    fill(at, path, pages)
    [done] = at.clients("write/s", 1, connect)
    at.remount()
    content = path.read_bytes()
    latest = range(max(0, done - pages), done)
    check(all(content.startswith(body(one), one * STEP % pages * PAGE) for one in latest), "writes are lost")


def pg(at: Site, program: str) -> str:
    return at.shell(f"cd {at.run}; {program} -h {at.run} -U bench postgres")


def psql(at: Site, query: str) -> str:
    return pg(at, f'psql -XAtq -c "{query}"')


def initdb(at: Site) -> None:
    at.shell(f"install -d -o 65534 -g 65534 {at.top}/pg; cd /; {AS_NOBODY} initdb -A trust -U bench {at.top}/pg")


def postgres(at: Site) -> AbstractContextManager[None]:
    """SIGQUIT crashes all its processes. The setting only spares the recovery an fsync of each file."""
    if not (at.top / "pg").exists():
        initdb(at)
    command = f"{AS_NOBODY} postgres -D {at.top}/pg -k {at.run} -h '' -c recovery_init_sync_method=syncfs"
    return at.server(command, f"pg_isready -h {at.run} -U bench -d postgres", signal.SIGQUIT)


def load_tables(at: Site) -> None:
    pg(at, f"pgbench -i -q -s {PG_SCALE}")
    psql(at, "checkpoint")


def need_tables(at: Site) -> None:
    if not psql(at, "select to_regclass('pgbench_history')"):
        load_tables(at)


def pg_init(at: Site) -> None:
    shutil.rmtree(at.top / "pg", ignore_errors=True)
    at.time(partial(initdb, at))
    at.remount()
    with postgres(at):
        check(psql(at, "select count(*) from pg_database") == "3", "databases are lost")


def pg_load(at: Site) -> None:
    """Loads 400,000 rows with COPY, and then indexes, vacuums and checkpoints them."""
    with postgres(at):
        at.time(partial(load_tables, at))
    at.remount()
    with postgres(at):
        check(psql(at, "select count(*) from pgbench_accounts") == f"{PG_SCALE}00000", "rows are lost")


def pgbench(at: Site, clients: int) -> None:
    """The script simple-update has no hot rows, so that clients can share their commits."""
    def work() -> Done:
        options = f"-n -N -M prepared -c {clients} -T {max(1, round(at.seconds))} -l --log-prefix latency"
        rate = number_after("tps =", pg(at, f"rm -f latency.*; pgbench {options}"))
        times = [int(line.split()[2]) for log in at.run.glob("latency.*") for line in log.read_text().splitlines()]
        return Done(len(times), len(times) / rate, max(times) / 1e3)

    with postgres(at):
        need_tables(at)
        pg(at, "pgbench -n -N -t 3")
        before = int(psql(at, "select count(*) from pgbench_history"))
        psql(at, "create extension if not exists pg_prewarm")
        psql(at, "select pg_prewarm('pgbench_accounts'), pg_prewarm('pgbench_accounts_pkey')")
        done = at.measure("txn/s", work)
    at.remount()
    with postgres(at):
        found = psql(at, "select count(*), sum(delta) = (select sum(abalance) from pgbench_accounts) from pgbench_history")
        check(found == f"{before + done}|t", "transactions are lost")


def pg_scan(at: Site) -> None:
    """Scans the table that the earlier jobs have overwritten in places, without any cache."""
    with postgres(at):
        need_tables(at)
        psql(at, "vacuum pgbench_accounts")
        psql(at, "checkpoint")
        expected = f"{PG_SCALE}00000|" + psql(at, "select coalesce(sum(delta), 0) from pgbench_history")
    at.remount()
    evict = "dd of={} oflag=nocache conv=notrunc,nocreat,fdatasync count=0"
    at.shell(f"find {ROOT}/[abc]/lib -type f -size +512k -exec {evict} \\; || :")
    with postgres(at):
        query = "select count(*), sum(abalance) from pgbench_accounts"
        at.time(lambda: check(psql(at, query) == expected, "the table is wrong"))


def mariadb(at: Site, clients: int) -> None:
    """The buffer pool holds half of the table, so pages are read and written beside the log."""
    door, log_size = at.run / "maria.sock", "--innodb-log-file-size=32M"
    sql = f"mariadb --no-defaults -S {door} -uroot -Nse"
    sysbench = (f"sysbench oltp_update_index --db-driver=mysql --mysql-socket={door} --mysql-user=root "
                "--mysql-db=bench --table-size=120000 --rand-type=uniform")

    def server(parent: Path, end: signal.Signals = signal.SIGKILL) -> AbstractContextManager[None]:
        command = (f"mariadbd --no-defaults --user=root --datadir={parent}/maria --socket={door} --skip-networking "
                   f"--pid-file={at.run}/maria.pid --tmpdir={at.run} --innodb-flush-method=O_DIRECT "
                   f"--innodb-use-native-aio=1 --innodb-buffer-pool-size=16M {log_size}")
        return at.server(command, f"{sql} 'do 1'", end)

    def total(index: str) -> int:
        return int(at.shell(f"{sql} 'select sum(k) from bench.sbtest1 force index ({index})'"))

    def work() -> Done:
        report = at.shell(f"{sysbench} --threads={clients} --time={max(1, round(at.seconds))} run")
        events, seconds, longest = (number_after(label, report) for label in ("of events:", "total time:", "max:"))
        return Done(int(events), seconds, longest)

    if not (at.top / "maria").exists():
        at.shell(f"mariadb-install-db --no-defaults --user=root --datadir={at.run}/maria --skip-test-db {log_size}")
        with server(at.run, signal.SIGTERM):
            at.shell(f"{sql} 'create database bench'; {sysbench} prepare")
        at.shell(f"cp -r --sparse=never {at.run}/maria {at.top}; cd {at.top}/maria; sync ib* bench/*")
    with server(at.top):
        expected = total("primary") + at.measure("txn/s", work)
    at.remount()
    with server(at.top):
        check(total("primary") == total("k_1") == expected, "transactions are lost")


def sqlite(at: Site, mode: str) -> None:
    path = at.top / f"{mode}.db"

    def connect(_: int) -> Callable[[int], object]:
        database = sqlite3.connect(path, isolation_level=None)
        require(database.execute(f"pragma journal_mode = {mode}").fetchone() == (mode,), f"SQLite refuses {mode}")
        database.executescript("""pragma synchronous = full;
            create table t (id integer primary key, k, v); create index by_k on t (k)""")
        return lambda row: database.execute("insert into t values (?, ?, ?)", (row, row * 7919 % 10007, body(row, 208)))

    [done] = at.clients("txn/s", 1, connect)
    at.remount()
    with contextlib.closing(sqlite3.connect(path)) as database:
        check(database.execute("pragma integrity_check").fetchall() == [("ok",)], "the database is damaged")
        rows = database.execute("select v from t order by id").fetchall()
        check(rows == [(body(row, 208),) for row in range(done)], "rows are lost")


def redis(at: Site, clients: int) -> None:
    """Each client increments its own counter, with `appendfsync always`."""
    door = at.run / "redis.sock"
    ask = f"redis-cli -e -s {door}"
    command = f"redis-server --port 0 --unixsocket {door} --dir {at.top}/redis --appendonly yes --appendfsync always"

    def connect(client: int) -> Callable[[int], object]:
        def transact(number: int) -> None:
            link.sendall(b"incr n%d\r\n" % client)
            check(link.recv(64) == b":%d\r\n" % (number + 1), "a counter is wrong")

        link = socket.socket(socket.AF_UNIX)
        link.connect(str(door))
        return transact

    (at.top / "redis").mkdir()
    with at.server(command, f"{ask} dbsize"):
        each = at.clients("txn/s", clients, connect)
    at.remount()
    with at.server(command, f"{ask} dbsize"):
        check([int(at.shell(f"{ask} get n{client}")) for client in range(clients)] == each, "increments are lost")


def longest_pause_ms(writer: "subprocess.Popen[str]") -> float:
    """Watches a program until its end, in steps of 10 ms. qemu-img times no single request."""
    seen, since, longest = 0.0, 0.0, 0.0
    while writer.poll() is None:
        written, now = number_after("wchar:", Path(f"/proc/{writer.pid}/io").read_text()), time.monotonic()
        if written != seen:
            longest = max(longest, now - since) if seen >= PAGE else longest
            seen, since = written, now
        time.sleep(0.01)
    return longest * 1e3


def disk(at: Site, kind: str, depth: int) -> None:
    """Writes scattered pages with cache=none, and flushes after each `depth` of them. Only the qcow2 image is thin."""
    image, pages = at.top / f"{kind}_{depth}", {"raw": 1 << 14, "qcow2": 1 << 20}[kind]
    # The byte that fills each write so far. It numbers the runs of qemu-img.
    patterns: list[int] = []

    def work() -> Done:
        count, seconds, longest = 4 * depth, 0.0, 0.0
        while seconds < at.seconds * 7 / 8:
            pattern, offset = max(patterns, default=0) + 1, len(patterns) * STEP % pages * PAGE
            command = (f"qemu-img bench -w -f {kind} -t none -d {depth} --flush-interval {depth} -s {PAGE} "
                       f"-S {STEP * PAGE} -c {count} -o {offset} --pattern {pattern} {image}")
            with subprocess.Popen(command.split(), stdout=subprocess.PIPE, text=True) as writer:
                longest = max(longest, longest_pause_ms(writer))
                took = number_after("completed in", writer.communicate()[0])
            patterns.extend([pattern] * count)
            seconds += took
            fitting = min(20 * count, count * (at.seconds - seconds) / max(took, 1e-3))
            count = max(1, int(fitting) // depth) * depth
        return Done(len(patterns), seconds, longest)

    if kind == "raw":
        fill(at, image, pages)
    else:
        at.shell(f"qemu-img create -f qcow2 {image} {pages * PAGE}")
    at.measure("write/s", work)
    at.remount()
    last = {number * STEP % pages: pattern for number, pattern in enumerate(patterns)}
    sample = [*random.Random(1).sample(sorted(last), min(len(last), 400)), (len(patterns) - 1) * STEP % pages]
    reads = " ".join(f"-c 'read -q -P {last[page]} {page * PAGE} {PAGE}'" for page in sample)
    at.shell(f"qemu-io -r -t none -f {kind} {reads} {image}")
    if kind == "qcow2":
        at.shell(f"qemu-img check -T none {image}")
    image.unlink()


JOBS: dict[str, Callable[[Site], None]] = {
    "fsync": fsync,
    "pg_init": pg_init,
    "pg_load": pg_load,
    "pg_1": partial(pgbench, clients=1),
    "pg_8": partial(pgbench, clients=8),
    "pg_scan": pg_scan,
    "maria_1": partial(mariadb, clients=1),
    "maria_8": partial(mariadb, clients=8),
    "sqlite_wal": partial(sqlite, mode="wal"),
    "sqlite_journal": partial(sqlite, mode="delete"),
    "redis_8": partial(redis, clients=8),
    **{f"{kind}_{depth}": partial(disk, kind=kind, depth=depth) for kind in ("raw", "qcow2") for depth in (1, 16)},
}
