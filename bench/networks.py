#!/usr/bin/env python3
"""Compares dfs with MooseFS and GlusterFS across a LAN and a VPN, and prints the tables of docs/benchmarks.md.

The command needs root and about an hour. It installs missing peers as `scripts/bench --peers` does. It builds dfs as the
packages do, unless DFS_BIN names a folder with the program. It measures only the results that DATA lacks.
"""

import argparse
import itertools
import subprocess
import sys
from pathlib import Path

from suite import systems
from suite.report import line
from suite.results import Result, mean_speed, median_of, median_speed, rounded, shared_rows
from suite.rows import LABELS
from suite.systems import BENCH, DFS, PEERS

RIVALS = ["moosefs", "gluster"]
MOUNTS = ["/run/bench/mount", "/run/bench/mount2", "/run/bench/mount3"]
# The profile and the command of each part.
PARTS = {
    "lan": ["lan", str(BENCH / "distant_jobs.py")],
    "vpn": ["vpn", str(BENCH / "distant_jobs.py")],
    "together": ["lan", str(BENCH / "together.py"), *MOUNTS, "--keep", "--quick"],
}
# The title of each table, and the parts that stand side by side in it.
TABLES = {"seconds": ["lan", "vpn"], "three mounts on the LAN": ["together"]}


def rivals(part: str) -> list[str]:
    """MooseFS is the fastest peer for shared work, and the only one that completes all its rows."""
    return RIVALS[:1] if part == "together" else RIVALS


def columns(part: str, dfs: Result, peers: list[Result]) -> dict[str, list[str]]:
    """The cells of one part by the label of their row. The head has no label."""
    own = "dfs" if part == "together" else f"{part.upper()}: dfs"
    rows = {"": [own, *(PEERS[peer] for peer in rivals(part))]}
    for row, figure in dfs.figures.items():
        label = LABELS[row] + ("" if figure.unit == "s" else f", {figure.unit}")
        rows[label] = [rounded(one.figures[row].value) if row in one.figures else "failed" for one in (dfs, *peers)]
    pairs = [(peer, shared_rows([dfs, peer])) for peer in peers]
    for title, average in ("dfs's speed: geometric mean", mean_speed), ("median row", median_speed):
        rows[f"**{title}**"] = ["", *(rounded(average(dfs, *pair)) if pair[1] else "" for pair in pairs)]
    return rows


def table(title: str, parts: list[dict[str, list[str]]]) -> str:
    def cells(label: str) -> list[str]:
        return [cell for part in parts for cell in part.get(label, ["failed"] * len(part[""]))]

    head, *rows = (line(label or title, *cells(label)) for label in parts[0])
    return "\n".join([head, "|---|" + "--:|" * len(cells("")), *rows])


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
    measured = {}
    for part in [] if options.only else parts:
        runs = ([Result.load(data / f"{one}-{part}-{n}.json") for n in passes] for one in (DFS, *rivals(part)))
        dfs, *peers = map(median_of, runs)
        measured[part] = columns(part, dfs, peers)
        errors |= dfs.errors
    for title, wanted in TABLES.items():
        if present := [measured[part] for part in wanted if part in measured]:
            print(f"\n{table(title, present)}")
    for row, error in errors.items():
        print(f"networks: dfs failed {row}: {error}", file=sys.stderr)
    return int(bool(errors))


if __name__ == "__main__":
    sys.exit(main())
