"""Times workloads in a temporary directory, and records their figures and failures."""

import argparse
import contextlib
import os
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
import time
import traceback
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import NoReturn

from .results import Figure, Result, rounded

MIB = 1 << 20
TICKS_PER_SECOND = os.sysconf("SC_CLK_TCK")
LIMIT_SECONDS = 120
DROP_CACHES = Path("/proc/sys/vm/drop_caches")

# The user's locale and git settings would change the work that the programs do.
ENVIRONMENT = {
    **{name: value for name, value in os.environ.items() if not name.startswith("GIT_")},
    "LC_ALL": "C",
    "GIT_CONFIG_GLOBAL": os.devnull,
    "GIT_CONFIG_SYSTEM": os.devnull,
    **{f"GIT_{role}_{part}": "bench@localhost" for role in ("AUTHOR", "COMMITTER") for part in ("NAME", "EMAIL")},
}


@dataclass(frozen=True)
class Sizes:
    runs: int
    big_mib: int
    stream_mib: int
    overwrite_mib: int
    fio_seconds: float
    names: int
    names_each_of_8: int
    big_directory: int
    small_files: int
    tree_files: int
    transactions: int
    aged_files: int
    rest_seconds: int
    """The age of the trees of `aged`. It exceeds the 30 s for which dfs defers changes of a new file."""
    together_seconds: float
    drops_caches: bool = True
    """False spares the machine's other work: no sync(2), and no dropped caches."""


SIZES = {
    "full": Sizes(3, 1024, 256, 64, 1.5, 1000, 300, 10_000, 2000, 800, 1000, 1000, 40, 5),
    "quick": Sizes(1, 256, 64, 16, 1, 300, 100, 2000, 300, 300, 200, 300, 40, 3),
    "smoke": Sizes(1, 4, 1, 1, 0.1, 10, 3, 32, 10, 10, 3, 10, 0, 0.5, drops_caches=False),
}


@dataclass
class Outcome:
    """Lets a timed block state a count that it did not know before, or a rate that it measured itself."""

    amount: float
    rate: float | None = None


def require(condition: bool, problem: str) -> None:
    if not condition:
        raise RuntimeError(problem)


def execute(*command: str, cwd: str | None = None, capture: bool = False) -> str:
    """Runs a program, and raises RuntimeError with the end of its stderr if it fails."""
    output = subprocess.PIPE if capture else subprocess.DEVNULL
    done = subprocess.run(
        command, cwd=cwd, env=ENVIRONMENT, stdout=output, stderr=subprocess.PIPE, errors="replace", check=False
    )
    require(done.returncode == 0, f"{' '.join(command[:3])}: exit {done.returncode}: {done.stderr[-300:].strip()}")
    return done.stdout or ""


def fork(work: Callable[[], object], quiet: bool = False) -> int:
    """Starts a process that exits with 0 if `work` returns, and with 1 if it raises."""
    if pid := os.fork():
        return pid
    try:
        work()
        os._exit(0)
    finally:
        if not quiet:
            traceback.print_exc()
        os._exit(1)


def in_parallel(jobs: int, work: Callable[[int], object], timer: contextlib.AbstractContextManager[object]) -> None:
    """Runs `work(0)` to `work(jobs - 1)`, each in its own process. `timer` excludes the forks."""
    gate, release = os.pipe()

    def start(job: int) -> int:
        def after_release() -> None:
            os.close(release)
            os.read(gate, 1)
            work(job)

        return fork(after_release)

    running = [start(job) for job in range(jobs)]
    os.close(gate)
    try:
        with timer:
            os.close(release)
            failed = 0
            while running:
                failed += os.waitpid(running[-1], 0)[1] != 0
                running.pop()
            require(not failed, f"{failed} of {jobs} processes failed")
    finally:
        for pid in running:
            os.kill(pid, signal.SIGKILL)


def processor_seconds(pids: list[int]) -> tuple[float, float, float]:
    """Returns the time of this program with its children, of `pids`, and of the whole machine."""
    ticks = 0
    for pid in pids:
        with contextlib.suppress(OSError):
            fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
            ticks += int(fields[11]) + int(fields[12])
    user, nice, system, _, _, irq, softirq, steal = map(int, Path("/proc/stat").read_text().split()[1:9])
    machine = user + nice + system + irq + softirq + steal
    return sum(os.times()[:4]), ticks / TICKS_PER_SECOND, machine / TICKS_PER_SECOND


@dataclass
class Bench:
    directory: str
    """An empty directory in the file system under test."""
    local: str
    """An empty directory on the local disk."""
    sizes: Sizes
    pids: list[int]
    result: Result

    def fresh(self, name: str) -> str:
        """Returns the path of an empty directory."""
        path = f"{self.directory}/{name}"
        shutil.rmtree(path, ignore_errors=True)
        os.mkdir(path)
        return path

    def sync(self) -> None:
        if self.sizes.drops_caches:
            os.sync()

    def drop_caches(self) -> None:
        """Empties the kernel's caches, but not those of daemons, disks or a hypervisor."""
        self.sync()
        if self.sizes.drops_caches and os.access(DROP_CACHES, os.W_OK):
            DROP_CACHES.write_text("3")

    @contextlib.contextmanager
    def measure(self, name: str, unit: str = "s", amount: float = 0) -> Iterator[Outcome]:
        """Times a block. The figure is its duration for the unit "s", and otherwise `amount` per second."""
        outcome = Outcome(amount)
        before = processor_seconds(self.pids)
        began = time.perf_counter()
        yield outcome
        wall = time.perf_counter() - began
        own, pids, machine = (new - old for new, old in zip(processor_seconds(self.pids), before, strict=True))
        value = wall if unit == "s" else outcome.rate or outcome.amount / wall
        require(value > 0, f"{name} completed no operation")
        figure = self.result.figures.setdefault(name, Figure(unit, value))
        figure.runs.append(value)
        figure.value = statistics.median(figure.runs)
        figure.wall += wall
        figure.own += own
        figure.pids += pids
        figure.other += max(0, machine - own - pids)

    @contextlib.contextmanager
    def attempt(self, name: str, seconds: int = LIMIT_SECONDS) -> Iterator[None]:
        """Limits a block's time, and prints its new figures. A failed block records its error instead."""
        known = set(self.result.figures)
        signal.alarm(seconds)
        try:
            yield
        except Exception as error:  # noqa: BLE001 - any failure of a file system is a result
            self.result.errors[name] = f"{type(error).__name__}: {error}"
            print(f"  {name} FAILED: {self.result.errors[name]}", flush=True)
        finally:
            signal.alarm(0)
        for row, figure in self.result.figures.items():
            if row not in known:
                shares = (figure.own / figure.wall, figure.pids / figure.wall, figure.other / figure.wall)
                cores = "cores: own {:.2f}, pids {:.2f}, other {:.2f}".format(*shares)
                print(f"  {row:<20} {rounded(figure.value):>10} {figure.unit:<8} {cores}", flush=True)


def add_sizes(parser: argparse.ArgumentParser) -> None:
    group = parser.add_mutually_exclusive_group()
    for name, text in ("quick", "smaller workloads, each run once"), ("smoke", "tiny workloads, to test the setup"):
        group.add_argument(f"--{name}", dest="sizes", action="store_const", const=name, help=text)
    parser.set_defaults(sizes="full")


def common_options(description: str | None) -> argparse.ArgumentParser:
    """Returns the options that `fsbench` and `aged` share."""

    def pids(text: str) -> list[int]:
        return [int(pid) for pid in text.replace(",", " ").split()]

    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("directory", metavar="DIR", type=Path, help="a directory in the file system to measure")
    parser.add_argument("--label", help="the result's name (DIR)")
    parser.add_argument("--json", metavar="FILE", type=Path, help="save the result")
    parser.add_argument("--pids", metavar="P,P", type=pids, default=[], help="daemons whose processor time to report")
    add_sizes(parser)
    return parser


@contextlib.contextmanager
def session(options: argparse.Namespace, programs: list[str]) -> Iterator[Bench]:
    """Provides the directories of a run, and saves its result. Exits if a precondition is not met."""

    def expire(*_: object) -> NoReturn:
        raise TimeoutError("the time limit has passed")

    if missing := [program for program in programs if not shutil.which(program)]:
        sys.exit(f"bench: install {', '.join(missing)}")
    for directory in options.directory, options.json.parent if options.json else options.directory:
        if not directory.is_dir() or not os.access(directory, os.W_OK):
            sys.exit(f"bench: {directory} is not a writable directory")
    sizes = SIZES[options.sizes]
    if sizes.drops_caches and not os.access(DROP_CACHES, os.W_OK):
        print("bench: dropping the kernel's caches needs root, so the cold rows will be too fast", file=sys.stderr)
    signal.signal(signal.SIGALRM, expire)
    result = Result(options.label or str(options.directory), setup={"sizes": options.sizes})
    # /tmp is often in memory, where a source tree would never be cold.
    parents = os.path.abspath(options.directory), os.path.abspath(os.environ.get("TMPDIR", "/var/tmp"))
    directory, local = (tempfile.mkdtemp(prefix="fsbench.", dir=parent) for parent in parents)
    try:
        yield Bench(directory, local, sizes, options.pids, result)
        if options.json:
            result.save(options.json)
    except KeyboardInterrupt:
        sys.exit(130)
    finally:
        shutil.rmtree(local, ignore_errors=True)
        shutil.rmtree(directory, ignore_errors=True)
