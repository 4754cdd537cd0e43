"""The mount of services.py, the programs that run on it, and the measurement of their transactions."""

import contextlib
import itertools
import multiprocessing
import os
import signal
import socket
import subprocess
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from typing import NamedTuple

from . import cost_cluster as cluster
from .cost_meter import calls, open_tracepoints, usage
from .distant_meter import distant, shell
from .harness import ENVIRONMENT, require
from .results import Figure
from .shared_work import body

PAGE = 4096
# The start of a server includes its recovery.
START_SECONDS = 120
FORK = multiprocessing.get_context("fork")


class Done(NamedTuple):
    transactions: int
    seconds: float
    longest_ms: float


class Site:
    """`top` is a directory on the mount, and `run` a local one for sockets and logs."""

    def __init__(self, machine: str, options: list[str], seconds: float) -> None:
        self.machine, self.seconds = machine, seconds
        self.options = options + (["--metrics", str(cluster.MOUNT_PORT)] if cluster.IS_DFS else [])
        self.top = cluster.MOUNTS.get(machine, cluster.ROOT / f"mount-{machine}") / "services"
        self.run = cluster.ROOT / "services"
        self.figure = Figure("", 0)
        self.costs: dict[str, dict[str, float]] = {}
        self.shell("mkdir -m 1777 services; mkdir -p tracing; mount -t tracefs none tracing || :")
        self.remount()
        self.top.mkdir()

    @staticmethod
    def shell(command: str) -> str:
        return shell(command, cluster.ROOT).strip()

    def remount(self) -> None:
        """Replaces the mount, so that none of its caches is left."""
        distant("fresh", self.machine, *self.options)

    @contextlib.contextmanager
    def server(self, command: str, probe: str, end: signal.Signals = signal.SIGKILL) -> Iterator[None]:
        """Runs a server from the first success of `probe` until the end of the block."""
        log, deadline = self.run / "server.log", time.monotonic() + START_SECONDS
        script = f"exec {command} < /dev/null > {log} 2>&1"
        with subprocess.Popen(["sh", "-c", script], cwd=self.run, env=ENVIRONMENT) as program:
            try:
                while not self.shell(f"! {probe} > /dev/null || echo ready"):
                    is_starting = program.poll() is None and time.monotonic() < deadline
                    require(is_starting, f"{command[:40]} has not started: {log.read_text()[-400:]}")
                    time.sleep(0.03)
                yield
            finally:
                program.send_signal(end)

    def measure(self, unit: str, work: Callable[[], Done]) -> int:
        """Records the figure of `work`, which is a time for the unit "s", and the costs of one transaction."""
        roles = cluster.daemon_roles()
        with contextlib.ExitStack() as cleanup:
            tracepoints = list(open_tracepoints(roles, cleanup))
            before = dict([*calls([self.machine]), *usage(roles, tracepoints)])
            done = work()
            time.sleep(0.1)  # A mount sends its closes after 50 ms.
            after = [*usage(roles, tracepoints), *calls([self.machine])]
        require(done.transactions > 0, "no transaction has ended")
        costs: dict[str, dict[str, float]] = defaultdict(lambda: defaultdict(float))
        for (kind, part, source), value in after:
            if part != "program":
                costs[kind][part] += (value - before.get((kind, part, source), 0)) / done.transactions
        if cluster.IS_DFS:
            costs["fuse"] = costs["mount"]
        self.costs = costs if unit == "s" else costs | {"longest": {"": done.longest_ms}}
        self.figure = Figure(unit, done.seconds if unit == "s" else done.transactions / done.seconds)
        return done.transactions

    def time(self, work: Callable[[], object]) -> None:
        def timed() -> Done:
            start = time.monotonic()
            work()
            return Done(1, time.monotonic() - start, 0)

        self.measure("s", timed)

    def clients(self, unit: str, count: int, connect: Callable[[int], Callable[[int], object]]) -> list[int]:
        """Measures processes that each call `connect(number)`, and then its result with 0, 1, 2 and so on.

        They are killed without closing anything. Returns the transactions of each.
        """
        barrier, results, each = FORK.Barrier(count + 1), FORK.Queue(), [0] * count

        def client(number: int) -> None:
            try:
                transact = connect(number)
                barrier.wait()
                barrier.wait()
                times = [time.monotonic()]
                while times[-1] < times[0] + self.seconds:
                    transact(len(times) - 1)
                    times.append(time.monotonic())
                longest = max(later - earlier for earlier, later in itertools.pairwise(times))
                results.put((number, Done(len(times) - 1, times[-1] - times[0], longest * 1e3)))
                signal.pause()
            finally:
                results.put((number, Done(0, 0, 0)))

        def work() -> Done:
            barrier.wait()
            outcomes: dict[int, Done] = dict(results.get(timeout=self.seconds + START_SECONDS) for _ in each)
            each[:] = [outcomes[number].transactions for number in range(count)]
            require(all(each), "a client has failed")
            _, seconds, longest = map(max, zip(*outcomes.values(), strict=True))
            return Done(sum(each), seconds, longest)

        processes = [FORK.Process(target=client, args=(number,)) for number in range(count)]
        with contextlib.ExitStack() as cleanup:
            for process in processes:
                process.start()
                cleanup.callback(process.join)
                cleanup.callback(process.kill)
            barrier.wait(START_SECONDS)
            self.measure(unit, work)
        return each


def bare_commit_ms(machine: str, commits: int = 300) -> float:
    """The mean time of a page's trip to three servers at once, which only write, sync and reply."""
    def serve(door: socket.socket, server: str) -> None:
        with open(cluster.ROOT / server / "probe", "wb", 0) as file, door.accept()[0] as link:
            file.write(bytes(commits * PAGE))
            os.fsync(file.fileno())
            link.sendall(b".")
            for number in range(commits):
                os.pwrite(file.fileno(), link.recv(PAGE, socket.MSG_WAITALL), number * PAGE)
                os.fdatasync(file.fileno())
                link.sendall(b".")

    with contextlib.ExitStack() as cleanup:
        links = []
        for number, server in enumerate(cluster.MINIONS, 1):
            with cluster.socket_on(server) as door:
                door.bind((f"{cluster.NET}.{number}", 0))
                door.listen()
                FORK.Process(target=serve, args=(door, server), daemon=True).start()
                links.append(cleanup.enter_context(cluster.socket_on(machine)))
                links[-1].connect(door.getsockname())
            links[-1].recv(1)
        start = time.monotonic()
        for number in range(commits):
            for link in links:
                link.sendall(body(number))
            for link in links:
                link.recv(1)
        return (time.monotonic() - start) * 1e3 / commits
