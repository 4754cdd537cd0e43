#!/usr/bin/env python3
"""Compares dfs with MooseFS and GlusterFS across a LAN and a VPN, and prints the tables of docs/benchmarks.md.

The command needs root and about an hour. It installs missing peers as `scripts/bench --peers` does. It builds dfs as the
packages do, unless DFS_BIN names a folder with the program. It measures only the results that DATA lacks.
"""

import argparse
import itertools
import statistics
import subprocess
import sys
from pathlib import Path

from suite import systems
from suite.report import line
from suite.results import Result, median_of, rounded, speed
from suite.systems import BENCH, DFS, PEERS

RIVALS = ["moosefs", "gluster"]
MOUNTS = ["/run/bench/mount", "/run/bench/mount2", "/run/bench/mount3"]
# The profile and the command of each part.
PARTS = {
    "lan": ["lan", str(BENCH / "distant_jobs.py")],
    "vpn": ["vpn", str(BENCH / "distant_jobs.py")],
    "together": ["lan", str(BENCH / "together.py"), *MOUNTS, "--keep", "--quick"],
}


def rivals(part: str) -> list[str]:
    """MooseFS is the fastest peer for shared work, and the only one that completes all its rows."""
    return RIVALS[:1] if part == "together" else RIVALS


def table(part: str, dfs: Result, peers: list[Result]) -> str:
    lines = [line(part, "unit", "dfs", *(PEERS[peer] for peer in rivals(part)), "dfs / best peer")]
    lines.append("|---|---|" + "--:|" * (len(peers) + 2))
    best: list[float] = []
    leads: list[list[float]] = [[] for _ in peers]
    for row, own in dfs.figures.items():
        theirs = [peer.figures.get(row) for peer in peers]
        for figure, column in zip(theirs, leads, strict=True):
            column += [speed(own, figure)] if figure else []
        lead = min((speed(own, figure) for figure in theirs if figure), default=None)
        best += [lead] if lead else []
        cells = [rounded(figure.value) if figure else "failed" for figure in (own, *theirs)]
        lines.append(line(row.partition("_")[2], own.unit, *cells, rounded(lead) if lead else ""))
    means = [rounded(statistics.geometric_mean(column)) if column else "" for column in (*leads, best)]
    medians = [rounded(statistics.median(column)) if column else "" for column in (*leads, best)]
    lines.append(line("**speed of dfs, geometric mean**", "", "", *means))
    lines.append(line("**speed of dfs, median row**", "", "", *medians))
    return "\n".join(lines)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("data", metavar="DATA", type=Path, help="the folder for the results")
    parser.add_argument("--part", action="append", choices=PARTS, help="run only this part; may be repeated")
    parser.add_argument("--only", action="append", choices=[DFS, *RIVALS], help="measure this system, and print no table")
    parser.add_argument("--passes", metavar="N", type=int, choices=range(1, 10), default=3, help="medians of N (3)")
    options = parser.parse_args()
    parts, chosen, passes = options.part or list(PARTS), options.only or [DFS, *RIVALS], range(1, options.passes + 1)
    data: Path = options.data.resolve()
    data.mkdir(parents=True, exist_ok=True)
    systems.install(chosen)
    if DFS in chosen:
        systems.provide_dfs()

    # The systems take turns, so a drift of the host affects all.
    for number, part, system in itertools.product(passes, parts, chosen):
        if system not in (DFS, *rivals(part)):
            continue
        path = data / f"{system}-{part}-{number}.json"
        if not path.exists():
            subprocess.run([str(BENCH / "distant"), system, *PARTS[part], "--json", str(path)], check=False)
        if not path.exists():
            sys.exit(f"networks: {path.stem} has no result; another run continues from here")

    errors: dict[str, str] = {}
    for part in [] if options.only else parts:
        runs = ([Result.load(data / f"{one}-{part}-{n}.json") for n in passes] for one in (DFS, *rivals(part)))
        dfs, *peers = map(median_of, runs)
        print(f"\n{table(part, dfs, peers)}")
        errors |= dfs.errors
    for row, error in errors.items():
        print(f"networks: dfs failed {row}: {error}", file=sys.stderr)
    return int(bool(errors))


if __name__ == "__main__":
    sys.exit(main())
