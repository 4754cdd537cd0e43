#!/usr/bin/env python3
"""Draws docs/speeds.svg, the chart of the README, from the tables in docs/benchmarks.md."""

import argparse
import itertools
from pathlib import Path

from suite.chart import LABEL_WIDTH, LINE, MARGIN, PANEL_WIDTH, STYLE, text
from suite.results import rounded

DOCS = Path(__file__).resolve().parents[1] / "docs"
CHART = DOCS / "speeds.svg"
BAR_WIDTH_MAX, PANEL_HEIGHT, HEAD = 200, 104, 64
SYSTEMS = "dfs", "MooseFS", "GlusterFS"
# The table, the row and the title of each panel.
JOBS = [
    ("seconds", "`tar x`", "LAN: unpack 120 small files"),
    ("seconds", "`git status`", "VPN: a first git status"),
    ("seconds", "writing it durably", "LAN: write and sync 128 MB"),
    ("transactions", "PostgreSQL, one client", "LAN: one PostgreSQL transaction"),
    ("seconds", "reading the large file", "LAN: read 128 MB"),
    ("three mounts on the LAN", "all claim job files", "LAN: each job of a queue that three machines share"),
]


def seconds(table: str, row: str, is_vpn: bool) -> list[float]:
    """The time of each system. A rate becomes the mean time of one operation."""
    page = (DOCS / "benchmarks.md").read_text(encoding="utf-8").splitlines()
    lines = itertools.dropwhile(lambda line: not line.startswith(f"| {table}"), page)
    _, _, *figures, _ = next(line for line in lines if line.startswith(f"| {row}")).split("|")
    numbers = [float(figure.replace(",", "")) for figure in figures[len(SYSTEMS) * is_vpn :][: len(SYSTEMS)]]
    return numbers if table.startswith("seconds") else [1 / rate for rate in numbers]


def duration(time: float) -> str:
    return f"{rounded(time, 2)} s" if time >= 0.1 else f"{rounded(1000 * time, 2)} ms"


def panel(x: int, y: int, title: str, times: list[float]) -> list[str]:
    shapes = [text(x, y, title, "strong")]
    for index, (system, time) in enumerate(zip(SYSTEMS, times, strict=False)):
        top, width = y + 10 + index * LINE, max(1, BAR_WIDTH_MAX * time / max(times))
        bar, label = ("peer", "note") if index else ("dfs", "strong")
        shapes += [
            text(x, top + 12, system, label),
            f'<rect x="{x + LABEL_WIDTH}" y="{top}" width="{width:.1f}" height="14" rx="2" class="{bar}"/>',
            text(x + LABEL_WIDTH + width + 6, top + 12, duration(time), label),
        ]
    return shapes


def chart() -> str:
    width, height = 2 * PANEL_WIDTH, HEAD + PANEL_HEIGHT * len(JOBS) // 2 - 16
    shapes = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" width="{width}" role="img">',
        f'<style>{STYLE}</style><rect width="{width}" height="{height}" class="page"/>',
        text(MARGIN, 32, "The time of six jobs: shorter is better", "title"),
    ]
    for index, (table, row, title) in enumerate(JOBS):
        times = seconds(table, row, title.startswith("VPN"))
        shapes += panel(MARGIN + index % 2 * PANEL_WIDTH, HEAD + index // 2 * PANEL_HEIGHT, title, times)
    return "\n".join([*shapes, "</svg>\n"])


if __name__ == "__main__":
    argparse.ArgumentParser(description=__doc__).parse_args()
    CHART.write_text(chart())
