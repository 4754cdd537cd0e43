#!/usr/bin/env python3
"""Draws docs/speeds.svg, the chart of the README, from the tables of `bench/networks.py` in docs/benchmarks.md."""

import argparse
import itertools
from pathlib import Path

from suite.chart import LABEL_WIDTH, LINE, MARGIN, PANEL_WIDTH, STYLE, text

DOCS = Path(__file__).resolve().parents[1] / "docs"
BAR_WIDTH_MAX, PANEL_HEIGHT, HEAD = 200, 104, 64
SYSTEMS = "dfs", "MooseFS", "GlusterFS"
# The table, the row and the title of each panel.
JOBS = [
    ("lan", "tar_x", "LAN: unpack 120 small files"),
    ("vpn", "git_status", "VPN: a first git status"),
    ("lan", "large_write", "LAN: write and sync 128 MB"),
    ("vpn", "tar_x", "VPN: unpack 120 small files"),
    ("lan", "large_read", "LAN: read 128 MB"),
    ("together", "job_queue", "LAN: three machines claim 1,000 job files"),
]


def seconds(table: str, row: str) -> list[float]:
    """The time of each system. A rate becomes the time of 1,000 operations."""
    lines = itertools.dropwhile(
        lambda line: not line.startswith(f"| {table} |"), (DOCS / "benchmarks.md").read_text().splitlines()
    )
    _, _, unit, *figures, _, _ = next(line for line in lines if line.startswith(f"| {row} |")).split("|")
    numbers = [float(figure.replace(",", "")) for figure in figures]
    return numbers if unit.strip() == "s" else [1000 / rate for rate in numbers]


def panel(x: int, y: int, title: str, times: list[float]) -> list[str]:
    shapes = [text(x, y, title, "strong")]
    for index, (system, time) in enumerate(zip(SYSTEMS, times, strict=False)):
        top, width = y + 10 + index * LINE, max(1, BAR_WIDTH_MAX * time / max(times))
        bar, label = ("peer", "note") if index else ("dfs", "strong")
        shapes += [
            text(x, top + 12, system, label),
            f'<rect x="{x + LABEL_WIDTH}" y="{top}" width="{width:.1f}" height="14" rx="2" class="{bar}"/>',
            text(x + LABEL_WIDTH + width + 6, top + 12, f"{time:#.2g}".rstrip(".") + " s", label),
        ]
    return shapes


def main() -> None:
    argparse.ArgumentParser(description=__doc__).parse_args()
    width, height = 2 * PANEL_WIDTH, HEAD + PANEL_HEIGHT * len(JOBS) // 2 - 16
    shapes = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" width="{width}" role="img">',
        f'<style>{STYLE}</style><rect width="{width}" height="{height}" class="page"/>',
        text(MARGIN, 32, "The time of six jobs: shorter is better", "title"),
    ]
    for index, (table, row, title) in enumerate(JOBS):
        shapes += panel(MARGIN + index % 2 * PANEL_WIDTH, HEAD + index // 2 * PANEL_HEIGHT, title, seconds(table, row))
    (DOCS / "speeds.svg").write_text("\n".join([*shapes, "</svg>\n"]))


if __name__ == "__main__":
    main()
