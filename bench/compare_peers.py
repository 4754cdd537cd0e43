#!/usr/bin/env python3
"""Measures the local disk, dfs with three masters and with one, MooseFS, GlusterFS, CephFS and SeaweedFS, in turns.

The command needs root, 30 GiB of free space, and an otherwise idle machine. It installs missing programs with apt-get
and micromamba. Debian may start the services of those packages, so use a machine meant for tests.
It builds dfs as the packages do, unless DFS_BIN names a folder with the program.

Each suite gets a new cluster in each pass. `together` has three mounts, and the other suites have one. With --only or
--suite, the command compares the chosen results on the terminal. It exits with 1 if dfs failed a row.

DATA keeps each result. A later run reuses it for a day, if the machine, the workloads and the program are the same.
Once all results exist, the command writes docs/benchmarks.md, its chart, results.md, and the normal figures of `dfs bench`.
With --quick or --smoke it writes only a draft into DATA.
"""

import argparse
import contextlib
import fcntl
import hashlib
import itertools
import os
import shutil
import signal
import subprocess
import sys
import time
from dataclasses import dataclass
from pathlib import Path

from suite import report, systems
from suite.harness import add_sizes
from suite.results import Result, combined, print_comparison
from suite.rows import SUITES
from suite.systems import BASELINE, BENCH, DFS, OWN, PEERS, PROJECT, SYSTEMS

# The speed of a shared host varies from day to day.
REUSE_SECONDS = 24 * 3600
SYSTEM_SECONDS_MAX = 30 * 60
STOP_SECONDS = 10
# Several systems keep overwritten and deleted data until the run ends.
FREE_GIB = {"full": 30, "quick": 8, "smoke": 2}

MOUNTS = ["/run/bench/mount", "/run/bench/mount2", "/run/bench/mount3"]
# The number of mounts and the options of each suite.
ARGUMENTS = {"fsbench": (1, ["--no-checks"]), "aged": (1, []), "together": (3, ["--keep", "--until-hang"])}
WORKLOAD_MODULES = [*SUITES, "suite/harness", "suite/workloads", "suite/shared_work"]


@dataclass
class Plan:
    systems: list[str]
    suites: list[str]
    passes: int

    def runs(self) -> list[tuple[int, str, str]]:
        """Returns each run's pass, suite and system. The systems take turns, so a drift of the host affects all."""
        return list(itertools.product(range(1, self.passes + 1), self.suites, self.systems))

    def load(self, data: Path, system: str) -> Result:
        numbers = range(1, self.passes + 1)
        return combined([[Result.load(path_of(data, n, suite, system)) for n in numbers] for suite in self.suites])


def path_of(data: Path, number: int, suite: str, system: str) -> Path:
    return data / f"{system}-{suite}-{number}.json"


def digest(*paths: Path) -> str:
    return hashlib.sha256(b"".join(path.read_bytes() for path in paths)).hexdigest()[:16]


def conditions(system: str, data: Path, sizes: str) -> dict[str, str]:
    """Returns the facts that must still hold when a result is reused."""
    program = [Path(os.environ["DFS_BIN"], "dfs")] if system in OWN else []
    return {
        "machine": systems.machine(data),
        "sizes": sizes,
        "workloads": digest(*(BENCH / f"{name}.py" for name in WORKLOAD_MODULES)),
        "version": systems.version(system),
        "options": systems.options(system),
        "system": digest(BENCH / "peers" / system, *program),
    }


def is_reusable(system: str, path: Path, setup: dict[str, str]) -> bool:
    try:
        result, age = Result.load(path), time.time() - path.stat().st_mtime
    except (OSError, ValueError):
        return False
    # The table shows a failed row of a peer, but needs every row of dfs and the baseline.
    return setup.items() <= result.setup.items() and age < REUSE_SECONDS and (system in PEERS or not result.errors)


def run_isolated(system: str, suite: str, scratch: Path, sizes: str, extra: list[str]) -> None:
    """Returns after every process of the system has ended."""
    mounts, options = ARGUMENTS[suite]
    command = [str(BENCH / "peers/isolated"), "--mounts", str(mounts), system, str(scratch)]
    command += [str(BENCH / f"{suite}.py"), *MOUNTS[:mounts], "--json", "/run/bench/result.json", *options, *extra]
    command += [] if sizes == "full" else [f"--{sizes}"]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, start_new_session=True) as process:
        try:
            process.wait(SYSTEM_SECONDS_MAX)
        except subprocess.TimeoutExpired:
            print(f"bench: {system} did not finish in {SYSTEM_SECONDS_MAX // 60} minutes", file=sys.stderr)
        finally:
            for number in signal.SIGTERM, signal.SIGKILL:
                if process.poll() is None:
                    os.killpg(process.pid, number)
                    with contextlib.suppress(subprocess.TimeoutExpired):
                        process.wait(STOP_SECONDS)


def measure_once(system: str, suite: str, data: Path, sizes: str, extra: list[str]) -> Result | None:
    """Returns None if the system did not start or finish. Its log is then in `data`."""
    scratch = data / "scratch"
    shutil.rmtree(scratch, ignore_errors=True)
    if shutil.disk_usage(data).free < FREE_GIB[sizes] << 30:
        raise ValueError(f"{data} needs {FREE_GIB[sizes]} GiB of free space; --data chooses another folder")
    scratch.mkdir()
    try:
        run_isolated(system, suite, scratch, sizes, extra)
        # A failed workload is part of the result, so only a missing result file counts as a failure.
        with contextlib.suppress(FileNotFoundError):
            (scratch / "up.log").replace(data / f"{system}-{suite}.log")
            result = Result.load(scratch / "result.json")
            result.label = systems.file_system(data) if system == BASELINE else (OWN | PEERS)[system]
            return result
        return None
    finally:
        shutil.rmtree(scratch, ignore_errors=True)


def measure(system: str, suite: str, data: Path, sizes: str) -> Result | None:
    """A hang of `together` can block a mount for good, so the remaining rows get a new cluster."""
    result = measure_once(system, suite, data, sizes, [])
    while result and suite == "together":
        rest = [row.removeprefix("together_") for row in SUITES[suite] if row not in result.figures | result.errors]
        if not rest:
            break
        if not (more := measure_once(system, suite, data, sizes, ["--only", ",".join(rest)])):
            return None
        result.figures |= more.figures
        result.errors |= more.errors
    return result


def measure_all(plan: Plan, data: Path, sizes: str, again: bool) -> None:
    if os.geteuid() != 0:
        raise ValueError("the namespaces and mounts need root")
    if systems.file_system(data) in ("tmpfs", "ramfs"):
        raise ValueError(f"{data} is in memory; --data chooses a folder on a disk")
    systems.install(plan.systems)
    if OWN.keys() & plan.systems:
        systems.provide_dfs()
    failed, runs = [], plan.runs()
    for turn, (number, suite, system) in enumerate(runs, 1):
        path, setup, began = path_of(data, number, suite, system), conditions(system, data, sizes), time.monotonic()
        title = f"== {system}, {suite}, pass {number} ({turn} of {len(runs)})"
        if not again and is_reusable(system, path, setup):
            print(f"{title}: reusing {path}", flush=True)
            continue
        print(title, flush=True)
        path.unlink(missing_ok=True)
        if result := measure(system, suite, data, sizes):
            result.setup = setup | {"date": time.strftime("%F")}
            result.save(path)
        else:
            failed.append(path.stem)
        print(f"{title}: {'done' if result else 'FAILED'} after {time.monotonic() - began:.0f} s", flush=True)
    if failed:
        raise ValueError(f"{', '.join(failed)} failed; the logs are in {data}, and another run continues from here")


def print_choice(plan: Plan, data: Path) -> bool:
    """Compares dfs with each other chosen system. Returns whether dfs completed every row."""
    results = {system: plan.load(data, system) for system in plan.systems}
    pairs = [[other, results[DFS]] for system, other in results.items() if DFS in results and system != DFS]
    for group in pairs or [list(results.values())]:
        print()
        print_comparison(group)
    return not any(result.errors for system, result in results.items() if system in OWN)


def write_report(passes: int, data: Path, sizes: str) -> None:
    plan = Plan(SYSTEMS, list(SUITES), passes)
    if missing := dict.fromkeys(run[2] for run in plan.runs() if not path_of(data, *run).exists()):
        raise ValueError(f"the table still needs results of {', '.join(missing)}")
    base, dfs, one_master, *peers = (plan.load(data, system) for system in SYSTEMS)
    comparison = report.Comparison(base, dfs, one_master, peers)
    print(f"wrote {report.write_draft(comparison, data)}")
    if sizes == "full":
        report.publish(comparison, PROJECT)
        print(f"wrote {report.PAGE}, {report.TABLE}, {report.CHART} and {report.NORMAL}")


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="scripts/bench --peers", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    default = systems.target_folder() / "bench"
    parser.add_argument("--data", type=Path, default=default, help="a folder on the disk to measure (target/bench)")
    only = "measure only this system; may be repeated; dfs3 has three masters, and dfs one"
    parser.add_argument("--only", action="append", choices=SYSTEMS, help=only)
    parser.add_argument("--suite", action="append", choices=SUITES, help="run only this suite; may be repeated")
    parser.add_argument("--passes", metavar="N", type=int, default=1, help="report the medians of N passes (1)")
    parser.add_argument("--again", action="store_true", help="measure even if a result can be reused")
    parser.add_argument("--report", action="store_true", help="measure nothing, and report the results in DATA")
    add_sizes(parser)
    options = parser.parse_args()
    if options.report and options.again:
        parser.error("--report excludes --again")
    if options.passes < 1:
        parser.error("--passes needs a positive number")
    return options


def main() -> None:
    options = parse_options()
    for number in signal.SIGTERM, signal.SIGHUP:
        if signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, signal.default_int_handler)
    data = options.data.resolve() / f"peers-{options.sizes}"
    data.mkdir(parents=True, exist_ok=True)
    with (data / "lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            sys.exit(f"bench: another run uses {data}")
        chosen = [system for system in SYSTEMS if system in (options.only or SYSTEMS)]
        plan = Plan(chosen, [suite for suite in SUITES if suite in (options.suite or SUITES)], options.passes)
        if not options.report:
            measure_all(plan, data, options.sizes, options.again)
        is_choice = options.only or options.suite
        if is_choice and not print_choice(plan, data):
            sys.exit("bench: dfs failed a row")
        try:
            write_report(plan.passes, data, options.sizes)
        except ValueError as error:
            # The results outside the choice may be missing, or those of another build.
            if not is_choice:
                raise
            print(f"bench: wrote no page: {error}", file=sys.stderr)


if __name__ == "__main__":
    try:
        main()
    except (OSError, ValueError, subprocess.CalledProcessError) as error:
        sys.exit(f"bench: {error}")
    except KeyboardInterrupt:
        print("bench: interrupted; another run continues with the unfinished results", file=sys.stderr)
        sys.exit(130)
